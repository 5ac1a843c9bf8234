"""Checks of how a resource treats old operations that are queried, or redriven at a new log position."""

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from typing import cast

from fencepost.outbox.resource import AttemptStatus, QueryableResource, QueryResult, QueryStatus

from .subjects import Subject, attempt, token

UNKNOWN = QueryResult(QueryStatus.UNKNOWN)
NOT_APPLIED = QueryResult(QueryStatus.NOT_APPLIED)
KEPT = 4


@asynccontextmanager
async def after_ten(resource: object) -> AsyncIterator[QueryableResource]:
    """Open and claim the resource, then apply ten commands of one lane at the log indexes 10, 20, ..., 100."""
    async with AsyncExitStack() as closing:
        opened = cast(QueryableResource, resource)
        await opened.open()
        closing.push_async_callback(opened.close)
        await opened.claim(token(2), "n2")
        for number in range(1, 11):
            await opened.execute(token(2), "n2", [attempt(f"k{number}", number * 10, cents=number, lane="k")])
        yield opened


async def forgets(subject: Subject, resource: object) -> None:
    async with after_ten(resource) as opened:
        assert opened.dedupes_by_position
        assert (await opened.query(attempt("k10", 100, cents=10, lane="k"))).found is QueryStatus.APPLIED
        assert await opened.query(attempt("k2", 20, cents=2, lane="k")) == UNKNOWN
        assert await opened.query(attempt("never", 25, lane="k")) == UNKNOWN, (
            "below, it is the same as what was applied"
        )
        assert await opened.query(attempt("never", 95, lane="k")) == NOT_APPLIED
        assert await opened.query(attempt("never", 110, lane="k")) == NOT_APPLIED
        (again,) = await opened.execute(
            token(2), "n2", [attempt("k2", 20, cents=2, lane="k", number=2)._replace(age_ns=1)]
        )
        assert again.status is AttemptStatus.DOUBT
        # At a new log index, the resource takes a forgotten command for a new one. So a command that may have been
        # applied must not be redriven.
        (moved,) = await opened.execute(token(2), "n2", [attempt("k2", 120, cents=2, lane="k", number=3)])
        assert (moved.status, moved.replayed) == (AttemptStatus.SUCCEEDED, False)
        assert subject.world().count("k2") == 2
        # An index of another incarnation cannot be compared with the positions of forgotten operations.
        await opened.claim(token(1, incarnation=2), "n2")
        assert await opened.query(attempt("never", 130, lane="k")) == UNKNOWN
        assert (await opened.query(attempt("k10", 100, cents=10, lane="k"))).found is QueryStatus.APPLIED
