"""The errors for a proposal that has reached the log, but has no result."""

from ...base.errors import (
    CommandInvalid,
    FencepostError,
    OperationIdExpired,
    OperationIdReused,
    OutcomeUnknown,
    ProposalAbandoned,
    ProposalRejected,
    ResultLost,
)
from .envelope import ApplyResult, Status, was_not_replayed

IF_FORGOTTEN = "read the state before proposing it again, because its id may have been forgotten"
"""The advice for a caller whose proposal had an unknown outcome, and whose id expired before the retry."""

_REFUSALS: dict[int, type[FencepostError]] = {
    Status.REUSED: OperationIdReused,
    Status.EXPIRED: OperationIdExpired,
    Status.INVALID: CommandInvalid,
    Status.REJECTED: ProposalRejected,
}


def error_for(applied: ApplyResult) -> FencepostError:
    """The error for any status but ``APPLIED``."""
    if applied.status == Status.RESULT_LOST:
        when = f"at index {applied.index}" if applied.index else "before"
        return ResultLost(f"applied {when}, but {applied.reason}")
    if applied.status == Status.ABANDONED and was_not_replayed(applied.reason):
        return ProposalAbandoned(
            f"nothing was changed, because {applied.reason}",
            next_step="propose it again, with the same id; if that fails too, correct the program",
        )
    if applied.status == Status.ABANDONED:
        return ProposalAbandoned(
            f"nothing was changed, because apply raised {applied.reason}",
            next_step="correct the proposal or the program, and use a new id",
        )
    return _REFUSALS.get(applied.status, OutcomeUnknown)(applied.reason)


def undecodable(applied: ApplyResult, error: Exception) -> ResultLost:
    return ResultLost(f"applied at index {applied.index}, but its result cannot be decoded: {error}")
