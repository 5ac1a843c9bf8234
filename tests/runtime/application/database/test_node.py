"""A database in a node that is started as users start it."""

import asyncio

from fencepost import EffectContext, Ending, Node, Outbox
from fencepost.jepsen.cluster.local import free_peer_addresses

from ....waiting import eventually_async
from .support import execute, handler_of, pay, using


def single(folder, outbox):
    address = free_peer_addresses(["n1"])["n1"]
    return Node.single(folder / "node", outbox=outbox, address=str(address), http=False, create_tables=True)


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
