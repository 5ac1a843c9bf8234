"""A scope's token, checked in the user's own SQLite or PostgreSQL transaction or Redis pipeline."""

import sqlite3
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, nullcontext

import psycopg
import pytest
from redis import Redis, ResponseError, WatchError
from redis.asyncio import Redis as AsyncRedis

from fencepost import ConfigurationError, FencingToken, ScopeToken, StaleLeader, TokenMissing, WrongCluster
from fencepost.guards import environment_token, guard, guard_async
from fencepost.outbox.resource import FenceMode

from ...cli.running import run
from ...processes import run_process
from ...resources.sql_databases import lite, pg
from ...servers.postgres import login_role, pgbouncer, postgres, postgres_server
from ...servers.program import require
from ...servers.redis import redis, redis_server
from ...waiting import eventually
from .drivers import (
    with_async_psycopg,
    with_async_sqlalchemy,
    with_asyncpg,
    with_django,
    with_psycopg,
    with_sqlalchemy,
    with_sqlite3,
)

pytestmark = pytest.mark.slow

__all__ = ["lite", "pg", "postgres", "postgres_server", "redis", "redis_server"]

endure = pytest.mark.endure
WRITE = "INSERT INTO t VALUES (1)"


def token(index, scope="s", incarnation=1, cluster="shop"):
    return ScopeToken(cluster, scope, incarnation, index)


STEPS = [
    (token(9), None),
    (token(9), None),
    (token(10), None),
    (token(9), StaleLeader),
    (token(1, "l'été %s :x {$1};\\ end"), None),
    (token(99, cluster="other"), WrongCluster),
    (token(10), None),
    (token(2**62 + 1), None),
    (token(2**62), StaleLeader),
    (token(1, incarnation=2), None),
    (token(2**62 + 2), StaleLeader),
]
ACCEPTED = sum(error is None for _, error in STEPS)


def expecting(error):
    return pytest.raises(error) if error else nullcontext()


@pytest.fixture
def url(postgres):
    postgres.query("CREATE TABLE t (v integer)")
    return postgres.url


@pytest.fixture
def file(tmp_path):
    with closing(sqlite3.connect(tmp_path / "app.db")) as connection:
        connection.execute("CREATE TABLE t (v integer)")
    return str(tmp_path / "app.db")


@pytest.mark.requirement(37, 111)
@pytest.mark.parametrize(
    ("driver", "place"),
    [
        (with_sqlite3, "file"),
        *(pytest.param(each, "file", marks=endure) for each in (with_sqlalchemy, with_django)),
        *(pytest.param(each, "url", marks=endure) for each in (with_psycopg, with_sqlalchemy, with_django)),
    ],
)
def test_a_transaction_commits_only_with_a_current_token(driver, place, request):
    place = request.getfixturevalue(place)
    with pytest.raises(ConfigurationError, match="autocommit"), driver(place, autocommit=True) as (connection, _):
        guard(connection, token(50))
    with expecting(KeyError), driver(place) as (connection, _):
        guard(connection, token(50))
        raise KeyError  # The fence is rolled back with the transaction.
    for shown, error in STEPS:
        with expecting(error), driver(place) as (connection, execute):
            guard(connection, shown)
            execute(WRITE)
    with driver(place) as (_, execute):
        assert execute("SELECT count(*) FROM t").fetchone()[0] == ACCEPTED


@endure
@pytest.mark.parametrize("driver", [with_asyncpg, with_async_psycopg, with_async_sqlalchemy])
async def test_guard_async_checks_tokens_with_each_asyncio_driver(driver, url):
    async with driver(url, autocommit=True) as connection:
        with pytest.raises(TypeError, match="guard_async"):
            guard(connection, token(50))
        with pytest.raises(ConfigurationError, match="autocommit"):
            await guard_async(connection, token(50))
    for shown, error in STEPS:
        with expecting(error):
            async with driver(url) as connection:
                await guard_async(connection, shown)


@pytest.mark.requirement(51)
def test_sqlite_blocks_successor_until_commit_and_unlocks_on_refusal(file):
    with closing(sqlite3.connect(file)) as old, closing(sqlite3.connect(file, timeout=0)) as new:
        with old:
            guard(old, token(1))
        with old:
            old.execute("BEGIN DEFERRED")
            guard(old, token(1))
            with pytest.raises(sqlite3.OperationalError, match="locked"):
                guard(new, token(2))
        with new:
            guard(new, token(2))
        with pytest.raises(StaleLeader):
            guard(old, token(1))
        guard(new, token(2))


@pytest.mark.requirement(36)
@pytest.mark.parametrize("shown", [FencingToken(1, 2), "1.2", None, token(0), token(2**63), token("2"), token(1, "")])
def test_the_guard_accepts_only_a_valid_scope_token(file, shown):
    with with_sqlite3(file) as (connection, _), pytest.raises((TypeError, ValueError), match=r"(?i)token"):
        guard(connection, shown)


def test_the_environment_has_no_token_outside_a_scope(monkeypatch):
    monkeypatch.delenv("FENCEPOST_FENCING_TOKEN", raising=False)
    with pytest.raises(TokenMissing, match="FENCEPOST_FENCING_TOKEN"):
        environment_token()


@pytest.mark.requirement(52)
@pytest.mark.parametrize("kind", ["lite", pytest.param("pg", marks=endure)])
def test_scope_fence_is_independent_of_resource_fence(kind, request):
    db = request.getfixturevalue(kind)
    driver, place = (
        (with_sqlite3, db.subject.path) if kind == "lite" else (with_psycopg, request.getfixturevalue("url"))
    )
    namesake = token(500, "ledger", cluster="cluster")
    with driver(place) as (connection, _):
        guard(connection, namesake)
    resource = db.effect("INSERT INTO t VALUES (:v)", schema="CREATE TABLE IF NOT EXISTS t (v integer)")
    assert db.states(1) == "succeeded"
    for mode in (FenceMode.OBSERVE, FenceMode.ENFORCE):
        db.run(resource.set_mode(FencingToken(1, 1), "n1", mode, 0))
    with driver(place) as (connection, execute):
        guard(connection, namesake)
        with pytest.raises(Exception, match="enforces its fence"):
            execute(WRITE)


def commit(url, shown):
    with psycopg.connect(url) as connection:
        guard(connection, shown)


def until_waiting(postgres, count):
    blocked = "SELECT 1 FROM pg_locks WHERE NOT granted"
    eventually(lambda: len(postgres.query(blocked)) == count, within_s=30, what="blocked transactions")


@pytest.mark.requirement(51)
@endure
def test_postgres_successor_waits_for_concurrent_holder_transactions(url, postgres):
    commit(url, token(1))
    with ThreadPoolExecutor() as threads, psycopg.connect(url) as old:
        guard(old, token(1))
        assert old.execute("SHOW idle_in_transaction_session_timeout").fetchone() == ("10s",)
        commit(url, token(1))
        successor = threads.submit(commit, url, token(2))
        until_waiting(postgres, 1)
        late = threads.submit(commit, url, token(1))
        until_waiting(postgres, 2)
    successor.result()
    assert isinstance(late.exception(), StaleLeader)


@endure
def test_a_scope_may_have_characters_that_the_connections_encoding_lacks(url):
    commit(url, token(2, "東京"))
    with pytest.raises(StaleLeader):
        commit(f"{url}?client_encoding=LATIN1", token(1, "東京"))


@endure
def test_the_postgres_guard_installs_itself_in_a_schema_that_an_administrator_made(url, postgres):
    with login_role(postgres, "holder") as own:
        postgres.query("CREATE SCHEMA fencepost_scopes AUTHORIZATION holder; GRANT INSERT ON t TO holder")
        commit(own, token(2))
        with pytest.raises(StaleLeader):
            commit(own, token(1))


@endure
def test_postgres_guards_in_a_database_that_publishes_all_tables(url, postgres):
    postgres.query("CREATE PUBLICATION changes FOR ALL TABLES")
    try:
        commit(url, token(1))
        commit(url, token(2))
    finally:
        postgres.query("DROP PUBLICATION changes")
    assert postgres.query("SELECT log_index FROM fencepost_scopes.fence") == [(2,)]


@endure
@pytest.mark.parametrize("prepared", ["SELECT 1", "CREATE SCHEMA fencepost_scopes"])
def test_concurrent_installations_of_the_postgres_guard_do_not_fail(url, postgres, prepared):
    postgres.query(prepared)
    with ThreadPoolExecutor() as threads, psycopg.connect(url) as first:
        guard(first, token(2))
        second = threads.submit(commit, url, token(1))
        until_waiting(postgres, 1)
    assert isinstance(second.exception(), StaleLeader)


@endure
@pytest.mark.parametrize("level", ["REPEATABLE READ", "SERIALIZABLE"])
def test_postgres_refuses_a_stale_token_from_an_old_transaction_snapshot(url, level):
    commit(url, token(1))
    with psycopg.connect(url) as old:
        old.execute(f"SET TRANSACTION ISOLATION LEVEL {level}; TABLE t")
        commit(url, token(2))
        with pytest.raises(psycopg.errors.SerializationFailure):
            guard(old, token(1))


@endure
def test_the_guard_works_in_plain_sql_for_an_unprivileged_role_through_a_pooler(url, postgres):
    def psql(*commands):
        program = [require("psql", package="postgresql"), "-Xq", "-vVERBOSITY=sqlstate", pooled]
        return run_process([*program, *(f"-c{each}" for each in commands)], exits=None).stderr

    def write(*fields):
        return psql("BEGIN; SET LOCAL ROLE pg_monitor", f"SELECT fencepost_scopes.guard{fields}", WRITE, "COMMIT")

    with pgbouncer(postgres, "DISCARD ALL") as pooled:
        script = run("scope", "script", "postgres").stdout
        assert psql(script, script, "GRANT USAGE ON SCHEMA public TO PUBLIC; GRANT INSERT ON t TO PUBLIC") == ""
        assert "42501" in write("shop", "s", "1.5")
        psql("GRANT USAGE ON SCHEMA fencepost_scopes TO pg_monitor")
        assert write("shop", "s", "1.5") == ""
        assert "FP002" in write("shop", "s", "1.4")
        assert "FP004" in write("other", "s", "1.6")
        assert "FP001" in write("shop", "s", "")
        assert "FP001" in psql("BEGIN; SELECT fencepost_scopes.guard(NULL, 's', '1.5')")
        assert "25P01" in psql("SELECT fencepost_scopes.guard('shop', 'month-end', '1.5');")
        assert psql(f"BEGIN; SELECT fencepost_scopes.guard('shop', 's', '1.5'); {WRITE}; COMMIT") == ""
    assert len(postgres.query("TABLE t")) == 2


@endure
def test_the_guard_checks_tokens_in_redis_pipelines_and_scripts(redis):
    with Redis.from_url(redis.url) as client:
        for shown, error in STEPS:
            with expecting(error), client.pipeline() as pipeline:
                guard(pipeline, shown)
                assert len(pipeline.incr("n").execute()) == 1
        script = run("scope", "script", "redis").stdout + "return redis.call('INCR', 'n')"
        for text, code in (("1.7", "STALE_LEADER"), ("", "TOKEN_MISSING")):
            with pytest.raises(ResponseError, match=code):
                client.eval(script, 1, "fencepost:scope:{s}", "shop", text)
        assert client.eval(script, 1, "fencepost:scope:{s}", "shop", "2.1") == ACCEPTED + 1
        with pytest.raises(TypeError, match="pipeline"):
            guard(client, token(1))
        with pytest.raises(ConfigurationError, match="before any write"):
            guard(client.pipeline().incr("n"), token(1))


@endure
def test_redis_refuses_a_token_that_is_overtaken_just_before_watch(redis, monkeypatch):
    with Redis.from_url(redis.url) as client, client.pipeline() as old, client.pipeline() as new:
        execute = old.immediate_execute_command

        def overtaken(*command):
            if command[0] == "WATCH":
                guard(new, token(2))
            return execute(*command)

        monkeypatch.setattr(old, "immediate_execute_command", overtaken)
        with pytest.raises(StaleLeader):
            guard(old, token(1))


@pytest.mark.requirement(51)
@endure
async def test_redis_discards_a_transaction_that_a_successor_overtakes(redis):
    async with AsyncRedis.from_url(redis.url) as client, client.pipeline() as old, client.pipeline() as new:
        await guard_async(old, token(1))
        await guard_async(new, token(2))
        await new.set("writer", "new").execute()
        with pytest.raises(WatchError):
            await old.set("writer", "old").execute()
        assert await client.get("writer") == b"new"
