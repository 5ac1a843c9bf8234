"""The transition table of a command (docs/lifecycle.md).

An entry without a matching transition is a no-op for the command. The rules also check token and attempt.

    submit > COMMITTED > DISPATCHED > SUCCEEDED
                 ^            |-----> RETRY_WAIT > DISPATCHED
                 |            |-----> FAILED | DEAD
                 '------------|-----> IN_DOUBT > SUCCEEDED | RETRY_WAIT | DEAD

    COMMITTED, RETRY_WAIT > CANCELLED        cancelled
    COMMITTED, RETRY_WAIT > DEAD             its deadline passed
    DEAD > COMMITTED | FAILED | SUCCEEDED    redriven, discarded, or found to be applied
    FAILED > COMMITTED                       redriven (``revival``)
    SUCCEEDED > COMMITTED                    redone, because its effect was lost (``losses``)

A success is accepted in every non-final state: a fenced effect may finish before its dispatch entry commits, and a
command may have been declared dead by mistake. A failure is accepted only in DISPATCHED.
"""

from enum import IntEnum, StrEnum

from .command_state import CommandState
from .record import FINAL


class AttemptVerdict(IntEnum):
    """The outcome of one attempt. Stored in the log: numbers are never reused."""

    SUCCEEDED = 0
    FAILED = 1
    """The attempt definitely failed, and a retry would not help."""
    DEAD = 2
    """The attempt definitely failed. A retry might help, but the retry policy allows no more attempts."""
    RETRY = 3
    """The attempt definitely failed and counts against the retry limit. The next attempt is at ``next_try_ns``."""
    NOT_ATTEMPTED = 4
    """The attempt was definitely not applied, and does not count against the retry limit."""
    IN_DOUBT = 5
    """The attempt may have been applied, and the command cannot safely be retried."""
    UNANSWERED = 6
    """Counts as a failure and is tried again at ``next_try_ns`` like RETRY, but may have been applied."""
    NO_RESPONSE = 7
    """Like NOT_ATTEMPTED, but the attempt may have been applied. The resource would recognise a repeat."""
    REJECTED = 8
    """Like FAILED, and the rejection covers the earlier attempts too. Needs feature level 4."""
    DROPPED = 9
    """The follow-up is cancelled, because its resource may already know a later ending. Needs feature level 8."""


class Ruling(IntEnum):
    """The resolution of a command in doubt. Stored in the log: numbers are never reused."""

    DONE = 0
    NOT_DONE = 1
    """The command was not applied, and becomes a dead letter."""
    ABSENT = 2
    """A query after the claim showed that the command was not applied, so it may be retried."""
    CONFIRMED = 3
    """The command has ended, and took no effect in the time that a restore has lost either. Needs feature level 9."""


class Trigger(StrEnum):
    """The cause of a transition."""

    DISPATCH = "dispatch"
    SUCCESS = "success"
    FAILURE = "failure"
    DEATH = "death"
    RETRY = "retry"
    RELEASE = "release"
    """The command was not attempted, and may be dispatched again at once."""
    POSTPONE = "postpone"
    """The command was not attempted, and may be dispatched again at ``next_try_ns``."""
    DOUBT = "doubt"
    TAKE_OVER = "take-over"
    """A new leader holds the fence, and may dispatch its predecessor's commands again."""
    TAKE_OVER_NAKED = "take-over-naked"
    """A new leader takes over a ``naked`` resource, where a repeat is unsafe. The command goes in doubt."""
    UNCERTAIN = "uncertain"
    """An earlier incarnation may have executed the command. The resource would recognise a repeat."""
    UNCERTAIN_NAKED = "uncertain-naked"
    """Like UNCERTAIN, but the resource would not recognise a repeat."""
    CANCEL = "cancel"
    CANCEL_LATER = "cancel-later"
    """Cancel as soon as the attempt that is running or in doubt is known not to have been applied."""
    CANCEL_UNSURE = "cancel-unsure"
    """Cancellation was requested, but an attempt may have been applied."""
    DROP = "drop"
    """A pending cancellation completes, or a follow-up is dropped."""
    EXPIRE = "expire"
    GIVE_UP = "give-up"
    """An operator resolves a command in doubt as not applied."""
    ABSENT = "absent"
    """A query shows that a command in doubt was not applied."""
    SKIP_BACKOFF = "skip-backoff"
    REDRIVE = "redrive"
    REDO = "redo"
    DISCARD = "discard"


_COMMITTED = CommandState.COMMITTED
_DISPATCHED = CommandState.DISPATCHED
_RETRY_WAIT = CommandState.RETRY_WAIT
_IN_DOUBT = CommandState.IN_DOUBT
_SUCCEEDED = CommandState.SUCCEEDED
_CANCELLED = CommandState.CANCELLED
_DEAD = CommandState.DEAD

TRANSITIONS: dict[Trigger, dict[CommandState, CommandState]] = {
    Trigger.DISPATCH: {_COMMITTED: _DISPATCHED, _RETRY_WAIT: _DISPATCHED},
    Trigger.SUCCESS: {
        _COMMITTED: _SUCCEEDED,
        _DISPATCHED: _SUCCEEDED,
        _RETRY_WAIT: _SUCCEEDED,
        _IN_DOUBT: _SUCCEEDED,
        _DEAD: _SUCCEEDED,
    },
    Trigger.FAILURE: {_DISPATCHED: CommandState.FAILED},
    Trigger.DEATH: {_DISPATCHED: CommandState.DEAD},
    Trigger.RETRY: {_DISPATCHED: _RETRY_WAIT},
    Trigger.RELEASE: {_DISPATCHED: _COMMITTED},
    Trigger.POSTPONE: {_DISPATCHED: _RETRY_WAIT},
    Trigger.DOUBT: {_DISPATCHED: _IN_DOUBT},
    Trigger.TAKE_OVER: {_DISPATCHED: _COMMITTED},
    Trigger.TAKE_OVER_NAKED: {_DISPATCHED: _IN_DOUBT},
    Trigger.UNCERTAIN: {_COMMITTED: _COMMITTED, _RETRY_WAIT: _RETRY_WAIT, _DEAD: _DEAD},
    Trigger.UNCERTAIN_NAKED: {_COMMITTED: _IN_DOUBT, _RETRY_WAIT: _IN_DOUBT, _DEAD: _DEAD},
    Trigger.CANCEL: {_COMMITTED: _CANCELLED, _RETRY_WAIT: _CANCELLED},
    Trigger.CANCEL_LATER: {each: each for each in (_COMMITTED, _DISPATCHED, _RETRY_WAIT, _IN_DOUBT)},
    Trigger.CANCEL_UNSURE: {_COMMITTED: _IN_DOUBT, _DISPATCHED: _IN_DOUBT, _RETRY_WAIT: _IN_DOUBT},
    Trigger.DROP: {_DISPATCHED: _CANCELLED, _IN_DOUBT: _CANCELLED},
    Trigger.EXPIRE: {_COMMITTED: _DEAD, _RETRY_WAIT: _DEAD},
    Trigger.GIVE_UP: {_IN_DOUBT: _DEAD},
    Trigger.ABSENT: {_IN_DOUBT: _RETRY_WAIT},
    Trigger.SKIP_BACKOFF: {_RETRY_WAIT: _RETRY_WAIT},
    Trigger.REDRIVE: {_DEAD: _COMMITTED, CommandState.FAILED: _COMMITTED},
    Trigger.REDO: {_SUCCEEDED: _COMMITTED, CommandState.FAILED: _COMMITTED},
    Trigger.DISCARD: {_DEAD: CommandState.FAILED},
}

ARROWS: frozenset[tuple[str, str]] = frozenset(
    (before.value, after.value) for transitions in TRANSITIONS.values() for before, after in transitions.items()
)
"""Every legal (state, next state) pair."""

TAKE_OVER_BY_GUARANTEE: dict[str, Trigger] = {
    "fenced": Trigger.TAKE_OVER,
    "keyed": Trigger.TAKE_OVER,
    "naked": Trigger.TAKE_OVER_NAKED,
}
"""For each ``outbox.resource.Guarantee`` value: the trigger for an earlier leader's attempt that has no outcome."""

STRENGTH = {"naked": 0, "keyed": 1, "fenced": 2}

if any(before in FINAL for trigger in {*Trigger} - {Trigger.REDRIVE, Trigger.REDO} for before in TRANSITIONS[trigger]):
    raise AssertionError("a final state has an outgoing transition other than a redrive or a redo")
