"""Nodes take snapshots while serving, send them without delaying heartbeats, and restore them atomically."""

from collections.abc import Callable

import pytest

from fencepost.base.errors import StorageError, StorageFormatUnknown, StorageFull
from fencepost.outbox.requests import AnswerStatus, Wait
from fencepost.outbox.state.machine import OutboxMachine
from fencepost.raft.core.entry import Snapshot
from fencepost.raft.core.events import CompactLog
from fencepost.raft.core.messages import AppendEntries, InstallSnapshot
from fencepost.raft.core.options import Options
from fencepost.raft.node.runner import Completion

from ...world import ELECTION_S, FakeConnection, SimNode, World
from .snapshots_helpers import SMALL, Network, work

pytestmark = pytest.mark.slow

HEARTBEAT_S = SMALL.heartbeat_interval / 1e9


def left_behind(world: World, *, count: int = 40) -> tuple[SimNode, SimNode]:
    """Cut a follower off until the leader has compacted the entries that it lacks. Return (leader, follower)."""
    leader = world.active_leader()
    follower = next(node for node in world.up() if node is not leader)
    work(world, leader, 0, 3)
    world.settle()
    world.isolate(follower.name)
    for start in range(3, count, 5):
        work(world, leader, start, 5)
    world.until(lambda: leader.raft.log.previous_index > follower.raft.log.last_index, what="a compacted log")
    return leader, follower


def kept(node: SimNode) -> list[tuple[Snapshot, bytes]]:
    """The node's snapshots with their contents, oldest first."""
    store = node.snapshot_store
    return [(snapshot, b"".join(store.contents(snapshot))) for snapshot in sorted(store._files)]


def fail_snapshots(node: SimNode, error: StorageError | None) -> None:
    """Make the snapshot store raise ``error`` while the log keeps working. Pass None to repair the store."""

    def fail(*_: object) -> None:
        raise error

    store = node.snapshot_store
    if error is None:
        del store.write, store.store_chunk
    else:
        store.write = store.store_chunk = fail


def damage_next_chunk(node: SimNode) -> None:
    store = node.snapshot_store

    def damaged(snapshot: Snapshot, offset: int, data: bytes) -> int:
        del store.store_chunk
        return store.store_chunk(snapshot, offset, bytes([data[0] ^ 1]) + data[1:])

    store.store_chunk = damaged


def recovered(world: World, name: str) -> SimNode:
    world.crash(name)
    return world.start(name)


def test_node_restarts_from_its_snapshot_and_the_later_entries() -> None:
    with World(seed=1, options=SMALL) as world:
        leader = world.active_leader()
        for start in range(0, 60, 5):
            work(world, leader, start, 5)
        world.settle()
        for name in world.voters:
            world.advance(0.01)  # Let the log be compacted up to the latest snapshot.
            snapshot = world.nodes[name].snapshot_store.newest()
            assert snapshot.last_index - SMALL.retained_entries == world.nodes[name].raft.log.previous_index
            assert world.nodes[name].durable().previous_index > 20  # Compaction deletes whole segments only.
            before = world.nodes[name].machine.state_hash()
            node = recovered(world, name)
            assert node.applier.last_applied == snapshot.last_index
            assert node.raft.configuration.voters == world.voters
            world.settle()
            assert node.machine.state_hash() != b""
            assert before == node.machine.state_hash() or node.applier.last_applied > snapshot.last_index
        leader = world.active_leader()
        work(world, leader, 60, 5)
        world.settle()
        world.check_equal()
        world.check_store()
        (again,) = world.done(leader, "op0")
        assert again.replayed, "dedupe survives"


@pytest.mark.scenario("S15", "S36")
@pytest.mark.requirement(90)
def test_lagging_follower_gets_one_snapshot_without_missed_heartbeats() -> None:
    """The disks are slow and the snapshot has many parts, but the leader keeps serving."""
    with World(seed=2, options=SMALL) as world:
        leader, follower = left_behind(world, count=80)
        other = next(node for node in world.up() if node not in (leader, follower))
        for node in world.up():
            node.delay("snapshots", 0.02)
        term = leader.raft.current_term
        network = Network(world)
        world.heal()
        world.until(lambda: follower.applier.last_applied >= leader.raft.term_start_index + 10, within_s=30.0)
        parts = sum(isinstance(each, InstallSnapshot) for *_, each in network.seen)
        assert parts > 10
        assert follower.installed == 1
        assert len(network.snapshots_begun()) == 1
        for peer in (follower, other):
            assert network.longest_silence(leader.name, peer.name) < 2 * HEARTBEAT_S
        world.settle()
        assert leader.raft.current_term == term
        assert leader.leads
        world.check_equal()
        work(world, leader, 100, 3)
        world.settle()
        assert len(network.snapshots_begun()) == 1, "an endless loop of snapshots"
        world.check_store()


@pytest.mark.scenario("S36")
def test_interrupted_snapshot_transfer_resumes() -> None:
    with World(seed=3, options=SMALL) as world:
        leader, follower = left_behind(world)
        network = Network(world)
        world.heal()
        world.until(lambda: follower.raft.incoming is not None and follower.raft.incoming.offset >= 3 * 500)
        world.isolate(follower.name)
        world.advance(0.5 * ELECTION_S)
        world.heal()
        world.settle()
        assert len(network.snapshots_begun()) == 1
        assert leader.leads
        world.check_equal()


@pytest.mark.scenario("S19")
def test_snapshot_excludes_entries_applied_while_it_is_written() -> None:
    with World(seed=4, options=SMALL) as world:
        leader = world.active_leader()
        for node in world.up():
            node.delay("snapshots", 0.2)
        for start in range(0, 60, 2):
            work(world, leader, start, 2)
        world.until(lambda: len(kept(leader)) >= 2)
        snapshot, contents = kept(leader)[-1]
        assert leader.applier.last_applied > snapshot.last_index + 2, "nothing was applied meanwhile"
        assert snapshot.last_term == leader.raft.log.term_at(snapshot.last_index)
        state = leader.applier.prepare([contents]).by_kind[2]
        assert state.last_applied <= snapshot.last_index
        assert all(command.index <= snapshot.last_index for command in state.commands.values())
        rows = [row for command in state.commands.values() for row in command.history]
        assert max(row.index for row in rows) <= snapshot.last_index
        # The snapshot plus the entries after its index must give the leader's state.
        machine = OutboxMachine()
        machine.adopt(state)
        for entry in leader.raft.log.slice(snapshot.last_index + 1, leader.applier.last_applied):
            if entry.kind == 2:
                machine.apply(entry)
        assert machine.state_hash() == leader.machine.state_hash()


@pytest.mark.scenario("S20")
@pytest.mark.requirement(80)
@pytest.mark.parametrize("moment", range(0, 60, 3))
@pytest.mark.endure
def test_crash_during_a_snapshot_keeps_state_and_index_consistent(moment: int) -> None:
    """Crash the sender and the receiver at each stage of a snapshot. Both must recover to the cluster's state."""
    with World(seed=5, options=SMALL) as world:
        leader, follower = left_behind(world)
        for node in world.up():
            node.delay("snapshots", 0.003)
            node.delay("log", 0.003)
        world.heal()
        world.submit(leader, *[f"more{number}" for number in range(25)], wait=Wait.COMMITTED)
        world.advance(0.002 * moment)
        for victim in (follower, leader):
            world.crash(victim.name, keep_some=bool(moment % 2))
            compacted = victim.durable().previous_index
            node = world.start(victim.name)
            newest = max((snapshot.last_index for snapshot, _ in kept(node)), default=0)
            assert compacted <= newest, "entries are gone that no snapshot holds"
            assert node.applier.last_applied == newest
        world.active_leader()
        world.settle()
        world.check_equal()
        world.check_store()


def test_log_older_than_its_snapshot_is_reset_at_start() -> None:
    with World(seed=6, options=SMALL) as world:
        _, follower = left_behind(world)
        follower.stall_log()
        world.heal()
        world.until(follower.snapshot_store.newest)
        world.advance(0.01)
        published = follower.snapshot_store.newest().last_index
        assert follower.durable().previous_index < published
        again = recovered(world, follower.name)
        assert again.raft.log.previous_index == published
        world.advance(0.05)
        assert follower.durable().previous_index == published
        world.settle()
        world.check_equal()


@pytest.mark.scenario("S12")
def test_disk_error_during_a_snapshot_stops_the_node() -> None:
    with World(seed=7, options=SMALL) as world:
        leader = world.active_leader()
        error = StorageError("fsync failed")
        fail_snapshots(leader, error)
        requests = world.submit(leader, *[f"op{number}" for number in range(30)])
        world.until(leader.loop.failed.done)
        assert leader.loop.failed.result() is error
        assert not leader.leads
        assert not leader.loop.holds_lease()
        world.until(lambda: world.answered(requests))
        world.crash(leader.name)
        world.done(world.active_leader(other_than=leader.name), "op1")


class Broken(RuntimeError):
    pass


def _raise(*_: object, **__: object) -> object:
    raise Broken


@pytest.mark.scenario("S41")
@pytest.mark.parametrize("where", ["capture", "write", "taken", "read", "store", "prepare", "adopt", "observer"])
def test_any_exception_in_snapshot_work_stops_the_node(where: str) -> None:
    with World(seed=14, options=SMALL) as world:
        leader, follower = left_behind(world)
        giving: dict[str, tuple[object, str]] = {
            "capture": (leader.applier, "capture"),
            "write": (leader.snapshot_store, "write"),
            "taken": (leader.loop.snapshots, "taken"),
            "read": (leader.snapshot_store, "read"),
        }
        taking: dict[str, tuple[object, str]] = {
            "store": (follower.snapshot_store, "store_chunk"),
            "prepare": (follower.applier, "prepare"),
            "adopt": (follower.applier, "adopt"),
            "observer": (follower.submissions, "restored"),
        }
        victim = leader if where in giving else follower
        part, name = (giving | taking)[where]
        setattr(part, name, _raise)
        world.heal()
        if victim is leader and where != "read":
            world.submit(leader, *[f"more{number}" for number in range(30)], wait=Wait.COMMITTED)
        world.until(victim.loop.failed.done, what="failure")
        assert isinstance(victim.loop.failed.result(), Broken)
        assert not victim.loop.holds_lease()


@pytest.mark.scenario("S11")
def test_node_keeps_serving_and_retries_if_snapshot_does_not_fit() -> None:
    with World(seed=8, options=SMALL) as world:
        leader = world.active_leader()
        for node in world.up():
            fail_snapshots(node, StorageFull("no space left"))
        for start in range(0, 60, 5):
            work(world, leader, start, 5)
        assert leader.leads
        assert len(world.logged("snapshot not taken")) > 2
        assert leader.raft.log.previous_index == 0
        for node in world.up():
            fail_snapshots(node, None)
        world.advance(2 * ELECTION_S)
        work(world, leader, 60, 1)
        world.until(lambda: len(kept(leader)) == 1)
        world.until(lambda: leader.raft.log.previous_index > 0)


@pytest.mark.scenario("S11", "S33")
@pytest.mark.parametrize("trouble", ["damaged", "full"])
def test_snapshot_is_sent_again_after_damage_or_a_full_disk(trouble: str) -> None:
    with World(seed=9, options=SMALL) as world:
        leader, follower = left_behind(world)
        before = follower.machine.state_hash()
        network = Network(world)
        if trouble == "damaged":
            damage_next_chunk(follower)
        else:
            fail_snapshots(follower, StorageFull("no space left"))
        world.heal()
        logged = "snapshot_damaged_in_transit" if trouble == "damaged" else "snapshot not stored"
        world.until(lambda: world.logged(logged))
        assert follower.machine.state_hash() == before
        assert not kept(follower)
        if trouble == "full":
            fail_snapshots(follower, None)
        world.settle()
        assert follower.installed == 1
        assert len(network.snapshots_begun()) >= 2
        assert leader.leads
        world.check_equal()


def test_deleted_snapshot_is_replaced_by_the_newest_during_transfer() -> None:
    with World(seed=10, options=SMALL) as world:
        leader, follower = left_behind(world)
        network = Network(world)
        world.heal()
        world.until(lambda: follower.raft.incoming is not None and follower.raft.incoming.offset)
        first = network.snapshots_begun()[0]
        leader.host.disk.unlink(leader.snapshot_store._files.pop(first).path)
        work(world, leader, 200, 30)
        world.settle()
        begun = network.snapshots_begun()
        assert begun[-1].last_index > first.last_index
        assert follower.installed == 1
        world.check_equal()


def test_two_received_snapshots_completed_in_one_loop_iteration_are_both_installed() -> None:
    """A follower finishes one snapshot, and a newer one arrives in a single part. If its loop was delayed, it handles
    both completions in the same turn.
    """
    with World(seed=15, options=SMALL) as world:
        leader, follower = left_behind(world, count=80)
        (older, its_contents), (newer, contents) = kept(leader)
        assert follower.raft.commit_index < older.last_index
        jobs: list[tuple[Callable[[], object], Completion]] = []
        follower.runners["snapshots"].run = lambda work, done: jobs.append((work, done))
        term = leader.raft.current_term
        for label, data in ((older, its_contents), (newer, contents)):
            follower.loop.receive(leader.name, InstallSnapshot(term, label, 0, data, 1))
        world.until(lambda: len(jobs) == 2)
        for work_, done in jobs:
            follower.process.loop.call_soon(done, work_(), None)
        world.until(lambda: follower.applier.last_applied == newer.last_index)
        assert not follower.loop.failed.done()
        world.heal()
        world.settle()
        world.check_equal()


def test_received_snapshot_lets_no_entry_be_compacted_that_a_slow_machine_has_yet_to_apply() -> None:
    with World(seed=15, options=SMALL) as world:
        leader = world.active_leader()
        follower = next(node for node in world.up() if node is not leader)
        carry, backlog = world.carry, follower.loop.executor.backlog

        def without_commits(source, to, message) -> None:
            is_hidden = to == follower.name and isinstance(message, AppendEntries)
            carry(source, to, message._replace(leader_commit=0) if is_hidden else message)

        world.carry = without_commits
        for _ in range(25):  # This fills several segments, and only whole ones are deleted.
            world.answer(*world.propose(leader, bytes(10_000)))
        world.advance(ELECTION_S)
        label, contents = kept(leader)[-1]
        backlog._limit = lambda: 5
        follower.loop.receive(leader.name, InstallSnapshot(leader.raft.current_term, label, 0, contents, 1))
        world.until(lambda: follower.raft.commit_index == label.last_index)
        follower.loop.feed(CompactLog(follower.loop.now(), label.last_index))  # A purge asks for this.
        world.advance(HEARTBEAT_S)
        del backlog._limit
        follower.loop.soon(backlog.resume)
        world.carry = carry
        world.settle()
        world.check_equal()
        assert follower.raft.snapshot == label
        assert not world.logged("state restored")


@pytest.mark.scenario("S36")
def test_deposed_leader_sends_no_more_snapshot_parts() -> None:
    """A snapshot part from a deposed leader would reset the followers' election timers."""
    with World(seed=16, options=SMALL) as world:
        leader, follower = left_behind(world)
        network = Network(world)
        leader.delay("snapshots", 0.1 * ELECTION_S)
        world.heal()
        world.until(lambda: follower.raft.incoming is not None and follower.raft.incoming.offset)
        world.until(lambda: bool(leader.runners["snapshots"].busy))
        leader.loop.step_down("test")
        world.until(lambda: not leader.leads)
        network.seen.clear()
        world.until(lambda: not leader.runners["snapshots"].busy)
        world.advance(HEARTBEAT_S)
        assert not [
            each for _, source, _, each in network.seen if source == leader.name and isinstance(each, InstallSnapshot)
        ]
        leader.delay("snapshots", 0.002)
        world.settle()
        world.check_equal()


@pytest.mark.scenario("S55")
def test_snapshot_of_a_later_version_stops_the_node_without_changing_its_state() -> None:
    with World(seed=11, options=SMALL) as world:
        leader, follower = left_behind(world)
        before, applied = follower.machine.state_hash(), follower.applier.last_applied

        def later(contents: object) -> object:
            raise StorageFormatUnknown("node snapshot of format 2")

        follower.applier.prepare = later
        world.heal()
        world.until(follower.loop.failed.done)
        assert isinstance(follower.loop.failed.result(), StorageFormatUnknown)
        assert (follower.machine.state_hash(), follower.applier.last_applied) == (before, applied)
        assert follower.durable().previous_index == 0, "the log is as it was"
        work(world, leader, 100, 3)


@pytest.mark.scenario("S44")
def test_waiting_clients_are_answered_after_a_snapshot_install() -> None:
    """A deposed leader catches up by snapshot. The snapshot shows how its committed command ended, but not whether its
    uncommitted entry survived.
    """
    with World(seed=12, options=SMALL) as world:
        old = world.active_leader()
        old.resource.hold_before = True
        waiting = FakeConnection()
        (done,) = world.submit(old, "shared", wait=Wait.DONE, connection=waiting)
        world.until(lambda: old.resource.held)
        world.settle_log()
        world.isolate(old.name)
        (lost,) = world.submit(old, "alone", wait=Wait.COMMITTED, connection=waiting)
        new = world.active_leader(other_than=old.name)
        # Disable the timeouts, so that only the snapshot can end the waiting.
        old.loop.waiters.expire = lambda now: None
        old.submissions._end_done_waiters = lambda detail: None
        for start in range(0, 60, 5):
            work(world, new, start, 5)
        world.until(lambda: new.raft.log.previous_index > old.raft.log.last_index)
        assert done not in waiting.answers
        assert lost not in waiting.answers
        world.heal()
        world.until(lambda: old.installed == 1)
        world.until(lambda: done in waiting.answers and lost in waiting.answers)
        assert waiting.only(done).status == AnswerStatus.DONE
        assert waiting.only(lost).status == AnswerStatus.UNKNOWN
        assert len(old.loop.waiters) == 0
        old.resource.hold_before = False
        old.resource.release()
        world.settle()
        world.check_equal()
        world.check_store()


def test_node_without_snapshot_support_stops_if_the_core_requests_a_snapshot() -> None:
    with World(seed=13, options=SMALL) as world:
        leader = world.active_leader()
        leader.loop.snapshots = None
        world.submit(leader, *[f"op{number}" for number in range(30)])
        world.until(leader.loop.failed.done)
        assert isinstance(leader.loop.failed.result(), AssertionError)


def test_the_default_options_take_no_snapshot() -> None:
    assert Options().snapshot_entries == Options().snapshot_bytes == 0
