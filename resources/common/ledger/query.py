"""Answers a query: was this command applied?

A missing record proves that the command was not applied only after this process has claimed the fence. Until then, an
attempt of a deposed leader could still arrive.
"""

from typing import NamedTuple

from ....base.token import FIRST_INCARNATION, FencingToken
from ....outbox.resource import ID_TAKEN, Attempt, AttemptOutcome, QueryResult, QueryStatus
from ..errors import unavailable
from ..outcomes import Known, doubt, replayed, waits
from .records import StoredFence, check_fence, check_kept

UNKNOWN = QueryResult(QueryStatus.UNKNOWN)
NOTHING_FORGOTTEN = (0, 0)


def still_holds(
    resource: str, stored: StoredFence | None, cluster: str, claimed: FencingToken | None, holder: str
) -> bool:
    """Whether the fence still has this process's token; False if this process has not claimed it.

    Raises :class:`FenceError` if another leader has raised the fence since, and :class:`ResourceUnavailable` if the
    resource was restored to an earlier state.
    """
    check_kept(resource, stored, claimed)
    if claimed is None:
        return False
    check_fence(resource, stored, cluster, claimed, holder)
    return True


def answer(
    attempt: Attempt, known: Known | None, claimed: FencingToken, forgotten: tuple[int, int] = NOTHING_FORGOTTEN
) -> QueryResult:
    """Answer a query from ``known``, the ledger's record of the command, if it has one.

    The ledger may have dropped its records up to the position ``forgotten``.
    """
    if known is not None:
        return QueryResult(QueryStatus.APPLIED, known.result) if known.is_of(attempt) else ID_TAKEN
    if would_be_kept(claimed.incarnation, attempt.index, forgotten):
        return QueryResult(QueryStatus.NOT_APPLIED)
    return UNKNOWN


def would_be_kept(incarnation: int, index: int, forgotten: tuple[int, int]) -> bool:
    """Whether a ledger that has dropped its records up to ``forgotten`` would still have that of this command."""
    # Log indexes are comparable only within one incarnation. After a restore we cannot tell in which incarnation the
    # earlier attempts were made, so the command's record may have had any position.
    return forgotten == NOTHING_FORGOTTEN or (incarnation == FIRST_INCARNATION and (incarnation, index) > forgotten)


class Lookup(NamedTuple):
    """The answer of the query that a user has defined for an effect, for a target that has no ledger."""

    found: QueryStatus = QueryStatus.UNKNOWN
    result: bytes = b""
    error: str = ""
    transient: bool = False

    def answered(self, resource: str) -> QueryResult:
        """The answer for the leader. A transient failure is raised, since the leader accepts UNKNOWN as final."""
        if self.transient:
            raise unavailable(resource, self.error or "the query cannot be answered yet")
        return QueryResult(self.found, self.result)


def past_horizon(attempt: Attempt, lookup: Lookup) -> AttemptOutcome | None:
    """The outcome of an attempt whose idempotency key may have expired, or None if it is safe to send it."""
    if lookup.found is not QueryStatus.UNKNOWN:
        return replayed(lookup.result) if lookup.found is QueryStatus.APPLIED else None
    hours = attempt.age_ns / 3600e9
    why = f"its first attempt was {hours:.1f} h ago, and the target may have forgotten its key (horizon)"
    why += lookup.error and f"; the query failed: {lookup.error}"
    return waits(why) if lookup.transient else doubt(why)
