"""The rules for operation ids and for the life of a command (docs/guarantees.md), with one test per rule."""

import pytest

from fencepost.base import values
from fencepost.base.errors import UnknownEntry
from fencepost.base.token import FencingToken
from fencepost.outbox.state.bookkeeping import HISTORY_ROWS_MAX
from fencepost.outbox.state.codec import Activation, Command, Dispatch, DispatchRow, Election, StageSeconds, encode
from fencepost.outbox.state.command_state import CommandState
from fencepost.outbox.state.machine import OutboxMachine
from fencepost.outbox.state.state import EVENTS_KEPT
from fencepost.outbox.state.transitions import AttemptVerdict
from fencepost.raft.core.entry import Entry, EntryKind

from .script import RESOURCE, Script
from .steps import lane_violations

FAILURES = [
    AttemptVerdict.FAILED,
    AttemptVerdict.DEAD,
    AttemptVerdict.RETRY,
    AttemptVerdict.NOT_ATTEMPTED,
    AttemptVerdict.IN_DOUBT,
]


@pytest.fixture
def script() -> Script:
    return Script()


# -- submission ---------------------------------------------------------------------------------------


def test_command_gets_the_index_and_term_of_its_entry(script: Script) -> None:
    script.submit("a")
    command = script.submit("b", b'{"cents":1}', lane="alice")
    assert (command.state, command.index, command.term, command.lane) == ("committed", 2, 1, "alice")
    assert list(script.machine.pending[RESOURCE]) == [1, 2]
    assert script.machine.by_index[2] is script.machine.commands["b"] is command


@pytest.mark.scenario("S34")
def test_resubmitting_the_same_id_and_payload_creates_no_second_command(script: Script) -> None:
    """A command that was sent to two nodes at once is in the log twice, but exists only once."""
    first = script.submit_result("k", b"1")
    second = script.submit_result("k", b"1")
    assert second.record is first.record
    assert (second.replayed, second.reused) == (True, False)
    assert len(script.machine.pending[RESOURCE]) == 1


@pytest.mark.scenario("S31")
@pytest.mark.requirement(80)
def test_same_id_after_the_outcome_gives_the_first_result(script: Script) -> None:
    """The client got the answer "unknown", and submits the same id again."""
    command = script.submit("k", b"1")
    script.dispatch((command, 1))
    script.succeed(command, 1, b'{"rows":1}')
    script.activate(2)
    again = script.submit_result("k", b"1")
    assert (again.replayed, again.record.state, again.record.result) == (True, "succeeded", b'{"rows":1}')
    assert not script.machine.pending[RESOURCE]


@pytest.mark.scenario("S34")
@pytest.mark.parametrize(
    "other",
    [
        Command("k", RESOURCE, "credit", "", b"2"),
        Command("k", RESOURCE, "credit", "lane", b"1"),
        Command("k", RESOURCE, "debit", "", b"1"),
        Command("k", "mail", "credit", "", b"1"),
    ],
    ids=["payload", "lane", "effect", "resource"],
)
def test_same_id_for_another_command_is_refused(script: Script, other: Command) -> None:
    first = script.submit("k", b"1")
    result = script.write(other)
    assert (result.replayed, result.reused, result.record) == (False, True, first)
    assert len(script.machine.commands) == 1


@pytest.mark.scenario("S34")
def test_reordered_json_keys_are_the_same_request(script: Script) -> None:
    """Payloads are put into canonical form before they are submitted."""
    script.submit("k", values.encode({"b": 1, "a": 2}))
    assert script.submit_result("k", values.encode({"a": 2, "b": 1})).replayed


def test_names_with_the_same_concatenation_are_different_commands(script: Script) -> None:
    script.write(Command("k", "ab", "c", "", b""))
    assert script.write(Command("k", "a", "bc", "", b"")).reused


@pytest.mark.scenario("S33")
def test_nothing_is_forgotten_without_a_retention_setting() -> None:
    machine = OutboxMachine()
    for index in range(1, 10_002):
        data = encode(Command(f"op-{index}", RESOURCE, "credit", "", b"1"))
        machine.apply(Entry(index, 1, EntryKind.OUTBOX, index, data))
    again = encode(Command("op-1", RESOURCE, "credit", "", b"1"))
    result = machine.apply(Entry(20_000, 2, EntryKind.OUTBOX, 1 << 62, again))
    assert (result.replayed, result.record.index) == (True, 1)


# -- dispatch -----------------------------------------------------------------------------------------


def test_dispatch_counts_as_an_attempt(script: Script) -> None:
    command = script.submit("a")
    assert script.dispatch((command, 1)) == [command]
    assert (command.state, command.attempt, command.token) == ("dispatched", 1, script.token)


@pytest.mark.parametrize("attempt", [0, 2, 7])
def test_dispatch_of_any_attempt_but_the_next_is_a_no_op(script: Script, attempt: int) -> None:
    command = script.submit("a")
    assert script.dispatch((command, attempt)) == []
    assert command.state is CommandState.COMMITTED


def test_command_listed_twice_in_a_dispatch_entry_is_dispatched_once(script: Script) -> None:
    command = script.submit("a")
    assert script.dispatch((command, 1), (command, 1)) == [command]
    assert script.dispatch((command, 1)) == []


@pytest.mark.scenario("S47")
def test_dispatch_prepared_in_one_term_and_appended_in_a_later_term_is_a_no_op(script: Script) -> None:
    """The entry's term differs from the term in its fencing token, so an earlier leadership prepared the entry."""
    command = script.submit("a")
    script.term = 5
    assert script.dispatch((command, 1), token=FencingToken(1, 4)) == []
    assert command.state is CommandState.COMMITTED


def test_dispatch_of_an_older_incarnation_is_a_no_op(script: Script) -> None:
    command = script.submit("a")
    script.term = 3
    script.write(Activation(RESOURCE, FencingToken(2, 3), "n3", "fenced"))
    assert script.dispatch((command, 1), token=FencingToken(1, 3)) == []


def test_dispatch_for_another_resource_is_a_no_op(script: Script) -> None:
    command = script.submit("a")
    script.submit("b", resource="mail")
    assert script.write(Dispatch("mail", script.token, [DispatchRow(command.index, 1)])) == []
    assert command.attempt == 0


# -- outcomes -----------------------------------------------------------------------------------------


def test_only_the_first_recorded_success_sets_a_commands_result(script: Script) -> None:
    command = script.submit("a")
    script.dispatch((command, 1))
    assert script.succeed(command, 1, b"first") == [command]
    assert script.succeed(command, 1, b"second") == []
    assert (command.state, command.result) == ("succeeded", b"first")


def test_success_is_recorded_even_if_its_dispatch_entry_was_never_applied(script: Script) -> None:
    """A fenced effect can run before its dispatch entry commits, and that entry may be lost."""
    command = script.submit("a")
    assert script.succeed(command, 1) == [command]
    assert (command.state, command.attempt) == ("succeeded", 1)
    assert script.dispatch((command, 1)) == []


def test_success_of_an_earlier_attempt_makes_the_command_succeed(script: Script) -> None:
    command = script.submit("a")
    script.dispatch((command, 1))
    script.outcome(command, 1, AttemptVerdict.RETRY, error="timeout", next_try_ns=5)
    script.dispatch((command, 2))
    assert script.succeed(command, 1) == [command]
    assert (command.state, command.error, command.attempt) == ("succeeded", "", 2)
    assert command.history[-1].note == "outcome of attempt 1"


def test_success_from_a_deposed_leader_makes_the_command_succeed(script: Script) -> None:
    """The resource accepted the effect under the old token, so the success is real."""
    command = script.submit("a")
    script.dispatch((command, 1))
    old = script.token
    script.activate(2)
    assert script.succeed(command, 1, token=old) == [command]


@pytest.mark.scenario("S47")
@pytest.mark.requirement(12)
@pytest.mark.parametrize("verdict", FAILURES)
def test_failure_from_a_deposed_leader_is_a_no_op(script: Script, verdict: AttemptVerdict) -> None:
    """An outcome with the token of term 4 is appended in term 5."""
    script.activate(4)
    command = script.submit("nine")
    script.dispatch((command, 1))
    old = script.token
    script.term = 5
    assert script.outcome(command, 1, verdict, token=old) == []
    script.activate(5)
    assert script.outcome(command, 1, verdict, token=old) == []
    script.dispatch((command, 2))
    assert script.outcome(command, 1, verdict, token=old) == []
    assert (command.state, command.attempt, command.failures) == ("dispatched", 2, 0)


@pytest.mark.parametrize("verdict", FAILURES)
def test_failure_of_an_attempt_not_running_is_a_no_op(script: Script, verdict: AttemptVerdict) -> None:
    command = script.submit("a")
    assert script.outcome(command, 1, verdict) == []
    script.dispatch((command, 1))
    assert script.outcome(command, 2, verdict) == []
    script.outcome(command, 1, AttemptVerdict.RETRY, next_try_ns=9)
    assert script.outcome(command, 1, verdict) == []
    assert (command.state, command.failures) == ("retry-wait", 1)


@pytest.mark.scenario("S51", "S53")
def test_failure_count_and_backoff_survive_a_change_of_leader(script: Script) -> None:
    command = script.submit("a")
    for attempt in (1, 2, 3):
        script.dispatch((command, attempt))
        script.outcome(command, attempt, AttemptVerdict.RETRY, error="503", next_try_ns=attempt * 1000)
    script.activate(2)
    assert (command.state, command.failures, command.next_try_ns, command.error) == (
        "retry-wait",
        3,
        3000,
        "503",
    )
    assert script.dispatch((command, 4)) == [command]
    assert command.next_try_ns == 0


@pytest.mark.scenario("S51")
@pytest.mark.parametrize(("verdict", "state"), [(AttemptVerdict.FAILED, "failed"), (AttemptVerdict.DEAD, "dead")])
def test_failed_or_dead_verdict_ends_the_command_and_frees_its_lane(
    script: Script, verdict: AttemptVerdict, state: str
) -> None:
    """The failed command leaves its lane, but stays on record."""
    head, follower = script.submit("a", lane="k"), script.submit("b", lane="k")
    script.dispatch((head, 1))
    script.outcome(head, 1, verdict, error="400")
    assert (head.state, head.error, head.finished_ns) == (state, "400", script.time_ns)
    assert list(script.machine.pending[RESOURCE].values()) == [follower]
    assert script.machine.commands["a"] is head
    # A late success overrides a dead letter, but not a failed command.
    assert script.succeed(head, 1) == ([head] if verdict is AttemptVerdict.DEAD else [])


@pytest.mark.scenario("S50", "S53")
@pytest.mark.parametrize(("next_try_ns", "state"), [(0, "committed"), (77, "retry-wait")])
def test_attempt_that_was_never_sent_does_not_count_as_a_failure(script: Script, next_try_ns: int, state: str) -> None:
    """An attempt that was never sent does not count against the retry limit."""
    command = script.submit("a")
    script.dispatch((command, 1))
    script.outcome(command, 1, AttemptVerdict.NOT_ATTEMPTED, error="no table", next_try_ns=next_try_ns)
    assert (command.state, command.failures, command.lost_attempts, command.next_try_ns) == (state, 0, 0, next_try_ns)
    assert script.dispatch((command, 2)) == [command]


def test_command_in_doubt_ignores_every_attempt_outcome_except_success(script: Script) -> None:
    command = script.submit("a")
    script.dispatch((command, 1))
    script.outcome(command, 1, AttemptVerdict.IN_DOUBT, error="no answer")
    assert command.state is CommandState.IN_DOUBT
    assert script.dispatch((command, 2)) == []
    assert script.outcome(command, 1, AttemptVerdict.RETRY) == []
    assert script.succeed(command, 1) == [command]


def test_outcomes_about_unknown_indexes_are_no_ops(script: Script) -> None:
    command = script.submit("a")
    script.submit("b", resource="mail")
    stranger = script.machine.commands["b"]
    assert script.succeed(stranger, 1) == []
    assert command.state is stranger.state is CommandState.COMMITTED


# -- activation ---------------------------------------------------------------------------------------


@pytest.mark.scenario("S50")
@pytest.mark.requirement(62)
@pytest.mark.parametrize(
    ("guarantee", "state"), [("fenced", "committed"), ("keyed", "committed"), ("naked", "in-doubt")]
)
def test_activation_takes_over_the_running_attempts_of_an_earlier_leader(
    script: Script, guarantee: str, state: str
) -> None:
    script.activate(1, guarantee=guarantee)
    under_way, untouched, done = script.submit("a"), script.submit("b"), script.submit("c")
    script.dispatch((under_way, 1), (done, 1))
    script.succeed(done, 1)
    assert script.activate(2, guarantee=guarantee) == [under_way]
    assert (under_way.state, under_way.lost_attempts, under_way.attempt) == (state, 1, 1)
    assert untouched.lost_attempts == 0
    assert script.machine.tokens[RESOURCE].token == FencingToken(1, 2)
    record = script.machine.activations[-1]
    assert (record.returned, record.in_doubt) == ((0, 1) if guarantee == "naked" else (1, 0))


def test_second_activation_in_the_same_term_leaves_running_attempts_alone(script: Script) -> None:
    """The same leader claims the resource again after an outage. Its own attempts are still running."""
    script.activate(2)
    command = script.submit("a")
    script.dispatch((command, 1))
    assert script.activate(2) == []
    assert command.state is CommandState.DISPATCHED


def test_stale_activation_is_a_no_op(script: Script) -> None:
    script.activate(5)
    command = script.submit("a")
    script.dispatch((command, 1))
    assert script.write(Activation(RESOURCE, FencingToken(1, 4), "n4", "fenced")) == []
    assert script.write(Activation(RESOURCE, FencingToken(1, 5), "impostor", "fenced")) == []
    assert script.machine.tokens[RESOURCE].holder == "n5"
    assert command.state is CommandState.DISPATCHED
    assert len(script.machine.activations) == 1


@pytest.mark.scenario("S52")
def test_a_lane_keeps_its_order_over_retry_and_failover(script: Script) -> None:
    """B never overtakes A, whatever happens to A and whatever entries lie between them."""
    a = script.submit("A", lane="k")
    script.index += 3  # Entries of other kinds take indexes too.
    b = script.submit("B", lane="k")
    script.activate(1)
    script.dispatch((a, 1))
    script.outcome(a, 1, AttemptVerdict.RETRY, next_try_ns=1)
    script.activate(2)
    assert list(script.machine.pending[RESOURCE].values()) == [a, b]
    script.dispatch((a, 2))
    script.succeed(a, 2)
    assert list(lane_violations(script.machine)) == []
    script.succeed(b, 1)
    assert list(lane_violations(script.machine)) == []


@pytest.mark.scenario("S52")
def test_lane_check_detects_overtaking(script: Script) -> None:
    script.submit("A", lane="k")
    b = script.submit("B", lane="k")
    script.succeed(b, 1)
    assert len(list(lane_violations(script.machine))) == 1


# -- elections, history and unknown entries -----------------------------------------------------------


def test_number_of_kept_elections_is_bounded(script: Script) -> None:
    for term in range(1, EVENTS_KEPT + 6):
        script.term = term
        script.write(Election(f"n{term}", script.token, [StageSeconds("detect", 0.5)]))
    assert len(script.machine.elections) == EVENTS_KEPT
    assert script.machine.elections[-1].election.node == f"n{EVENTS_KEPT + 5}"


def test_command_history_is_limited_in_length_and_keeps_its_first_row(script: Script) -> None:
    command = script.submit("a")
    for attempt in range(1, HISTORY_ROWS_MAX + 5):
        script.dispatch((command, attempt))
        script.outcome(command, attempt, AttemptVerdict.NOT_ATTEMPTED, error="no table")
    assert len(command.history) <= HISTORY_ROWS_MAX
    assert command.history[0].index == command.index
    assert command.history[-1].attempt == HISTORY_ROWS_MAX + 4


@pytest.mark.scenario("S55")
@pytest.mark.parametrize(
    "data",
    [
        b"",
        b"\x02\x01\x90",
        b"\x01\x63\x90",
        b"\x01\x02\xc1",
        encode(Activation(RESOURCE, FencingToken(1, 1), "n1", "blessed")),
    ],
    ids=["empty", "format", "type", "garbage", "guarantee"],
)
def test_unknown_entry_stops_the_node_and_changes_nothing(script: Script, data: bytes) -> None:
    """Skipping the entry would make this node's state differ from that of newer nodes."""
    script.submit("a")
    before = script.machine.state_hash()
    with pytest.raises(UnknownEntry):
        script.machine.apply(Entry(2, 1, EntryKind.OUTBOX, script.time_ns, data))
    assert script.machine.state_hash() == before


def test_unknown_verdict_stops_the_node_and_changes_nothing(script: Script) -> None:
    command = script.submit("a")
    script.dispatch((command, 1))
    before = script.machine.state_hash()
    with pytest.raises(UnknownEntry):
        script.outcome(command, 1, 99)
    assert script.machine.state_hash() == before


@pytest.mark.scenario("S20")
@pytest.mark.requirement(80)
def test_an_entry_is_never_applied_twice(script: Script) -> None:
    """The applied index is part of the state, so the state machine notices a repeated entry."""
    script.submit("a")
    with pytest.raises(AssertionError):
        script.machine.apply(script.entries[0])


def test_cluster_time_never_goes_backwards() -> None:
    machine = OutboxMachine()
    machine.apply(Entry(1, 1, EntryKind.OUTBOX, 100, encode(Command("a", RESOURCE, "credit", "", b""))))
    machine.apply(Entry(2, 1, EntryKind.OUTBOX, 90, encode(Command("b", RESOURCE, "credit", "", b""))))
    assert machine.cluster_time_ns == 100
