"""A database in a node that is started as users start it."""

import asyncio

import pytest

from fencepost import EffectContext, Ending, Outbox, Retry

from ...waiting import eventually_async
from .support import execute, handler_of, pay, single, using


@using("sqlite:sqlite3", "sqlite:session+aiosqlite", "postgres:session+asyncpg")
async def test_a_follow_up_is_settled_and_enqueues_a_command_in_the_same_transaction(bank, tmp_path):
    outbox = Outbox()
    outbox.source("app", **({"url": bank.url} if bank.url else {"path": bank.path}))
    outbox.handlers("cards", guarantee="keyed")
    bank.outbox(pay, outbox=outbox)

    def script(context, ending, connection):
        yield execute(connection, f"INSERT INTO accounts VALUES ('{ending.result}')")
        yield (bank.effect.enqueue_async if bank.awaits else bank.effect.enqueue)(
            connection, 1, id=f"{context.attempt}"
        )
        if context.attempt == 1:
            raise KeyError

    settle = outbox.effect("settle", resource="db", payload=Ending[int, str])(handler_of(script, awaits=bank.awaits))

    @outbox.effect(resource="cards", on_end=settle)
    def charge(context: EffectContext, cents: int) -> str:
        return f"ch_{cents}"

    async with single(tmp_path, outbox):
        await outbox.submit(charge, 5)
        await eventually_async(lambda: asyncio.to_thread(bank.payments), what="the enqueued command")
    assert (bank.query("SELECT * FROM accounts"), bank.payments()) == ([("ch_5",)], ["2"])


@using("sqlite:session+aiosqlite")
async def test_a_coroutine_that_a_handler_returns_runs_in_its_transaction(bank, tmp_path):
    outbox = bank.outbox()

    @outbox.effect(resource="db")
    async def forgets_to_await(context: EffectContext, cents: int, session):
        return bank.effect(context, cents, session)

    async with single(tmp_path, outbox):
        await (await outbox.submit(forgets_to_await, 5, id="a")).result()
    assert bank.payments() == ["a"]


@using("postgres:session+asyncpg")
@pytest.mark.parametrize(
    "sql", ["UPDATE accounts SET name = name || '+'", "INSERT INTO accounts SELECT random() + count(*) FROM accounts"]
)
async def test_handlers_that_conflict_spend_no_attempts(bank, tmp_path, sql):
    """The first statement fails in the handler, and the second one mostly after it."""
    await bank.connected(bank.driver, isolation_level="SERIALIZABLE")
    bank.query("INSERT INTO accounts VALUES ('shared')")
    together, attempts = asyncio.Barrier(8), []

    def script(context, payload, connection):
        attempts.append(context.attempt)
        yield len(attempts) <= together.parties and together.wait()
        yield execute(connection, sql)
        yield from pay(context, payload, connection)

    outbox = bank.outbox(script, retry=Retry(max_attempts=1))
    async with single(tmp_path, outbox):
        for handle in [await outbox.submit(bank.effect, number) for number in range(40)]:
            await handle.result()
    assert len(bank.payments()) == 40 < len(attempts)
