"""Projections in SQLite and a real PostgreSQL, as SQL and as a handler of typed records."""

import re
import sqlite3
from contextlib import closing
from datetime import UTC, datetime
from decimal import Decimal
from functools import partial
from uuid import UUID

import psycopg
import pytest
from pydantic import BaseModel

from fencepost import Outbox, Record
from fencepost.api.losses import AcceptLoss, CheckLosses, RedoEffects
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


ADD = "INSERT INTO balances VALUES (:stream, :data.cents) ON CONFLICT (account) "
ADD += "DO UPDATE SET cents = balances.cents + excluded.cents"
BALANCES = "CREATE TABLE IF NOT EXISTS balances (account TEXT PRIMARY KEY, cents INTEGER)"


async def errors_after(outbox, *records):
    """Deliver 500 cents and then this record to one stream each, and return the errors of the latter."""
    outbox.deliver(outbox.declare("add", resource="sql", payload=Record))
    async with logs(1, outbox=outbox) as cluster, cluster.client() as client:
        for stream, record in enumerate(records):
            await (log := client.log()).append(b'{"cents": 500}', record, stream=str(stream))
        ids = [f"delivery:add:{each.key}" for each in (await log.read())[1::2]]
        await eventually_async(lambda: cluster.nodes["n1"]._started.server.machine.by_id.keys() >= {*ids})
        await eventually_async(lambda: not cluster.nodes["n1"]._started.server.machine.pending["sql"])
        return [(await client.get(each)).error for each in ids]


@pytest.mark.parametrize(
    ("sql", "record", "error", "cents"),
    [
        (ADD, b'{"cents": 7}', "", [507]),
        (ADD, b'{"cent": 7}', "the record has no 'data.cents'", [500]),
        (ADD, b"7", "the record has no 'data.cents'", [500]),
        (ADD, b'{"cents": "12,50"}', "the SQL computes with it", [500]),
        (ADD.replace(":data.cents", "nullif(:data.cents, '-')"), b'{"cents": "x"}', "the SQL computes with it", [500]),
        (ADD.replace(":data.cents", "COALESCE(abs(:data.fee), :data.cents, 1)"), b"{}", "", [501]),
        (ADD.replace(":data.cents", "iif(:data.cents IS NULL, 2, :data.cents)"), b"{}", "", [502]),
        (ADD.replace(":data.cents", "ifnull(:data.fee, 0) + :data.cents"), b"{}", "has no 'data.cents'", [500]),
        ("INSERT INTO balances VALUES (:key, :data.cents)", b"{}", "the record has no 'data.cents'", [500]),
        ("INSERT INTO balances VALUES (:key, :data.cents)", b'{"cents": null}', "", [500, None]),
    ],
)
async def test_a_record_that_does_not_fit_the_sql_spoils_no_balance(tmp_path, sql, record, error, cents):
    (outbox := Outbox()).sqlite("sql", tmp_path / "views.db", schema=BALANCES, effects={"add": sql})
    (found,) = await errors_after(outbox, record)
    with closing(sqlite3.connect(tmp_path / "views.db")) as db:
        assert [each for (each,) in db.execute("SELECT cents FROM balances ORDER BY rowid")] == cents
    assert error in found if error else not found


async def test_postgresql_takes_a_missing_field_only_if_the_sql_provides_for_it(postgres):  # noqa: F811
    postgres.query(BALANCES)
    effects = {"add": PostgresEffect(ADD.replace(":data.cents", ":data.cents - coalesce(:data.fee::int, 0)"))}
    settings = Settings(name="sql", url=postgres.url, effects=effects)
    (outbox := Outbox()).attach("sql", partial(settings.make, environment={}))
    missing, whole = await errors_after(outbox, b'{"fee": 1}', b'{"cents": 8, "fee": 1}')
    assert [cents for (cents,) in postgres.query("SELECT cents FROM balances ORDER BY account")] == [500, 507]
    assert ("the record has no 'data.cents'" in missing, bool(whole)) == (True, False)


async def test_the_remedy_for_a_projection_that_has_lost_records_puts_none_after_newer_ones(postgres):  # noqa: F811
    sql = "INSERT INTO latest VALUES (:stream, :data) ON CONFLICT (stream) DO UPDATE SET n = excluded.n"
    postgres.query("CREATE TABLE latest (stream text PRIMARY KEY, n int)")
    settings = Settings(name="sql", url=postgres.url, effects={"set": PostgresEffect(sql)})
    (outbox := Outbox()).attach("sql", partial(settings.make, environment={}))
    outbox.deliver(outbox.declare("set", resource="sql", payload=Record))

    def latest():
        return [n for (n,) in postgres.query("SELECT n FROM latest ORDER BY stream")]

    async with logs(1, outbox=outbox) as cluster, cluster.client() as client:
        await (log := client.log()).append(b"1", b"2", stream=["a", "b"])
        await eventually_async(lambda: latest() == [1, 2])
        for table in ("latest", "fencepost.operations"):
            postgres.query(f"DELETE FROM {table}")
        await client.ask(CheckLosses("sql"))
        await log.append(b"3", stream="a")
        await eventually_async(lambda: latest() == [3])
        (finding,) = [each for each in (await client.status()).findings if each.cause == "lost-effects"]
        steps = ["cluster losses sql", "resource pause sql", "delivery rebuild set", "resource resume sql"]
        assert re.findall(r"fencepost (\w+ \w+ \w+)", finding.remedy)[:5] == [*steps, "cluster accept sql"]
        await client.pause("sql")
        await log.rebuild_delivery("set")
        postgres.query("DELETE FROM latest")
        await client.resume("sql")
        await client.ask(AcceptLoss("sql"))
        await eventually_async(lambda: latest() == [3, 2])
        assert "lost-effects" not in [each.cause for each in (await client.status()).findings]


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
