"""What a late success does to a command that has ended otherwise, or that runs again."""

from types import SimpleNamespace

import pytest

from fencepost.outbox.dispatch.calls.batch import attempt_of
from fencepost.outbox.dispatch.late_successes import LateSuccess, LateSuccesses
from fencepost.outbox.state.bookkeeping import HISTORY_ROWS_MAX
from fencepost.outbox.state.codec import Command, Discard, Late, LateRow, Losses, Redo, Replace, Resolve, decode, encode
from fencepost.outbox.state.loss_table import LossStatus, Lost
from fencepost.outbox.state.machine import OutboxMachine
from fencepost.outbox.state.replacement import NotReplaced
from fencepost.outbox.state.transitions import AttemptVerdict, Ruling
from fencepost.raft.core.level import FLOOR_LEVEL

from .script import RESOURCE, Script

REPLACE = Replace(encode(Command("a~r1", RESOURCE, "credit", "", b"7")), "a", True, 1)


def timed_out(level=FLOOR_LEVEL):
    script = Script()
    script.machine.level_raised(level, 0)
    script.activate(1, guarantee="naked")
    command = script.submit("a")
    script.dispatch((command, 1))
    script.outcome(command, 1, AttemptVerdict.IN_DOUBT, error="no answer")
    return script, command, LateSuccess(attempt_of(command, 1), b"1")


def resolve(script, ruling):
    script.write(Resolve("a", ruling, 0, None, b"", "checked"))


def report(script, success):
    """Apply what a leader proposes for the success, and return those entries."""
    entries = []
    loop = SimpleNamespace(propose_internal=lambda kind, data, sink, keys: entries.extend(map(decode, data)))
    loop.feature_level = lambda: script.machine.level
    late = LateSuccesses(script.machine, loop, {})
    late.keep(RESOURCE, script.token, [success])
    late.propose()
    for each in entries:
        script.amend(each)
    return entries


def test_replaced_command_may_take_effect_twice_and_a_snapshot_keeps_that():
    script, _, success = timed_out()
    resolve(script, Ruling.NOT_DONE)
    script.amend(REPLACE)
    report(script, success)
    (copy := OutboxMachine()).restore(script.machine.snapshot())
    assert copy.contradictions == {"a": ("a", RESOURCE, "failed", True)}
    assert copy.state_digest() == script.machine.state_digest()


def test_discarded_command_that_has_succeeded_late_cannot_be_replaced():
    script, _, success = timed_out()
    resolve(script, Ruling.NOT_DONE)
    script.write(Discard("a", ""))
    report(script, success)
    assert script.amend(REPLACE) == NotReplaced("a", "an attempt may have been applied")


def test_repeated_report_changes_nothing():
    script, command, success = timed_out()
    resolve(script, Ruling.NOT_DONE)
    report(script, success)
    rows = command.rows[:]
    script.amend(Late([LateRow("a", command.index, 1, b"1")]))
    assert command.rows == rows


@pytest.mark.parametrize("rulings", [[Ruling.DONE], [Ruling.NOT_DONE, Ruling.DONE]])
def test_operator_who_has_resolved_the_command_as_done_is_not_contradicted(rulings):
    script, _, success = timed_out()
    for each in rulings:
        resolve(script, each)
    assert report(script, success) == []


@pytest.mark.parametrize("retries", [0, HISTORY_ROWS_MAX])
def test_success_from_before_a_redo_does_not_end_the_redo(retries):
    script, command, success = timed_out()
    script.succeed(command, 1)
    script.write(Losses(Lost.EFFECT, RESOURCE, LossStatus.OPEN, ["a"]))
    script.amend(Redo("a", "ada", ""))
    for attempt in range(2, 2 + retries):
        script.dispatch((command, attempt))
        script.outcome(command, attempt, AttemptVerdict.NOT_ATTEMPTED)
    assert (report(script, success), command.state) == ([], "committed")
    report(script, LateSuccess(attempt_of(command, command.attempt + 1), b"2"))
    assert (command.state, command.result, script.machine.contradictions) == ("succeeded", b"2", {})
