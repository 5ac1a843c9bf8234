"""enqueue, and the columns that it fills."""

import asyncio
import json
import sqlite3
import time
from contextlib import closing, suppress
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta

import psycopg
import pytest
from opentelemetry.sdk.trace import TracerProvider

from fencepost import CommandInvalid, ConfigurationError, enqueue, enqueue_async
from fencepost.sources.rows import command_of
from fencepost.sources.table import ADDED_COLUMNS, STAMP_TYPES, Row
from fencepost.testing import enqueued, enqueued_async

from ..cli.running import run
from ..embedded.effects import taking
from ..waiting import eventually_async
from .guards import drivers
from .support import only_postgres, only_sqlite

pytestmark = pytest.mark.slow

DUE = datetime(2031, 1, 31, 12, 0, 0, 250_000, UTC)
DUE_NS = 1_927_627_200_250_000_000
TEXT = "l'été %s ? :x $1 \\"
EVERYTHING = {"id": "a", "lane": TEXT, "not_before": DUE, "deadline": DUE + timedelta(1), "metadata": {"user": TEXT}}


@dataclass
class Charge:
    note: str


def check_everything(commands):
    [command] = commands
    payload = '{"note":"l\'été %s ? :x $1 \\\\"}'.encode()
    assert command == ("a", "cards", "charge", TEXT, payload, DUE_NS, DUE_NS + 86_400 * 10**9)
    assert command.metadata == {"user": TEXT}


def as_before_0_3(shop):
    for name in ADDED_COLUMNS:
        shop.execute(f"ALTER TABLE fencepost_outbox DROP COLUMN {name}")


@pytest.mark.parametrize(
    "driver",
    [None, *(pytest.param(each, marks=pytest.mark.endure) for each in (drivers.with_sqlalchemy, drivers.with_django))],
)
async def test_a_command_commits_with_its_transaction(shop, driver):
    driver = driver or (drivers.with_psycopg if shop.url else drivers.with_sqlite3)
    place = shop.url or str(shop.path)

    def application():
        with pytest.raises(ConfigurationError, match="autocommit"), driver(place, autocommit=True) as (connection, _):
            enqueue(connection, "cards", "charge")
        with suppress(KeyError), driver(place) as (connection, _):
            operation_id = enqueue(connection, "cards", "charge")
            assert enqueued(connection) == [(operation_id, "cards", "charge", "", b"{}", 0, 0)]
            raise KeyError
        with driver(place) as (connection, _):
            assert enqueue(connection, "cards", "charge", Charge(TEXT), **EVERYTHING) == "a"

    await asyncio.to_thread(application)
    check_everything(enqueued(shop.connection))


@only_sqlite
async def test_enqueue_is_not_locked_out_by_a_write_between_its_statements(shop):
    shop.execute("PRAGMA journal_mode = WAL")
    shop.insert(1)

    def delete_as_the_relay_would(statement):
        if "VALUES" in statement:
            with suppress(sqlite3.OperationalError):  # enqueue holds the write lock.
                relay.execute("DELETE FROM fencepost_outbox")

    with closing(sqlite3.connect(shop.path, timeout=0, isolation_level=None)) as relay:
        shop.connection.set_trace_callback(delete_as_the_relay_would)
        shop.execute("BEGIN")
        enqueue(shop.connection, "cards", "charge", Charge(TEXT), **EVERYTHING)
        shop.execute("COMMIT")
    check_everything(enqueued(shop.connection)[-1:])


@only_postgres
@pytest.mark.parametrize("driver", [drivers.with_asyncpg, drivers.with_async_psycopg, drivers.with_async_sqlalchemy])
async def test_enqueue_async_writes_a_row_and_refuses_an_autocommit_connection(shop, driver):
    with pytest.raises(ConfigurationError, match="autocommit"):
        async with driver(shop.url, autocommit=True) as connection:
            await enqueue_async(connection, "cards", "charge")
    async with driver(shop.url) as connection:
        with pytest.raises(TypeError, match="_async"):
            enqueue(connection, "cards", "charge")
        await enqueue_async(connection, "cards", "charge", Charge(TEXT), **EVERYTHING)
        check_everything(await enqueued_async(connection))
        assert enqueued(shop.connection) == []
    check_everything(enqueued(shop.connection))


@only_sqlite
def test_enqueue_may_be_the_first_statement_if_sqlalchemy_begins_in_place_of_sqlite3(shop):
    from sqlalchemy import NullPool, create_engine, event

    engine = create_engine(f"sqlite:///{shop.path}", poolclass=NullPool, connect_args={"isolation_level": None})
    event.listen(engine, "begin", lambda connection: connection.exec_driver_sql("BEGIN"))
    with engine.connect() as connection:
        enqueue(connection, "cards", "charge", Charge(TEXT), **EVERYTHING)
        assert enqueued(shop.connection) == []
        connection.commit()
    check_everything(enqueued(shop.connection))


@only_sqlite
async def test_enqueue_async_takes_sqlalchemy_with_aiosqlite(shop):
    with pytest.raises(ConfigurationError, match="autocommit"):
        async with drivers.with_async_sqlalchemy(str(shop.path), autocommit=True) as session:
            await enqueue_async(session, "cards", "charge")
    async with drivers.with_async_sqlalchemy(str(shop.path)) as session:
        await taking(Charge, name="charge", resource="cards").enqueue_async(session, Charge(TEXT), **EVERYTHING)
        assert enqueued(shop.connection) == []
    check_everything(enqueued(shop.connection))


@only_postgres
async def test_enqueue_does_not_depend_on_the_cursors_rows_or_pipeline_of_psycopg(shop):
    for kind in ("Cursor", "ClientCursor", "RawCursor"):
        options = {"autocommit": True, "row_factory": psycopg.rows.scalar_row}
        with psycopg.connect(shop.url, cursor_factory=getattr(psycopg, kind), **options) as db, db.pipeline():
            db.execute("SELECT 1")
            with pytest.raises(ConfigurationError, match="autocommit"):
                enqueue(db, "cards", "charge")
            with db.transaction(force_rollback=True):
                enqueue(db, "cards", "charge", Charge(TEXT), **EVERYTHING)
                check_everything(enqueued(db))

        connecting = psycopg.AsyncConnection.connect(
            shop.url, cursor_factory=getattr(psycopg, f"Async{kind}"), **options
        )
        async with await connecting as db, db.pipeline():
            await db.execute("SELECT 1")
            with pytest.raises(ConfigurationError, match="autocommit"):
                await enqueue_async(db, "cards", "charge")
            async with db.transaction(force_rollback=True):
                await enqueue_async(db, "cards", "charge", Charge(TEXT), **EVERYTHING)
                check_everything(await enqueued_async(db))


@only_postgres
async def test_enqueue_bypasses_the_codecs_of_asyncpg(shop):
    shop.execute(
        "ALTER TABLE fencepost_outbox ALTER payload DROP DEFAULT, ALTER payload TYPE jsonb USING payload::jsonb,"
        " ALTER metadata TYPE json USING metadata::json"
    )
    async with drivers.with_asyncpg(shop.url) as connection:
        for name in ("json", "jsonb", "timestamptz"):
            await connection.set_type_codec(name, encoder=json.dumps, decoder=json.loads, schema="pg_catalog")
        await enqueue_async(connection, "cards", "charge", Charge(TEXT), **EVERYTHING)
    check_everything(enqueued(shop.connection))


@pytest.mark.parametrize(
    ("arguments", "why"),
    [
        ({"payload": b"not json"}, "invalid payload"),
        ({"lane": 7}, "lane is int"),
        ({"id": ""}, "empty"),
        ({"not_before": DUE.replace(tzinfo=None)}, "time zone"),
        ({"not_before": DUE, "deadline": DUE}, "never be executed"),
        ({"metadata": {"user": 7}}, "'user' is int"),
    ],
)
def test_an_invalid_command_is_refused_before_the_connection_is_used(arguments, why):
    with pytest.raises(CommandInvalid, match=why):
        enqueue(None, "cards", "charge", **arguments)


@pytest.mark.parametrize(
    "text",
    ["2031-01-31 12:00:00.25", "2031-01-31t12:00:00.250z", " 2031-01-31T13:00:00.25+01:00 ", "1927627200.250000"],
)
def test_each_supported_format_of_a_time_column_is_parsed(text):
    assert command_of(Row(1, 1, "a", "r", "e", "", "{}", text)).not_before_ns == DUE_NS


@pytest.mark.parametrize(
    ("columns", "why"),
    [
        ({"not_before": "31.01.2031"}, "not_before '31.01.2031' is not a time"),
        ({"deadline": "Infinity"}, "deadline 'Infinity' is not a time"),
        ({"deadline": "9999-01-01"}, "too far"),
        ({"metadata": "[]"}, "not a JSON object"),
        ({"metadata": "user=7"}, "invalid metadata"),
        ({"metadata": '{"user": 7}'}, "'user' is int"),
    ],
)
def test_an_invalid_column_is_named(columns, why):
    with pytest.raises(CommandInvalid, match=why):
        command_of(Row(1, 1, "a", "r", "e", "", "{}", **columns))


async def test_an_old_table_takes_rows_which_run_once_it_is_migrated(shop):
    as_before_0_3(shop)
    shop.execute("BEGIN")
    with pytest.raises(ConfigurationError, match="not_before"):
        enqueue(shop.connection, "cards", "charge", metadata={"user": "7"})
    with TracerProvider().get_tracer("shop").start_as_current_span("checkout"):
        enqueue(shop.connection, "cards", "charge", 1)
    shop.execute("COMMIT")
    async with shop.table() as table:
        with pytest.raises(ConfigurationError, match="older than"):
            await table.state()
        assert (await table.create()).migrated
    async with shop.node():
        await eventually_async(lambda: shop.charged == [1] and not shop.errors())
        due = datetime.now(UTC) + timedelta(hours=1)
        shop.execute("BEGIN")
        enqueue(shop.connection, "cards", "charge", 2, **EVERYTHING | {"not_before": due, "deadline": None})
        enqueue(shop.connection, "cards", "charge", 2, id="a", lane=TEXT, metadata={"user": "a retry"})
        enqueue(shop.connection, "cards", "charge", 3, id="late", deadline=timedelta(hours=-1))
        shop.insert(4, metadata='{"user": null}')
        shop.execute("COMMIT")
        await shop.status(backlog=0, refused=0, relayed=5)
        await eventually_async(lambda: shop.charged == [1, 4])
        waiting = await shop.client.call("command.get", {"id": "a"})
        assert (waiting["state"], waiting["metadata"]) == ("committed", {"user": TEXT})
        assert waiting["not_before_ns"] // 10**9 == int(due.timestamp())
        assert 0 < (await shop.client.call("command.get", {"id": "late"}))["deadline_ns"] < time.time_ns()


@only_sqlite
async def test_printed_migration_adds_the_columns(shop, tmp_path):
    as_before_0_3(shop)
    for name in STAMP_TYPES:
        shop.execute(f"ALTER TABLE fencepost_source DROP COLUMN {name}")
    (file := tmp_path / "shared.toml").write_text(f"[sources.shop]\n{shop.keys}")
    printed = await asyncio.to_thread(
        run, "source", "init", "shop", "--config", str(file), "--sql", "--upgrade-from=0.2"
    )
    shop.connection.executescript(printed.stdout + "BEGIN")
    enqueue(shop.connection, "cards", "charge", Charge(TEXT), **EVERYTHING)
    check_everything(enqueued(shop.connection))


async def test_migration_refuses_a_table_with_its_own_metadata_column(shop):
    as_before_0_3(shop)
    shop.execute("ALTER TABLE fencepost_outbox ADD COLUMN metadata text DEFAULT 'its own'")
    async with shop.table() as table:
        with pytest.raises(ConfigurationError, match="its own column metadata"):
            await table.create()
