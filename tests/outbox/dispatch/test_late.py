"""Successes that arrive after their leader has stepped down are still recorded."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

from structlog.testing import capture_logs

from fencepost.base.token import FencingToken
from fencepost.outbox.dispatch.late_successes import LATE_ROWS_MAX, LateSuccesses
from fencepost.outbox.dispatch.policy import DispatchPolicy, OnDead
from fencepost.outbox.requests import AnswerStatus
from fencepost.outbox.resource import Guarantee
from fencepost.outbox.state.codec import OutcomeRow
from fencepost.outbox.state.command_state import CommandState
from fencepost.outbox.state.transitions import AttemptVerdict

from ...world import ResourceSpec, World


def test_late_success_is_recorded_when_the_node_leads_again() -> None:
    with World(ResourceSpec(guarantee=Guarantee.NAKED), seed=1) as world:
        first = world.active_leader()
        first.resource.hold_after = True
        world.submit(first, "a", lane="l")
        world.until(lambda: first.resource.held)
        first.loop.step_down("test")
        world.until(lambda: not first.leads)
        second = world.active_leader(other_than=first.name, within_s=10.0)
        assert second.record("a").state is CommandState.IN_DOUBT
        # The next command of the lane waits for the command in doubt, under any leader.
        (behind,) = world.submit(second, "b", lane="l")
        first.resource.hold_after = False
        first.resource.release()
        world.advance(1.0)
        for _ in range(50):  # Hold elections until the first node wins again.
            leader = world.active_leader()
            if leader is first:
                break
            leader.loop.step_down("test")
            world.advance(1.0)
        assert first.leads
        world.until(lambda: first.record("a").state is CommandState.SUCCEEDED)
        world.until(lambda: first.record("b").state is CommandState.SUCCEEDED)
        assert first.record("a").token == FencingToken(1, 1)
        assert [name for batch in first.resource.batches for name in batch].count("a") == 1
        assert behind is not None


def test_late_success_unblocks_its_lane() -> None:
    """The node leads again when the old call returns. Recording that success unblocks the lane."""
    with World(ResourceSpec(guarantee=Guarantee.NAKED, concurrency=2), seed=2) as world:
        leader = world.active_leader()
        leader.resource.hold_after = True
        world.submit(leader, "a", lane="l")
        world.until(lambda: leader.resource.held)
        world.reelect(leader)
        world.until(lambda: leader.leads and leader.record("a").state is CommandState.IN_DOUBT, within_s=10.0)
        (behind,) = world.submit(leader, "b", lane="l")
        world.advance(1.0)
        assert behind not in world.connection.answers
        leader.resource.hold_after = False
        leader.resource.release()
        assert world.answer(behind).status == AnswerStatus.DONE
        assert leader.record("a").state is CommandState.SUCCEEDED


def test_late_success_of_a_dead_letter_unblocks_its_lane_even_if_no_command_waits_there() -> None:
    """An operator wrongly resolved the command as failed. Once its success is recorded, the lane must be unblocked."""
    spec = ResourceSpec(guarantee=Guarantee.NAKED, concurrency=2, dispatch=DispatchPolicy(on_dead=OnDead.BLOCK))
    with World(spec, seed=2) as world:
        leader = world.active_leader()
        leader.resource.hold_after = True
        world.submit(leader, "a", lane="l")
        world.until(lambda: leader.resource.held)
        world.reelect(leader)
        world.until(lambda: leader.leads and leader.record("a").state is CommandState.IN_DOUBT, within_s=10.0)
        how: dict[str, Any] = {"id": "a", "as": "failed", "note": "not there"}
        world.reply(leader, "command.resolve", **how)
        leader.resource.hold_after = False
        leader.resource.release()
        world.until(lambda: leader.record("a").state is CommandState.SUCCEEDED)
        assert leader.leads
        world.done(leader, "b", lane="l")


def test_number_of_buffered_late_successes_is_bounded() -> None:
    late = LateSuccesses()
    row = OutcomeRow(1, 1, AttemptVerdict.SUCCEEDED, b"", "", 0)
    late.keep("ledger", FencingToken(1, 1), [row] * LATE_ROWS_MAX)
    late.keep("ledger", FencingToken(1, 1), [row])
    assert len(late) == LATE_ROWS_MAX


def test_late_successes_are_logged_as_recorded_only_once_they_are() -> None:
    sinks: list[Any] = []
    loop: Any = SimpleNamespace(propose_internal=lambda kind, data, sink, keys: sinks.append(sink))
    late = LateSuccesses()
    late.keep("ledger", FencingToken(1, 1), [OutcomeRow(1, 1, AttemptVerdict.SUCCEEDED, b"", "", 0)])
    with capture_logs() as logs:
        late.propose(loop)
        sinks.pop().refused([True])  # The node has failed, or has been deposed again.
        assert (logs, len(late)) == ([], 1)
        late.propose(loop)
        sinks.pop().applied([True], [], [])
    assert [(each["event"], each["commands"]) for each in logs] == [("late_successes_recorded", 1)]
