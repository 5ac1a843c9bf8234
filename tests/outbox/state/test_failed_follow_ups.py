"""A follow-up that has failed is kept for an operator."""

import pytest

from fencepost import OnEnd
from fencepost.outbox.state.codec import Cancel, Definitions, Discard, Enqueue, Redrive, Retention, Tick
from fencepost.outbox.state.invariants import check
from fencepost.outbox.state.machine import OutboxMachine
from fencepost.outbox.state.transitions import AttemptVerdict

from .script import RESOURCE, SECOND_NS, Script


def failed(level=6, verdict=AttemptVerdict.FAILED):
    script = Script()
    script.machine.level_raised(level, 0)
    script.write(Definitions(1, [(RESOURCE, "credit", OnEnd(RESOURCE, "settle"))]))
    script.write(Retention(60 * SECOND_NS, 0))
    script.activate(1)
    script.dispatch((order := script.submit("order"), 1))
    script.succeed(order, 1)
    script.dispatch((follow_up := script.write(Enqueue()).record, 1))
    script.outcome(follow_up, 1, verdict, error="too long")
    return script, follow_up


def waiting(machine):
    return [each.operation_id for each in machine.failed_follow_ups[RESOURCE].values()]


def wait_a_day(script):
    script.time_ns += 86_400 * SECOND_NS
    script.write(Tick())


def test_it_outlasts_the_retention_and_a_snapshot_and_can_then_be_redriven():
    script, follow_up = failed()
    wait_a_day(script)
    copy = OutboxMachine()
    copy.restore(script.machine.snapshot())
    check(copy)
    assert waiting(copy) == waiting(script.machine) == [follow_up.operation_id]
    assert ("order" in copy.commands, copy.state_hash()) == (False, script.machine.state_hash())
    script.write(Redrive(follow_up.operation_id, ""))
    assert (follow_up.state, waiting(script.machine)) == ("committed", [])


def test_discarding_it_is_no_new_ending_is_permanent_and_starts_its_retention():
    script, follow_up = failed()
    wait_a_day(script)
    assert script.amend(Discard(follow_up.operation_id, "entered by hand")) == []
    assert (waiting(script.machine), follow_up.history[-1].note) == ([], "too long; discarded: entered by hand")
    assert script.write(Redrive(follow_up.operation_id, "")) == []
    assert script.machine.commands[follow_up.operation_id].error == "too long (dismissed by an operator)"
    wait_a_day(script)
    assert follow_up.operation_id not in script.machine.commands


def test_a_request_to_cancel_does_not_dismiss_it():
    script, follow_up = failed()
    script.write(Cancel(follow_up.operation_id, script.token, False, ""))
    assert (bool(follow_up.cancel_ns), waiting(script.machine)) == (True, [follow_up.operation_id])


def test_a_dead_follow_up_that_was_discarded_needs_no_second_decision():
    script, follow_up = failed(verdict=AttemptVerdict.DEAD)
    script.write(Discard(follow_up.operation_id, ""))
    assert (follow_up.state, waiting(script.machine)) == ("failed", [])


@pytest.mark.parametrize("level", [3, 5])
def test_earlier_levels_forget_it_as_their_releases_do(level):
    script, follow_up = failed(level)
    script.write(Discard(follow_up.operation_id, ""))
    assert (follow_up.error, waiting(script.machine)) == ("too long", [])
    wait_a_day(script)
    assert follow_up.operation_id not in script.machine.commands


def test_a_dismissal_does_not_hold_back_the_erasure_of_commands_that_have_finished_since_the_failure():
    script, follow_up = failed()
    script.write(Definitions(1, []))
    script.dispatch((later := script.submit("later"), 1))
    script.succeed(later, 1)
    finished_index = script.index
    script.time_ns += 30 * SECOND_NS
    script.amend(Discard(follow_up.operation_id, ""))
    script.time_ns += 40 * SECOND_NS
    script.write(Tick())
    assert list(script.machine.commands) == [follow_up.operation_id]
    assert script.machine.purge.log_index >= finished_index
