"""Every request gets exactly one answer, with one of the four statuses (docs/lifecycle.md)."""

import pytest

from fencepost.base.units import MILLISECOND
from fencepost.outbox.requests import AnswerStatus, SubmitRequest, Wait
from fencepost.outbox.state.codec import PAYLOAD_BYTES_MAX, Command, encode
from fencepost.outbox.state.command_state import CommandState
from fencepost.raft.core.options import Options

from ...world import ELECTION_S, FakeConnection, World


def test_client_is_answered_when_its_command_is_accepted_committed_or_done_as_it_requested() -> None:
    with World(seed=1) as world:
        leader = world.active_leader()
        leader.resource.hold_before = True
        (accepted,) = world.submit(leader, "a", wait=Wait.ACCEPTED)
        (committed,) = world.submit(leader, "b", wait=Wait.COMMITTED)
        (done,) = world.submit(leader, "c", wait=Wait.DONE)
        answer = world.answer(accepted)
        assert (answer.status, answer.state, answer.term) == (AnswerStatus.DONE, "accepted", 1)
        assert answer.index > 0
        answer = world.answer(committed)
        assert answer.status == AnswerStatus.DONE
        assert answer.state in (CommandState.COMMITTED, CommandState.DISPATCHED)
        world.advance(2.0)
        assert done not in world.connection.answers
        leader.resource.hold_before = False
        leader.resource.release()
        answer = world.answer(done)
        assert (answer.status, answer.state, answer.result) == (AnswerStatus.DONE, "succeeded", b'{"rows":1}')
        assert answer.index == leader.record("c").index
        assert not answer.replayed
        world.settle()
        for request in (accepted, committed, done):
            world.connection.only(request)


def test_client_waiting_only_for_acceptance_gets_one_answer_even_for_a_replay_or_reused_id() -> None:
    """All three submissions are appended to the log before the first is applied."""
    with World(seed=2) as world:
        leader = world.active_leader()
        first = world.submit(leader, "a", wait=Wait.ACCEPTED)
        again = world.submit(leader, "a", wait=Wait.ACCEPTED)
        other = world.submit(leader, "a", wait=Wait.ACCEPTED, payload=b'{"x":1}')
        world.advance(1.0)
        for request in first + again + other:
            assert world.connection.only(request).state == "accepted"
        world.check_store()
        (now,) = world.submit(leader, "a", wait=Wait.ACCEPTED)
        assert world.answer(now).replayed


def test_answers_of_one_loop_iteration_are_sent_in_one_frame() -> None:
    with World(seed=3) as world:
        leader = world.active_leader()
        requests = world.submit(leader, *[f"a{number}" for number in range(50)], wait=Wait.COMMITTED)
        world.until(lambda: world.answered(requests))
        assert [len(frame) for frame in world.connection.frames] == [50]


@pytest.mark.parametrize("wait", [Wait.COMMITTED, Wait.DONE])
def test_resubmission_waits_for_the_running_command_or_gets_its_stored_result(wait: Wait) -> None:
    """Once the command has finished, a follower can answer the replay too."""
    with World(seed=4) as world:
        leader = world.active_leader()
        follower = next(node for node in world.up() if node is not leader)
        leader.resource.hold_before = True
        first = world.submit(leader, "a", wait=wait)
        world.until(lambda: leader.resource.held)
        again = world.submit(leader, "a", wait=wait)
        world.advance(0.1)
        leader.resource.hold_before = False
        leader.resource.release()
        answer = world.answer(first[0])
        joined = world.answer(again[0])
        assert (answer.replayed, joined.replayed) == (False, True)
        assert joined.index == answer.index
        world.settle()
        for node in (leader, follower):
            later = world.answer(world.submit(node, "a", wait=wait)[0])
            assert (later.status, later.replayed, later.state) == (AnswerStatus.DONE, True, "succeeded")
            assert later.result == b'{"rows":1}'
        assert [command.operation_id for command in world.specs[0].store.operations] == ["a"]


@pytest.mark.scenario("S34")
def test_same_id_with_another_payload_is_refused_while_it_runs_and_after() -> None:
    with World(seed=5) as world:
        leader = world.active_leader()
        leader.resource.hold_before = True
        first = world.submit(leader, "k", payload=b'{"p":1}')
        in_flight = world.submit(leader, "k", payload=b'{"p":2}')
        world.until(lambda: leader.resource.held)
        running = world.submit(leader, "k", payload=b'{"p":2}')
        leader.resource.hold_before = False
        leader.resource.release()
        assert world.answer(first[0]).status == AnswerStatus.DONE
        after = world.submit(leader, "k", payload=b'{"p":2}')
        lane = world.submit(leader, "k", payload=b'{"p":1}', lane="other")
        for request in in_flight + running + after + lane:
            answer = world.answer(request)
            assert (answer.status, answer.code) == (AnswerStatus.REFUSED, "OPERATION_ID_REUSED")
        assert len(world.specs[0].store.operations) == 1


@pytest.mark.scenario("S34")
def test_concurrent_submissions_of_one_id_cause_one_effect() -> None:
    """Both submissions are committed, and the state machine treats the second as a replay."""
    with World(seed=6) as world:
        leader = world.active_leader()
        # The second submission is appended before the first is applied.
        requests = world.submit(leader, "k") + world.submit(leader, "k")
        answers = [world.answer(request) for request in requests]
        assert sorted(answer.replayed for answer in answers) == [False, True]
        assert len({answer.index for answer in answers}) == 1
        world.settle()
        world.check_store()
        assert len(world.specs[0].store.operations) == 1


@pytest.mark.scenario("S32")
@pytest.mark.parametrize("when", ["before it is appended", "before it is committed", "before it is done"])
def test_resubmission_after_lost_connection_gets_the_result(when: str) -> None:
    """The effect happens once, no matter at which stage the connection was lost."""
    with World(seed=24) as world:
        leader = world.active_leader()
        if when == "before it is done":
            leader.resource.hold_before = True
        gone = FakeConnection()
        world.submit(leader, "a", connection=gone)
        if when == "before it is committed":
            world.until(lambda: leader.raft.log.last_index > leader.raft.commit_index)
        elif when == "before it is done":
            world.until(lambda: leader.resource.held)
        leader.process.loop.call_soon(leader.service.closed, gone)
        world.advance(0.01)
        leader.resource.hold_before = False
        leader.resource.release()
        (again,) = world.done(leader, "a")
        assert (again.state, again.result, again.replayed) == ("succeeded", b'{"rows":1}', True)
        world.settle()
        assert len(world.specs[0].store.operations) == 1
        assert not leader.service.frames.answers
        assert not leader.submissions._done_waiters


def test_a_follower_refuses_with_the_leaders_address() -> None:
    with World(seed=7) as world:
        leader = world.active_leader()
        follower = next(node for node in world.up() if node is not leader)
        answer = world.answer(world.submit(follower, "a")[0])
        assert (answer.status, answer.code) == (AnswerStatus.RETRY, "NOT_LEADER")
        assert answer.detail == f"client-of-{leader.name}:1"
        answer = world.answer(world.propose(follower, b"x")[0])
        assert (answer.status, answer.code) == (AnswerStatus.RETRY, "NOT_LEADER")


@pytest.mark.scenario("S31")
def test_isolated_leader_answers_unknown_and_successor_commits() -> None:
    """The entries reach a follower just before the leader is cut off. The clients get "unknown", and a resubmission to
    the new leader is a replay.
    """
    with World(seed=8) as world:
        old = world.active_leader()
        peer = next(node for node in world.up() if node is not old)
        requests = world.submit(old, "x") + world.submit(old, "y", wait=Wait.COMMITTED)
        world.until(lambda: peer.raft.log.last_index == old.raft.log.last_index > old.raft.commit_index)
        world.isolate(old.name)
        new = world.active_leader(other_than=old.name)
        for request in requests:
            answer = world.answer(request)
            assert (answer.status, answer.code) == (AnswerStatus.UNKNOWN, "OUTCOME_UNKNOWN")
        (again,) = world.done(new, "x")
        assert again.replayed
        world.heal()
        world.settle()
        world.check_equal()
        world.check_store()
        assert sorted(each.operation_id for each in world.specs[0].store.operations) == ["x", "y"]


@pytest.mark.scenario("S44")
def test_overwritten_entry_is_answered_with_leadership_lost() -> None:
    with World(seed=9) as world:
        old = world.active_leader()
        world.isolate(old.name)
        lost = world.submit(old, "x") + world.submit(old, "y", wait=Wait.COMMITTED) + world.propose(old, b"z")
        (accepted,) = world.submit(old, "w", wait=Wait.ACCEPTED)
        world.advance(0.01)
        new = world.active_leader(other_than=old.name)
        world.heal()
        # Commit more entries than were lost, so that every lost index is overwritten.
        world.done(new, *[f"n{number}" for number in range(6)])
        for request in lost:
            answer = world.answer(request)
            assert (answer.status, answer.code) == (AnswerStatus.RETRY, "LEADERSHIP_LOST")
        assert world.connection.only(accepted).state == "accepted"
        world.settle()
        assert "x" not in new.machine.commands


@pytest.mark.scenario("S44")
def test_entry_that_is_neither_committed_nor_overwritten_is_answered_as_unknown_in_bounded_time() -> None:
    with World(seed=10) as world:
        old = world.active_leader()
        world.isolate(old.name)
        requests = world.submit(old, "x") + world.propose(old, b"z")
        world.until(lambda: world.answered(requests), within_s=6 * ELECTION_S)
        assert {world.connection.only(request).status for request in requests} == {AnswerStatus.UNKNOWN}
        assert len(old.loop.waiters) == 0


@pytest.mark.scenario("S44")
def test_clients_waiting_at_a_deposed_leader_get_the_next_leaders_outcome_or_unknown() -> None:
    with World(seed=11) as world:
        old = world.active_leader()
        old.resource.hold_before = True
        (request,) = world.submit(old, "x")
        world.until(lambda: old.resource.held)
        old.loop.step_down("test")
        # The deposed leader follows the new leader, and learns the outcome from the log.
        answer = world.answer(request)
        assert (answer.status, answer.state) == (AnswerStatus.DONE, "succeeded")
        old = world.active_leader()
        old.resource.hold_before = True
        (request,) = world.submit(old, "y")
        world.until(lambda: old.resource.held)
        world.isolate(old.name)
        answer = world.answer(request)
        assert (answer.status, answer.code) == (AnswerStatus.UNKNOWN, "OUTCOME_UNKNOWN")
        assert answer.index == old.record("y").index


@pytest.mark.slow
@pytest.mark.scenario("S44")
def test_many_step_downs_leave_no_client_waiting() -> None:
    with World(seed=12) as world:
        requests: list[int] = []
        for number in range(40):
            leader = world.leader()
            requests += world.submit(leader, f"a{number}", f"b{number}")
            requests += world.submit(leader, f"c{number}", wait=Wait.COMMITTED) + world.propose(leader, b"p")
            world.advance(0.0015)
            leader.loop.step_down("test")
            world.advance(0.01)
        world.until(lambda: world.answered(requests), within_s=10.0)
        world.active_leader()
        world.settle()
        for node in world.up():
            assert len(node.loop.waiters) == 0
            assert not node.submissions._done_waiters
            assert not node.service.frames.answers
        for request in requests:
            world.connection.only(request)
        world.check_store()
        world.check_equal()


def test_closed_connections_stop_waiting_for_unfinished_commands() -> None:
    """A command can stay unfinished for a whole outage, so the waiters of closed connections must not pile up."""
    with World(seed=13) as world:
        leader = world.active_leader()
        leader.resource.hold_before = True
        stays = FakeConnection()
        (kept,) = world.submit(leader, "a", connection=stays)
        world.until(lambda: leader.resource.held)
        for _ in range(30):
            gone = FakeConnection()
            world.submit(leader, "a", "b", connection=gone)
            world.advance(0.01)
            leader.process.loop.call_soon(leader.service.closed, gone)
        world.advance(0.01)
        assert [len(waiters) for waiters in leader.submissions._done_waiters.values()] == [1]
        leader.resource.hold_before = False
        leader.resource.release()
        world.until(lambda: kept in stays.answers)
        assert stays.only(kept).status == AnswerStatus.DONE
        world.settle()
        assert not leader.submissions._done_waiters


@pytest.mark.requirement(83)
def test_overloaded_leader_refuses_client_commands_but_still_appends_its_own_entries() -> None:
    options = Options(
        election_timeout=300 * MILLISECOND,
        heartbeat_interval=50 * MILLISECOND,
        stall_bound=300 * MILLISECOND,
        uncommitted_bytes_max=2000,
    )
    with World(seed=14, options=options) as world:
        leader = world.active_leader()
        leader.resource.hold_before = True
        world.submit(leader, "before", wait=Wait.COMMITTED)
        world.until(lambda: leader.resource.held)
        for other in world.voters:
            if other != leader.name:
                world.nodes[other].stall_log()
        # The followers' disks stall, so new entries stay uncommitted.
        first = world.submit(leader, "big", payload=b'"' + b"x" * 3000 + b'"')
        world.advance(0.01)
        second = world.submit(leader, "more")
        plain = world.propose(leader, b"p")
        leader.resource.release()
        world.advance(0.02)
        for request in second + plain:
            answer = world.connection.only(request)
            assert (answer.status, answer.code) == (AnswerStatus.RETRY, "BUSY")
        leader.resource.hold_before = False
        for other in world.voters:
            world.nodes[other].resume_log()
        assert world.answer(first[0]).status == AnswerStatus.DONE
        world.until(lambda: leader.record("before").state is CommandState.SUCCEEDED)
        world.done(leader, "more")


@pytest.mark.parametrize(
    "data",
    [
        b"",
        b"\x01",
        b"\x01\x02\x90",
        b"\x01\x01",
        b"\x01\x01\xff",
        b"\x09\x01\x95",
        b"\x01\x01\x95\xa1\xff\xa0\xa0\xa0\xc4\x00",
    ],
)
def test_malformed_submission_does_not_affect_the_rest_of_its_frame(data: bytes) -> None:
    with World(seed=16) as world:
        leader = world.active_leader()
        good = encode(Command("good", "ledger", "credit", "", b"{}"))
        requests = [SubmitRequest(1001, int(Wait.DONE), data), SubmitRequest(1002, int(Wait.DONE), good)]
        leader.process.loop.call_soon(leader.service.submit, world.connection, requests)
        answer = world.answer(1001)
        assert (answer.status, answer.code) == (AnswerStatus.REFUSED, "COMMAND_INVALID")
        assert world.answer(1002).status == AnswerStatus.DONE
        leader.process.loop.call_soon(leader.service.submit, world.connection, [])
        world.advance(1.0)
        assert leader.leads


def test_empty_and_oversized_proposals_do_not_crash_the_node() -> None:
    """A frame without an acceptable proposal must not create an empty batch of waiters."""
    with World(seed=17) as world:
        leader = world.active_leader()
        (large,) = world.propose(leader, b"x" * (PAYLOAD_BYTES_MAX + 1))
        leader.process.loop.call_soon(leader.service.propose, world.connection, [])
        leader.process.loop.call_soon(leader.loop.propose, 3, [], leader.proposals, [])
        answer = world.answer(large)
        assert (answer.status, answer.code) == (AnswerStatus.REFUSED, "COMMAND_INVALID")
        (fine,) = world.propose(leader, b"x")
        answer = world.answer(fine)
        assert (answer.status, answer.term) == (AnswerStatus.DONE, 1)
        world.settle()
        assert all(not node.loop.failed.done() and node.registers.entries == 1 for node in world.up())


def test_single_node_cluster_executes_commands() -> None:
    with World(voters=("n1",), seed=18) as world:
        leader = world.active_leader()
        world.done(leader, "a", "b")
        world.check_store()
