"""Test features of the in-memory resource: selectable guarantees, a gate that pauses batches, and outages."""

import asyncio

import pytest

from fencepost.base.errors import ResourceUnavailable, StaleLeader
from fencepost.jepsen.sim.memory_resource import FakeResource, MemoryStore
from fencepost.outbox.handlers import Permanent, Retryable
from fencepost.outbox.resource import Attempt, AttemptStatus, Guarantee

from .subjects import attempt, token


async def test_a_keyed_resource_deduplicates_and_ignores_tokens() -> None:
    resource = FakeResource(guarantee=Guarantee.KEYED)
    await resource.claim(token(2), "n2")
    (first,) = await resource.execute(token(2), "n2", [attempt("a")])
    (stale,) = await resource.execute(token(1), "n1", [attempt("a")])
    assert (first.replayed, stale.replayed) == (False, True)
    assert resource.store.effects == [("ledger", "a")]


async def test_a_naked_resource_repeats_the_effect() -> None:
    resource = FakeResource(guarantee=Guarantee.NAKED)
    for _ in range(2):
        await resource.execute(token(1), "n1", [attempt("a")])
    assert resource.store.effects == [("ledger", "a")] * 2


async def test_a_test_gate_pauses_a_batch_before_it_is_applied() -> None:
    store, gate = MemoryStore(), asyncio.Event()

    async def wait() -> None:
        await gate.wait()

    old, new = FakeResource(store=store, gate=wait), FakeResource(store=store)
    held = asyncio.ensure_future(old.execute(token(1), "n1", [attempt("a")]))
    await asyncio.sleep(0)
    await new.claim(token(2), "n2")
    gate.set()
    with pytest.raises(StaleLeader):
        await held
    assert store.effects == []


async def test_an_outage_applies_nothing() -> None:
    store = MemoryStore()
    resource = FakeResource(store=store)
    store.down = True
    for call in (resource.claim(token(1), "n1"), resource.execute(token(1), "n1", [attempt("a")]), resource.fence()):
        with pytest.raises(ResourceUnavailable):
            await call
    store.down = False
    assert await resource.fence() is None
    assert store.effects == []


async def test_effects_may_fail_permanently_or_transiently() -> None:
    def effect(attempt: Attempt) -> bytes:
        raise Permanent("400") if attempt.operation_id == "a" else Retryable("503")

    outcomes = await FakeResource(effects={"credit": effect}).execute(
        token(1), "n1", [attempt("a", 1), attempt("b", 2)]
    )
    assert [(outcome.status, outcome.error) for outcome in outcomes] == [
        (AttemptStatus.FAILED, "400"),
        (AttemptStatus.RETRY, "503"),
    ]
