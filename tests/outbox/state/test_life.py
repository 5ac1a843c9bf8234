"""The transitions other than dispatch and outcome: cancel, scheduling, expiry, resolve, redrive and discard."""

import pytest

from fencepost.base.errors import CommandInvalid, UnknownEntry
from fencepost.base.token import FencingToken
from fencepost.outbox.state.codec import (
    Cancel,
    Command,
    Discard,
    Expiry,
    Redrive,
    Resolve,
    Tick,
    check_command,
    decode,
    encode,
)
from fencepost.outbox.state.command_state import CommandState
from fencepost.outbox.state.machine import OutboxMachine
from fencepost.outbox.state.record import CommandRecord
from fencepost.outbox.state.transitions import AttemptVerdict, Ruling
from fencepost.raft.core.entry import Entry, EntryKind

from .script import RESOURCE, Script


def leading(term: int = 3, guarantee: str = "fenced") -> Script:
    script = Script()
    script.activate(term, guarantee=guarantee)
    return script


def cancel(script: Script, command: CommandRecord, *, absent: bool = False, token: FencingToken | None = None) -> str:
    script.write(Cancel(command.operation_id, token or script.token, absent, "no longer wanted"))
    return command.state.value


# -- cancel -----------------------------------------------------------------------------------------------


@pytest.mark.parametrize("guarantee", ["fenced", "keyed", "naked"])
def test_cancel_before_any_dispatch_ends_the_command_as_cancelled(guarantee: str) -> None:
    script = leading(guarantee=guarantee)
    command = script.submit("a")
    assert cancel(script, command) == "cancelled"
    assert command.error == "no longer wanted"
    assert command.finished_ns == script.time_ns
    assert script.dispatch((command, 1)) == []
    assert script.succeed(command, 1) == []


def test_cancel_during_backoff_ends_the_command_as_cancelled() -> None:
    script = leading()
    command = script.submit("a")
    script.dispatch((command, 1))
    script.outcome(command, 1, AttemptVerdict.RETRY, error="503", next_try_ns=99)
    assert cancel(script, command) == "cancelled"
    assert command.next_try_ns == 0


def test_cancel_does_not_end_a_fenced_command_that_an_earlier_leader_may_have_executed() -> None:
    """A fenced effect can run before its dispatch entry commits, so the earlier leader may have left no record."""
    script = leading()
    command = script.submit("a")
    script.activate(4)
    assert cancel(script, command) == "committed"
    assert command.cancel_ns
    assert script.dispatch((command, 1)) == [command]


def test_cancel_puts_a_command_in_doubt_if_an_earlier_leader_may_have_run_it_while_the_resource_was_fenced() -> None:
    """The resource's guarantee has changed from fenced to keyed.

    While it was fenced, the earlier leader may have run the effect without a committed dispatch entry.
    """
    script = leading()
    command = script.submit("a")
    script.activate(4, guarantee="keyed")
    later = script.submit("b")
    assert cancel(script, later) == "cancelled"
    assert cancel(script, command) == "in-doubt"


def test_cancel_ends_the_command_if_a_query_after_the_claim_shows_that_it_was_not_applied() -> None:
    script = leading()
    command = script.submit("a")
    script.dispatch((command, 1))
    script.activate(4)
    assert cancel(script, command, absent=True) == "cancelled"


def test_refused_retry_proves_that_a_lost_attempt_was_not_applied() -> None:
    """After the new leader's claim, the resource would have recognised an applied command instead of refusing it."""
    script = leading()
    command = script.submit("a")
    script.dispatch((command, 1))
    script.activate(4)
    script.dispatch((command, 2))
    script.outcome(command, 2, AttemptVerdict.RETRY, error="503", next_try_ns=99)
    assert (command.lost_attempts, cancel(script, command)) == (1, "cancelled")


def test_unanswered_retry_proves_nothing_about_a_lost_attempt() -> None:
    script = leading()
    command = script.submit("a")
    script.dispatch((command, 1))
    script.activate(4)
    script.dispatch((command, 2))
    script.outcome(command, 2, AttemptVerdict.NO_RESPONSE)
    assert cancel(script, command) == "committed"


def test_query_that_finds_nothing_does_not_rule_out_the_same_leaders_unanswered_attempt() -> None:
    """The unanswered attempt carries the current token, so the resource would still accept it after the query."""
    script = leading()
    command = script.submit("a")
    script.dispatch((command, 1))
    script.outcome(command, 1, AttemptVerdict.NO_RESPONSE, error="no answer", next_try_ns=99)
    assert command.failures == 0
    assert cancel(script, command, absent=True) == "retry-wait"


@pytest.mark.parametrize(
    ("verdict", "state"),
    [
        (AttemptVerdict.RETRY, "cancelled"),
        (AttemptVerdict.NOT_ATTEMPTED, "cancelled"),
        (AttemptVerdict.FAILED, "failed"),
        (AttemptVerdict.DEAD, "dead"),
        (AttemptVerdict.UNANSWERED, "in-doubt"),
        (AttemptVerdict.SUCCEEDED, "succeeded"),
    ],
)
def test_cancelled_running_command_ends_once_its_attempt_turns_out_not_to_be_applied(
    verdict: AttemptVerdict, state: str
) -> None:
    script = leading(guarantee="keyed")
    command = script.submit("a")
    script.dispatch((command, 1))
    assert cancel(script, command) == "dispatched"
    assert command.history[-1].note == "asked to be cancelled: no longer wanted"
    error = "" if verdict is AttemptVerdict.SUCCEEDED else "503"
    script.outcome(command, 1, verdict, error=error, next_try_ns=99 if verdict is AttemptVerdict.RETRY else 0)
    assert command.state == state


def test_fenced_command_with_an_unanswered_attempt_is_retried_even_after_an_operator_cancels_it() -> None:
    """The resource recognises a repeated command, so another attempt reveals the outcome."""
    script = leading()
    command = script.submit("a")
    script.dispatch((command, 1))
    cancel(script, command)
    script.outcome(command, 1, AttemptVerdict.NO_RESPONSE, error="no answer")
    assert command.state is CommandState.COMMITTED
    script.dispatch((command, 2))
    script.succeed(command, 2)
    assert command.state is CommandState.SUCCEEDED


@pytest.mark.parametrize("verdict", [AttemptVerdict.UNANSWERED, None])
def test_cancel_of_a_possibly_applied_command_ends_in_doubt(verdict: AttemptVerdict | None) -> None:
    script = leading(guarantee="keyed")
    command = script.submit("a")
    script.dispatch((command, 1))
    if verdict is None:
        script.activate(4, guarantee="keyed")
    else:
        script.outcome(command, 1, verdict, error="no answer", next_try_ns=99)
    assert command.maybe_applied
    assert cancel(script, command) == "in-doubt"
    script.write(Resolve("a", Ruling.ABSENT, 1, script.token, b"", ""))
    assert command.state is CommandState.CANCELLED


@pytest.mark.parametrize(("also_in_doubt", "state"), [(False, "retry-wait"), (True, "cancelled")])
def test_command_in_doubt_records_a_cancel_only_if_the_entry_says_so(also_in_doubt: bool, state: str) -> None:
    script = leading()
    script.machine.level = 4
    command = script.submit("a")
    script.dispatch((command, 1))
    script.outcome(command, 1, AttemptVerdict.UNANSWERED, error="no answer", next_try_ns=1)
    script.dispatch((command, 2))
    script.outcome(command, 2, AttemptVerdict.IN_DOUBT, error="no answer")
    script.write(Cancel("a", script.token, True, "", also_in_doubt))
    assert command.state == "in-doubt"
    script.write(Resolve("a", Ruling.ABSENT, 2, script.token, b"", ""))
    assert command.state == state


def test_keyed_command_cancelled_while_running_goes_in_doubt_instead_of_being_retried_by_the_next_leader() -> None:
    script = leading(guarantee="keyed")
    command = script.submit("a")
    script.dispatch((command, 1))
    cancel(script, command)
    script.activate(4, guarantee="keyed")
    assert command.state is CommandState.IN_DOUBT


@pytest.mark.scenario("S47")
def test_cancel_from_a_deposed_leader_is_ignored() -> None:
    script = leading()
    command = script.submit("a")
    script.activate(4)
    assert cancel(script, command, token=FencingToken(1, 3)) == "committed"
    assert not command.cancel_ns


def test_cancel_of_a_finished_or_unknown_command_changes_nothing() -> None:
    script = leading()
    command = script.submit("a")
    script.succeed(command, 1)
    assert cancel(script, command) == "succeeded"
    assert script.write(Cancel("nobody", script.token, False, "")) == []


# -- times ------------------------------------------------------------------------------------------------


def test_nothing_is_dispatched_before_its_time() -> None:
    script = leading()
    due_ns = script.time_ns + 1000
    command = script.write(Command("a", RESOURCE, "credit", "", b"{}", due_ns)).record
    assert script.dispatch((command, 1)) == []
    script.time_ns = due_ns - 2
    assert script.dispatch((command, 1)) == []
    assert script.dispatch((command, 1)) == [command]


def test_command_not_dispatched_by_its_deadline_becomes_dead() -> None:
    script = leading()
    deadline_ns = script.time_ns + 1000
    command = script.write(Command("a", RESOURCE, "credit", "", b"{}", 0, deadline_ns)).record
    script.write(Expiry(RESOURCE, script.token, [command.index]))
    assert command.state is CommandState.COMMITTED
    script.time_ns = deadline_ns
    assert script.dispatch((command, 1)) == []
    script.write(Expiry(RESOURCE, FencingToken(1, 2), [command.index]))
    assert command.state is CommandState.COMMITTED
    script.write(Expiry(RESOURCE, script.token, [command.index]))
    assert (command.state, command.error) == ("dead", "its deadline passed before attempt 1")
    assert script.machine.dead[RESOURCE] == {command.index: command}


def test_deadline_does_not_affect_a_running_attempt() -> None:
    script = leading()
    command = script.write(Command("a", RESOURCE, "credit", "", b"{}", 0, script.time_ns + 10)).record
    script.dispatch((command, 1))
    script.time_ns += 100
    script.write(Expiry(RESOURCE, script.token, [command.index]))
    assert command.state is CommandState.DISPATCHED


def test_deadline_leaves_a_possibly_applied_command_in_doubt() -> None:
    script = leading(guarantee="keyed")
    command = script.write(Command("a", RESOURCE, "credit", "", b"{}", 0, script.time_ns + 10)).record
    script.dispatch((command, 1))
    script.outcome(command, 1, AttemptVerdict.UNANSWERED, error="no answer", next_try_ns=99)
    script.time_ns += 100
    script.write(Expiry(RESOURCE, script.token, [command.index]))
    assert command.state is CommandState.IN_DOUBT


@pytest.mark.parametrize(
    ("verdict", "state"), [(None, "in-doubt"), (AttemptVerdict.NO_RESPONSE, "in-doubt"), (AttemptVerdict.RETRY, "dead")]
)
def test_fenced_command_with_a_lost_attempt_goes_in_doubt_at_its_deadline_unless_a_retry_was_refused(
    verdict: AttemptVerdict | None, state: str
) -> None:
    """Only a command that was certainly not applied may become a dead letter. A lost attempt may have been applied."""
    script = leading()
    command = script.write(Command("a", RESOURCE, "credit", "", b"{}", 0, script.time_ns + 10)).record
    script.dispatch((command, 1))
    script.activate(4)
    if verdict is not None:
        script.dispatch((command, 2))
        script.outcome(command, 2, verdict, error="no room")
    script.time_ns += 100
    script.write(Expiry(RESOURCE, script.token, [command.index]))
    assert command.state == state


def test_overdue_command_in_doubt_becomes_dead_if_not_applied() -> None:
    script = leading(guarantee="keyed")
    command = script.write(Command("a", RESOURCE, "credit", "", b"{}", 0, script.time_ns + 10)).record
    script.dispatch((command, 1))
    script.outcome(command, 1, AttemptVerdict.IN_DOUBT, error="no answer")
    script.time_ns += 100
    script.write(Resolve("a", Ruling.ABSENT, 1, script.token, b"", ""))
    assert command.state is CommandState.DEAD
    assert command.error == "its deadline passed while it was in doubt; its resource says not applied"


def test_resubmission_with_another_schedule_is_a_replay() -> None:
    """A client that runs again computes a new start time and deadline. The first submission's times stay in force."""
    script = leading()
    first = script.write(Command("a", RESOURCE, "credit", "", b"{}", script.time_ns + 1000)).record
    again = script.write(Command("a", RESOURCE, "credit", "", b"{}", script.time_ns + 2000))
    assert (again.record, again.replayed, again.reused) == (first, True, False)


def test_tick_only_advances_cluster_time() -> None:
    script = leading()
    script.submit("a")
    script.time_ns += 5_000
    assert script.write(Tick()) is None
    assert script.machine.cluster_time_ns == script.time_ns


@pytest.mark.parametrize("times", [(-1, 0), (0, 1 << 62), (20, 20), (20, 10)])
def test_impossible_schedule_is_refused(times: tuple[int, int]) -> None:
    with pytest.raises(CommandInvalid):
        check_command(Command("a", RESOURCE, "credit", "", b"{}", *times))


def test_command_without_a_schedule_keeps_its_original_encoding() -> None:
    plain = Command("a", RESOURCE, "credit", "", b"{}")
    assert encode(plain) == b"\x01\x01\x95\xa1a\xa6ledger\xa6credit\xa0\xc4\x02{}"
    assert decode(encode(plain)) == plain
    timed = plain._replace(not_before_ns=5, deadline_ns=9)
    assert decode(encode(timed)) == timed


# -- dead letters -----------------------------------------------------------------------------------------


def dead(script: Script, name: str = "a", lane: str = "k") -> CommandRecord:
    command = script.submit(name, lane=lane)
    script.dispatch((command, 1))
    script.outcome(command, 1, AttemptVerdict.DEAD, error="503")
    assert command.state is CommandState.DEAD
    return command


@pytest.mark.scenario("S51")
def test_redrive_keeps_id_and_history_and_moves_to_the_end_of_the_lane() -> None:
    script = leading()
    command = dead(script)
    follower = script.submit("b", lane="k")
    script.write(Redrive("a", "mended"))
    assert command.state is CommandState.COMMITTED
    assert command.lane_position == script.index > follower.lane_position
    assert list(script.machine.pending[RESOURCE].values()) == [follower, command]
    assert [row.note for row in command.history[-2:]] == ["503", "redriven: mended"]
    assert (command.failures, command.attempt, command.finished_ns) == (0, 1, 0)
    assert script.dispatch((command, 2)) == [command]
    script.succeed(command, 2)
    restored = OutboxMachine()
    restored.restore(script.machine.snapshot())
    assert restored.state_hash() == script.machine.state_hash()


def test_lane_positions_survive_a_snapshot() -> None:
    script = leading()
    command, follower = dead(script), script.submit("b", lane="k")
    script.write(Redrive("a", ""))
    restored = OutboxMachine()
    restored.restore(script.machine.snapshot())
    assert list(restored.pending[RESOURCE]) == [follower.index, command.index]


def test_discarded_dead_letter_is_failed_and_cannot_be_redriven() -> None:
    script = leading()
    command = dead(script)
    script.write(Discard("a", "of no use"))
    assert (command.state, command.error) == ("failed", "503 (discarded: of no use)")
    assert script.machine.dead[RESOURCE] == {}
    assert script.write(Redrive("a", "")) == []


def test_late_success_changes_a_dead_letter_to_succeeded() -> None:
    script = leading()
    command = dead(script)
    script.succeed(command, 1, b"7")
    assert (command.state, command.result, command.error) == ("succeeded", b"7", "")
    assert script.machine.dead[RESOURCE] == {}


def test_operator_or_query_can_resolve_a_dead_letter_as_done() -> None:
    for word in (Resolve("a", Ruling.DONE, 0, None, b"7", "seen"), None):
        script = leading()
        command = dead(script)
        own = Resolve("a", Ruling.DONE, command.attempt, script.token, b"7", "seen")
        for other in (
            own._replace(attempt=command.attempt + 1),
            own._replace(token=FencingToken(1, 99)),
            own._replace(finding=Ruling.NOT_DONE),
            own._replace(finding=Ruling.ABSENT),
        ):
            assert script.write(other) == []
        assert script.write(word or own) == [command]
        assert (command.state, command.result, command.error) == ("succeeded", b"7", "")
        assert command.history[-1].note == ("resolved as done: seen" if word else "its resource says done: seen")
        assert script.machine.dead[RESOURCE] == {}
        assert script.write(Redrive("a", "")) == []


@pytest.mark.parametrize("entry", [Redrive("a", ""), Discard("a", ""), Resolve("a", 0, 0, None, b"", "")])
def test_redrive_discard_and_resolve_are_ignored_in_other_states(
    entry: Redrive | Discard | Resolve,
) -> None:
    script = leading()
    command = script.submit("a")
    assert script.write(entry) == []
    script.succeed(command, 1)
    assert script.write(entry) == []


# -- in doubt ---------------------------------------------------------------------------------------------


def doubtful(script: Script) -> CommandRecord:
    command = script.submit("a")
    script.dispatch((command, 1))
    script.outcome(command, 1, AttemptVerdict.IN_DOUBT, error="no answer")
    return command


@pytest.mark.parametrize(
    ("finding", "state", "note"),
    [
        (Ruling.DONE, "succeeded", "resolved as done: seen in the books"),
        (Ruling.NOT_DONE, "dead", "resolved as failed: seen in the books"),
    ],
)
def test_operator_resolves_a_command_in_doubt(finding: Ruling, state: str, note: str) -> None:
    script = leading(guarantee="naked")
    command = doubtful(script)
    script.write(Resolve("a", finding, 0, None, b"", "seen in the books"))
    assert (command.state, command.history[-1].note) == (state, note)
    if state == "dead":
        script.write(Redrive("a", ""))
        assert script.dispatch((command, 2)) == [command]


@pytest.mark.parametrize(("finding", "state"), [(Ruling.DONE, "succeeded"), (Ruling.ABSENT, "retry-wait")])
def test_query_resolves_a_command_in_doubt(finding: Ruling, state: str) -> None:
    script = leading(guarantee="naked")
    command = doubtful(script)
    script.activate(4, guarantee="naked")
    script.write(Resolve("a", finding, 1, FencingToken(1, 3), b"7", ""))
    assert command.state is CommandState.IN_DOUBT
    script.write(Resolve("a", finding, 2, script.token, b"7", ""))
    assert command.state is CommandState.IN_DOUBT
    script.write(Resolve("a", finding, 1, script.token, b"7", ""))
    assert command.state == state
    assert command.result == (b"7" if finding is Ruling.DONE else b"")


@pytest.mark.scenario("S55")
def test_resolve_entry_with_an_unknown_finding_stops_the_node() -> None:
    script = leading()
    with pytest.raises(UnknownEntry):
        script.write(Resolve("a", 9, 0, None, b"", ""))


def test_command_in_doubt_cannot_be_redriven() -> None:
    script = leading(guarantee="naked")
    command = doubtful(script)
    entry = Entry(script.index + 1, script.term, EntryKind.OUTBOX, script.time_ns, encode(Redrive("a", "")))
    script.index += 1
    assert script.machine.apply(entry) == []
    assert command.state is CommandState.IN_DOUBT
