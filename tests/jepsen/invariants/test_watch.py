"""The property checker skips its full check only for core steps that change no state and send routine messages."""

from collections import Counter
from collections.abc import Callable
from typing import Any

import pytest
from msgspec import structs

from fencepost.jepsen.invariants.observed import ObservedNode
from fencepost.jepsen.invariants.watch import is_settled, state_of, watched
from fencepost.jepsen.sim.observer import Observer
from fencepost.jepsen.sim.users.load import Load, LoadSettings
from fencepost.raft.core.configuration import Configuration
from fencepost.raft.core.entry import HardState, Snapshot
from fencepost.raft.core.events import Actions, Event, ReadChunk, ReadReady, Receive, Refused, Send, Tick, TransferEnded
from fencepost.raft.core.invariants import Summary, check, check_step, summarize
from fencepost.raft.core.messages import AppendEntries, AppendEntriesResponse, InstallSnapshot, PreVote

from .scene import MILLISECOND, SECOND, Scene, persist, scene

pytestmark = pytest.mark.slow


class CheckEveryStep(Observer):
    """Checks the invariants after every step, including the routine steps that the property checker skips."""

    def __init__(self) -> None:
        self.steps = 0

    def on_step(self, node: Any, before: Summary, event: Event, actions: Actions) -> None:
        self.steps += 1
        check_step(before, node.raft, event, actions)
        check(node.raft)


def test_steps_of_an_idle_cluster_skip_the_full_property_check() -> None:
    thorough = CheckEveryStep()
    with scene(observers=[thorough]) as it:
        looked, steps = it.properties.steps_fully_checked, thorough.steps
        it.world.run_for(20 * SECOND)
        assert thorough.steps - steps > 900
        assert it.properties.steps_fully_checked == looked


def test_cached_core_summary_stays_current() -> None:
    """Under load and faults, the cached summary of each core equals a fresh one."""
    with scene() as it:
        load = Load(it.world, LoadSettings(clients=3, think_ns=100 * MILLISECOND))
        load.start()
        for _ in range(10):
            it.world.run_for(300 * MILLISECOND)
            it.world.kill(it.world.names[len(load.jobs) % 3])
            it.world.run_for(100 * MILLISECOND)
            it.world.start_all()
            for node in it.ledger.nodes.values():
                if node.up and node.state:
                    assert node.before() == summarize(node.raft)
                    assert node.state == state_of(node.raft)
                    assert node.settled is (is_settled(node.raft) and node.restoring is None)
        assert len(it.ledger.leaderships) > 1


class StepProbe:
    """Fakes one step of ``node``'s Raft core with the given outputs, and returns whether it needed the full check."""

    def __init__(self, node: ObservedNode) -> None:
        self.node = node
        self.looked = 0

    def step(self, event: Event, actions: Actions, change: Callable[[], None] = lambda: None) -> bool:
        raft = self.node.raft

        def make(event: Event) -> Actions:
            change()
            return actions

        def look(node: ObservedNode, event: Event, actions: Actions) -> None:
            self.looked += 1

        self.node.state, self.node.settled = state_of(raft), is_settled(raft)
        raft.step = make
        before = self.looked
        watched(self.node, look)(event)
        return self.looked > before


def heartbeat(it: Scene, **parts: Any) -> Send:
    raft = it.leader.raft
    message = AppendEntries(1, raft.log.last_index, raft.log.last_term, raft.commit_index, raft.now, [])
    after = parts.pop("after", 0)
    return Send(it.follower.name, message._replace(**parts), after)


def answer(it: Scene, **parts: Any) -> Send:
    after = parts.pop("after", 0)
    message = AppendEntriesResponse(1, True, it.follower.raft.durable_index, 0, 0, 0)
    return Send(it.leader.name, message._replace(**parts), after)


def test_only_routine_heartbeats_skip_the_full_property_check() -> None:
    with scene() as it:
        out = StepProbe(it.leader)
        last = it.leader.raft.log.last_index
        assert not out.step(Tick(0), Actions(sends=[heartbeat(it), heartbeat(it)]))
        assert not out.step(Tick(0), Actions())
        assert not out.step(Receive(0, "n9", heartbeat(it).message), Actions())
        for parts in (
            {"term": 2},
            {"prev_log_index": last - 1},
            {"prev_log_term": 0},
            {"leader_commit": last + 1},
            {"after": 1},
        ):
            assert out.step(Tick(0), Actions(sends=[heartbeat(it), heartbeat(it, **parts)])), parts
        for other in (answer(it), Send("n9", PreVote(2, 1, 1, 1), 0)):
            assert out.step(Tick(0), Actions(sends=[other]))
        it.leader.raft.quorum_contact -= it.world.options.election_timeout
        assert out.step(Tick(0), Actions())  # A tick that ignores an expired timer needs the full check.
        received = Receive(0, "n9", heartbeat(it).message)
        assert not out.step(received, Actions())
        assert out.step(received, Actions(sends=[heartbeat(it)]))


def test_only_routine_acknowledgements_skip_the_full_property_check() -> None:
    with scene() as it:
        out, received = StepProbe(it.follower), Receive(0, it.leader.name, heartbeat(it).message)
        assert not out.step(received, Actions(sends=[answer(it)]))
        assert not out.step(received, Actions(sends=[answer(it, match_index=1)]))
        for parts in (
            {"term": 2},
            {"match_index": it.follower.raft.durable_index + 1},
            {"success": False},
            {"after": 1},
        ):
            assert out.step(received, Actions(sends=[answer(it, **parts)])), parts
        assert out.step(received, Actions(sends=[heartbeat(it)]))


def test_core_outputs_other_than_routine_messages_get_the_full_property_check() -> None:
    with scene() as it:
        out = StepProbe(it.leader)
        for actions in (
            Actions(reads=[ReadReady(1, 1)]),
            Actions(proposed=Refused("BUSY", "")),
            Actions(transfer=TransferEnded("n2", "")),
            Actions(chunks=[ReadChunk("n2", InstallSnapshot(1, SNAPSHOT, 0, b"", 0), 1, 0)]),
        ):
            assert out.step(Tick(0), actions)


SNAPSHOT = Snapshot(1, 1, 0, Configuration(("n1",)), 0)


def set_to(raft: Any, name: str, value: object) -> Callable[[], None]:
    return lambda: setattr(raft, name, value)


CHANGES: tuple[tuple[str, object], ...] = (
    ("current_term", 2),
    ("commit_index", 1),
    ("role", "candidate"),
    ("write_sequence", 99),
    ("durable_sequence", 99),
    ("durable_index", 1),
    ("apply_reported", 1),
    ("leader", "n9"),
    ("voted_for", "n9"),
    ("configuration", None),
    ("hard_state_sequence", 99),
    ("failed", True),
    ("snapshot", "one"),
    ("incoming", "one"),
    ("transfer", "one"),
    ("uncommitted_bytes", 1),
    ("term_start_index", 99),
    ("departing", {"n9": 1}),
    ("pending_reads", ["one"]),
    ("progress", {"n9": None}),
    ("uncommitted", [(1, 1)]),
)


@pytest.mark.parametrize("role", ["leader", "follower"])
def test_any_state_change_gets_full_check(role: str) -> None:
    with scene() as it:
        node = it.leader if role == "leader" else it.follower
        raft, out = node.raft, StepProbe(node)
        for name, value in CHANGES:
            if role == "leader" and name in ("progress", "uncommitted"):
                # Skip these two fields on a leader. Other tests change ``progress``, and a change to ``uncommitted`` is
                # noticed through ``uncommitted_bytes``.
                continue
            kept = getattr(raft, name)
            assert out.step(Tick(0), Actions(), set_to(raft, name, value)), name
            setattr(raft, name, kept)
            assert not out.step(Tick(0), Actions()), name


def test_log_change_without_write_gets_full_check() -> None:
    with scene() as it:
        log, last = it.follower.raft.log, it.follower.raft.log.last_index
        other = structs.replace(it.next_entry(), index=last)
        out = StepProbe(it.follower)
        assert out.step(Tick(0), Actions(), lambda: log.append([it.next_entry()]))
        assert out.step(Tick(0), Actions(), lambda: log.truncate_from(last + 1))

        def replace() -> None:
            log.truncate_from(last)
            log.append([other])

        assert out.step(Tick(0), Actions(), replace)


@pytest.mark.parametrize(
    ("name", "value"),
    [("in_flight", [(1, 1)]), ("in_flight_bytes", 1), ("snapshot", "one"), ("match_index", 99), ("next_index", 99)],
)
def test_change_to_a_followers_replication_progress_gets_the_full_property_check(name: str, value: object) -> None:
    with scene() as it:
        out = StepProbe(it.leader)
        assert not out.step(Tick(0), Actions())
        assert out.step(Tick(0), Actions(), set_to(it.leader.raft.progress[it.follower.name], name, value))


def test_unsynced_term_or_vote_gets_full_check() -> None:
    with scene() as it:
        raft = it.follower.raft
        raft.hard_state_sequence = raft.durable_sequence + 1
        assert StepProbe(it.follower).step(Tick(0), Actions())


def test_write_is_durable_only_after_sync() -> None:
    with scene() as it:
        node, entry = it.follower, it.next_entry()
        write = persist([entry], hard_state=HardState(4, "n1"))
        node.pending.append(write)
        assert node.disk.last_index == entry.index - 1
        it.properties.on_sync(node.node, write.sequence - 1)
        assert node.disk.last_index == entry.index - 1
        it.properties.on_sync(node.node, write.sequence)
        assert (node.disk.last_index, node.disk.hard_state, node.spoken_term) == (entry.index, (4, "n1"), 4)
        assert (4, "n1") in node.votes
        assert not node.pending


def test_heartbeats_of_an_idle_cluster_are_checked_only_occasionally() -> None:
    with scene() as it:
        judged: Counter[str] = Counter()
        it.properties._hooks["said"].append(lambda node, to, message: judged.update([type(message).__name__]))
        it.world.run_for(20 * SECOND)
        assert judged["AppendEntriesResponse"] == 0
        assert 10 < judged["AppendEntries"] < 80, "quorum contact is rechecked once a second"
