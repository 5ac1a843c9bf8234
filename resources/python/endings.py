"""How far a call of a user's function got, and what that means for its attempt. Pure."""

from enum import IntEnum
from typing import Any, NamedTuple

from ...base.errors import FenceError
from ...outbox.handlers import Permanent, Retryable
from ...outbox.resource import AttemptOutcome, Guarantee
from ...outbox.state.causes import Cause
from ..common.outcomes import again, failed, unknown, waits

PAUSE_MAX_S = 1e9


class Phase(IntEnum):
    """The steps of a call, in order. Only a call with a transaction has ``OPENING`` and ``COMMITTING``."""

    QUEUED = 0
    """It waits for a thread, or its around hooks are being entered."""
    OPENING = 1
    DECODING = 2
    RUNNING = 3
    COMMITTING = 4
    ENDED = 5


class Interrupted(Exception):
    """The call timed out, its leader was deposed, or its host is stopping."""


class NotStarted(Exception):
    """The function was not called, because it was too late, no thread could be started, or its type lacks a field."""


class LacksField(NotStarted):
    pass


class CallEnd(NamedTuple):
    """A call's encoded result or its exception, with the last phase that it reached."""

    phase: Phase
    value: Any = None
    error: BaseException | None = None


def outcome_of(phase: Phase, error: BaseException, guarantee: Guarantee) -> AttemptOutcome | FenceError:
    """The outcome of an attempt that ended in ``error``, or the refusal that deposes its leader.

    The first matching row decides. A transaction can improve on the outcome, because its ledger knows what committed.
    """
    match error, phase:
        case LacksField(), _:
            return waits(described(error))._because(Cause.UNKNOWN_FIELD)
        case (NotStarted(), _) | (Interrupted(), Phase.QUEUED) | (_, Phase.OPENING):
            return waits(described(error))
        case Permanent() as refusal, _:
            return failed(_message(refusal), final=refusal.final is True)
        case Retryable(), _:
            # A subclass may not have called our constructor.
            return again(_message(error))._replace(pause_ns=int(min(getattr(error, "after_s", 0), PAUSE_MAX_S) * 1e9))
        case _, Phase.DECODING:
            return again(f"its payload was not decoded: {described(error)}")
        case _:
            # This includes an around hook's exception, which counts as the handler's.
            return refusal_in(error, guarantee) or unknown(described(error))


def refusal_in(error: BaseException, guarantee: Guarantee) -> FenceError | None:
    """The error, if it is the resource's refusal of the leader's token.

    Only a fenced resource checks that token. The handler of another one has met some other fence, such as a lease's.
    """
    return error if isinstance(error, FenceError) and guarantee is Guarantee.FENCED else None


def described(error: BaseException) -> str:
    return str(error) if isinstance(error, Interrupted | NotStarted) else f"{type(error).__name__}: {printable(error)}"


def printable(value: object) -> str:
    """``str(value)``, even if that raises."""
    try:
        return str(value)
    except BaseException:
        return f"<unprintable {type(value).__name__}>"


def _message(error: BaseException) -> str:
    # The message may be an exception, as in `raise Permanent(caught)`.
    return printable(getattr(error, "message", error))
