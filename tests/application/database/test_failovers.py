"""A real node with a source and handlers in one database, which goes back in time or moves to another server."""

import asyncio
import sqlite3
import uuid
from contextlib import closing, nullcontext
from functools import partial

import pytest

from fencepost import Client, EffectContext, Node, Outbox, Retry, enqueue, enqueue_async
from fencepost.api.losses import AcceptLoss, CheckLosses, ListLosses, RedoEffects
from fencepost.outbox.resource import AttemptWithMetadata
from fencepost.sources import postgres, sqlite
from fencepost.testing.cluster.local import free_peer_addresses

from ...processes import run_process
from ...servers.address import address_of
from ...servers.postgres import SecondServer, pgbouncer
from ...servers.program import shared
from ...waiting import eventually_async
from .support import DRIVERS, attempt, execute, outcome_of, using


@using(*DRIVERS)
async def test_default_ids_depend_only_on_the_execution_of_the_handler(bank):
    bank.query(postgres.SCHEMA) if bank.url else [bank.query(each) for each in sqlite.SCHEMA.split(";\n")]

    def ship_twice(context, _, connection):
        for _ in range(2):
            yield (enqueue_async if bank.awaits else enqueue)(connection, "mail", "ship", {"by": context.operation_id})

    resource = await bank.resource(ship_twice)
    redone = AttemptWithMetadata.of(attempt("c", 9), {}, redoes="1:a")
    for each in (attempt("a", 1), attempt("b", 1), redone):
        await outcome_of(resource, each)
    ids, marks = zip(*bank.query("SELECT operation_id, metadata FROM fencepost_outbox ORDER BY id"), strict=True)
    assert (len(set(ids[:4])), ids[4:], {uuid.UUID(each).version for each in ids}) == (4, ids[:2], {8})
    assert [each is not None for each in marks] == [False] * 4 + [True] * 2


async def test_row_on_another_connection_of_a_handler_gets_a_new_id(bank, tmp_path):
    ids = []

    def alert(context, _, connection):
        with closing(sqlite3.connect(tmp_path / "other.db")) as other:
            other.executescript(sqlite.SCHEMA)
            yield ids.append(enqueue(other, "mail", "alert"))

    await outcome_of(await bank.resource(alert), attempt("a"))
    assert uuid.UUID(ids[0]).version == 7


def copy(origin, target):
    target.empty()
    dump = run_process(["pg_dump", origin.url], text=False).stdout
    run_process(["psql", "-q", target.url], input=dump, text=False)


@using("postgres:psycopg")
@pytest.mark.parametrize("old_server", ["is silent", "stays up", "is behind a pooler"])
async def test_lost_rows_are_held_and_a_redone_handler_ships_once(bank, tmp_path, pytestconfig, old_server):
    import psycopg

    standby, parcels = shared(SecondServer, pytestconfig), []
    address = await bank.stack.enter_async_context(address_of(bank.server.port))
    direct = nullcontext(bank.url.replace(str(bank.server.port), str(address.port)))
    url = bank.stack.enter_context(pgbouncer(address, "") if "pooler" in old_server else direct)
    outbox = Outbox()
    outbox.source("shop", url=url)
    outbox.database("db", connect=lambda: psycopg.connect(url), retry=Retry(max_attempts=100))
    outbox.handlers("mail", guarantee="keyed")

    @outbox.effect(resource="mail")
    def ship(context: EffectContext, order: str) -> None:
        parcels.append(order)

    @outbox.effect(resource="db")
    def pay(context: EffectContext, order: str, db: psycopg.Connection) -> None:
        execute(db, f"INSERT INTO payments (id) VALUES ('{order}')")
        ship.enqueue(db, order)

    def order(server, name, number):
        with psycopg.connect(server.url) as db:
            pay.enqueue(db, name, id=f"pay-{number}")

    until = partial(eventually_async, within_s=25, what="the orders")

    port = int(free_peer_addresses(["n1"])["n1"].rpartition(":")[2])
    node = Node.single(tmp_path / "node", outbox=outbox, address=f"127.0.0.1:{port}", http=False, create_tables=True)
    async with node, Client([f"127.0.0.1:{port + 100}"], timeout_s=60) as client:
        await client.call("resource.pause", {"name": "db"}, leader=True)
        order(bank.server, "ada", 1)
        await until(lambda: not bank.query("SELECT 1 FROM fencepost_outbox"))
        await asyncio.to_thread(copy, bank.server, standby)
        await client.call("resource.resume", {"name": "db"}, leader=True)
        await until(lambda: parcels)
        await client.call("resource.pause", {"name": "db"}, leader=True)
        order(bank.server, "lost", 2)
        await until(lambda: not bank.query("SELECT 1 FROM fencepost_outbox"))
        address.target = standby.port
        if old_server == "is silent":
            address.silent.add(bank.server.port)
        elif "pooler" in old_server:
            await address.close()
        order(standby, "bob", 2)
        order(standby, "eve", 3)
        await client.call("resource.resume", {"name": "db"}, leader=True)
        await until(lambda: "eve" in parcels)
        await client.ask(CheckLosses())
        listed = (await client.ask(ListLosses(details=True))).commands
        assert sorted((each.lost, each.effect, each.payload) for each in listed) == [
            ("effect", "pay", '"ada"'),
            ("row", "pay", '"lost"'),
            ("row", "ship", '"ada"'),
        ]
        await client.ask(RedoEffects("db"))
        await client.ask(CheckLosses())
        assert [each.payload for each in (await client.ask(ListLosses(details=True))).commands] == ['"lost"']
        await client.ask(AcceptLoss("shop", cancel=True, take_new_rows=True))
        await until(lambda: "bob" in parcels and not standby.query("SELECT 1 FROM fencepost_outbox"))
        assert [name for (name,) in standby.query("SELECT id FROM payments")] == ["eve", "ada", "bob"]
        assert (parcels, (await client.ask(ListLosses())).commands) == (["ada", "eve", "bob"], [])
