"""A stalled leader stops executing effects, and a node with an internal error reports the error and stops."""

from collections.abc import Callable
from typing import Any

import pytest

from fencepost.base.errors import StorageError, UnknownEntry
from fencepost.base.units import MILLISECOND
from fencepost.outbox.dispatch.activation import ActivationState
from fencepost.outbox.requests import AnswerStatus, Wait
from fencepost.outbox.state.command_state import CommandState
from fencepost.raft.core.entry import Entry
from fencepost.raft.core.options import Options

from ...world import ELECTION_S, ResourceSpec, World

pytestmark = pytest.mark.slow


@pytest.mark.scenario("S07")
def test_leader_with_hanging_disk_is_replaced_and_executes_nothing() -> None:
    """Another node leads within five election timeouts, and waiting clients get the answer "unknown"."""
    with World(seed=7) as world:
        old = world.active_leader()
        world.done(old, "before")
        old.stall_log()
        waiting = world.submit(old, "a", "b") + world.submit(old, "c", wait=Wait.COMMITTED)
        world.advance(0.05)
        new = world.active_leader(other_than=old.name, within_s=5 * ELECTION_S)
        world.done(new, "after")
        assert not old.leads
        assert old.effects.status()["ledger"].activation == "follower"
        sent = len(old.resource.batches)
        answers = [world.answer(request, within_s=5 * ELECTION_S) for request in waiting]
        # The commands reached the followers and may be committed. The old leader cannot apply them while its disk
        # hangs, so it must answer "unknown".
        assert {answer.status for answer in answers} == {AnswerStatus.UNKNOWN}
        world.advance(5 * ELECTION_S)
        assert len(old.resource.batches) == sent
        assert len(old.loop.waiters) == 0
        old.resume_log()
        world.settle()
        world.check_equal()
        world.check_store()


@pytest.mark.scenario("S07")
def test_short_stall_does_not_end_leadership() -> None:
    with World(seed=1) as world:
        leader = world.active_leader()
        term = leader.raft.current_term
        leader.stall_log()
        requests = world.submit(leader, "a")
        world.advance(0.3 * ELECTION_S)
        leader.resume_log()
        assert world.answer(requests[0]).status == AnswerStatus.DONE
        world.advance(2.0)
        assert leader.leads
        assert leader.raft.current_term == term


@pytest.mark.scenario("S40")
def test_stalled_leader_steps_down_before_any_effect() -> None:
    """The process is paused for three election timeouts. When it resumes, it executes nothing under its old token."""
    with World(seed=3) as world:
        old = world.active_leader()
        token = old.effects.token
        world.pause(old.name)
        world.submit(old, "late")  # The request arrives during the pause, and is read afterwards.
        new = world.active_leader(other_than=old.name)
        world.advance(3 * ELECTION_S)
        sent = len(old.resource.batches)
        world.resume(old.name)
        world.advance(1.0)
        assert len(old.resource.batches) == sent
        assert not old.leads
        assert old.loop.longest_lag_ns > 3 * ELECTION_S * 1e9
        assert new.leads
        assert all(command.token != token for command in world.specs[0].store.operations)


@pytest.mark.scenario("S40")
@pytest.mark.requirement(27)
@pytest.mark.parametrize("isolated", [False, True])
def test_leader_does_not_trust_its_lease_after_a_stall(isolated: bool) -> None:
    """The stall ends the leader's right to execute effects, even if no other node has taken over."""
    with World(seed=4) as world:
        leader = world.active_leader()
        authority = leader.effects._tenure.authority
        assert authority.valid()
        for name in world.voters:
            if name != leader.name:
                world.pause(name)
        if isolated:
            world.isolate(leader.name)
        world.pause(leader.name)
        world.advance(1.5 * ELECTION_S)
        assert not authority.valid(), "judged by the clock at call time, before any tick"
        world.resume(leader.name)
        world.advance(0.05)
        assert authority.revoked


@pytest.mark.scenario("S40")
def test_long_stall_ends_leadership_even_if_the_lease_holds() -> None:
    options = Options(
        election_timeout=300 * MILLISECOND, heartbeat_interval=50 * MILLISECOND, stall_bound=100 * MILLISECOND
    )
    with World(seed=15, options=options) as world:
        leader = world.active_leader()
        world.pause(leader.name)
        world.advance(0.2)
        assert leader.raft.holds_lease(leader.clock.monotonic_ns())
        world.resume(leader.name)
        world.advance(0.02)
        assert not leader.leads
        assert world.logged("event loop stalled")
        world.active_leader()


def test_work_that_is_overdue_when_it_arises_is_no_stall() -> None:
    """A late commit makes the notice to the quick follower overdue, although the loop never stopped."""
    options = Options(
        election_timeout=1500 * MILLISECOND, heartbeat_interval=500 * MILLISECOND, stall_bound=500 * MILLISECOND
    )
    with World(voters=("n1", "n2", "n3", "n4", "n5"), seed=15, options=options) as world:
        leader = world.active_leader(within_s=10)
        world.settle()
        slow = [node.name for node in world.up() if node is not leader][1:]
        world.advance((leader.raft.heartbeat_deadline - leader.loop.now()) / 1e9 + 0.3)
        for name in slow:
            world.pause(name)
        [request] = world.propose(leader, b"entry")
        world.advance(0.6)
        for name in slow:
            world.resume(name)
        world.advance(0.05)
        assert world.answered([request])
        assert leader.leads
        assert leader.loop.longest_lag_ns < MILLISECOND


@pytest.mark.scenario("S12")
def test_storage_failure_stops_the_node_and_waiters_get_unknown() -> None:
    with World(seed=5) as world:
        leader = world.active_leader()
        leader.resource.hold_before = True
        done = world.submit(leader, "committed")
        world.until(lambda: leader.resource.held)
        leader.stall_log()
        waiting = world.submit(leader, "a") + world.submit(leader, "b", wait=Wait.COMMITTED)
        plain = world.propose(leader, b"entry")
        world.advance(0.01)
        leader.host.disk.fail("sync_data")
        leader.resume_log()
        world.advance(0.01)
        assert type(leader.loop.failed.result()) is StorageError
        for request in done + waiting + plain:
            assert world.connection.only(request).status == AnswerStatus.UNKNOWN
        assert leader.effects.token is None
        # The stopped node certainly does not append new requests, so it tells the clients to retry.
        late = world.submit(leader, "late") + world.propose(leader, b"late")
        joins = world.submit(leader, "committed")
        world.advance(0.01)
        assert [world.connection.only(request).status for request in late] == [AnswerStatus.RETRY] * 2
        assert world.connection.only(joins[0]).status == AnswerStatus.UNKNOWN
        sent = len(leader.resource.batches)
        leader.resource.hold_before = False
        world.crash(leader.name)
        new = world.active_leader(other_than=leader.name)
        world.done(new, "a", "b", "late", "committed")
        assert len(leader.resource.batches) == sent
        world.check_store()


class Broken(RuntimeError):
    pass


def _raise(*_: object, **__: object) -> Any:
    raise Broken


def _observer(world: World, node: Any) -> None:
    node.submissions.applied = _raise


def _role_observer(world: World, node: Any) -> None:
    node.effects.role_changed = _raise
    node.loop.step_down("for the test")


def _turn_observer(world: World, node: Any) -> None:
    node.effects.before_turn_ends = _raise


def _apply(world: World, node: Any) -> None:
    node.machine.apply_batch = _raise


def _accepted(world: World, node: Any) -> None:
    node.submissions._submissions.accepted = _raise


def _applied_sink(world: World, node: Any) -> None:
    node.submissions._submissions.applied = _raise


def _transport(world: World, node: Any) -> None:
    node.loop.transport.send = _raise


def _log_store(world: World, node: Any) -> None:
    node.writer.append = _raise


def _connection(world: World, node: Any) -> None:
    world.connection.answer = _raise


def _execution(world: World, node: Any) -> None:
    node.effects._tenure._sessions["ledger"].dispatcher._executed = _raise


def _outcome_sink(world: World, node: Any) -> None:
    node.effects._tenure._sessions["ledger"].dispatcher.queue.release = _raise


def _claim_timer(world: World, node: Any) -> None:
    node.effects._tenure._sessions["ledger"].claim = _raise
    world.specs[0].store.down = True


def _expiry(world: World, node: Any) -> None:
    node.loop.waiters.expire = _raise


@pytest.mark.scenario("S41")
@pytest.mark.parametrize(
    "plant",
    [
        _observer,
        _role_observer,
        _turn_observer,
        _apply,
        _accepted,
        _applied_sink,
        _transport,
        _log_store,
        _connection,
        _execution,
        _outcome_sink,
        _claim_timer,
        _expiry,
    ],
)
def test_any_internal_exception_stops_the_node(plant: Callable[[World, Any], None]) -> None:
    """Within a second, the node reports its failure and stops acting as leader. The other nodes continue."""
    with World(seed=6) as world:
        leader = world.active_leader()
        plant(world, leader)
        world.submit(leader, "a")
        world.until(lambda: leader.loop.failed.done(), within_s=1.0, what="failure")
        assert isinstance(leader.loop.failed.result(), Broken | AssertionError)
        assert leader.loop.stopped
        assert leader.effects.token is None
        assert not leader.loop.holds_lease()
        world.crash(leader.name)
        world.specs[0].store.down = False
        new = world.active_leader(other_than=leader.name)
        connection = type(world.connection)()
        (request,) = world.submit(new, "b", connection=connection)
        world.until(lambda: request in connection.answers)
        assert connection.only(request).status == AnswerStatus.DONE


@pytest.mark.scenario("S59")
def test_apply_that_raises_stops_before_the_entry_on_every_node() -> None:
    """No node skips the entry, and no node holds the leader's lease afterwards."""
    with World(seed=8) as world:
        leader = world.active_leader()
        world.done(leader, "fine")
        for node in world.up():
            original = node.machine.apply_batch

            def apply(entries: list[Entry], original: Any = original) -> Any:
                if any(b"poison" in entry.data for entry in entries):
                    raise ZeroDivisionError
                return original(entries)

            node.machine.apply_batch = apply
        (request,) = world.submit(leader, "poison")
        # Two nodes stop. The third node cannot commit the entry alone, so it never applies the entry.
        world.until(lambda: sum(node.loop.failed.done() for node in world.up()) == 2, within_s=3.0)
        world.advance(3.0)
        for node in world.up():
            if node.loop.failed.done():
                assert isinstance(node.loop.failed.result(), ZeroDivisionError)
                assert node.raft.log.entry(node.applier.last_applied + 1).data.find(b"poison") > 0
            assert node.applier.last_applied == leader.applier.last_applied
            assert "poison" not in node.machine.commands
            assert not node.loop.holds_lease()
        assert world.connection.only(request).status == AnswerStatus.UNKNOWN


@pytest.mark.scenario("S59")
def test_memory_error_on_one_node_stops_only_that_node() -> None:
    with World(seed=9) as world:
        leader = world.active_leader()
        follower = next(node for node in world.up() if node is not leader)

        def apply(entries: list[Entry]) -> Any:
            raise MemoryError

        follower.machine.apply_batch = apply
        world.done(leader, "a")
        world.until(lambda: follower.loop.failed.done())
        assert isinstance(follower.loop.failed.result(), MemoryError)
        world.done(leader, "b")


@pytest.mark.scenario("S55", "S59")
def test_unknown_entry_kind_stops_the_node_before_that_entry() -> None:
    with World(seed=10) as world:
        leader = world.active_leader()
        leader.loop.propose_internal(77, [b"?"], leader.proposals, [])
        world.until(lambda: sum(node.loop.failed.done() for node in world.up()) == 2, within_s=3.0)
        failed = [node for node in world.up() if node.loop.failed.done()]
        assert all(isinstance(node.loop.failed.result(), UnknownEntry) for node in failed)
        assert all(node.raft.log.entry(node.applier.last_applied + 1).kind == 77 for node in failed)


def test_stopped_node_accepts_no_events() -> None:
    with World(seed=11) as world:
        leader = world.active_leader()
        leader.loop.stop()
        leader.loop.stop()
        world.advance(3.0)
        assert not leader.loop._inbox
        assert leader.effects.status()["ledger"].activation == ActivationState.FOLLOWER


def test_result_callback_that_raises_during_stop_does_not_block_other_answers() -> None:
    with World(seed=12) as world:
        leader = world.active_leader()
        leader.resource.hold_before = True
        (request,) = world.submit(leader, "a")
        world.until(lambda: leader.resource.held)
        leader.loop.waiters.abandon = _raise
        leader.loop.stop()
        assert isinstance(leader.loop.failed.result(), Broken)
        assert leader.effects.token is None
        assert world.connection.only(request).status == AnswerStatus.UNKNOWN


def test_proposals_waiting_for_the_disk_are_bounded_in_bytes() -> None:
    """Proposals are buffered while disk writes are running. Proposals beyond the byte limit are refused as BUSY."""
    with World(ResourceSpec(), seed=13) as world:
        leader = world.active_leader()
        limit = leader.raft.options.uncommitted_bytes_max
        leader.stall_log()
        for name in ("first", "second"):
            world.submit(leader, name)
            world.advance(0.002)
        chunk = b"x" * (1 << 20)
        requests = []
        for _ in range((limit >> 20) + 4):
            requests += world.propose(leader, chunk)
        world.advance(0.005)
        refused = [request for request in requests if request in world.connection.answers]
        assert {world.connection.only(request).code for request in refused} == {"BUSY"}
        assert 3 <= len(refused) <= 5
        leader.resume_log()
        world.until(lambda: world.answered(requests), within_s=10.0)


@pytest.mark.scenario("S33")
def test_committed_states_are_equal_after_a_restart_of_everything() -> None:
    with World(seed=14) as world:
        leader = world.active_leader()
        world.done(leader, "a", "b", lane="l")
        for name in world.voters:
            world.crash(name)
        for name in world.voters:
            world.start(name)
        leader = world.active_leader()
        (again,) = world.done(leader, "a", lane="l")
        assert again.replayed
        world.settle()
        world.check_equal()
        world.check_store()
        assert leader.record("b").state is CommandState.SUCCEEDED


def test_submission_just_before_an_election_does_not_get_past_the_leaders_checks() -> None:
    with World(voters=("n1",)) as world:
        node, early = world.nodes["n1"], []
        turn = node.loop._turn

        def submit_and_turn():
            if node.loop._inbox and not node.leads:
                early.extend(world.submit(node, f"early-{len(early)}", at_once=True))
            turn()

        node.loop._turn = submit_and_turn
        world.active_leader()
        assert {world.answer(each).status for each in early} == {AnswerStatus.RETRY}
