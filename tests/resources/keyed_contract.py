"""The contract tests of a keyed resource, subclassed for the fake and for each real target."""

import asyncio
import random
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Protocol

import pytest
import pytest_asyncio

from fencepost.base.errors import FenceError
from fencepost.base.token import FencingToken
from fencepost.outbox.resource import Attempt, AttemptOutcome, AttemptStatus, Guarantee, Resource

from .subjects import attempt, token

Nodes = Callable[[], Awaitable[Resource]]

SUCCEEDED = AttemptStatus.SUCCEEDED
FAILED = AttemptStatus.FAILED


class KeyedSubject(Protocol):
    def node(self) -> Resource:
        """Another node's resource on the same target, not yet opened."""

    def world(self) -> list[str]:
        """The operation id of each applied effect, in order."""


async def one(resource: Resource, by: FencingToken, each: Attempt) -> AttemptOutcome:
    (outcome,) = await resource.execute(by, f"n{by.term}", [each])
    return outcome


class KeyedContract:
    """An operation id takes effect once, whichever node sends it and however often."""

    @pytest_asyncio.fixture
    async def nodes(self, subject: KeyedSubject) -> AsyncIterator[Nodes]:
        opened: list[Resource] = []

        async def make() -> Resource:
            resource = subject.node()
            await resource.open()
            opened.append(resource)
            return resource

        yield make
        for resource in opened:
            await resource.close()
            await resource.close()
        assert len(subject.world()) == len(set(subject.world())), "an operation took effect twice"

    async def test_the_resource_reports_its_properties(self, nodes: Nodes) -> None:
        resource = await nodes()
        assert resource.guarantee is Guarantee.KEYED
        assert resource.effects == frozenset({"credit"})

    async def test_the_same_id_twice_gives_the_first_result(self, subject: KeyedSubject, nodes: Nodes) -> None:
        resource = await nodes()
        first = await one(resource, token(1), attempt("a", 1))
        between = await one(resource, token(1), attempt("b", 2))
        again = await one(resource, token(1), attempt("a", 1, number=2))
        assert (first.status, between.status, again.status) == (SUCCEEDED, SUCCEEDED, SUCCEEDED)
        assert first.result == again.result != between.result
        assert subject.world() == ["a", "b"]

    async def test_an_id_that_a_new_leader_repeats_is_applied_once(self, subject: KeyedSubject, nodes: Nodes) -> None:
        """The effect was applied, and its leader died before the outcome was committed."""
        old, new = await nodes(), await nodes()
        first = await one(old, token(1), attempt("a", 1))
        await new.claim(token(2), "n2")
        again = await one(new, token(2), attempt("a", 1, number=2))
        assert (again.status, again.result) == (SUCCEEDED, first.result)
        assert subject.world() == ["a"]

    async def test_a_stale_leader_cannot_apply_an_operation_twice(self, subject: KeyedSubject, nodes: Nodes) -> None:
        old, new = await nodes(), await nodes()
        await old.claim(token(1), "n1")
        await new.claim(token(2), "n2")
        await one(new, token(2), attempt("a", 1))
        late = await one(old, token(1), attempt("a", 1))
        assert late.status is SUCCEEDED
        assert subject.world() == ["a"]

    async def test_an_id_that_is_reused_with_another_payload_fails(self, subject: KeyedSubject, nodes: Nodes) -> None:
        resource = await nodes()
        await one(resource, token(1), attempt("a", 1, cents=1))
        other = await one(resource, token(1), attempt("a", 1, cents=2))
        assert other.status is FAILED
        assert other.error
        assert subject.world() == ["a"]

    async def test_a_refused_operation_has_no_effect(self, subject: KeyedSubject, nodes: Nodes) -> None:
        resource = await nodes()
        outcome = await one(resource, token(1), attempt("a", 1, cents=-1))
        assert (outcome.status, outcome.result) == (FAILED, b"")
        assert outcome.error
        assert subject.world() == []

    async def test_a_command_with_an_undefined_effect_waits_and_reports_why(
        self, subject: KeyedSubject, nodes: Nodes
    ) -> None:
        outcome = await one(await nodes(), token(1), attempt("a", 1, effect="unheard-of"))
        assert outcome.status is AttemptStatus.NOT_ATTEMPTED
        assert "unheard-of" in outcome.error
        assert subject.world() == []

    async def test_an_attempt_that_the_old_and_new_leader_send_at_once_is_applied_once(
        self, subject: KeyedSubject, nodes: Nodes
    ) -> None:
        old, new = await nodes(), await nodes()
        for index in range(1, 6):
            each = attempt(f"a{index}", index)
            outcomes = await asyncio.gather(one(old, token(1), each), one(new, token(2), each))
            statuses = {outcome.status for outcome in outcomes}
            assert SUCCEEDED in statuses
            assert statuses <= {SUCCEEDED, AttemptStatus.UNKNOWN}
        assert sorted(subject.world()) == [f"a{index}" for index in range(1, 6)]

    @pytest.mark.parametrize("seed", range(4))
    async def test_random_attempts_by_random_leaders_never_change_a_successful_result(
        self, subject: KeyedSubject, nodes: Nodes, seed: int
    ) -> None:
        chance = random.Random(seed)
        handles = [await nodes(), await nodes(), await nodes()]
        results: dict[str, bytes] = {}
        term = 1
        for _ in range(60):
            node = chance.randrange(3)
            term += chance.choice([0, 0, 0, 1])
            index = chance.randrange(1, 20)
            each = attempt(f"a{index}", index, cents=-1 if index % 7 == 0 else index)
            try:
                outcome = await one(handles[node], token(term * 3 + node), each)
            except FenceError:
                continue  # A keyed resource need not check tokens, but may do so and refuse this one.
            assert (outcome.status is SUCCEEDED) == (index % 7 != 0)
            if outcome.status is SUCCEEDED:
                assert results.setdefault(each.operation_id, outcome.result) == outcome.result
        assert sorted(subject.world()) == sorted(results)
        assert len(results) > 5
