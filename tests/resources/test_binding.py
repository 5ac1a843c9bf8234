"""Trying payloads on an effect finds exactly the commands that would fail for their values, and changes nothing."""

import asyncio
import itertools
import random
import threading
from dataclasses import dataclass

import pytest

from fencepost import Outbox
from fencepost.resources.http.adapter import HttpResource
from fencepost.resources.http.effect import HttpEffect
from fencepost.resources.nats.adapter import NatsResource
from fencepost.resources.nats.settings import EffectSettings
from fencepost.resources.postgres import trial as postgres_trial
from fencepost.resources.sqlite import trial as sqlite_trial

from ..servers.http_api import http_api, http_api_server
from ..servers.nats import NatsServer
from ..servers.postgres import login_role, pgbouncer, postgres, postgres_server
from ..servers.program import running
from ..servers.redis import redis, redis_server
from ..servers.s3 import s3, s3_server
from .adapters import make_adapter
from .file_subjects import FileSubject
from .s3_subjects import S3Subject
from .server_subjects import PostgresSubject, RedisSubject
from .sql_databases import db, lite, pg
from .subjects import attempt_of, token

__all__ = [
    "db",
    "http_api",
    "http_api_server",
    "lite",
    "pg",
    "postgres",
    "postgres_server",
    "redis",
    "redis_server",
    "s3",
    "s3_server",
]

pytestmark = [pytest.mark.slow, pytest.mark.servers]

UUID = "a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11"
VALUES = [
    *("500", "-7", " 5", "+5", "007", "5.0", "12.50", "12.505", "12,50", "1,250.00", "$5", "1e3", "", " ", "(5)"),
    *("99999999", "9" * 19, "1234567890.1234567890", "2027-01-31", "31.01.2027", "2027-02-30", "2027-01-31 10:00"),
    *("TRUE", "wahr", "EUR", "eur", UUID, f"{{{UUID}}}", UUID[1:], "Zoë", "a\nb", "a\0b", "..", "x" * 300),
    *(5, -1, 1.5, 2**63, True, ["1"], ["x"], {"a": 1}),
]
TYPES = """CREATE TYPE currency AS ENUM ('EUR'); CREATE DOMAIN positive AS int CHECK (VALUE > 0);
    CREATE DOMAIN code AS varchar(3);"""
PUT = "INSERT INTO t VALUES (:v)"
INDEXES = itertools.count(1)


def attempts_of(payloads):
    return [attempt_of(payload, f"op{index}", index) for payload, index in zip(payloads, INDEXES, strict=False)]


def each_value():
    return attempts_of([*({"v": value} for value in VALUES), {}, b"not JSON"])


async def assert_agrees(resource, attempts, look=lambda: None):
    """``look`` reads the target."""
    before = look()
    misfits, unchecked = await resource._try_binding("credit", attempts)
    assert (unchecked, look()) == ("", before)
    for attempt, misfit in zip(attempts, misfits, strict=True):
        (outcome,) = await resource.execute(token(1), "n1", [attempt])
        assert outcome.status.name == ("FAILED" if misfit else "SUCCEEDED"), (attempt.payload, misfit, outcome.error)
    assert {*map(bool, misfits)} == {True, False}


async def assert_agrees_once_claimed(resource, attempts, look=lambda: None):
    try:
        await resource.open()
        await resource.claim(token(1), "n1")
        await assert_agrees(resource, attempts, look)
    finally:
        await resource.close()


def try_values(database, resource, *values):
    return database.run(resource._try_binding("credit", attempts_of([{"v": value} for value in values])))


@pytest.mark.parametrize(
    ("column", "sql"),
    [
        *((column, PUT) for column in ("bigint", "numeric(9, 2)", "float8", "boolean", "date", "uuid", "varchar(5)")),
        *((column, PUT) for column in ("currency", "positive", "code", "int[]", "jsonb")),
        ("numeric(9, 2)", "UPDATE t SET v = :v"),
        ("int", "INSERT INTO t VALUES (:v::text::int)"),
        ("date", "INSERT INTO t VALUES (NULLIF(:v, '')::date)"),
        ("date", "INSERT INTO t VALUES (to_date(:v, 'DD.MM.YYYY'))"),
        ("currency", "WITH new AS (INSERT INTO t VALUES (CAST(upper(:v) AS currency))) SELECT 1"),
    ],
)
def test_postgres_agrees_with_its_execution(pg, column, sql):
    resource = pg.effect(sql, schema=f"{TYPES} CREATE TABLE t (v {column}); INSERT INTO t VALUES (NULL)")
    pg.run(assert_agrees(resource, each_value(), lambda: pg.sql("SELECT xmin::text, xmax::text FROM t")))


@pytest.mark.parametrize(
    ("table", "sql"),
    [
        *((table, PUT) for table in ("(v INTEGER) STRICT", "(v REAL) STRICT", "(v NUMERIC)", "(v TEXT)")),
        ("(v INTEGER PRIMARY KEY)", "INSERT OR REPLACE INTO t VALUES (:v)"),
        ("(v INTEGER) STRICT", "UPDATE t SET v = (SELECT :v WHERE 1) /* WHERE */ WHERE rowid = 1 AND :lane = ''"),
        ("(v INTEGER UNIQUE) STRICT", "INSERT INTO t VALUES (nullif(:v, '')) ON CONFLICT (v) DO UPDATE SET v = v"),
        ("(v)", "SELECT :v"),
    ],
)
def test_sqlite_agrees_with_its_execution(lite, table, sql):
    resource = lite.effect(sql, schema=f"CREATE TABLE t {table}; INSERT INTO t VALUES (1)")
    lite.run(assert_agrees(resource, each_value(), lambda: lite.sql("SELECT * FROM t")))


@pytest.mark.parametrize("seed", range(3))
def test_random_payouts_get_a_misfit_exactly_if_they_fail(db, seed):
    columns, more = "name TEXT, amount REAL, cents INTEGER, day TEXT", "STRICT"
    if isinstance(db.subject, PostgresSubject):
        columns, more = "name varchar(20), amount numeric(9, 2), cents bigint, day date", ""
    resource = db.effect(
        "INSERT INTO t VALUES (:name, :amount, :cents, :day)", schema=f"CREATE TABLE t ({columns}) {more}"
    )
    chance, good = random.Random(seed), {"name": "Ada", "amount": "12.50", "cents": "1250", "day": "2027-01-31"}
    rows = [{key: chance.choice(VALUES) if chance.random() < 0.2 else good[key] for key in good} for _ in range(60)]
    db.run(assert_agrees(resource, attempts_of(rows), lambda: db.sql("SELECT * FROM t")))


@pytest.mark.parametrize(
    "effect",
    [
        HttpEffect("/pay", body='{{"cents": 1, "amount": {v:number}}}'),
        HttpEffect("/pay/{v}", body='{{"cents": 1}}'),
        HttpEffect("/pay", body='{{"cents": 1}}', headers=(("Payee", "secret-{v}"),)),
    ],
)
async def test_http_agrees_with_its_execution(http_api, effect):
    resource = make_adapter(HttpResource, "api", url=http_api.url, effects={"credit": effect})
    attempts = [*each_value(), attempt_of({"v": "1"}, "no key for ü")]
    assert "secret" not in str(await resource._try_binding("credit", attempts))
    await assert_agrees_once_claimed(resource, attempts, lambda: http_api.rows("requests"))


@pytest.mark.parametrize(
    "command", ["HINCRBY {operation_id} a {v}", "INCRBYFLOAT {operation_id} {v}", "ZADD z NX {v} a", "SET a {v}"]
)
async def test_redis_agrees_with_its_execution(redis, command):
    resource = RedisSubject(redis).node(effects={"credit": [command.split()]})
    await assert_agrees_once_claimed(resource, each_value(), lambda: redis.call("DBSIZE"))


async def test_s3_agrees_with_its_execution(s3):
    subject = S3Subject(s3)
    resource = subject.node(effects={"credit": [["add", "sum", "{v}"], ["set", "last", "{v:number}"]]})
    await assert_agrees_once_claimed(resource, each_value(), subject.values)
    assert subject.values()["last"] == 2**63


async def test_file_agrees_with_its_execution(tmp_path):
    resource = FileSubject(tmp_path).node(effects={"credit": [["write", "out/{v}"], ["append", "lines", "{v}"]]})
    await assert_agrees_once_claimed(resource, each_value(), lambda: sorted(tmp_path.rglob("*")))


async def test_nats_agrees_with_its_execution():
    pytest.importorskip("nats")
    with running(NatsServer) as server:
        server.stream(max_msg_size=400)
        effects, url = {"credit": EffectSettings("credits.{v}")}, f"nats://127.0.0.1:{server.port}"
        resource = make_adapter(NatsResource, "bus", url=url, stream="S", effects=effects)
        assert "has not been reached" in (await resource._try_binding("credit", each_value())).unchecked
        await assert_agrees_once_claimed(resource, each_value(), server.ids)


@pytest.mark.parametrize("kind", ["handlers", "database"])
async def test_a_typed_payload_is_decoded_off_the_loop_and_its_handler_is_not_called(kind):
    threads, outbox = set(), Outbox()

    @dataclass
    class Payout:
        cents: int

        def __post_init__(self):
            threads.add(threading.current_thread())
            {1: "known"}[self.cents]

    if kind == "handlers":
        outbox.handlers("shop", guarantee="keyed")
    else:
        outbox.database("shop", connect=lambda: pytest.fail("connected"))
    for name, payload in ("typed", Payout), ("untyped", dict):
        outbox.effect(name, resource="shop", payload=payload)(lambda *_: pytest.fail("called"))
    resource = outbox._definition("shop", "c").resource
    attempts = attempts_of([{"cents": 1}, {"cents": "one"}, {"cents": 2}])
    (fits, text, raises), unchecked = await resource._try_binding("typed", attempts)
    assert (fits, unchecked) == ("", "")
    assert "$.cents" in text
    assert "KeyError" in raises
    assert threading.current_thread() not in threads
    assert "declares no type" in (await resource._try_binding("untyped", attempts)).unchecked


# -- databases ---------------------------------------------------------------------------------------


def test_the_rules_of_the_target_are_left_to_it(db):
    resource = db.effect(PUT, schema="CREATE TABLE t (v int UNIQUE CHECK (v > 0)); INSERT INTO t VALUES (1)")
    assert try_values(db, resource, 1, 1, -1) == (["", "", ""], "")


def test_a_missing_table_is_reported_and_a_migration_is_followed(db):
    resource, more = db.effect(PUT), "" if isinstance(db.subject, PostgresSubject) else "STRICT"
    assert try_values(db, resource, "x").unchecked.endswith(('"t" does not exist', "no such table: t"))
    for column, fits in ("int", False), ("text", True):
        db.sql("DROP TABLE IF EXISTS t")
        db.sql(f"CREATE TABLE t (v {column}) {more}")
        (misfit,), unchecked = try_values(db, resource, "x")
        assert (not misfit, unchecked) == (fits, "")


def test_a_closed_adapter_connects_no_more_and_still_finds_missing_fields(db):
    resource = db.effect(PUT, schema="CREATE TABLE t (v int)")
    db.run(resource.close())
    (fits, lacks), unchecked = db.run(resource._try_binding("credit", attempts_of([{"v": 1}, {}])))
    assert (fits, "has no 'v'" in lacks, "not open" in unchecked) == ("", True, True)


def test_sqlite_says_if_a_statement_writes_nothing_without_the_real_rows(lite):
    resource = lite.effect("INSERT INTO t SELECT :v FROM t", schema="CREATE TABLE t (v INTEGER) STRICT")
    assert "depends on the database's rows" in try_values(lite, resource, "x").unchecked


def test_sqlite_says_that_it_has_not_tried_the_update_of_an_upsert(lite):
    sql = "INSERT INTO t VALUES (1, 0) ON CONFLICT DO UPDATE SET v = :v"
    resource = lite.effect(sql, schema="CREATE TABLE t (k INTEGER PRIMARY KEY, v INTEGER) STRICT")
    assert "depends on the database's rows" in try_values(lite, resource, "x").unchecked


@pytest.mark.parametrize(
    ("value", "is_tried"),
    [
        ("NULLIF(:v, '')::date + (now()::date - '2027-01-01'::date)", True),
        ("NULLIF(trim(:v), '')::date", False),
        ("COALESCE(NULLIF(:v, ''), '2027-01-01')::date", False),
        ("(:v::text)::date", False),
        ("to_date(trim(lower(:v)), 'YYYY')", False),
    ],
)
def test_postgres_says_if_it_has_not_tried_a_conversion(pg, value, is_tried):
    resource = pg.effect(f"INSERT INTO t VALUES ({value})", schema="CREATE TABLE t (v date)")
    (misfit,), unchecked = try_values(pg, resource, "n/a")
    assert (bool(misfit), "was not tried" in unchecked) == (is_tried, not is_tried)


def test_sqlite_gives_up_on_an_endless_statement(lite, monkeypatch):
    monkeypatch.setattr(sqlite_trial, "TRIAL_S", 0)
    endless = "WITH RECURSIVE n(i) AS (SELECT 1 UNION SELECT i + 1 FROM n) INSERT INTO t SELECT max(i) + :v FROM n"
    assert "interrupted" in try_values(lite, lite.effect(endless, schema="CREATE TABLE t (v)"), 1).unchecked


def test_postgres_uses_no_sequence_and_the_settings_of_the_schema(pg):
    schema = "SET DateStyle = 'ISO, DMY'; CREATE TABLE t (v date, n serial)"
    (fits, month_first), _ = try_values(pg, pg.effect(PUT, schema=schema), "31.01.2027", "01/31/2027")
    assert (fits, month_first) == ("", "'v': date/time field value out of range: \"01/31/2027\"")
    assert pg.sql("SELECT is_called FROM t_n_seq") == [(False,)]


def test_postgres_does_not_refuse_a_conversion_that_a_case_may_skip(pg):
    resource = pg.effect("SELECT CASE WHEN :v <> 'never' THEN :v::text::date END")
    misfits, unchecked = try_values(pg, resource, "never")
    assert (misfits, "CASE" in unchecked) == ([""], True)


def test_postgres_finds_a_whole_column_of_misfits_in_few_requests_through_a_pooler(pg, postgres, monkeypatch):
    monkeypatch.setattr(postgres_trial, "TURN_S", 0)  # Each turn then sends one group of rows.
    attempts, turns = attempts_of({"v": value} for value in ("1", *["12,50", "1000"] * 100, "2")), []
    with pgbouncer(postgres, "DISCARD ALL") as url:
        resource = pg.effect(PUT, schema="CREATE TABLE t (v numeric(5, 2))", url=url)

        def turn():
            turns.append(resource._read_only_turn())
            return turns[-1]

        misfits, unchecked = pg.run(postgres_trial.Trial(resource._statements["credit"], attempts, turn).run())
        assert ([*map(bool, misfits)], unchecked, len(turns)) == ([False, *[True] * 200, False], "", 3)
        assert pg.states("1") == "succeeded"
        pg.run(resource.close())


def test_postgres_finds_misfits_with_one_connection_and_without_plpgsql(pg, postgres):
    with login_role(postgres, "narrow", "CONNECTION LIMIT 1") as url:
        pg.sql("GRANT CREATE ON DATABASE postgres TO narrow")
        pg.sql("GRANT ALL ON SCHEMA public TO narrow")
        resource = pg.effect(PUT, schema="CREATE TABLE t (v numeric)", url=url)
        pg.sql("REVOKE USAGE ON LANGUAGE plpgsql FROM PUBLIC")
        try:
            misfits, unchecked = try_values(pg, resource, "1", "12,50", "2", "3", "")
        finally:
            pg.sql("GRANT USAGE ON LANGUAGE plpgsql TO PUBLIC")
            pg.run(resource.close())
    assert ([*map(bool, misfits)], unchecked) == ([False, True, False, False, True], "")


def test_postgres_executes_batches_between_the_turns_of_a_trial(pg, monkeypatch):
    monkeypatch.setattr(postgres_trial, "TURN_S", 0)
    resource = pg.effect(PUT, schema="CREATE TABLE t (v date[])")

    async def both():
        trial = asyncio.create_task(resource._try_binding("credit", attempts_of([{"v": ["never"]}] * 8)))
        while not trial.done():
            (outcome,) = await resource.execute(token(1), "n1", attempts_of([{"v": []}]))
            assert outcome.error == ""
        return trial.result()

    assert all(pg.run(both()).misfits)
    assert pg.sql("SELECT count(*) FROM t")[0][0] >= 15
    assert resource._connection.sessions_opened == 1


async def test_postgres_says_that_a_table_is_locked(postgres):
    asyncpg = pytest.importorskip("asyncpg")
    resource = PostgresSubject(postgres).node(effects={"credit": PUT}, schema="CREATE TABLE t (v int)")
    await resource.open()
    other = await asyncpg.connect(postgres.url)
    try:
        await other.execute("BEGIN; LOCK TABLE t")
        (fits, text), unchecked = await resource._try_binding("credit", attempts_of([{"v": 1}, {"v": "x"}]))
    finally:
        await other.close()
        await resource.close()
    assert (fits, "only digits" in text, "lock timeout" in unchecked) == ("", True, True)


def test_postgres_does_not_wait_for_ever_behind_a_batch(pg, monkeypatch):
    monkeypatch.setattr(postgres_trial, "TRIAL_S", 0)
    resource = pg.effect(PUT, schema="CREATE TABLE t (v int)")
    pg.run(resource._lock.acquire())
    (text,), unchecked = try_values(pg, resource, "x")
    resource._lock.release()
    assert ("only digits" in text, "took longer" in unchecked) == (True, True)


async def test_postgres_that_is_down_is_reported_without_its_password(postgres):
    with pgbouncer(postgres, "") as url:
        resource = PostgresSubject(postgres).node(effects={"credit": PUT}, url=url.replace("@", ":hunter2@"))
    (fits, lacks), unchecked = await resource._try_binding("credit", attempts_of([{"v": 1}, {}]))
    assert (fits, "has no 'v'" in lacks) == ("", True)
    assert "cannot be reached" in unchecked
    assert "hunter2" not in unchecked
