"""A cluster of embedded nodes in one process."""

import asyncio
import contextlib
import shutil
import tempfile
import tomllib
import weakref
from collections.abc import Callable, Collection, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any, Self, overload

from ...api.proposals.codec import Codec
from ...api.proposals.envelope import ProposalRetention
from ...application.outbox import Outbox
from ...base.errors import ConfigurationError, NoLeader, NotLeader, OutcomeUnknown, TransferRefused
from ...client.api import Client
from ...embedded.log.log import Log
from ...embedded.node import DEFAULT_RETENTION, Node
from ...embedded.settings import NodeSettings
from ...machines.protocols import AnyMachine
from ...server.config.cluster_files import client_address, node_tables
from ...server.config.extensions import Platform
from ...transport.address import parse_address
from ..cluster.local import free_peer_addresses
from .claims import DISPOSABLE, free_source, in_use, take_ledger
from .factories import Factory, make_machine
from .network import HOST, Network, NodeResolver
from .simulator import running_simulator

POLL_S = 0.01
WAIT_S = 30.0
_TIMING = {"heartbeat_s": 0.05, "election_timeout_s": 0.3}
_TIMING_TABLE = '\n[raft]\nheartbeat = "50ms"\nelection_timeout = "300ms"\n'


class Cluster[M]:
    """Nodes in this process, on free loopback ports. ``async with`` starts them all, and stops them at its end.
    A cluster that is created under :func:`simulate` runs on the simulator instead.

    ``nodes`` is a number (``n1``, ``n2``, ...) or a list of names. ``machine`` and ``outbox`` are called at each start
    of a node and return its state machine and its :class:`Outbox`. ``commands``, ``results``, ``retention``,
    ``lease_reads``, ``on_error``, ``hold_version`` and ``snapshot_at_stop``
    are passed to each :class:`Node`. Data is kept in ``folder``, by default a temporary one. With
    ``http``, each node also serves the HTTP API. If ``machine`` has a required parameter, it gets the path
    ``folder/NAME.state``, for a state on disk. If ``outbox`` is an :class:`Outbox`, each node gets a copy of it.

    Other keywords are fields of :class:`NodeSettings`; the election timeout defaults to 0.3 seconds. Alternatively,
    ``config`` is TOML, such as resource definitions, to add to a configuration file ``NAME.toml`` for each node.

    Test after test can use one database: when the cluster closes, it gives up the sources and the ledgers of
    ``Outbox.database`` that it found unclaimed.

    If a node has failed, for example because ``apply`` raised, leaving the block raises its error.
    """

    @overload
    def __init__[S: AnyMachine[Any, Any] | Log[Any]](
        self: Cluster[S], nodes: int | Sequence[str] = 3, *, machine: Factory[S], **options: Any
    ) -> None: ...

    @overload
    def __init__(self: Cluster[None], nodes: int | Sequence[str] = 3, **options: Any) -> None: ...

    def __init__(
        self,
        nodes: int | Sequence[str] = 3,
        *,
        machine: Factory[Any] | None = None,
        outbox: Callable[[], Outbox] | Outbox | None = None,
        commands: Codec[Any] | None = None,
        results: Codec[Any] | None = None,
        retention: ProposalRetention = DEFAULT_RETENTION,
        lease_reads: bool = False,
        on_error: str | None = None,
        hold_version: bool = False,
        snapshot_at_stop: bool = False,
        folder: Path | str | None = None,
        http: bool = False,
        config: str | None = None,
        cluster_id: str = "test",
        **settings: Any,
    ) -> None:
        self._founders = tuple(f"n{n}" for n in range(1, nodes + 1)) if isinstance(nodes, int) else tuple(nodes)
        if not self._founders:
            raise ConfigurationError("a cluster needs at least one node")
        if config is not None and settings:
            raise ConfigurationError(
                f"{', '.join(settings)} cannot be used with config", next_step="set it in the TOML"
            )
        self.nodes: dict[str, Node[Any, Any]] = {}
        """The running nodes, by name."""
        self.machines: dict[str, M] = {}
        """The state machine of each node's latest start."""
        self.outboxes: dict[str, Outbox] = {}
        """The outbox of each node's latest start."""
        self.cluster_id = cluster_id
        self._machine, self._outbox = machine, outbox._copy if isinstance(outbox, Outbox) else outbox
        self._options: dict[str, Any] = {
            "commands": commands,
            "results": results,
            "retention": retention,
            "lease_reads": lease_reads,
        }
        self._options |= {"on_error": on_error, "hold_version": hold_version, "snapshot_at_stop": snapshot_at_stop}
        self._http, self._config, self._settings = http, config, {**_TIMING, **settings}
        self._held = contextlib.ExitStack()
        weakref.finalize(self, self._held.close)
        if folder is None:
            folder = tempfile.mkdtemp(prefix="fencepost-test-")
            self._held.callback(shutil.rmtree, folder, ignore_errors=True)
        self.folder = Path(folder)
        """Holds a data directory for each node, named after it."""
        self._simulator = running_simulator()
        if self._simulator is not None and (http or config is not None or "tls" in settings):
            raise ConfigurationError("the simulator has no HTTP, TLS or configuration files; use real ports for them")
        self._claims: contextlib.AsyncExitStack | None = None
        """Gives up this cluster's claims on the test's databases."""
        self._network = Network()
        self._peers: dict[str, str] = {}
        self._http_addresses: dict[str, str] = {}
        for name in self._founders:
            self._reserve(name)

    async def __aenter__(self) -> Self:
        try:
            await self.start()
            await self._founded()
        except BaseException:
            await self.close()
            raise
        return self

    async def _founded(self) -> None:
        """Wait until a first election has begun. It needs every voter, so a test could not stop one before that."""
        loop = asyncio.get_running_loop()
        deadline, servers = loop.time() + WAIT_S, [node._started.server for node in self.nodes.values()]
        while len(servers) > 1 and any(each.raft.is_founding for each in servers):
            if loop.time() >= deadline:
                return
            await asyncio.sleep(POLL_S)

    async def __aexit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        nodes = list(self.nodes.values())
        await self.close()
        if error is None:
            for node in nodes:
                await node.stopped()

    async def close(self) -> None:
        """Stop all nodes, without raising their failures."""
        await self.stop(*self.nodes, hand_over=False)
        await self._network.close()
        self._network.partition(None)
        claims, self._claims = self._claims, None
        if claims is not None:
            await claims.aclose()

    async def _take_databases(self, node: Node[Any, Any], outbox: Outbox) -> None:
        """Prepare the databases that earlier tests have used. Raises :class:`ConfigurationError`."""
        claims = self._claims = contextlib.AsyncExitStack()
        is_new = not any((self.folder / name).exists() for name in self.names)
        for name, source in {**node._configuration.sources, **outbox._source_settings()}.items():
            if not (owner := await free_source(source)):
                claims.push_async_callback(free_source, source, self.cluster_id)
            elif is_new and owner[0] == self.cluster_id and owner[1:] > (1, 1):
                # After enough failovers, this cluster would take the table from its namesake.
                raise in_use(f"source {name!r}", owner[0])
        for name in outbox._connects:
            make = outbox._attached[name].make
            if not (cluster := await take_ledger(make, self.cluster_id)):
                claims.push_async_callback(take_ledger, make, DISPOSABLE, self.cluster_id)
            elif is_new:
                raise in_use(f"resource {name!r}", cluster)

    # -- addresses ----------------------------------------------------------------------------------

    def _reserve(self, name: str) -> None:
        if name in self._peers:
            raise ConfigurationError(f"the cluster already has a node {name!r}")
        if self._simulator is None:
            found = free_peer_addresses(["peer", "http"] if self._http else ["peer"], reserved=self._held)
        else:
            found = {"peer": f"{HOST}:{self._simulator.free_port()}"}
        self._peers[name], self._http_addresses[name] = found["peer"], found.get("http", "")
        self._network.down.add(name)
        for address in (found["peer"], client_address(found["peer"])):
            self._network.owners[parse_address(address)[1]] = name

    @property
    def names(self) -> tuple[str, ...]:
        """All nodes, running or not."""
        return tuple(self._peers)

    @property
    def endpoints(self) -> list[str]:
        """The client addresses of all nodes."""
        return [client_address(peer) for peer in self._peers.values()]

    def settings_of(self, name: str) -> NodeSettings:
        """The addresses and other settings of a node."""
        self._check([name])
        return NodeSettings(
            cluster_id=self.cluster_id,
            node_id=name,
            data_dir=self.folder / name,
            peer=self._peers[name],
            client=client_address(self._peers[name]),
            http=self._http_addresses[name],
            peers={other: self._peers[other] for other in self._founders if other != name},
            join=name not in self._founders,
            **self._settings,
        )

    def config_file(self, name: str) -> Path:
        """The path of a node's configuration file. It is written on first use, so a test can edit it."""
        own, path, config = self.settings_of(name), self.folder / f"{name}.toml", self._config or ""
        if not path.exists():
            tables = node_tables(self.cluster_id, name, own.peer, own.client, own.peers, join=own.join, http=own.http)
            timing = "" if "raft" in tomllib.loads(config) else _TIMING_TABLE
            self.folder.mkdir(parents=True, exist_ok=True)
            path.write_text(f"{tables}{timing}\n{config}", encoding="utf-8")
        return path

    def client(self, **options: Any) -> Client:
        """A new :class:`Client` of this cluster, which the caller closes. Partitions do not affect it."""
        if self._simulator is not None:
            options = {"clock": self._simulator.clock, "randomness": self._simulator, **options}
        return Client(self.endpoints, cluster_id=self.cluster_id, **options)

    def _check(self, names: Collection[str]) -> None:
        if unknown := [name for name in names if name not in self._peers]:
            raise ConfigurationError(f"no node {unknown[0]!r}", next_step="one of: " + ", ".join(self._peers))

    # -- starting and stopping ----------------------------------------------------------------------

    async def start(self, *names: str) -> None:
        """Start these nodes, by default all, unless they are running. Each recovers from its data directory."""
        for name in names or self.names:
            if name in self.nodes:
                continue
            settings = self.settings_of(name) if self._config is None else self.config_file(name)
            machine: Any = None if self._machine is None else make_machine(self._machine, self.folder / f"{name}.state")
            self.machines[name] = machine
            if self._outbox is not None:
                self.outboxes[name] = self._outbox()
            node = Node(settings, machine, outbox=self.outboxes.get(name), **self._options)
            if self._claims is None and self._simulator is None:
                await self._take_databases(node, self.outboxes.get(name) or Outbox())
            platform = Platform() if self._simulator is None else self._simulator.platform(self.folder / name)
            node._platform = replace(platform, resolver=NodeResolver(self._network, name))
            self._network.down.discard(name)
            self.nodes[name] = await node.__aenter__()

    async def stop(self, *names: str, hand_over: bool = True) -> None:
        """Stop these nodes. Without ``hand_over``, a leader leaves without finishing effects or naming a successor."""
        self._check(names)
        for name in names:
            if name in self.nodes:
                await self.nodes.pop(name).close(hand_over=hand_over)
                self._network.down.add(name)

    async def restart(self, *names: str, hand_over: bool = True) -> None:
        """Stop these nodes, by default all, and start them again with new state machines."""
        await self.stop(*(names or self.names), hand_over=hand_over and bool(names))
        await self.start(*names)

    async def start_new(self, name: str) -> str:
        """Start a node that waits to join the cluster. Returns its peer address, for :meth:`Node.add_member`."""
        self._reserve(name)
        await self.start(name)
        return self._peers[name]

    # -- partitions ---------------------------------------------------------------------------------

    def partition(self, *groups: str | Collection[str]) -> None:
        """Let only nodes of the same group reach each other. A group is a name or a list of names.

        The nodes that are not named form one more group, so ``partition("n1")`` isolates ``n1``.
        """
        named = [{group} if isinstance(group, str) else set(group) for group in groups]
        everyone = set[str]().union(*named)
        self._check(sorted(everyone))
        self._network.partition([*named, set(self.names) - everyone])

    def heal(self) -> None:
        """End the partition. The nodes reconnect within a second."""
        self._network.partition(None)

    # -- leaders ------------------------------------------------------------------------------------

    async def leader(self, *, timeout_s: float = WAIT_S) -> str:
        """Wait for a leader that can reach a majority and has applied all committed entries, and return its name.

        Raises :class:`NoLeader` after ``timeout_s`` seconds.
        """
        deadline = asyncio.get_running_loop().time() + timeout_s
        while not (leaders := [name for name in self.nodes if self._leads(name)]):
            if asyncio.get_running_loop().time() >= deadline:
                roles = [f"{name}  {node.status.role}" for name, node in self.nodes.items()]
                raise NoLeader(f"no leader within {timeout_s:g} s", tried=roles)
            await asyncio.sleep(POLL_S)  # No single node reports that the cluster has a leader, so poll.
        return max(leaders, key=lambda name: self.nodes[name].status.term)

    def _leads(self, name: str) -> bool:
        node = self.nodes[name]
        if not node._started.watch.leadership().leads:
            return False
        voters = node.status.voters
        return 2 * sum(each in self.nodes and self._network.connected(name, each) for each in voters) > len(voters)

    async def follower(self) -> str:
        """Wait for a leader, and return the name of another running node that can reach it."""
        leader = await self.leader()
        for name in self.nodes:
            if name != leader and self._network.connected(name, leader):
                return name
        raise ConfigurationError(f"no running node besides {leader} can reach the leader")

    async def transfer_leadership(self, target: str, *, timeout_s: float = WAIT_S) -> None:
        """Make ``target`` the leader, retrying while it catches up. Raises the last error after ``timeout_s``."""
        self._check([target])
        deadline = asyncio.get_running_loop().time() + timeout_s
        while (leader := await self.leader(timeout_s=timeout_s)) != target:
            try:
                await self.nodes[leader].transfer_leadership(target)
            except TransferRefused, NotLeader, OutcomeUnknown:
                if asyncio.get_running_loop().time() >= deadline:
                    raise
                await asyncio.sleep(POLL_S)  # Give the cluster time to settle before the next try.
