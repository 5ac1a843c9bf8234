"""Where a node listens if its own name leads to loopback, and whether the other nodes can reach it there.

Debian and Ubuntu map a machine's own name to 127.0.1.1. A node that listens on that name is reachable only from its own
machine, although the name leads every other machine to the right address.
"""

import asyncio
import socket
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress

from ...base.errors import ConfigurationError
from ...transport.address import (
    Resolver,
    ThreadResolver,
    format_address,
    host_of,
    is_loopback,
    is_machine_name,
    is_wildcard,
    parse_address,
)
from ...transport.door import port_name
from .doors import door_of
from .settings import NodeConfiguration

LOOKUP_S = 3.0
"""How long a starting node waits to resolve its peers' names. It does that only if it would listen on loopback."""
_WILDCARDS = ("0.0.0.0", "::")


class Listening:
    """The resolver for a node's ports. ``peers`` gives the addresses of the other nodes, by id."""

    def __init__(
        self, configuration: NodeConfiguration, peers: Callable[[], Mapping[str, str]], resolver: Resolver | None
    ) -> None:
        node = self._node = configuration.node
        self._configuration = configuration
        self._peers = peers
        self._resolver = resolver or ThreadResolver()
        self._own = {parse_address(each) for each in (node.peer, node.client, node.http) if is_machine_name(each)}
        self._is_here: dict[str, bool] = {}
        """For each host of a peer that has been located, whether it is this machine."""
        self._sources: dict[str, None] = {}
        """This machine's addresses on the routes to the peers."""
        self._on_loopback: dict[str, str] = {}
        """For each port that listens only on loopback, its host. The keys are ``peer``, ``client`` and ``http``."""

    async def resolve(self, host: str, port: int) -> list[tuple[str, int]]:
        found = await self._resolver.resolve(host, port)
        if not (self._node.listen_beyond_loopback and (host, port) in self._own and _only_loopback(dict(found))):
            return found
        await self._locate_peers()
        if self._peers() and not self._elsewhere():  # All peers are on this machine, so loopback is enough.
            return found
        if door_of(self._configuration, "peer").asks_everyone:
            return [(each, port) for each in _WILDCARDS]
        # Anybody who reaches an insecure port controls the cluster. So listen only on the addresses that lead to
        # the peers, and not on the machine's other networks.
        return [*found, *((each, port) for each in self._sources)]

    async def judge(self, bound: Mapping[str, Sequence[str]]) -> None:
        """Note which ports listen only on loopback.

        ``bound`` maps ``peer``, ``client`` and ``http`` to IP addresses.
        """
        self._on_loopback = {key: hosts[0] for key, hosts in bound.items() if _only_loopback(hosts)}
        for key in list(self._on_loopback):
            # An explicit loopback address, such as 127.0.0.1, is taken as intended. The exception is the peer port,
            # which the other nodes must reach, unless `node.advertise` is set and so may name a proxy.
            if not is_machine_name(getattr(self._node, key)) and (key != "peer" or self._node.advertise):
                del self._on_loopback[key]
        if self._on_loopback:
            await self._locate_peers()

    async def rehearse(self) -> list[str]:
        """Call :meth:`judge` with the addresses that a start would bind, and return what their doors would raise.

        A name that does not resolve here belongs to another machine, so it is not taken for loopback.
        """
        bound: dict[str, list[str]] = {}
        refusals = []
        for key in ("peer", "client", "http"):
            if address := getattr(self._node, key):
                with suppress(OSError):
                    async with asyncio.timeout(2 * LOOKUP_S):
                        bound[key] = [host for host, _ in await self.resolve(*parse_address(address))]
                try:
                    door_of(self._configuration, key).check(port_name(key, address), bound.get(key, [host_of(address)]))
                except ConfigurationError as error:
                    refusals.append(f"node.{key}: {error.message}; {error.next_step}")
        await self.judge(bound)
        return refusals

    def problems(self) -> dict[str, str]:
        """The cause and the remedy for each port that the other machines cannot reach, by the key of its setting."""
        if not (self._on_loopback and (others := ", ".join(self._elsewhere()))):
            return {}
        return {key: self._problem(key, host, others) for key, host in self._on_loopback.items()}

    def _problem(self, key: str, host: str, others: str) -> str:
        address = getattr(self._node, key)
        who = others if key == "peer" else "other machines"
        text = f"node.{key} listens only on the loopback address {host}, where {who} cannot reach it"
        if not is_machine_name(address):
            return f"{text}; set it to an address of this machine on their network, and restart the node"
        name = host_of(address)
        first = "set listen_beyond_loopback = true in [node]"
        if self._node.listen_beyond_loopback:
            first = f"check that this machine has the names of {others} and a route to them"
        return (
            f"{text}, because this machine maps the name {name} to that address; {first}, or give {name} its network "
            "address in /etc/hosts; then restart the node"
        )

    def _elsewhere(self) -> list[str]:
        """The peers on other machines.

        A peer that could not be located counts as remote, unless it has a host name and this node's ``peer`` has none.
        """
        own = self._node.peer
        return sorted(
            peer
            for peer, at in self._peers().items()
            if not (is_loopback(at) or is_wildcard(at) or host_of(at) == host_of(own))
            and not self._is_here.get(host_of(at), is_machine_name(at) and not is_machine_name(own))
        )

    async def _locate_peers(self) -> None:
        hosts = {host_of(at) for at in self._peers().values() if not is_loopback(at)} - self._is_here.keys()
        if hosts:
            await asyncio.gather(*map(self._locate, sorted(hosts)))

    async def _locate(self, host: str) -> None:
        with suppress(OSError):
            async with asyncio.timeout(LOOKUP_S):
                routes = {each: _source_towards(each) for each, _ in await self._resolver.resolve(host, 1)}
            remote = [source for each, source in routes.items() if source != each and not _only_loopback([each])]
            self._is_here[host] = not remote
            self._sources |= dict.fromkeys(filter(None, remote))


def _only_loopback(hosts: Sequence[str] | Mapping[str, int]) -> bool:
    return bool(hosts) and all(is_loopback(format_address(host, 0)) for host in hosts)


def _source_towards(host: str) -> str:
    """The address from which this machine would send to ``host``; empty if it has no route. Nothing is sent."""
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    with suppress(OSError), socket.socket(family, socket.SOCK_DGRAM) as probe:
        probe.connect((host, 1))
        return str(probe.getsockname()[0])
    return ""
