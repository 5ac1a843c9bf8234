"""The order in which a node carries out the outputs of one Raft step. The tests supply those outputs directly."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any, cast

import pytest
from structlog.testing import capture_logs

from fencepost.raft.core.configuration import Configuration
from fencepost.raft.core.entry import Entry, EntryKind, HardState, Snapshot
from fencepost.raft.core.events import (
    Actions,
    Durable,
    Event,
    Persist,
    ReadChunk,
    ReadReady,
    Role,
    RoleChange,
    Send,
    StoreChunk,
    TransferBegun,
    TransferEnded,
)
from fencepost.raft.core.log import RaftLog
from fencepost.raft.core.messages import InstallSnapshot, Message, TimeoutNow
from fencepost.raft.core.step import NEVER, Raft
from fencepost.raft.node.apply.machines import Applier
from fencepost.raft.node.loop import UNOBSERVED_NS, RaftLoop
from fencepost.raft.node.snapshots import SnapshotKeeper
from fencepost.testing.virtual.agenda import Agenda
from fencepost.testing.virtual.clock import SimClock
from fencepost.testing.virtual.loop import SimLoop

from ...outbox.service.requests_helpers import Sink
from ...world import OPTIONS

MEMBERS = Configuration(("n1", "n2"))
RECEIVED = Snapshot(5, 1, 5, MEMBERS, 0, 100, 7)
LABEL = Snapshot(7, 2, 7, MEMBERS, 0)


class Script:
    """A fake Raft core that returns prepared outputs, one set per step."""

    def __init__(self, *actions: Actions) -> None:
        self.apply_reported, self.snapshot_ahead = 0, None
        self.actions = list(actions)
        self.taken: list[Event] = []
        self.node_id, self.options = "n1", OPTIONS
        self.log = RaftLog([Entry(6, 2, EntryKind.NO_OP, 6, b""), Entry(7, 2, EntryKind.NO_OP, 7, b"")], 5, 1)
        self.role, self.transfer, self.is_busy = Role.FOLLOWER, None, False
        self.pending_writes: Sequence[object] = ()
        self.leader, self.last_leader_contact = "", 0
        self.configuration, self.peers = MEMBERS, []

    def step(self, event: Event) -> Actions:
        self.taken.append(event)
        return self.actions.pop(0) if self.actions else Actions()

    def stale_age(self, now: int) -> None:
        return None

    def deadline(self) -> int:
        return NEVER


class Witness:
    """Plays the log store, transport, snapshot keeper and observer, and records their calls in order."""

    def __init__(self) -> None:
        self.seen: list[str] = []
        self.turns = 0
        self.agenda = Agenda()
        self.loop = SimLoop(self.agenda, SimClock(self.agenda))

    def make(self, *actions: Actions) -> RaftLoop:
        applier = Applier({})
        loop = RaftLoop(
            raft=cast(Raft, Script(*actions)),
            log_store=self,
            applier=applier,
            clock=self.loop.clock,
            loop=self.loop,
        )
        loop.transport, loop.lazy.is_spare = self, False
        loop.snapshots = cast(SnapshotKeeper, self)
        loop.observe(self)
        self.applier = applier
        return loop

    def turn(self, loop: RaftLoop, event: Event | None = None) -> None:
        loop.feed(event or Durable(0, 0))
        self.agenda.run_to(self.agenda.now_ns + 1_000_000)
        assert not loop.failed.done(), loop.failed.result()

    # -- Transport, SnapshotKeeper, LoopObserver --------------------------------------------------

    def append(self, write) -> None:
        self.seen.append(f"persist {write.sequence}")

    def send(self, to: str, message: Message) -> None:
        self.seen.append(f"send {to}")

    def store(self, part: StoreChunk) -> None:
        self.seen.append(f"store {part.offset}")

    def read(self, chunk: ReadChunk) -> None:
        self.seen.append(f"read for {chunk.to}")

    def adopt(self, snapshot: Snapshot) -> None:
        self.seen.append(f"adopt {snapshot.last_index}")
        self.applier.last_applied = snapshot.last_index

    def take(self, label: Snapshot, whole: bool) -> None:
        self.seen.append(f"take {label.last_index} with {self.applier.last_applied} applied")

    def settled(self, snapshot: Snapshot) -> None: ...

    def role_changed(self, change: RoleChange) -> None:
        self.seen.append(f"role {change.role}")

    def applied(self, entries: list[Entry], results: list[Any]) -> None:
        self.seen.append(f"applied {entries[0].index} to {entries[-1].index}")

    def restored(self, snapshot: Snapshot) -> None:
        self.seen.append(f"restored {snapshot.last_index}")

    def configuration_changed(self, configuration: Configuration) -> None:
        self.seen.append("configuration")

    def transfer_begun(self, transfer: TransferBegun) -> None:
        self.seen.append("transfer begun")

    def transfer_ended(self, transfer: TransferEnded) -> None:
        self.seen.append("transfer ended")

    def before_turn_ends(self, now: int) -> None:
        self.turns += 1

    def stopped(self) -> None:
        self.seen.append("stopped")


@contextmanager
def witnessing() -> Iterator[Witness]:
    witness = Witness()
    with capture_logs():
        try:
            yield witness
        finally:
            witness.loop.die()


def everything() -> Actions:
    return Actions(
        persist=[Persist(1, HardState(2, ""), 0, [], 0)],
        sends=[Send("n2", TimeoutNow(2), 0)],
        apply_to=7,
        role_changes=[RoleChange(Role.FOLLOWER, 2, "n2", "")],
        restore=RECEIVED,
        take_snapshot=LABEL,
        chunks=[ReadChunk("n3", InstallSnapshot(2, RECEIVED, 0, b"", 0), 10, 0)],
        store_chunks=[StoreChunk(RECEIVED, 30, b"", False)],
        reads=[ReadReady(1, 7)],
        transfer=TransferEnded("n2", "late"),
        configuration=MEMBERS,
    )


def test_outputs_of_a_step_are_carried_out_in_a_fixed_order() -> None:
    sink = Sink()
    with witnessing() as witness:
        loop = witness.make(Actions(), everything())
        loop.read(sink)
        witness.agenda.run_to(witness.agenda.now_ns + 1_000_000)
        assert not sink.heard
        loop.applier.last_applied = 3
        witness.turn(loop)
    assert witness.seen == [
        "send n2",
        "persist 1",
        "store 30",
        "read for n3",
        "adopt 5",
        "restored 5",
        "applied 6 to 7",
        "take 7 with 7 applied",
        "role follower",
        "transfer ended",
        "configuration",
    ]
    assert sink.heard == "ready"


@pytest.mark.scenario("S05")
def test_messages_and_snapshot_parts_wait_for_their_write() -> None:
    chunk = ReadChunk("n3", InstallSnapshot(2, RECEIVED, 0, b"", 0), 10, 2)
    with witnessing() as witness:
        loop = witness.make(Actions(sends=[Send("n2", TimeoutNow(2), 1), Send("n4", TimeoutNow(2), 2)], chunks=[chunk]))
        witness.turn(loop)
        assert witness.seen == []
        witness.turn(loop, Durable(0, 1))
        assert witness.seen == ["send n2"]
        witness.turn(loop, Durable(0, 2))
        assert witness.seen == ["send n2", "send n4", "read for n3"]


@pytest.mark.scenario("S19")
@pytest.mark.parametrize(
    ("actions", "words"),
    [
        (Actions(take_snapshot=LABEL), "snapshot of 7 requested, but 5 is applied"),
        (Actions(restore=RECEIVED), "restore to 5, and 5 is applied"),
        (Actions(restore=RECEIVED._replace(last_index=4)), "restore to 4, and 5 is applied"),
    ],
)
def test_step_inconsistent_with_the_applied_index_stops_the_node(actions: Actions, words: str) -> None:
    with witnessing() as witness:
        loop = witness.make(actions)
        loop.applier.last_applied = 5
        loop.feed(Durable(0, 0))
        witness.agenda.run_to(witness.agenda.now_ns + 1_000_000)
        assert words in str(loop.failed.result())
        assert witness.seen == ["stopped"]


def test_entries_on_disk_are_not_skipped_without_a_reader() -> None:
    with witnessing() as witness:
        loop = witness.make(Actions(apply_to=7))
        loop.applier.last_applied = 3
        loop.feed(Durable(0, 0))
        witness.agenda.run_to(witness.agenda.now_ns + 1_000_000)
        assert isinstance(loop.failed.result(), AssertionError)
        assert witness.seen == ["stopped"]


@pytest.mark.parametrize("cause", ["none", "applied", "restored", "notified", "woken", "time", "idle", "led"])
def test_observers_miss_a_turn_only_if_it_merely_replicates(cause):
    news = {
        "applied": Actions(apply_to=6),
        "restored": Actions(restore=RECEIVED),
        "notified": Actions(configuration=MEMBERS),
    }
    with witnessing() as witness:
        loop = witness.make(Actions(configuration=MEMBERS), news.get(cause, Actions()))
        loop.applier.last_applied = {"restored": 3, "idle": 7, "led": 7}.get(cause, 5)
        loop.raft.leader = "n2" if cause == "led" else ""  # Its next heartbeat will cause another turn.
        witness.turn(loop)
        if cause == "time":
            witness.agenda.run_to(witness.agenda.now_ns + UNOBSERVED_NS)
        loop.receive("n2", TimeoutNow(2))
        if cause == "woken":
            loop.wake()
        witness.agenda.run_to(witness.agenda.now_ns + 1_000_000)
        assert not loop.failed.done()
    assert (len(loop.raft.taken), witness.turns) == (2, 1 if cause in ("none", "led") else 2)
