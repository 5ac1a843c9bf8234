"""The transport between nodes.

Each node dials every peer and sends on that connection, so nothing is negotiated and each end detects failures by
itself. Without a peer's address, a node replies on the incoming connection.
"""

import asyncio
import socket
import time
from collections.abc import Callable, Collection, Mapping
from typing import Any, NamedTuple

from ...base.errors import AcknowledgedLost, FencepostError, NotAMember
from ...raft.core.level import LevelUnsupported
from ...raft.core.messages import (
    AppendEntries,
    InstallSnapshot,
    Message,
)
from ...raft.ports import Clock, PeerHandler, Randomness
from ..address import Resolver, ThreadResolver, dialable, format_address, host_of, parse_address
from ..backoff import SystemRandomness
from ..connection import FramedConnection
from ..door import DEFAULT_DOOR, Door
from ..server import AcceptedConnection, Port
from ..tls.node import NodeTls
from ..wire.codec import Hello, Welcome, encode_message
from ..wire.handshake import AlreadyRunning, LocalNode
from .identities import PeerIdentities
from .link import DialledConnection, LinkStatus, PeerLimits, PeerLink
from .port import PeerConnection


class Sighting(NamedTuple):
    """Reports that a node is reachable at an address other than its recorded address."""

    address: str
    advertised: bool
    """Whether the node advertises this address itself. If not, the address may work for only one peer."""


class PeerTransport:
    """Sends and receives Raft messages (:class:`fencepost.raft.ports.Transport`).

    ``listen`` and the values of ``peers`` are ``host:port``; an invalid peer address raises
    :class:`ConfigurationError`. For the instance arguments, see :class:`PeerIdentities`. ``on_failure`` receives errors
    that are fatal to the node, such as a crashed link task or a failed disk. ``forwarded`` makes the connections that
    serve the requests which other nodes forward to this port. Without it, other nodes forward to the client port.
    """

    def __init__(
        self,
        node: LocalNode,
        listen: str,
        peers: Mapping[str, str],
        handler: PeerHandler,
        *,
        known_instances: Mapping[str, str] | None = None,
        remember_instance: Callable[[str, str], None] | None = None,
        randomness: Randomness | None = None,
        clock: Clock | None = None,
        resolver: Resolver | None = None,
        limits: PeerLimits | None = None,
        on_failure: Callable[[BaseException], None] | None = None,
        log: Any = None,
        tls: NodeTls | None = None,
        door: Door = DEFAULT_DOOR,
        forwarded: Callable[[], AcceptedConnection] | None = None,
    ) -> None:
        for address in peers.values():
            parse_address(address)
        # If both ports listen on a wildcard, each peer fills in the host at which it reaches this node.
        client_address = dialable(node.client_address, node.peer_address, listen) or node.client_address
        self.node = node._replace(
            client_address=client_address,
            explicit=node.peer_address not in ("", listen),
            forwarding_port=0 if forwarded is None else parse_address(listen)[1],
        )
        self.forwarded = forwarded
        self.handler = handler
        self.tls = tls
        self.identities = PeerIdentities(self.node, known_instances or {}, remember_instance, on_failure)
        self._addresses: dict[str, tuple[str, ...]] = {}
        self._set_addresses(peers, {})
        self._randomness = randomness if randomness is not None else SystemRandomness()
        self._now = clock.monotonic_ns if clock is not None else time.monotonic_ns
        self._resolver = resolver if resolver is not None else ThreadResolver()
        self._limits = limits = limits if limits is not None else PeerLimits()
        self._on_failure = on_failure
        self._port: Port = Port(
            listen,
            "peer",
            lambda: PeerConnection(self._port, self, self._limits),
            most=limits.connections_max,
            sweep_s=limits.ping_s,
            handshake_sweeps=limits.handshake_sweeps,
            silent_sweeps=limits.missed_pings_max + 1,
            log=log,
            resolver=self._resolver,
            tls=tls,
            door=door,
        )
        self._links: dict[str, PeerLink] = {}
        self._leaving: list[DialledConnection] = []
        """Connections to former peers that are still sending their buffered data."""
        self._tasks: dict[asyncio.Task[None], None] = {}
        """A set would cancel them in the order of their addresses, and a simulated run would not repeat."""
        self._arrived: dict[str, PeerConnection] = {}
        self._turned_away: dict[str, AcknowledgedLost] = {}
        """For each peer that must be refused: the error to send in reply to its next handshake."""
        self._timer: asyncio.TimerHandle | None = None
        self._closing = False
        self._encoded: Message | None = None
        self._frame = b""
        self._heartbeat = False

    def send(self, to: str, message: Message) -> None:
        """Queue a message without blocking. It is dropped if the peer is disconnected or its queue is full.

        A message sent to several peers is encoded once. Raises :class:`TransportError` if it exceeds the frame limit.
        """
        link = self._links.get(to)
        path: PeerLink | PeerConnection
        if link is not None:
            if link.connection is None:
                link.dropped += 1
                return
            path = link
        else:
            arrived = self._arrived.get(to)
            if arrived is None or arrived.closed:
                return
            path = arrived
        if type(message) is InstallSnapshot:
            # The encoding is not cached: a chunk is large and has one recipient.
            path.send_bulk(encode_message(message))
            return
        if message is not self._encoded:
            self._frame = encode_message(message)
            self._encoded = message
            self._heartbeat = type(message) is AppendEntries and not message.entries
        path.send(self._frame, heartbeat=self._heartbeat)

    async def bind(self) -> None:
        """Take the address without accepting connections yet. :meth:`start` does so if it was not done before."""
        await self._port.bind()

    async def start(self) -> None:
        """Listen and start dialling. Raises :class:`ConfigurationError` if the address is unavailable."""
        await self._port.start()
        for peer, known in self._addresses.items():
            self._dial(peer, known)
        self._sweep()

    def _dial(self, peer: str, known: tuple[str, ...]) -> PeerLink:
        link = PeerLink(peer, known, self, self._limits, self._now, self._randomness, self._resolver)
        self._links[peer] = link
        if peer in self._arrived:
            link.hello = self._arrived[peer].hello
        self._tasks[link.task] = None
        link.task.add_done_callback(self._task_ended)
        return link

    def _task_ended(self, task: asyncio.Task[None]) -> None:
        self._tasks.pop(task, None)
        if task.cancelled():
            return
        # A link task only ends by cancellation; anything else is a bug.
        error = task.exception() or RuntimeError(f"{task.get_name()} ended")
        if self._on_failure is not None:
            self._on_failure(error)
        else:
            asyncio.get_running_loop().call_exception_handler(
                {"message": "the task of a peer link died", "exception": error, "task": task}
            )

    def _sweep(self) -> None:
        self._timer = asyncio.get_running_loop().call_later(self._limits.ping_s, self._sweep)
        for link in self._links.values():
            link.sweep()
        for connection in self._leaving:
            connection.sweep()
        self._leaving = [connection for connection in self._leaving if not connection.over.done()]

    async def close(self) -> None:
        """Close every connection and stop listening. Bounded; may be called twice."""
        self._closing = True
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        for connection in self._leaving:
            connection.abort("this node is closing")
        tasks = list(self._tasks)
        for task in tasks:
            task.cancel()
        if tasks:
            # Cancelled tasks only abort their sockets, so they end quickly. The timeout is a safeguard.
            await asyncio.wait(tasks, timeout=2.0)
        await self._port.close()

    @property
    def address(self) -> str:
        """The bound ``host:port``. If port 0 was requested, this has the port that was assigned."""
        return self._port.address

    @property
    def hosts(self) -> list[str]:
        """The numeric hosts of the bound sockets."""
        return self._port.hosts

    def links(self) -> dict[str, LinkStatus]:
        """The state of the link to every peer."""
        return {
            peer: link.status()._replace(client_address=self.client_address(peer)) for peer, link in self._links.items()
        }

    def is_connected(self, peer: str) -> bool:
        return (link := self._links.get(peer)) is not None and link.connection is not None

    def client_address(self, peer: str) -> str:
        """Where clients reach ``peer``, which may be this node. Empty when unknown; never a wildcard."""
        if peer == self.node.node_id:
            return dialable(self.node.client_address) or dialable(self.node.client_address, f"{socket.gethostname()}:0")
        if (link := self._links.get(peer)) is not None:
            return dialable(link.client_address, link.address)
        arrived = self._arrived.get(peer)
        return "" if arrived is None else dialable(arrived.client_address, arrived.remote_address())

    def forwarding_address(self, peer: str) -> str:
        """The address of a peer's peer port; empty unless the peer is known to take forwarded requests there."""
        if not (port := self.identities.forwarding_ports.get(peer)):
            return ""
        if (link := self._links.get(peer)) is not None:
            return link.address
        if (arrived := self._arrived.get(peer)) is None:
            return ""
        return arrived.hello.peer_address or format_address(host_of(arrived.remote_address()), port)

    def sightings(self) -> dict[str, Sighting]:
        """The nodes, including this one, that are reached at an address other than the one on record."""
        found = {
            peer: Sighting(link.address, link.address == link.advertised)
            for peer, link in self._links.items()
            if link.connection is not None and link.address != link.known[-1]
        }
        own = self.node.peer_address
        if dialled := sorted(each.hello.to_address for each in self._arrived.values() if each.hello.unexpected):
            found[self.node.node_id] = Sighting(own, True) if own in dialled else Sighting(dialled[0], False)
        return found

    def dialled_addresses(self) -> set[str]:
        """The addresses at which the connected peers reached this node."""
        return {each.hello.to_address for each in self._arrived.values()} - {""}

    def set_peers(
        self,
        addresses: Mapping[str, str],
        *,
        retired: Collection[str] | None = None,
        recorded: Mapping[str, str] | None = None,
    ) -> None:
        """Replace the peers (node id to ``host:port``; this node is ignored). May be called before ``start``.

        Links to moved or removed peers are flushed, closed and reported unreachable. An invalid address counts as a
        peer that is down. ``recorded`` are the addresses in the log, which are tried if those in ``addresses`` fail.

        ``retired`` ids are refused in the handshake unless they are in ``addresses``. Take them from the committed
        configuration: an uncommitted removal may be undone, and must not make a lagging node refuse its leader. By
        default, every peer that this call drops is retired.
        """
        if self._closing:
            return
        before = self._addresses
        self._set_addresses(addresses, recorded or {})
        known = self.identities
        if retired is None:
            known.retired = (known.retired | set(before)) - set(self._addresses)
        else:
            known.retired = frozenset(retired)
        if self._timer is None:
            return  # Not started yet; ``start`` will dial the peers.
        stopped = {
            peer: self._hang_up(link)
            for peer, link in list(self._links.items())
            if (now := self._addresses.get(peer, ())) != link.known and link.address not in now
        }
        for peer, now in self._addresses.items():
            link = self._links.get(peer) or self._dial(peer, now)
            if peer in stopped:
                link.take_over_from(stopped[peer])
            elif link.known != now:
                link.known = now
                link.skip_backoff()
        for peer, connection in list(self._arrived.items()):
            if peer in known.retired and peer not in self._addresses:
                connection.abort(f"{peer} was removed from the cluster")

    def _hang_up(self, link: PeerLink) -> PeerLink:
        del self._links[link.peer]
        why = "its address has changed" if link.peer in self._addresses else "it is no longer a peer"
        connection = link.stop(why)
        if connection is not None:
            self._leaving.append(connection)
            self.link_broke(link.peer)
        return link

    def _set_addresses(self, addresses: Mapping[str, str], recorded: Mapping[str, str]) -> None:
        self._addresses = {
            peer: (address, recorded.get(peer, address))
            for peer, address in addresses.items()
            if peer != self.node.node_id
        }
        self.identities.peers = self._addresses.keys()

    def welcomed(self, peer: str, welcome: Welcome, connection: FramedConnection) -> None:
        self.identities.check_welcome(peer, welcome)
        self.identities.admitted(peer, connection)

    def greeted(self, hello: Hello) -> None:
        self.identities.check_hello(hello)
        error = self._turned_away.pop(hello.node_id, None)
        if error is not None:
            raise error

    def handshake_refused(self, peer: str, error: FencepostError) -> None:
        self.identities.history.refused_by(peer, error)
        if isinstance(error, AcknowledgedLost | AlreadyRunning | LevelUnsupported) and self._on_failure is not None:
            # This node is too old, or has lost state that others rely on: it must not vote, nor acknowledge anything.
            self._on_failure(error)
        elif isinstance(error, NotAMember):
            self.handler.refused_as_removed()

    def turn_away(self, peer: str, error: AcknowledgedLost) -> None:
        """Disconnect a peer, and refuse only its next handshake with ``error``, which makes the peer stop."""
        self._turned_away[peer] = error
        self.disconnect(error.message, peer)

    def disconnect(self, why: str, only: str = "") -> None:
        """Close the connections to all peers, or to ``only`` one. The links dial again."""
        dialled = {peer: link.connection for peer, link in self._links.items()}
        for peer, connection in [*dialled.items(), *self._arrived.items()]:
            if connection is not None and only in ("", peer):
                connection.abort(why)

    def arrived(self, connection: PeerConnection) -> None:
        self.identities.admitted(connection.peer, connection)
        before = self._arrived.get(connection.peer)
        self._arrived[connection.peer] = connection
        if before is not None:
            # The previous connection must be dead, or the peer would not have dialled again.
            before.abort(f"{connection.peer} dialled again")
        link = self._links.get(connection.peer)
        if link is not None:
            link.client_address = connection.client_address
            link.hello = connection.hello
            link.skip_backoff()

    def departed(self, connection: PeerConnection) -> None:
        if self._arrived.get(connection.peer) is connection:
            del self._arrived[connection.peer]

    def dial_refused(self, peer: str) -> None:
        # A refused connection suggests that the peer's process has died. But if the peer is still connected to this
        # node, the refusal came from something else, such as a firewall.
        if peer not in self._arrived and not self._closing:
            self.handler.peer_down(peer)

    def link_broke(self, peer: str) -> None:
        if not self._closing:
            # Notify later: this may run inside ``send``, while the node is still processing the outputs of the Raft
            # core.
            asyncio.get_running_loop().call_soon(self.handler.unreachable, peer)
