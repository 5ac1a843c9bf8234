"""Pauses, retries, rate limits and health of an embedded outbox."""

import sqlite3
from functools import partial
from pathlib import Path

import pytest

from fencepost import ConfigurationError, EffectContext, Outbox, Retry, Retryable
from tests.waiting import eventually_async

from ..embedded.support import counting


@pytest.mark.slow
async def test_an_outbox_pauses_resumes_and_retries(tmp_path: Path) -> None:
    outbox, attempts = Outbox(), []
    outbox.handlers("bank", guarantee="keyed", rate="100/s")

    @outbox.effect("pay", resource="bank", payload=int)
    async def pay(context: EffectContext, cents: int) -> int:
        attempts.append(context.attempt)
        if context.attempt == 1:
            raise Retryable("busy", after_s=3000)
        return cents

    async def degraded() -> bool:
        return (await outbox.health())["bank"].state == "degraded"

    async with counting(tmp_path, outbox=lambda: outbox) as cluster:
        await cluster.leader()
        assert (await outbox.pause("bank")).changed
        handle = await outbox.submit(pay, 5, id="a")
        await handle.committed()
        assert ((await outbox.health())["bank"].state, attempts) == ("paused", [])
        await outbox.resume("bank")
        await eventually_async(degraded, within_s=30, what="the first attempt has failed")

        async def retried() -> bool:
            return (await outbox.retry("a"))["did"] == "retried"

        await eventually_async(retried, within_s=30, what="its outcome is committed, and the retry too")
        assert (await handle.result(), attempts) == (5, [1, 2])


async def test_a_rate_limit_holds_commands_back(tmp_path: Path) -> None:
    outbox = Outbox()
    outbox.handlers("bank", guarantee="keyed", rate="1/h")
    pay = outbox.effect("pay", resource="bank", payload=int)(lambda context, cents: cents)
    async with counting(tmp_path, outbox=lambda: outbox) as cluster:
        await cluster.leader()
        for name in "ab":
            await (await outbox.submit(pay, 5, id=name)).committed()

        async def limited() -> bool:
            return "rate limit" in (await outbox._running.client.get("b")).explanation

        await eventually_async(limited, within_s=30, what="b waits for the rate limit")


@pytest.mark.parametrize("limit", [{"rate": "fast"}, {"burst": 5}, {"rate": "5/s", "burst": 0}, {"max_pending": 0}])
def test_an_invalid_rate_is_refused(limit: dict) -> None:
    with pytest.raises(ConfigurationError, match="resource 'bank'"):
        Outbox().handlers("bank", guarantee="keyed", **limit)


@pytest.mark.slow
async def test_a_lane_goes_on_past_a_dead_letter_only_if_its_resource_says_so(tmp_path: Path) -> None:
    def send(context: EffectContext, number: int) -> int:
        if number == 1:
            raise Retryable("busy")
        return number

    outbox = Outbox()
    outbox.handlers("bank", guarantee="keyed", retry=Retry(max_attempts=1))
    outbox.handlers("mail", guarantee="keyed", retry=Retry(max_attempts=1), on_dead="continue")
    effects = [outbox.effect(resource=name)(send) for name in ("bank", "mail")]
    async with counting(tmp_path, outbox=lambda: outbox) as cluster:
        await cluster.leader()
        handles = [
            await outbox.submit(each, n, id=f"{each.resource}-{n}", lane="a") for each in effects for n in (1, 2)
        ]
        assert await handles[-1].result() == 2

        async def blocked() -> bool:
            return [each.name for each in await outbox.findings() if each.cause == "blocked-lane"] == ["bank"]

        await eventually_async(blocked, within_s=30, what="only the lane of the bank is blocked")


@pytest.mark.parametrize(
    "add",
    [
        partial(Outbox.handlers, guarantee="keyed"),
        partial(Outbox.database, connect=partial(sqlite3.connect, ":memory:")),
        partial(Outbox.sqlite, path="unused.db", effects={"put": "SELECT 1"}),
        partial(Outbox.attach, make=lambda cluster_id: None),
    ],
    ids=lambda add: add.func.__name__,
)
def test_every_way_to_add_a_resource_takes_on_dead(add) -> None:
    outbox = Outbox()
    add(outbox, "bank")
    add(outbox, "mail", on_dead="continue")
    assert [each.dispatch.on_dead for each in outbox._attached.values()] == ["block", "continue"]
    with pytest.raises(ConfigurationError, match='on_dead is "block" or "continue", not \'skip\''):
        add(outbox, "other", on_dead="skip")


@pytest.mark.endure
async def test_a_lane_keeps_its_order_at_the_backlog_limit(tmp_path: Path) -> None:
    outbox, executed = Outbox(), []
    outbox.handlers("bank", guarantee="keyed", max_pending=8)
    pay = outbox.effect("pay", resource="bank", payload=int)(lambda context, cents: executed.append(cents))
    async with counting(tmp_path, outbox=lambda: outbox) as cluster:
        await cluster.leader()
        for handle in [await outbox.submit(pay, cents, lane="alice") for cents in range(30)]:
            await handle.result()
    assert executed == list(range(30))
