"""Claim hooks tell the target a new leader's token before anything is executed with it."""

import asyncio
import time
from collections.abc import AsyncIterator, Callable
from typing import Any

import pytest
import pytest_asyncio

from fencepost.base.errors import ConfigurationError, ResourceUnavailable, StaleLeader
from fencepost.outbox.handlers import ClaimContext, EffectContext
from fencepost.outbox.resource import Fence, Guarantee, QueryResult, QueryStatus
from fencepost.resources.python import adapter as python
from fencepost.resources.python.adapter import PythonEffect, PythonResource

from ..subjects import attempt_of, token

Make = Callable[..., Any]


async def _unused(context: EffectContext, payload: Any) -> Any:
    return None


@pytest_asyncio.fixture
async def make() -> AsyncIterator[Make]:
    opened: list[PythonResource] = []

    async def one(claim: Any, handler: Any = _unused, query: Any = "", **options: Any) -> PythonResource:
        options.setdefault("guarantee", Guarantee.FENCED)
        effects = {"send": PythonEffect(handler, query=query)}
        resource = PythonResource("mail", effects, cluster_id="shop", claim=claim, **options)
        opened.append(resource)
        await resource.open()
        return resource

    yield one
    for resource in opened:
        await resource.close()


def one_attempt() -> Any:
    return attempt_of(None, "op-1", 7, effect="send")


@pytest.mark.parametrize("plain", [True, False])
async def test_the_claim_hook_receives_the_leaders_identity(make: Make, plain: bool) -> None:
    contexts: list[ClaimContext] = []

    async def claim(context: ClaimContext) -> None:
        contexts.append(context)

    resource = await make(contexts.append if plain else claim)
    assert contexts == []
    before = time.monotonic()
    assert await resource.claim(token(3), "n1 (boot 1)") is None
    assert await resource.claim(token(4), "n1 (boot 1)") == Fence(token(3), "n1 (boot 1)")
    assert [(each.token, each.holder, each.cluster_id) for each in contexts] == [
        (token(3), "n1 (boot 1)", "shop"),
        (token(4), "n1 (boot 1)", "shop"),
    ]
    assert before <= contexts[0].deadline - python.CLAIM_TIMEOUT_S <= time.monotonic()


async def test_effects_receive_holder_and_cluster(make: Make) -> None:
    contexts: list[EffectContext] = []

    async def handler(context: EffectContext, payload: Any) -> Any:
        contexts.append(context)
        return None

    async def query(context: EffectContext, payload: Any) -> Any:
        contexts.append(context)
        return False

    resource = await make(lambda context: None, handler, query)
    await resource.claim(token(1), "n1")
    await resource.execute(token(1), "n1", [one_attempt()])
    await resource.query(one_attempt())
    assert [(each.token, each.holder, each.cluster_id) for each in contexts] == [(token(1), "n1", "shop")] * 2


async def test_a_refused_claim_is_not_remembered(make: Make) -> None:
    refuse = [True]

    def claim(context: ClaimContext) -> None:
        if refuse[0]:
            raise StaleLeader("a newer one was here")

    resource = await make(claim)
    with pytest.raises(StaleLeader):
        await resource.claim(token(1), "n1")
    assert await resource.fence() is None
    refuse.clear()
    refuse.append(False)
    await resource.claim(token(1), "n1")
    assert await resource.fence() == Fence(token(1), "n1")


async def test_an_unexpected_exception_in_the_claim_hook_makes_the_resource_unavailable(make: Make) -> None:
    def claim(context: ClaimContext) -> None:
        raise OSError("connection refused")

    resource = await make(claim)
    with pytest.raises(ResourceUnavailable, match="OSError: connection refused"):
        await resource.claim(token(1), "n1")
    assert await resource.fence() is None


async def test_a_hook_that_hangs_times_out(make: Make, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(python, "CLAIM_TIMEOUT_S", 0.01)
    never = asyncio.Event()

    async def claim(context: ClaimContext) -> None:
        await never.wait()

    resource = await make(claim)
    with pytest.raises(ResourceUnavailable, match="TimeoutError"):
        await resource.claim(token(1), "n1")


async def test_a_lower_token_of_this_process_does_not_reach_the_hook(make: Make) -> None:
    contexts: list[ClaimContext] = []
    resource = await make(contexts.append)
    await resource.claim(token(2), "n1")
    with pytest.raises(StaleLeader):
        await resource.claim(token(1), "n1")
    assert len(contexts) == 1


@pytest.mark.parametrize("hook", [True, False])
async def test_the_query_answer_not_applied_is_final_only_with_a_claim_hook(make: Make, hook: bool) -> None:
    resource = await make((lambda context: None) if hook else "", query=lambda context, payload: False)
    await resource.claim(token(1), "n1")
    assert resource.absence_is_final is hook
    assert await resource.query(one_attempt()) == QueryResult(QueryStatus.NOT_APPLIED)


async def test_a_query_can_report_a_stale_leader(make: Make) -> None:
    def query(context: EffectContext, payload: Any) -> Any:
        raise StaleLeader("a newer one was here")

    resource = await make(lambda context: None, query=query)
    await resource.claim(token(1), "n1")
    with pytest.raises(StaleLeader):
        await resource.query(one_attempt())


def test_only_fenced_resources_may_have_a_claim_hook() -> None:
    with pytest.raises(ConfigurationError, match="keyed"):
        PythonResource("mail", {}, guarantee=Guarantee.KEYED, claim=lambda context: None)


async def test_a_hook_that_cannot_be_imported_is_named(make: Make) -> None:
    with pytest.raises(ConfigurationError, match="'mail': claim hook 'nowhere:claim' cannot be used"):
        await make("nowhere:claim")


async def test_a_refused_query_leaves_a_naked_attempt_unknown(make: Make) -> None:
    """If the query's fence error were raised, the attempt would count as not made and the next leader would repeat
    it.
    """

    def handler(context: EffectContext, payload: Any) -> Any:
        raise ConnectionResetError

    def query(context: EffectContext, payload: Any) -> Any:
        raise StaleLeader("a newer one was here")

    resource = await make("", handler, query, guarantee=Guarantee.NAKED, allow_duplicates=True)
    [outcome] = await resource.execute(token(1), "n1", [one_attempt()])
    assert outcome.status.name == "UNKNOWN"
