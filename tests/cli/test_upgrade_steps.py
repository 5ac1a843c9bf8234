"""``node check-config`` names every problem and step of an upgrade in one run, and changes nothing."""

import asyncio
import sqlite3
import sys
from contextlib import closing

import pytest

from fencepost import Log, Node
from fencepost.raft.core.level import FLOOR_LEVEL, SUPPORTED_LEVEL
from fencepost.server.config.file import load
from fencepost.storage.directory.identity import read_identity
from fencepost.storage.disk import RealDisk

from ..floor import without_floor
from ..in_process import configured, running
from ..server.config_helpers import GOOD
from ..waiting import eventually_async
from .running import error_of, run

pytestmark = pytest.mark.slow

API = '[resources.api]\nkind = "http"\nurl = "http://127.0.0.1:1"\neffects.pay.path = "/"\n'
SOURCE = '[sources.{0}]\nkind = "sqlite"\npath = "{0}.db"\n'
PROGRAM = """
from fencepost import Outbox, Retry
outbox = Outbox()
outbox.source("app", path="app.db")
"""


@pytest.fixture(autouse=True)
def in_own_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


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
    (tmp_path / "n1.toml").write_text(own + API + SOURCE.format("a") + SOURCE.format("b"))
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
    ]
    problems = error_of(checked)["tried"]
    assert (checked.exit_code, len(problems)) == (2, len(beginnings))
    assert all(each in line for each, line in zip(beginnings, problems, strict=True))
    assert files(tmp_path) == before


async def test_the_last_step_is_named_until_it_is_taken(tmp_path):
    configuration = node_at(tmp_path, FLOOR_LEVEL)
    async with running(configuration):
        await eventually_async(lambda: read_identity(RealDisk(), configuration.node.data_dir).level == FLOOR_LEVEL)
        said = (await check()).stderr
        assert ("fencepost cluster upgrade" in said, "raises the feature level" in said) == (True, False)
        upgrade = "cluster", "upgrade", "--yes", "--endpoints", configuration.node.client
        assert (await asyncio.to_thread(run, *upgrade)).exit_code == 0
    assert (await check()).stderr == ""


async def test_a_cluster_below_the_floor_is_told_that_its_level_will_rise(tmp_path):
    with without_floor():
        await leave_data(tmp_path, FLOOR_LEVEL - 1)
    checked = await check()
    assert (checked.exit_code, f"from {FLOOR_LEVEL - 1} to {FLOOR_LEVEL}" in checked.stderr) == (0, True)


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
    assert ("sources.app" in checked.stderr, "fencepost cluster upgrade" in checked.stderr) == (True, True)
    checked = await check(str(node.data_dir), "--outbox", "outdated_program:outbox")
    assert (checked.exit_code, "cannot import name 'Retention'" in checked.stderr) == (2, True)
    assert (await check(str(node.data_dir))).exit_code == 0
