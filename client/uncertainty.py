"""What to report when one try of a request has an unknown outcome and a later try fails.

The client, embedded nodes and the HTTP API all retry, and all use this rule.
"""

from ..base.errors import (
    FencepostError,
    OperationIdReused,
    OutcomeUnknown,
    ProposalAbandoned,
    ProposalRejected,
    ResultLost,
    WrongState,
)

RESEND_PAUSE_S = 0.05
"""The pause before a proposal is resent. The first resend is immediate, because a new leader may already be ready."""

_COVERS_ALL_TRIES = (OperationIdReused, ProposalAbandoned, ProposalRejected, ResultLost, WrongState, OutcomeUnknown)


def after_unknown(unknown: OutcomeUnknown | None, later: FencepostError) -> FencepostError:
    """The error to raise for ``later``. ``unknown`` is the unknown outcome of an earlier try, if there was one.

    Most errors describe only the try that received them: a missing right, a limit or an expired id says nothing about
    what an earlier try did. Only an error about the command itself covers all tries.
    """
    if unknown is None or isinstance(later, _COVERS_ALL_TRIES):
        return later
    tried = [*unknown.tried, f"a later try failed with {later.code}: {later.message}"]
    error = OutcomeUnknown(unknown.message, tried=tried, next_step=unknown.next_step)
    error.__cause__ = later
    return error
