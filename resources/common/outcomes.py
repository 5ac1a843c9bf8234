"""Builds the outcomes of attempts, so that all kinds of resource use the same messages."""

from typing import NamedTuple

from ...outbox.resource import Attempt, AttemptOutcome, AttemptStatus, FinalRejection
from ...outbox.state.causes import Cause
from ...outbox.state.follow_up_ids import is_stable_id
from ...outbox.state.phrases import ID_REUSED, SUPERSEDED
from ...raft.core.entry import new_tuple

RESULT_BYTES_MAX = 64 * 1024
"""The size limit of a command's result. Results are replicated, and kept in every node's log and memory."""

BEHIND = AttemptOutcome(AttemptStatus.NOT_ATTEMPTED, b"", "", False)
"""The outcome of an attempt that was skipped because an earlier one in its lane did not succeed.

Unlike :func:`waits`, it gives no reason, because nothing is wrong with this command.
"""


class Known(NamedTuple):
    """The ledger's record of an applied command."""

    digest: bytes
    result: bytes

    def is_of(self, attempt: Attempt) -> bool:
        """Whether this record is about the attempt's command.

        A follow-up with a stable id also matches with another digest, because the result that it reports can differ
        after a restore.
        """
        if self.digest == attempt.digest:
            return True
        return bool(self.digest and self.result) and is_stable_id(attempt.operation_id)


def succeeded(result: bytes) -> AttemptOutcome:
    """The effect was applied. ``result`` is JSON, and becomes the command's result."""
    return new_tuple(AttemptOutcome, (AttemptStatus.SUCCEEDED, result, "", False, 0))


def failed(error: Exception | str, *, replayed: bool = False, final: bool = False) -> AttemptOutcome:
    """The command was refused permanently, and was not applied.

    ``replayed`` means that the target repeated the stored outcome of an earlier attempt. ``final`` means that the
    refusal is the target's answer for the operation id, earlier attempts included.
    """
    return (FinalRejection if final else AttemptOutcome)(AttemptStatus.FAILED, b"", str(error), replayed)


def again(error: Exception | str) -> AttemptOutcome:
    """Not applied, for a transient reason such as contention or a timeout."""
    return AttemptOutcome(AttemptStatus.RETRY, b"", str(error), False)


def replayed(result: bytes) -> AttemptOutcome:
    return AttemptOutcome(AttemptStatus.SUCCEEDED, result, "", True)


def unknown(why: str) -> AttemptOutcome:
    """The effect may or may not have been applied, for example because the answer was lost."""
    return AttemptOutcome(AttemptStatus.UNKNOWN, b"", why, False)


def doubt(why: str) -> AttemptOutcome:
    return AttemptOutcome(AttemptStatus.DOUBT, b"", why, False)


def waits(why: str) -> AttemptOutcome:
    return AttemptOutcome(AttemptStatus.NOT_ATTEMPTED, b"", why, False)


def unknown_effect(attempt: Attempt) -> AttemptOutcome:
    """The command waits, because this node does not define its effect."""
    return waits(f"this node knows no effect {attempt.effect!r} of this resource")


def replay(attempt: Attempt, known: Known) -> AttemptOutcome:
    if not known.is_of(attempt):
        return id_reused(f"{attempt.operation_id!r} was applied with another payload, effect or lane")
    return replayed(known.result)


def id_reused(why: str) -> AttemptOutcome:
    return failed(f"{ID_REUSED}: {why}")._because(Cause.ID_REUSED)


def superseded(attempt: Attempt, index: int) -> AttemptOutcome:
    """The outcome of a late attempt whose lane has already applied a later command."""
    why = f"{SUPERSEDED}: lane {attempt.lane!r} has moved on to index {index}, past {attempt.index}"
    return failed(why)._because(Cause.SUPERSEDED)
