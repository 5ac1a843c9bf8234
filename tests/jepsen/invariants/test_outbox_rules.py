"""The outbox rules detect bugs planted in the state machine, which affect all replicas alike."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import pytest

from fencepost.jepsen.invariants.outbox_rules import OutboxRules
from fencepost.jepsen.proof.planting import planted
from fencepost.raft.core.entry import Entry, EntryKind
from fencepost.raft.core.token import FencingToken
from fencepost.raft.outbox import bookkeeping, lifecycle
from fencepost.raft.outbox.codec import (
    Activation,
    Cancel,
    Command,
    Dispatch,
    DispatchRow,
    OutboxEntry,
    Outcome,
    OutcomeRow,
    encode,
)
from fencepost.raft.outbox.transitions import TAKE_OVER_BY_GUARANTEE, AttemptVerdict, Trigger

from .scene import Scene, scene

OLD, NEW = FencingToken(1, 2), FencingToken(1, 3)


class Feed:
    """Feeds made-up outbox entries to the property, as if they were committed after the world's log."""

    def __init__(self, it: Scene) -> None:
        self.it = it
        self.own = it.of(OutboxRules)
        self.index = it.ledger.last_index
        self.operation = 0

    def tell(self, made: OutboxEntry, term: int = 2) -> None:
        self.index += 1
        entry = Entry(self.index, term, EntryKind.OUTBOX, self.index, encode(made))
        self.own.first_committed(self.it.leader, [entry], self.it.before())

    def submit(self, resource: str = "ledger") -> None:
        self.tell(Command("one", resource, "credit", "", b"[]"))
        self.operation = self.index

    def activate(
        self, token: FencingToken, *, guarantee: str = "fenced", resource: str = "ledger", term: int = 0
    ) -> None:
        self.tell(Activation(resource, token, "holder", guarantee), term or token.term)

    def dispatch(self, token: FencingToken, attempt: int = 1, *, term: int = 0) -> None:
        rows = [DispatchRow(self.operation, attempt)]
        self.tell(Dispatch("ledger", token, rows), term or token.term)

    def end(
        self, token: FencingToken, verdict: AttemptVerdict, attempt: int = 1, *, term: int = 0, next_ns: int = 0
    ) -> None:
        rows = [OutcomeRow(self.operation, attempt, int(verdict), b"" if verdict else b"done", "", next_ns)]
        self.tell(Outcome("ledger", token, rows), term or token.term)


@contextmanager
def begun(**options: Any) -> Iterator[Feed]:
    """Yields a feed in which one command has been submitted and the leader of term 2 is active."""
    with scene(**options) as it:
        feed = Feed(it)
        feed.submit()
        feed.activate(OLD)
        yield feed


def exercise_rules(feed: Feed) -> None:
    """Exercise each rule with entries that it must accept and entries that it must ignore."""
    feed.dispatch(OLD, 2)  # Ignored: attempt 1 was skipped.
    feed.dispatch(OLD, term=3)  # Ignored: the token's term differs from the entry's term.
    feed.end(OLD, AttemptVerdict.FAILED)  # Ignored: no attempt is in progress.
    feed.dispatch(OLD)
    feed.end(OLD, AttemptVerdict.NOT_ATTEMPTED)
    feed.dispatch(OLD, 2)
    feed.end(OLD, AttemptVerdict.NOT_ATTEMPTED, 2, next_ns=9)
    feed.dispatch(OLD, 3)
    feed.end(OLD, AttemptVerdict.RETRY, 2)  # Ignored: the outcome is for an earlier attempt.
    feed.end(OLD, AttemptVerdict.RETRY, 3, next_ns=9)
    feed.dispatch(OLD, 4)
    feed.activate(OLD, term=3)
    feed.activate(NEW)
    feed.activate(OLD)
    feed.end(OLD, AttemptVerdict.FAILED, 4)
    feed.dispatch(OLD, 5)
    feed.dispatch(NEW, 5)
    feed.end(NEW, AttemptVerdict.IN_DOUBT, 5)
    feed.dispatch(NEW, 6)
    feed.end(OLD, AttemptVerdict.SUCCEEDED, 4, term=3)
    feed.end(NEW, AttemptVerdict.DEAD, 5)
    feed.submit()
    feed.activate(FencingToken(1, 4), resource="naked", guarantee="naked")


def test_correct_state_machine_passes() -> None:
    with begun() as feed:
        exercise_rules(feed)
        assert feed.own._replay is not None
        operation = feed.own._replay.machine.commands["one"]
        assert (operation.state, operation.attempt, operation.lost_attempts, operation.failures) == (
            "succeeded",
            5,
            1,
            1,
        )


FAULTS: tuple[tuple[str, Callable[..., Any], str, str, str], ...] = (
    (
        "a superseded leader is listened to",
        bookkeeping.is_current,
        "if token.term != entry.term:",
        "if False:",
        "was RuleState.*committed.* and is RuleState.*dispatched",
    ),
    (
        "a lower token is active again",
        bookkeeping.is_current,
        "return active is None or token >= active.token",
        "return True",
        "activates 1.2 at ledger, and 1.2 is active there",
    ),
    (
        "attempts are not counted",
        lifecycle.apply_dispatch,
        "command.attempt + 1 != attempt or ",
        "",
        "attempt=0.* and is RuleState.*attempt=2",
    ),
    (
        "a failure counts whatever its attempt",
        lifecycle._fail,
        "command.attempt != row.attempt or ",
        "",
        "attempt=3.* and is RuleState.*retry-wait",
    ),
    (
        "failures are not counted",
        lifecycle._fail,
        "command.failures += trigger in _FAILURES",
        "pass",
        "failures=0.*should be",
    ),
    (
        "a skipped attempt counts as a failure",
        lifecycle._fail,
        "command.failures += trigger in _FAILURES",
        "command.failures += 1",
        "failures=1",
    ),
    (
        "a deposed leader's success is ignored",
        lifecycle.apply_outcome,
        "if verdict:",
        "if verdict or not current:",
        "should be RuleState.*succeeded",
    ),
    (
        "the first result is lost",
        lifecycle.apply_outcome,
        "command.result = result",
        "pass",
        "result=b''",
    ),
    (
        "dispatched commands are not taken over",
        lifecycle.apply_activation,
        "if after is None or command.token is None or command.token >= token:",
        "if True:",
        "was RuleState.*dispatched.*should be RuleState.*committed",
    ),
    (
        "lost attempts are not counted",
        lifecycle.apply_activation,
        "command.lost_attempts += 1",
        "pass",
        "lost=0",
    ),
    (
        "a repeated id creates a second command",
        lifecycle.apply_command,
        "if known is not None:",
        "if False:",
        "submits 'one' once more, and it is CommandRecord",
    ),
)


@pytest.mark.parametrize(("name", "function", "line", "fault", "says"), FAULTS, ids=[each[0] for each in FAULTS])
def test_state_machine_that_breaks_a_rule_is_found(
    name: str, function: Callable[..., Any], line: str, fault: str, says: str
) -> None:
    with begun() as feed, planted(function, line, fault), feed.it.breaks(OutboxRules, says):
        exercise_rules(feed)


def test_new_leader_that_retries_a_naked_command_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    with scene() as it:
        feed = Feed(it)
        feed.submit("naked")
        feed.activate(OLD, resource="naked", guarantee="naked")
        feed.tell(Dispatch("naked", OLD, [DispatchRow(feed.operation, 1)]))
        monkeypatch.setitem(TAKE_OVER_BY_GUARANTEE, "naked", Trigger.TAKE_OVER)
        with it.breaks(OutboxRules, "and is RuleState.*committed.*should be RuleState.*in-doubt"):
            feed.activate(NEW, resource="naked", guarantee="naked")


def take_over_cancelled_command(feed: Feed) -> None:
    """An attempt goes unanswered, the command is cancelled, and the leader is lost during the next attempt."""
    feed.dispatch(OLD)
    feed.end(OLD, AttemptVerdict.NO_RESPONSE)
    feed.tell(Cancel("one", OLD, False, ""))
    feed.dispatch(OLD, 2)
    feed.activate(NEW)


@pytest.mark.parametrize(("level", "state"), [(2, "in-doubt"), (3, "committed")])
def test_new_leader_retries_a_cancelled_fenced_command_from_feature_level_3_on(level: int, state: str) -> None:
    with begun(level=level) as feed:
        take_over_cancelled_command(feed)
        assert feed.own._replay is not None
        assert feed.own._replay.machine.commands["one"].state == state


def test_new_leader_that_puts_a_cancelled_fenced_command_in_doubt_is_found() -> None:
    fault = planted(lifecycle.apply_activation, " and not repeats_cancelled", "")
    with (
        begun() as feed,
        fault,
        feed.it.breaks(OutboxRules, "is RuleState.*in-doubt.*should be RuleState.*committed"),
    ):
        take_over_cancelled_command(feed)
