"""The contract tests for querying whether an operation was applied."""

from collections.abc import Awaitable, Callable

import pytest

from fencepost.base.errors import StaleLeader
from fencepost.outbox.resource import (
    Attempt,
    AttemptStatus,
    Fence,
    QueryableResource,
    QueryResult,
    QueryStatus,
    Resource,
)

from .subjects import Subject, attempt, token

Nodes = Callable[..., Awaitable[Resource]]

NOT_APPLIED = QueryResult(QueryStatus.NOT_APPLIED)


async def ask(resource: Resource, each: Attempt) -> QueryResult:
    assert isinstance(resource, QueryableResource)
    return await resource.query(each)


class QueryContract:
    """A fenced resource knows which commands it applied. It answers "not applied" only to the holder of its fence."""

    async def test_a_query_is_answered_only_after_the_fence_was_claimed(self, nodes: Nodes) -> None:
        old, new = await nodes(), await nodes()
        assert await ask(new, attempt("a")) == QueryResult(QueryStatus.UNKNOWN)
        await old.claim(token(1), "n1")
        await old.execute(token(1), "n1", [attempt("a")])
        assert await ask(new, attempt("a")) == QueryResult(QueryStatus.UNKNOWN)

    async def test_querying_an_applied_operation_returns_its_first_result(self, nodes: Nodes) -> None:
        old, new = await nodes(), await nodes()
        await old.claim(token(1), "n1")
        first, *_ = await old.execute(token(1), "n1", [attempt("a", 1, lane="k"), attempt("b", 2), attempt("c", 3)])
        assert await ask(old, attempt("a", 1, lane="k")) == QueryResult(QueryStatus.APPLIED, first.result)
        await new.claim(token(2), "n2")
        assert await ask(new, attempt("a", 1, lane="k", number=2)) == QueryResult(QueryStatus.APPLIED, first.result)
        (again,) = await new.execute(token(2), "n2", [attempt("a", 1, lane="k", number=2)])
        assert (again.replayed, again.result) == (True, first.result)

    @pytest.mark.scenario("S50")
    async def test_an_operation_reported_as_not_applied_cannot_be_applied_later_by_an_older_leader(
        self, subject: Subject, nodes: Nodes
    ) -> None:
        old, new = await nodes(), await nodes()
        await old.claim(token(1), "n1")
        await new.claim(token(2), "n2")
        assert isinstance(new, QueryableResource)
        assert new.absence_is_final
        assert await ask(new, attempt("a", lane="k")) == NOT_APPLIED
        with pytest.raises(StaleLeader):
            await old.execute(token(1), "n1", [attempt("a", lane="k")])
        assert await ask(new, attempt("a", lane="k")) == NOT_APPLIED
        assert subject.world() == []

    async def test_a_former_holders_query_is_refused_as_stale(self, nodes: Nodes) -> None:
        old, new = await nodes(), await nodes()
        await old.claim(token(1), "n1")
        await old.execute(token(1), "n1", [attempt("a")])
        await new.claim(token(2), "n2")
        for each in (attempt("a"), attempt("b", 2)):
            with pytest.raises(StaleLeader):
                await ask(old, each)

    async def test_a_refused_or_overtaken_operation_is_reported_as_not_applied(self, nodes: Nodes) -> None:
        resource = await nodes()
        await resource.claim(token(1), "n1")
        await resource.execute(token(1), "n1", [attempt("a", 1, cents=-1), attempt("b", 3, lane="k")])
        (late,) = await resource.execute(token(1), "n1", [attempt("c", 2, lane="k")])
        assert late.status is AttemptStatus.FAILED
        assert await ask(resource, attempt("a", 1, cents=-1)) == NOT_APPLIED
        assert await ask(resource, attempt("c", 2, lane="k")) == NOT_APPLIED

    async def test_a_query_does_not_mistake_another_command_with_the_same_id_for_the_queried_one(
        self, nodes: Nodes
    ) -> None:
        resource = await nodes()
        await resource.claim(token(1), "n1")
        await resource.execute(token(1), "n1", [attempt("a", cents=1)])
        assert await ask(resource, attempt("a", cents=2)) == NOT_APPLIED

    async def test_a_query_changes_nothing(self, subject: Subject, nodes: Nodes) -> None:
        old, new = await nodes(), await nodes()
        await old.claim(token(1), "n1")
        await old.execute(token(1), "n1", [attempt("a", lane="k")])
        await new.claim(token(2), "n2")
        before = subject.ledger()
        for each in (attempt("a", lane="k"), attempt("b", 2), attempt("c", 3, effect="unheard-of")):
            await ask(new, each)
        with pytest.raises(StaleLeader):
            await ask(old, attempt("b", 2))
        assert subject.ledger() == before
        assert subject.world() == ["a"]
        assert await new.fence() == Fence(token(2), "n2")

    async def test_a_query_ignores_other_resources_of_the_store(self, nodes: Nodes) -> None:
        ledger, mail = await nodes("ledger"), await nodes("mail")
        await ledger.claim(token(1), "n1")
        await mail.claim(token(2), "n2")
        await mail.execute(token(2), "n2", [attempt("a")])
        assert await ask(ledger, attempt("a")) == NOT_APPLIED
        assert (await ask(mail, attempt("a"))).found is QueryStatus.APPLIED

    async def test_a_redriven_operation_runs_only_at_its_new_position(self, subject: Subject, nodes: Nodes) -> None:
        resource = await nodes()
        await resource.claim(token(1), "n1")
        await resource.execute(token(1), "n1", [attempt("a", 1, lane="k", cents=-1), attempt("x", 2)])
        await resource.execute(token(1), "n1", [attempt("b", 3, lane="k")])
        (old_place,) = await resource.execute(token(1), "n1", [attempt("a", 1, lane="k", number=2)])
        assert old_place.status is AttemptStatus.FAILED
        assert "LANE_SUPERSEDED" in old_place.error
        new_place, behind = await resource.execute(
            token(1), "n1", [attempt("a", 5, lane="k", number=3), attempt("c", 6, lane="k")]
        )
        assert (new_place.status, behind.status) == (AttemptStatus.SUCCEEDED, AttemptStatus.SUCCEEDED)
        assert subject.world() == ["x", "b", "a", "c"]
