"""Projections in a real PostgreSQL, as SQL and as a handler of typed records."""

from datetime import UTC, datetime
from decimal import Decimal
from functools import partial
from uuid import UUID

import psycopg
import pytest
from pydantic import BaseModel

from fencepost import Outbox, Record
from fencepost.api.losses import CheckLosses, RedoEffects
from fencepost.resources.postgres.effect import PostgresEffect
from fencepost.resources.postgres.settings import Settings

from ...servers.postgres import postgres, postgres_server  # noqa: F401 - fixtures
from ...waiting import eventually_async
from .support import logs

pytestmark = pytest.mark.slow

COLUMNS = "n serial, stream text, version int, key text, amount numeric, at timestamptz, payer uuid"


class Paid(BaseModel):
    amount: Decimal
    at: datetime
    payer: UUID


async def test_both_kinds_of_projection_take_each_record_once_and_exactly_through_a_crash_and_a_failover(postgres):  # noqa: F811
    for table in ("by_sql", "by_handler"):
        postgres.query(f"CREATE TABLE {table} ({COLUMNS})")
    outbox = Outbox()
    sql = "INSERT INTO by_sql VALUES (DEFAULT, :stream, :version, :key, :data.amount, :data.at, :data.payer)"
    settings = Settings(name="sql", url=postgres.url, effects={"by_sql": PostgresEffect(sql)})
    outbox.attach("sql", partial(settings.make, environment={}))
    outbox.deliver(outbox.declare("by_sql", resource="sql", payload=Record))
    outbox.database("db", connect=partial(psycopg.connect, postgres.url))

    @outbox.deliver
    @outbox.effect(resource="db")
    def by_handler(context, record: Record[Paid], db) -> None:
        db.execute("INSERT INTO by_handler VALUES (DEFAULT, %s, %s, %s, %s, %s, %s)", row_of(record))

    def row_of(record):
        return record.stream, record.version, record.key, record.data.amount, record.data.at, record.data.payer

    def rows_in(table):
        return [tuple(row)[1:] for row in postgres.query(f"SELECT * FROM {table} ORDER BY stream, n")]

    paid = Paid(amount=Decimal("98765432109876543.21"), at=datetime(2027, 1, 31, 12, tzinfo=UTC), payer=UUID(int=7))
    async with logs(log={"record_type": Paid}, outbox=outbox) as cluster, cluster.client() as client:
        log = client.log(Paid)
        await log.append(*[paid] * 100, stream=["a", "b'; --"] * 50)
        postgres.restart()
        await log.append(*[paid] * 100, stream=["a", "b'; --"] * 50)
        await cluster.stop(await cluster.leader(), hand_over=False)
        wanted = sorted(map(row_of, await log.read()))
        await eventually_async(lambda: min(len(rows_in("by_sql")), len(rows_in("by_handler"))) >= 200, within_s=60)
        assert rows_in("by_sql") == rows_in("by_handler") == wanted


async def test_a_redo_after_a_rebuild_repeats_only_the_lost_effects_that_no_rebuild_has_made_again(postgres):  # noqa: F811
    outbox, effects = Outbox(), {"add": PostgresEffect("INSERT INTO seen VALUES (:offset)")}
    postgres.query("CREATE TABLE seen (n int)")
    outbox.attach("sql", partial(Settings(name="sql", url=postgres.url, effects=effects).make, environment={}))
    outbox.deliver(outbox.declare("add", resource="sql", payload=Record))

    def seen():
        return [n for (n,) in postgres.query("SELECT n FROM seen ORDER BY n")]

    async with logs(1, outbox=outbox) as cluster, cluster.client() as client:
        await (log := client.log()).append(*[b"1"] * 4)
        await eventually_async(lambda: len(seen()) == 4)
        for table in ("seen", "fencepost.operations"):
            postgres.query(f"DELETE FROM {table}")
        await client.ask(CheckLosses("sql"))
        await client.pause("sql")
        for start in (3, 3):
            await log.rebuild_delivery("add", start)
        await client.resume("sql")
        await eventually_async(lambda: seen() == [3, 4])
        assert (await client.ask(RedoEffects(resource="sql"))).redone == 2
        await eventually_async(lambda: seen() == [1, 2, 3, 4])
        assert "lost-effects" not in [each.cause for each in (await client.status()).findings]
