"""One process of a node: the production code, running on a simulated process, clock, disk, network and resources."""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from typing import Any
from zlib import crc32

from ...machines.applying.endings import FOR_EVER
from ...outbox.dispatch.definition import Definition
from ...outbox.state.on_end import MACHINE
from ...raft.core.entry import Entry
from ...raft.core.events import Actions, Event, Role
from ...raft.core.invariants import summarize
from ...raft.core.step import Raft
from ...raft.node.apply.machines import Applier
from ...raft.ports import Machine
from ...server.assembly import WiredNode
from ...server.ports import Ports, Settings
from ...sources.coordinator import Source
from ...storage.directory.identity import DataDirectory
from ...testing.virtual.clock import SimClock
from ...testing.virtual.files.disk_workers import DiskWorker, LogWriter, SimRunner
from .application import CLUSTER_ID as CLUSTER_ID
from .application import Application
from .effects import QueryableClient, ResourceClient, SimRuntime
from .enqueuing import SimMachineResource
from .net.transport import SimTransport
from .on_disk.driver import SimDriver
from .on_disk.model import DiskModel
from .process import Process
from .table import SOURCE, SimTable
lazy from .host import Host
lazy from .world import World

DATA_DIRECTORY = "/data"
POINT_ENTRIES = 32
"""The number of log entries between two comparisons of the nodes' state digests. It is small because simulated logs are
short.
"""


def client_address(name: str) -> str:
    return f"client-of-{name}:1"


def peer_address(name: str) -> str:
    return f"{name}:1"


def node_at(address: str) -> str:
    return address.removeprefix("client-of-").removesuffix(":1")


class SimNode(WiredNode):
    """One process from start to exit. Raises the same errors as a real node on a disk that it cannot recover."""

    clock: SimClock
    raft: SimRaft
    writer: LogWriter
    transport: SimTransport
    runtime: SimRuntime
    resources: dict[str, ResourceClient]  # type: ignore[assignment]  # A simulated node has only simulated clients.

    def __init__(self, world: World, host: Host, process: Process) -> None:
        self.name = host.name
        self.host = host
        self.process = process
        self._world = world
        model = self.registers = world.application()
        self.driver = SimDriver(self, model, world) if isinstance(model, DiskModel) else None
        self.loads = 0
        """How many received snapshots this process has begun to load."""
        self.effects_thread = process.thread()
        self.runners: dict[str, SimRunner] = {}
        directory = DataDirectory.open(
            DATA_DIRECTORY,
            cluster_id=CLUSTER_ID,
            node_id=host.name,
            voters=host.voters,
            incarnation=world.incarnation,
            disk=host.disk,
            entropy=host.chance.randbytes,
            reserve_bytes=world.disk_settings.reserve_bytes,
        )
        self.boot = directory.boot
        table = world.database
        ports = Ports(
            directory=directory,
            event_loop=process.loop,
            clock=process.clock,
            randomness=host,
            transport=partial(SimTransport, world.network, process, directory),
            runner=self._make_runner,
            while_loading=self._loading,
            runtime=lambda: SimRuntime(process.loop, self.effects_thread),
            definitions=self._definitions,
            priority=lambda: host.priority,
            machine=self.driver or self.registers,
            proposals=self.driver.applier if self.driver else getattr(model, "embedded", None),
            sources={SOURCE: Source("sqlite", partial(SimTable, table), table.waited_for, table.keep_ns)}
            if table
            else {},
            log_writer=lambda store: LogWriter(store, process.thread(), host.sync_ns, on_sync=self._synced),
            core=partial(SimRaft, world, self),
            applier=partial(SimApplier, world, self),
        )
        settings = Settings(
            options=world.options,
            peer_address=peer_address(self.name),
            client_address=client_address(self.name),
            peers={name: peer_address(name) for name in world.first_members if name != self.name},
            retention=world.retention,
            segment_bytes=world.disk_settings.segment_bytes,
            stall_after_ns=world.stall_after_ns,
            initial_level=world.level,
        )
        super().__init__(ports, settings)
        if isinstance(model, Application):
            model.to_outbox = self.machine.take
        # A release uses this thread even without a source, and with a real one a seed would not repeat its run.
        relays = SimRuntime(process.loop, process.thread(unwinds=True))
        self.sources._runtime = relays  # type: ignore[assignment]  # In place of a real thread.
        self.recovered_index = self.raft.log.last_index

    def _make_runner(self, name: str) -> SimRunner:
        duration_ns = self.host.machine_ns if name == "machine" else self.host.sync_ns
        runner = SimRunner(self.process.loop, self.process.thread(), duration_ns)
        self.runners[f"{name} {len(self.runners)}" if name in self.runners else name] = runner
        return runner

    @property
    def disk_workers(self) -> list[DiskWorker]:
        return [self.writer, *self.runners.values()]

    @contextmanager
    def _loading(self) -> Iterator[None]:
        if runner := self.runners.get("snapshots"):  # Otherwise the node is starting.
            self.loads += 1
            runner.extra_ns = self.host.load_ns
            if self.host.load_ns and self.host.load_blocks:
                self.process.loop.block(self.host.load_ns)
        yield

    def _connect_resources(self) -> dict[str, ResourceClient]:
        return {
            name: (QueryableClient if spec.queryable else ResourceClient)(
                outside, spec, self.effects_thread, self.name, self.boot, self.host.chance
            )
            for name, outside in self._world.resources.items()
            if (spec := self.host.definition(outside.spec))
        }

    def _definitions(self) -> dict[str, Definition]:
        """The resources in this machine's file, with new adapters."""
        world, definitions = self._world, {}
        for name, client in self._connect_resources().items():
            if spec := self.host.definition(world.resources[name].spec):
                on_end = {
                    each: world.on_end[name, each] for each in sorted(client.effects) if (name, each) in world.on_end
                }
                definitions[name] = Definition(client, spec.policy, spec.dispatch, spec.activation, on_end)
        if world.enqueues:
            definitions[MACHINE] = Definition(SimMachineResource(CLUSTER_ID), FOR_EVER)
        return definitions

    def reload(self, name: str, *, remove: bool = False) -> None:
        """Give a resource a new adapter, as a change of its definition does, or remove it."""
        if self.up:
            changes = {name: None if remove else self._definitions().get(name)}
            self.process.loop.call_soon(self.reconfigure, self.settings, changes, {})

    def start(self) -> None:
        self.transport.start()
        self.loop.start()

    def _synced(self, sequence: int) -> None:
        world = self._world
        world.trace.mix(world.agenda.now_ns, self.host.number, -1, sequence)
        world.hooks.call(world.hooks.on_sync, self, sequence)

    def state_hash(self) -> str:
        """A hash of both state machines."""
        return (self.machine.state_hash() + self.registers.state_digest()).hex()

    @property
    def up(self) -> bool:
        return not self.process.dead

    @property
    def running(self) -> bool:
        return not self.process.dead and not self.process.paused

    @property
    def leads(self) -> bool:
        return not self.process.dead and self.raft.role is Role.LEADER

    @property
    def active(self) -> bool:
        """Whether this node leads and has claimed every resource."""
        if not self.leads:
            return False
        # A simulation may ask this after every event, so it must not build the whole status.
        return sum(each.state == "active" for each in self.effects.sessions()) == len(self.effects.resources)

    def __repr__(self) -> str:
        return f"<{self.name} boot {self.boot} {self.raft.role.value} t{self.raft.current_term}>"


_step = Raft.step


class SimRaft(Raft):
    """The core, with every step reported to the trace and the observers."""

    def __init__(self, world: World, node: SimNode, **arguments: Any) -> None:
        super().__init__(**arguments)
        self._world = world
        self._node = node
        self._number = node.host.number
        self._record = world.trace.step
        self._checks = world.hooks.on_step

    def step(self, event: Event) -> Actions:
        world = self._world
        actions: Actions | None = None
        try:
            if self._checks:
                before = summarize(self)
            try:
                actions = _step(self, event)
            finally:
                self._record(world.agenda.now_ns, self._number, self, event, actions)
            for check in self._checks:
                check(self._node, before, event, actions)
            if actions.role_changes:
                world.roles_changed(self._node, actions.role_changes)
        except Exception as error:
            if self._checks:  # A failed check must end the run, not just this node.
                world.fail(error)
            raise
        return actions


class SimApplier(Applier):
    """The applier, with every batch reported to the trace and the observers."""

    def __init__(self, world: World, node: SimNode, machines: Mapping[int, Machine]) -> None:
        super().__init__(machines, point_entries=POINT_ENTRIES)
        if node.driver:
            node.driver.model.cluster = self.cluster
        self._world = world
        self._node = node

    def apply(self, entries: list[Entry]) -> list[Any]:
        world = self._world
        world.hooks.call(world.hooks.on_applying, self._node)
        results = super().apply(entries)
        contents = crc32(b"".join([entry.data for entry in entries]))
        world.trace.mix(world.agenda.now_ns, self._node.host.number, -2, entries[-1].index, contents)
        world.hooks.call(world.hooks.on_applied, self._node, entries, results)
        return results
