"""The state machine follows the outbox rules."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from fencepost.base.token import FencingToken
from fencepost.jepsen.invariants.outbox.rules import OutboxRules
from fencepost.outbox.state.codec import (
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
from fencepost.outbox.state.transitions import AttemptVerdict
from fencepost.raft.core.entry import Entry, EntryKind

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


def test_new_leader_puts_a_dispatched_naked_command_in_doubt() -> None:
    with scene() as it:
        feed = Feed(it)
        feed.submit("naked")
        feed.activate(OLD, resource="naked", guarantee="naked")
        feed.tell(Dispatch("naked", OLD, [DispatchRow(feed.operation, 1)]))
        feed.activate(NEW, resource="naked", guarantee="naked")
        assert feed.own._replay is not None
        assert feed.own._replay.machine.commands["one"].state == "in-doubt"


def take_over_cancelled_command(feed: Feed) -> None:
    """An attempt goes unanswered, the command is cancelled, and the leader is lost during the next attempt."""
    feed.dispatch(OLD)
    feed.end(OLD, AttemptVerdict.NO_RESPONSE)
    feed.tell(Cancel("one", OLD, False, ""))
    feed.dispatch(OLD, 2)
    feed.activate(NEW)


def test_new_leader_puts_a_cancelled_fenced_command_in_doubt() -> None:
    with begun() as feed:
        take_over_cancelled_command(feed)
        assert feed.own._replay is not None
        assert feed.own._replay.machine.commands["one"].state == "in-doubt"
