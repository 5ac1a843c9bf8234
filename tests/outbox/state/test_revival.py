"""Redriving a failed command, whether it is still in memory or already archived."""

import pytest

from fencepost.outbox.state.codec import Discard, Redrive, Retention, Tick
from fencepost.outbox.state.listing import Filter, scan
from fencepost.outbox.state.phrases import STORED_ANSWER
from fencepost.outbox.state.transitions import AttemptVerdict

from .ended_helpers import archive, at_level, attempt, restored
from .script import SECOND_NS


def listed(machine, name):
    return [each.state for _, each, _ in scan(machine, Filter(search=name), 0) if each]


@pytest.mark.parametrize("archived", [False, True])
def test_failed_command_can_be_redriven_repeatedly_with_its_history(archived):
    script = at_level(3)
    machine = script.machine
    for verdict, state in (
        (AttemptVerdict.FAILED, "failed"),
        (AttemptVerdict.FAILED, "failed"),
        (AttemptVerdict.SUCCEEDED, "succeeded"),
    ):
        attempt(script, "order", verdict)
        if archived:
            archive(script, "order")
        assert listed(machine, "order") == [state]
        assert len(script.write(Redrive("order", ""))) == (state == "failed")
        copy = restored(machine.snapshot())
        assert (copy.state_digest(), copy.state_hash()) == (machine.state_digest(), machine.state_hash())
    assert [row.state for row in machine.commands["order"].history].count("failed") == 2
    assert len(machine.archive.hidden) == 2 * archived
    assert script.submit_result("order").record.state == "succeeded"


def test_redriven_command_survives_when_its_archived_copy_is_forgotten():
    script = at_level(3)
    attempt(script, "order", AttemptVerdict.FAILED)
    archive(script, "order")
    finished = len(script.machine.commands) - 1
    script.write(Redrive("order", ""))
    script.write(Retention(SECOND_NS, 0))
    script.time_ns += 10 * SECOND_NS
    script.write(Tick())
    machine = restored(script.machine.snapshot())
    assert (list(machine.commands), machine.forgotten, machine.archive.hidden) == (["order"], finished, {})


def test_a_snapshot_that_is_being_written_does_not_see_the_redrive():
    script = at_level(3)
    script.submit("waiting")
    attempt(script, "order", AttemptVerdict.FAILED)
    archive(script, "order")
    before, contents = script.machine.state_hash(), script.machine.snapshot()
    script.write(Redrive("order", ""))
    attempt(script, "waiting", AttemptVerdict.SUCCEEDED)
    archive(script, "waiting")
    assert restored(contents).state_hash() == before


@pytest.mark.parametrize(
    "attempts",
    [
        [(AttemptVerdict.UNANSWERED, "no answer"), (AttemptVerdict.FAILED, "HTTP 404")],
        [(AttemptVerdict.FAILED, "HTTP 402" + STORED_ANSWER)],
        [(AttemptVerdict.FAILED, "OPERATION_ID_REUSED: it was applied with another payload")],
        [(AttemptVerdict.DEAD, "HTTP 429")],
    ],
)
def test_failed_command_cannot_be_redriven_if_discarded_possibly_applied_or_bound_to_fail_again(attempts):
    script = at_level(3)
    for verdict, error in attempts:
        attempt(script, "order", verdict, error)
    script.write(Discard("order", ""))
    assert script.write(Redrive("order", "")) == []
    assert script.machine.commands["order"].state == "failed"


def test_no_failed_command_can_be_redriven_below_feature_level_3():
    script = at_level(2)
    attempt(script, "order", AttemptVerdict.FAILED)
    assert script.write(Redrive("order", "")) == []
