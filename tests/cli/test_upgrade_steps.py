"""``node check-config`` names every step of an upgrade in one run, and changes nothing."""

import asyncio
import sqlite3
import sys
from contextlib import closing
from datetime import timedelta

import pytest

from fencepost import Client, Command, CommandState, Log, Node
from fencepost.raft.core.level import FLOOR_LEVEL, SUPPORTED_LEVEL
from fencepost.server.config.file import load
from fencepost.storage.directory.identity import read_identity
from fencepost.storage.disk import RealDisk

from ..in_process import configured, running
from ..server.config_helpers import GOOD
from ..servers.postgres import postgres, postgres_server  # noqa: F401 - fixtures
from ..servers.redis import redis, redis_server  # noqa: F401 - fixtures
from ..waiting import eventually_async
from .running import error_of, run

pytestmark = pytest.mark.slow

BANK = """
[resources.bank]
kind = "sqlite"
path = "bank.db"
effects.close.sql = "DELETE FROM accounts WHERE id = :id"
"""
TABLES = "CREATE TABLE accounts(id PRIMARY KEY); CREATE TABLE entries(account REFERENCES accounts ON DELETE CASCADE)"
API = '[resources.api]\nkind = "http"\nurl = "http://127.0.0.1:1"\neffects.pay.path = "/"\n'
SOURCE = '[sources.{0}]\nkind = "sqlite"\npath = "{0}.db"\n'
PROGRAM = """
from fencepost import Outbox, Retry
outbox = Outbox()
outbox.source("app", path="app.db")
outbox.handlers("mail", guarantee="keyed")
outbox.handlers("limited", guarantee="keyed", retry=Retry(max_attempts=10))
outbox.sqlite("bank", "bank.db", effects={"close": "DELETE FROM accounts WHERE id = :id"})
"""


@pytest.fixture(autouse=True)
def in_own_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    execute("bank.db", f"PRAGMA journal_mode=WAL; {TABLES}")


def execute(path, script):
    with closing(sqlite3.connect(path)) as database:
        database.executescript(script)


async def check(*words):
    return await asyncio.to_thread(run, "node", "check-config", *(words or ["n1.toml"]))


def node_at(folder, level, tables=""):
    configured(folder, tables)
    return load(folder / "n1.toml", overrides=[f"cluster.initial_level={level}"])


async def leave_data(folder, level=FLOOR_LEVEL):
    configuration = node_at(folder, level)
    async with running(configuration):
        await eventually_async(lambda: read_identity(RealDisk(), configuration.node.data_dir).level == level)


def files(folder):
    return {path: path.read_bytes() for path in folder.rglob("*") if path.is_file()}


async def test_every_obstacle_is_named_in_one_run_that_changes_nothing(tmp_path):
    await leave_data(tmp_path)
    own = (tmp_path / "n1.toml").read_text()
    (tmp_path / "n1.toml").write_text(own + BANK + API + SOURCE.format("a") + SOURCE.format("b"))
    (tmp_path / "sources.toml").write_text(GOOD + SOURCE.format("a") + SOURCE.format("b"))
    for name in "ab":
        assert (await asyncio.to_thread(run, "source", "init", name, "--config", "sources.toml")).exit_code == 0
        execute(f"{name}.db", "ALTER TABLE fencepost_source DROP COLUMN serial")
    before = files(tmp_path)
    checked = await check("n1.toml", "-ojson", "--set=node.peer=192.0.2.1:1", "--set=node.client=192.0.2.1:2")
    beginnings = [
        "resources.api.guarantee: missing",
        "node.peer: the peer port",
        "node.client: the client port",
        "source 'a': its tables are older",
        "source 'b': its tables are older",
        "resources.bank.effects.close.sql: ",
    ]
    problems = error_of(checked)["tried"]
    assert (checked.exit_code, len(problems)) == (2, len(beginnings))
    assert all(each in line for each, line in zip(beginnings, problems, strict=True))
    assert "set insecure = true for the upgrade" in checked.stderr
    assert "sources.a, sources.b: payloads and results now stay" in checked.stderr
    assert files(tmp_path) == before


@pytest.mark.parametrize(
    ("tables", "named", "step"),
    [
        (BANK, "a foreign key may make it change or delete rows of entries", "foreign_keys = false"),
        (BANK, "resources.bank: a failing command is now retried", "max_attempts = 10"),
        (BANK, "resources.bank: a dead letter now blocks", 'on_dead = "block"'),
        (BANK + 'schema = "PRAGMA journal_mode = OFF"\n', "journal_mode is off", "allow_keyed = true"),
        (SOURCE.format("a"), "sources.a: payloads and results now stay", 'keep_rows = "7d"'),
        (SOURCE.format("a"), "sources.a: scheduled commands now wait", "wait_for_cancellations = false"),
        (API + "proxied = true\n", "resources.api: without a secret", 'secret_env = "SECRET"'),
    ],
)
async def test_a_step_is_named_until_it_is_taken(tmp_path, tables, named, step):
    await leave_data(tmp_path)
    configured(tmp_path, tables)
    assert named in (await check()).stderr
    configured(tmp_path, tables + step)
    assert named not in (await check()).stderr


async def test_a_running_node_shows_its_dead_letters_and_nothing_after_the_upgrade(tmp_path):
    configuration = node_at(tmp_path, FLOOR_LEVEL, BANK + "foreign_keys = true")
    async with running(configuration), Client([configuration.node.client]) as client:
        await client.pause("bank")
        for name, lane in ("in-lane", "a"), ("alone", ""):
            late = Command(name, "bank", "close", lane, payload={"id": 1}, deadline=timedelta(seconds=0.1))
            assert (await client.submit(late)).state is CommandState.DEAD
        configuration.node.data_dir.chmod(0o755)
        said = (await check()).stderr
        for text in "block their lanes: 1;", "chmod -R go=", "other Unix users", "fencepost cluster upgrade":
            assert text in said
        assert "state machine" not in said
        await client.discard("in-lane")
        assert "block their lanes" not in (await check()).stderr
        upgrade = "cluster", "upgrade", "--yes", "--endpoints", configuration.node.client
        assert (await asyncio.to_thread(run, *upgrade)).exit_code == 0
    assert "now" not in (await check()).stderr


async def test_a_new_cluster_has_no_steps(tmp_path):
    configured(tmp_path, "")
    assert (await asyncio.to_thread(run, "node", "init", "--config", "n1.toml")).exit_code == 0
    assert (await check()).stderr == ""
    await leave_data(tmp_path, SUPPORTED_LEVEL)
    assert (await check()).stderr == ""


async def test_a_program_without_a_file_is_checked_by_its_directory_and_outbox(tmp_path, monkeypatch):
    node = node_at(tmp_path, FLOOR_LEVEL).node
    monkeypatch.setenv("FENCEPOST_CLUSTER_INITIAL_LEVEL", str(FLOOR_LEVEL))
    monkeypatch.setenv("FENCEPOST_RAFT_ELECTION_TIMEOUT", "1s")
    log = Log("log.db")
    async with Node("n1.toml", log):
        await log.append(b"a")
    monkeypatch.setattr(sys, "path", [*sys.path])
    (tmp_path / "upgraded_program.py").write_text(PROGRAM)
    (tmp_path / "outdated_program.py").write_text("from fencepost import Retention")
    checked = await check(str(node.data_dir), "--outbox", "upgraded_program:outbox")
    del sys.modules["upgraded_program"]
    assert checked.exit_code == 2
    for text in (
        "resources.mail, resources.bank: a failing command",
        "sources.app: payloads and results",
        "resources.bank.effects.close.sql",
        "it has a state machine or a Log",
        "insecure=True",
    ):
        assert text in checked.stderr
    checked = await check(str(node.data_dir), "--outbox", "outdated_program:outbox")
    assert (checked.exit_code, "cannot import name 'Retention'" in checked.stderr) == (2, True)
    assert (await check(str(node.data_dir))).exit_code == 0


async def test_a_redis_that_may_lose_writes_is_a_problem(tmp_path, redis):  # noqa: F811
    await leave_data(tmp_path)
    tables = f'[resources.cache]\nkind = "redis"\nurl = "{redis.url}"\neffects.count.commands = [["INCR", "n"]]\n'
    configured(tmp_path, tables)
    assert (await check()).exit_code == 0
    redis.call("CONFIG", "SET", "appendfsync", "everysec")
    try:
        checked = await check()
        assert (checked.exit_code, "appendfsync is everysec" in checked.stderr) == (2, True)
        configured(tmp_path, tables + "allow_keyed = true")
        assert (await check()).exit_code == 0
    finally:
        redis.call("CONFIG", "SET", "appendfsync", "always")
    assert redis.call("DBSIZE") == 0


async def test_an_unlogged_table_is_a_problem_and_a_missing_database_a_warning(tmp_path, postgres):  # noqa: F811
    await leave_data(tmp_path)
    tables = '[resources.pg]\nkind = "postgres"\nurl = "{}"\neffects.put.sql = "INSERT INTO t VALUES (:v)"\n'
    configured(tmp_path, tables.format(postgres.url))
    postgres.query("CREATE UNLOGGED TABLE t (v int)")
    checked = await check()
    assert (checked.exit_code, "UNLOGGED tables" in checked.stderr) == (2, True)
    postgres.query("ALTER TABLE t SET LOGGED")
    assert (await check()).exit_code == 0
    assert postgres.query("SELECT 1 FROM pg_namespace WHERE nspname = 'fencepost'") == []
    configured(tmp_path, tables.format(f"{postgres.url}_missing"))
    checked = await check()
    assert (checked.exit_code, "resources.pg: its target was not checked" in checked.stderr) == (0, True)
