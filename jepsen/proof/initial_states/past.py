"""Builds the contents of the nodes' disks in memory, and writes them with the real stores before a run."""

from collections.abc import Callable
from random import Random
from typing import NamedTuple

from ....base.token import FencingToken
from ....base.units import MILLISECOND, SECOND
from ....machines.shared_log import state_machines
from ....outbox.resource import Attempt
from ....outbox.state.codec import Activation, OutboxEntry, encode
from ....outbox.state.machine import OutboxMachine
from ....raft.core.configuration import Configuration, encode_configuration
from ....raft.core.entry import Entry, EntryKind, HardState, Snapshot
from ....raft.core.events import Persist
from ....raft.node.apply.machines import Applier
from ....storage.directory.identity import DataDirectory
from ....storage.log.store import FileLogStore
from ....storage.snapshots.store import FileSnapshotStore
from ....testing.virtual.clock import WALL_CLOCK_NS
from ...sim.node import CLUSTER_ID, DATA_DIRECTORY
from ...sim.resource import OutsideResource, Request
from ...sim.world import World

PAST_NS = 60 * SECOND
"""How long before the run the history began."""
INCARNATION = 1


class Log:
    """A log under construction, with timestamps as a leader would assign them."""

    def __init__(self, entries: list[Entry] | None = None) -> None:
        self.entries = list(entries or ())

    def copy(self) -> Log:
        return Log(self.entries)

    @property
    def last_index(self) -> int:
        return self.entries[-1].index if self.entries else 0

    def add(self, term: int, kind: EntryKind, data: bytes = b"") -> int:
        """Append one entry and return its index."""
        index = self.last_index + 1
        time_ns = WALL_CLOCK_NS - PAST_NS + index * 10 * MILLISECOND
        self.entries.append(Entry(index, term, int(kind), time_ns, data))
        return index

    def no_op(self, term: int) -> int:
        return self.add(term, EntryKind.NO_OP)

    def extended(self, term: int, count: int) -> Log:
        """A copy of this log with ``count`` more entries, preceded by a no-op if the term is new.

        The entries are proposals in an unknown format, which earlier releases accepted into the log.
        """
        log = self.copy()
        if not log.entries or log.entries[-1].term != term:
            log.no_op(term)
        for _ in range(count):
            log.add(term, EntryKind.EMBEDDED, b"fpe!past-%d-%d" % (term, log.last_index + 1))
        return log

    def outbox(self, term: int, entry: OutboxEntry) -> int:
        return self.add(term, EntryKind.OUTBOX, encode(entry))

    def configuration(self, term: int, configuration: Configuration) -> int:
        return self.add(term, EntryKind.CONFIGURATION, encode_configuration(configuration))

    def up_to(self, index: int) -> Log:
        return Log(self.entries[:index])


class Disk(NamedTuple):
    """What one node's disk holds."""

    log: Log
    term: int
    voted_for: str = ""
    commit_index: int = 0
    snapshot_at: int = 0
    """The last index covered by a snapshot, up to which the log is compacted; 0 if there is none."""


class Past:
    """The history that precedes a run. ``names`` are the initial members."""

    def __init__(self, world: World, random: Random) -> None:
        self.world = world
        self.random = random
        self.names = list(world.names)
        self.disks: dict[str, Disk] = {}
        self._leaders: dict[int, str] = {}

    def holder(self, node: str) -> str:
        """The holder id of an earlier process of this node."""
        return f"{node}/past/1/00000000"

    def lead(self, term: int, node: str) -> FencingToken:
        """Record that this node led ``term``, and return its token."""
        self._leaders[term] = node
        return FencingToken(INCARNATION, term)

    # -- resources ----------------------------------------------------------------------------------

    def claim(self, log: Log, resource: OutsideResource, token: FencingToken, node: str) -> None:
        """Claim the resource with this token, and append the activation to ``log``."""
        self.call(resource, "claim", token, node)
        guarantee = resource.spec.guarantee.value
        log.outbox(token.term, Activation(resource.name, token, self.holder(node), guarantee))

    def call(
        self, resource: OutsideResource, kind: str, token: FencingToken, node: str, attempts: tuple[Attempt, ...] = ()
    ) -> None:
        """Apply a call from a dead process, and drop the response."""
        resource._act(
            Request(kind, node, 1, token, self.holder(node), attempts, 0, lambda result, error: None),
            resource._connections,
        )

    # -- writing ------------------------------------------------------------------------------------

    def write(self) -> None:
        """Write all disks. Nodes missing from ``disks`` get an empty log."""
        world = self.world
        for term, node in self._leaders.items():
            world.leaders[term] = node
            world.newest_token = max(world.newest_token, FencingToken(INCARNATION, term))
        for resource in world.resources.values():
            # Remove the calls from before the run, because the properties never saw the leaders that made them and
            # would report violations. The effects of those calls remain.
            resource.calls.clear()
        directories = {name: self._open(name) for name in self.names}
        for name, directory in directories.items():
            for peer, other in directories.items():
                if peer != name:
                    directory.remember_instance(peer, other.instance_id)
        for name, directory in directories.items():
            if name in self.disks:
                self._write_log(directory, self.disks[name])
            directory.close()
            world.hosts[name].disk.kill()

    def _open(self, name: str) -> DataDirectory:
        host = self.world.hosts[name]
        return DataDirectory.open(
            DATA_DIRECTORY,
            cluster_id=CLUSTER_ID,
            node_id=name,
            voters=host.voters,
            disk=host.disk,
            entropy=self.random.randbytes,
            reserve_bytes=self.world.disk_settings.reserve_bytes,
        )

    def _write_log(self, directory: DataDirectory, disk: Disk) -> None:
        store, _ = FileLogStore.open(directory, segment_bytes=self.world.disk_settings.segment_bytes)
        store.start_stepped(lambda sequence: None, _raise)
        snapshot = self._write_snapshot(directory, disk) if disk.snapshot_at else None
        entries = disk.log.entries[disk.snapshot_at :]
        writes = [Persist(1, HardState(disk.term, disk.voted_for), 0, [], 0, reset=snapshot)]
        for start in range(0, len(entries), 4):
            part = entries[start : start + 4]
            known = min(disk.commit_index, part[-1].index)
            writes.append(Persist(len(writes) + 1, None, 0, part, known))
        for write in writes:
            store.append(write)
            store.step()
        store.close()

    def _write_snapshot(self, directory: DataDirectory, disk: Disk) -> Snapshot:
        held = disk.log.up_to(disk.snapshot_at)
        applier = Applier(state_machines(OutboxMachine(), self.world.application()))
        applier.apply(held.entries)
        last = held.entries[-1]
        configuration = Configuration(tuple(sorted(directory.voters)))
        label = Snapshot(last.index, last.term, last.time_ns, configuration, 0)
        return FileSnapshotStore.open(directory).write(label, applier.capture())


def _raise(error: BaseException) -> None:
    raise error


class InitialState(NamedTuple):
    build: Callable[[Past], None]
    needs: tuple[str, ...]
    """The resources that this state requires."""


INITIAL_STATES: dict[str, InitialState] = {}
"""All initial states, by name."""


def initial_state(name: str, *needs: str) -> Callable[[Callable[[Past], None]], Callable[[Past], None]]:
    """Register the decorated function as the builder of an initial state."""

    def enter(build: Callable[[Past], None]) -> Callable[[Past], None]:
        INITIAL_STATES[name] = InitialState(build, needs)
        return build

    return enter


def begin(world: World, name: str, random: Random) -> None:
    """Write the named initial state to the disks and resources of a world whose nodes have not started."""
    past = Past(world, random)
    INITIAL_STATES[name].build(past)
    past.write()
