"""The log line for a finished command: its fields, which node writes it, and its rate limit."""

from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

import pytest
from msgspec.structs import replace
from structlog.testing import capture_logs

from fencepost.api.many import IDS_MAX
from fencepost.base.token import FencingToken
from fencepost.outbox.dispatch.policy import RetryPolicy
from fencepost.outbox.handlers import Retryable
from fencepost.outbox.requests import Wait
from fencepost.outbox.resource import Attempt, Guarantee
from fencepost.outbox.service.command_log import (
    LINES_A_SECOND,
    LINES_AT_ONCE,
    REPORT_INTERVAL_NS,
    WAITING_MAX,
    CommandLog,
    Lines,
    line_of,
)
from fencepost.outbox.state.changes import changes_of
from fencepost.outbox.state.codec import Cancel, Many, Outcome, encode
from fencepost.outbox.state.command_state import CommandState
from fencepost.outbox.state.record import CommandRecord, HistoryRow
from fencepost.raft.core.entry import Entry, EntryKind
from fencepost.raft.core.events import Role

from ...world import ResourceSpec, World

S = 1_000_000_000
TOKEN = FencingToken(1, 3)
END = Entry(15, 3, EntryKind.OUTBOX, 25 * S, encode(Outcome("ledger", TOKEN, [])))
"""The log entry that finishes the command returned by :func:`ended`."""


class Loop:
    """A fake loop whose callbacks run only when the test calls ``turn``."""

    def __init__(self, *, leads: bool = True) -> None:
        self.at = 5 * S
        self.raft = SimpleNamespace(role=Role.LEADER if leads else Role.FOLLOWER, commit_index=0)
        self.later: list[Callable[[], None]] = []
        self.event_loop = SimpleNamespace(call_later=lambda _, callback: self.soon(callback))
        self.guarded = lambda callback: callback

    def now(self) -> int:
        return self.at

    def soon(self, callback: Callable[[], None]) -> None:
        self.later.append(callback)

    def turn(self) -> None:
        later, self.later = self.later, []
        for callback in later:
            callback()

    def turns(self) -> int:
        count = 0
        while self.later:
            self.turn()
            count += 1
        return count


def ended(number: int = 1, state: CommandState = CommandState.SUCCEEDED) -> CommandRecord:
    rows = [
        (0, CommandState.COMMITTED), (1, CommandState.DISPATCHED), (3, CommandState.RETRY_WAIT),
        (7, CommandState.DISPATCHED), (15, state),
    ]  # fmt: skip
    return CommandRecord(
        f"op{number}", "ledger", "credit", "a", b"{}", b"d", number, 3, 10 * S, state, attempt=2, failures=1,
        token=TOKEN, finished_ns=25 * S,
        rows=[HistoryRow(at, (10 + at) * S, each, 0, None, "") for at, each in rows],
    )  # fmt: skip


def events(logs: list[Any]) -> list[Any]:
    return [line for line in logs if line["event"] == "command finished"]


def test_log_line_shows_the_duration_of_each_stage() -> None:
    line = line_of(ended())
    assert (line["committed_s"], line["dispatched_s"], line["retry_wait_s"], line["total_s"]) == (1, 10, 4, 15)
    assert (line["id"], line["state"], line["attempts"], line["failures"]) == ("op1", "succeeded", 2, 1)
    assert line["token"] == "1.3"


def test_only_the_leader_writes_the_log_line_in_a_later_loop_iteration() -> None:
    with capture_logs() as logs:
        for leads in (False, True):
            loop = Loop(leads=leads)
            log = CommandLog(loop, Lines.ALL)
            rows = [None, [ended(), ended(2, CommandState.DISPATCHED)], [ended(3, CommandState.DEAD)]]
            log.commands_changed(changes_of([END] * len(rows), rows))
            assert events(logs) == []
            loop.turns()
    assert [(line["id"], line["log_level"]) for line in events(logs)] == [("op1", "info"), ("op3", "error")]


def test_dispatch_and_outcome_that_are_applied_together_make_one_line() -> None:
    """Both entries name the same command, which has already finished when the observer sees them."""
    loop, command = Loop(), ended()
    log = CommandLog(loop, Lines.ALL)
    with capture_logs() as logs:
        log.commands_changed(changes_of([replace(END, index=7), END], [[command], [command]]))
        loop.turns()
    assert len(events(logs)) == 1


def test_endings_that_a_restart_applies_again_are_not_logged_again() -> None:
    loop = Loop()
    loop.raft.commit_index = END.index
    with capture_logs() as logs:
        CommandLog(loop, Lines.ALL).commands_changed(changes_of([END], [[ended(1, CommandState.DEAD)]]))
        loop.turns()
    assert events(logs) == []


def test_many_log_lines_are_spread_over_loop_iterations_and_flushed_on_stop() -> None:
    loop = Loop()
    log = CommandLog(loop, Lines.ALL)
    with capture_logs() as logs:
        log.commands_changed(changes_of([END], [[ended(number) for number in range(200)]]))
        loop.turn()
        assert events(logs) == []  # Successes wait for a timer first.
        loop.turn()
        assert 0 < len(events(logs)) < 200
        log.stopped()
    assert [line["id"] for line in events(logs)] == [f"op{number}" for number in range(200)]


@pytest.mark.slow
def test_commands_that_are_cancelled_together_get_a_line_each() -> None:
    loop = Loop()
    log, entry = CommandLog(loop, Lines.SOME), replace(END, data=encode(Many.of(Cancel("", TOKEN, False, ""), [])))
    many = [ended(number, CommandState.CANCELLED) for number in range(IDS_MAX)]
    with capture_logs() as logs:
        for _ in range(turns := 2 * WAITING_MAX // IDS_MAX):
            log.commands_changed(changes_of([entry], [many]))
            loop.turn()
        loop.turns()
    assert [line["id"] for line in events(logs)] == [each.operation_id for each in many] * turns


def test_a_large_cancellation_of_waiting_commands_names_each_once_in_few_lines() -> None:
    loop = Loop()
    log, entry = CommandLog(loop, Lines.SOME), replace(END, data=encode(Many.of(Cancel("", TOKEN, False, ""), [])))
    many = [replace(ended(number, CommandState.CANCELLED), attempt=0) for number in range(LINES_AT_ONCE + 200)]
    with capture_logs() as logs:
        log.commands_changed(changes_of([entry], [many]))
        loop.turns()
    shared = [line["ids"] for line in logs if line["event"] == "commands_cancelled"]
    named = [line["id"] for line in logs if line["event"] == "command finished"] + [*shared[0], *shared[1]]
    assert (named, len(shared)) == ([each.operation_id for each in many], 2)


@pytest.mark.parametrize("state", [CommandState.SUCCEEDED, CommandState.DEAD])
def test_only_success_lines_are_rate_limited(state: CommandState) -> None:
    loop = Loop()
    log = CommandLog(loop, Lines.SOME)
    with capture_logs() as logs:
        log.commands_changed(changes_of([END], [[ended(number, state) for number in range(LINES_AT_ONCE + 50)]]))
        loop.turns()
        good = state is CommandState.SUCCEEDED
        assert len(events(logs)) == LINES_AT_ONCE + (0 if good else 50)
        loop.at += S
        log.commands_changed(changes_of([END], [[ended(number, state) for number in range(2 * LINES_A_SECOND)]]))
        loop.turns()
        assert len(events(logs)) == LINES_AT_ONCE + (LINES_A_SECOND if good else 50 + 2 * LINES_A_SECOND)
        loop.at += REPORT_INTERVAL_NS
        log.stopped()
    left_out = sum(line["lines"] for line in logs if line["event"] == "commands_left_out")
    assert left_out == (50 + LINES_A_SECOND if good else 0)


def refuse(attempt: Attempt) -> bytes:
    if attempt.operation_id == "dead":
        raise Retryable("503")
    return b"{}"


def test_operator_decisions_are_logged_too() -> None:
    """A cluster logs one line each time a command becomes dead, or is discarded, cancelled or resolved."""
    policy = RetryPolicy(max_attempts=1)
    spec = ResourceSpec(guarantee=Guarantee.NAKED, effects={"credit": refuse}, policy=policy, batch_limit=1)
    with World(spec, seed=1) as world:
        leader = world.active_leader()
        world.submit(leader, "dead", wait=Wait.COMMITTED)
        world.until(lambda: leader.record("dead").state is CommandState.DEAD)
        world.reply(leader, "command.discard", id="dead")
        leader.resource.hold_after = True
        world.submit(leader, "doubtful", "unwanted", lane="k", wait=Wait.COMMITTED)
        world.until(lambda: leader.resource.held)
        world.reply(leader, "command.cancel", id="unwanted")
        world.settle_log()
        world.crash(leader.name)
        leader = world.active_leader(other_than=leader.name)
        world.until(lambda: leader.record("doubtful").state is CommandState.IN_DOUBT)
        word: dict[str, Any] = {"as": "done", "note": "seen"}
        world.reply(leader, "command.resolve", id="doubtful", **word)
        world.advance(0.1)
        lines = [(line["id"], line["state"], line["log_level"]) for line in world.logged("command finished")]
        assert [(line["id"], line["log_level"]) for line in world.logged("command_in_doubt")] == [("doubtful", "error")]
    assert lines == [
        ("dead", "dead", "error"),
        ("dead", "failed", "warning"),
        ("unwanted", "cancelled", "warning"),
        ("doubtful", "succeeded", "info"),
    ]
