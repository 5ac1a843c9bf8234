"""A configured node executes commands on SQLite, PostgreSQL and Redis resources."""

from pathlib import Path

import pytest

from ..in_process import configured
from ..ledger import sqlite_ledger
from ..servers.postgres import PostgresServer, postgres, postgres_server
from ..servers.redis import RedisServer, redis, redis_server
from .server_resources_helpers import submit_all

__all__ = ["postgres", "postgres_server", "redis", "redis_server"]

pytestmark = [pytest.mark.slow, pytest.mark.servers]


async def test_node_executes_commands_on_a_sqlite_resource(tmp_path: Path) -> None:
    status = await submit_all(configured(tmp_path, sqlite_ledger()))
    assert (status["kind"], status["guarantee"]) == ("sqlite", "fenced")


@pytest.mark.parametrize("dedupe", ["table", "ordered-lane"])
async def test_node_executes_commands_on_a_postgres_resource(
    tmp_path: Path, postgres: PostgresServer, monkeypatch: pytest.MonkeyPatch, dedupe: str
) -> None:
    monkeypatch.setenv("LEDGER_URL", postgres.url)
    status = await submit_all(
        configured(
            tmp_path,
            f"""[resources.ledger]
kind = "postgres"
url_env = "LEDGER_URL"
dedupe = "{dedupe}"
schema = "CREATE TABLE IF NOT EXISTS entries (account text, cents int)"
effects.credit.sql = "INSERT INTO entries VALUES (:account, :cents)"
""",
        )
    )
    assert (status["kind"], status["guarantee"], status["guarantee_reason"]) == ("postgres", "fenced", "")
    assert postgres.query("SELECT count(*) AS n, sum(cents) AS cents FROM entries")[0] == (100, 100)


@pytest.mark.parametrize(("sync", "guarantee"), [("always", "fenced"), ("everysec", "keyed")])
async def test_node_executes_commands_on_a_redis_resource(
    tmp_path: Path, redis: RedisServer, sync: str, guarantee: str
) -> None:
    redis.call("CONFIG", "SET", "appendfsync", sync)
    try:
        status = await submit_all(
            configured(
                tmp_path,
                f"""[resources.ledger]
kind = "redis"
url = "{redis.url}"
allow_keyed = {str(guarantee == "keyed").lower()}
effects.credit.commands = [["HINCRBY", "account:{{account}}", "cents", "{{cents}}"], ["INCR", "count"]]
""",
            )
        )
    finally:
        redis.call("CONFIG", "SET", "appendfsync", "always")
    assert (status["kind"], status["guarantee"]) == ("redis", guarantee)
    assert ("appendfsync is everysec" in status["guarantee_reason"]) is (guarantee == "keyed")
    assert (redis.call("HGET", "account:a", "cents"), redis.call("GET", "count")) == ("100", "100")
