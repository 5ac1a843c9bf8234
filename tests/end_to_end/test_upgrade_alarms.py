"""A rolling upgrade from the previous release, under load and as docs/upgrade.md has it, raises no alarm."""

import asyncio
import json
import os
import re
import sqlite3
import sys
from collections import Counter
from contextlib import closing, suppress
from functools import partial
from itertools import cycle, product
from pathlib import Path

import pytest

from fencepost import enqueue
from fencepost.raft.core.level import FLOOR_LEVEL, SUPPORTED_LEVEL
from fencepost.testing.cluster.local import node_command

from ..deploy.files import tool
from ..waiting import eventually_async
from .releases import ALARM, SNAPSHOTS, as_previous, digests_agree, install, lead
from .support import STEADY, command, on_every_node, read_table

pytestmark = pytest.mark.endure

PROGRAM = Path(__file__).with_name("upgraded_program.py")
SOURCE = '[sources.app]\nkind = "sqlite"\npath = "shop.db"\n'
LEDGER = """
[resources.ledger]
kind = "sqlite"
path = "ledger.db"
schema = "CREATE TABLE IF NOT EXISTS entries (operation TEXT); CREATE TABLE IF NOT EXISTS endings (operation TEXT)"
effects.credit.sql = "INSERT INTO entries VALUES (:operation_id)"
effects.credit.on_end = {resource = "ledger", effect = "settle"}
effects.settle.sql = "INSERT INTO endings VALUES (:command_id)"
"""
DEFINITIONS = {"server": LEDGER + SOURCE, "machine": "", "store": "", "log": "", "outbox": SOURCE}
ROWS_AHEAD = 16


@pytest.fixture(scope="module")
def released(tmp_path_factory):
    """Turns a command line into one that runs with the previous release."""
    return partial(as_previous, install(tmp_path_factory.mktemp("release")))


def insert_rows(path, names):
    with closing(sqlite3.connect(path, timeout=60)) as database, database:
        database.execute("BEGIN IMMEDIATE")
        for number, name in enumerate(names):
            enqueue(database, "ledger", "credit", {"cents": 1}, id=name, lane=f"lane-{number % 4}")


def executed(folder):
    with suppress(sqlite3.OperationalError):  # The table may not have been created yet.
        return [row[0] for row in read_table(folder / "ledger.db", "entries")]
    return []


async def write_orders(folder, committed, stopping):
    """Stay at most ``ROWS_AHEAD`` rows ahead of the effects, so that a slow machine builds up no backlog."""

    async def has_executed(names):
        return set(names) <= set(await asyncio.to_thread(executed, folder))

    while not stopping.is_set():
        names = [f"row-{len(committed) + number}" for number in range(ROWS_AHEAD // 2)]
        await asyncio.to_thread(insert_rows, folder / "shop.db", names)
        earlier = partial(has_executed, committed[:])
        committed += names
        await eventually_async(earlier, within_s=120, what="the earlier rows' effects", interval_s=0.1)
    await eventually_async(partial(has_executed, committed), within_s=120, what="every effect", interval_s=0.1)


async def watch_health(cluster, programs, stopping):
    """Run the strict check with each program in turn, also while a node is down. Returns the number of checks."""
    for count, program in enumerate(cycle(programs)):
        if stopping.is_set():
            return count
        await asyncio.to_thread(tool, *program, "check", "health", "--strict", cwd=cluster.folder)


async def each_ending_is_reported_once(folder, kind, names):
    """A keyed handler may be called again, but only under the same id."""

    def reports():
        if kind == "server":
            found = Counter(row[0] for row in read_table(folder / "ledger.db", "endings"))
        else:
            found = Counter(line.split()[0] for line in set((folder / "thanked").read_text().splitlines()))
        return found.keys() >= set(names) and found

    found = await eventually_async(reports, within_s=120, what="every follow-up", interval_s=0.5)
    assert set(found.values()) == {1}


async def upgrade(cluster, new, old_cli, old):
    """With ``old``, the cluster first goes back to that command once."""

    async def healthy_with_leader(node):
        await lead(cluster, node)
        await cluster.all_ready(within_s=60)
        await command(cluster, "check health --strict")
        await asyncio.to_thread(tool, *old_cli, "check", "health", "--strict", cwd=cluster.folder)

    async def restart(node, program=new):
        assert await cluster.stop(node, within_s=120) == {node: 0}
        cluster.commands[node] = program
        cluster.start(node)
        await command(cluster, f"wait --for node={node}:caught-up --timeout 2m")

    async def nothing_left_to_do():
        return not re.search("source init|cluster upgrade", await command(cluster, "status"))

    await healthy_with_leader("n1")
    for program, node in product([new, old, new] if old else [new], cluster.nodes):
        await restart(node, program)  # Each node leads when it is stopped, and both releases lead each mixture.
        await healthy_with_leader(node)
        await healthy_with_leader("n2" if node == "n1" else "n3")
        await digests_agree(cluster)
    assert f"from {FLOOR_LEVEL} to {SUPPORTED_LEVEL}" in await command(cluster, "cluster upgrade")
    (cluster.folder / "upgraded").touch()
    await on_every_node(cluster, lambda status: status["feature_level"] == SUPPORTED_LEVEL)
    await healthy_with_leader("n3")
    await eventually_async(nothing_left_to_do, within_s=60, what="the end of the upgrade", interval_s=0.5)
    await restart("n3")
    await digests_agree(cluster)
    await healthy_with_leader("n3")


def acknowledged(folder):
    return [name for path in folder.glob("*.acknowledged") for name in path.read_text().split()]


def letters_of(cluster, node):
    with closing(sqlite3.connect(f"file:{cluster.folder / node}.letters?mode=ro", uri=True, timeout=60)) as database:
        return database.execute("SELECT rowid, name, ends, reminders, at FROM letters ORDER BY rowid").fetchall()


async def stores_end_alike(cluster):
    """Every file has each acknowledged letter with one ending. The later ones also have a time and a timer."""

    def has_settled():
        rows, *others = (letters_of(cluster, node) for node in cluster.nodes)
        is_complete = all(ends and (reminders or not at) for _, _, ends, reminders, at in rows)
        return is_complete and others == [rows, rows] and rows

    async def is_compared():
        status = json.loads(await command(cluster, "machine status -o json"))
        assert (any(status["findings"].values()), status["admitted"]["apply_on"]) == (False, "leader")
        return status["comparison"] and status["comparison"]["confirmed"]

    (cluster.folder / "quiet").touch()
    names = acknowledged(cluster.folder)
    rows = await eventually_async(has_settled, within_s=120, what="equal and complete rows", interval_s=0.5)
    assert set(names) <= {row[1] for row in rows}
    kinds = {(name.startswith("new-"), ends, reminders, bool(at)) for _, name, ends, reminders, at in rows}
    assert kinds == {(False, 1, 0, False), (True, 1, 1, True)}
    await eventually_async(is_compared, within_s=120, what="the cluster's own comparison", interval_s=0.5)
    await command(cluster, "check health --strict")


def init_source(cluster):
    return "source", "init", "app", "--config", str(cluster.folder / "n1.toml")


@pytest.mark.parametrize(
    ("kind", "level"), [*product(DEFINITIONS, [FLOOR_LEVEL]), *product(["server", "store", "log"], [FLOOR_LEVEL - 1])]
)
async def test_rolling_upgrade_under_load_raises_no_alarm(make_cluster, released, kind, level):
    """A server takes rows from a source, and has a follow-up for each. An embedding program has callers on every node,
    and a machine in memory, a store that gets endings, a log, or an outbox with a source and follow-ups. After the
    upgrade, the log uses streams, and the store a timer and the time in SQL. At the floor, the machines go back once.
    """
    new = node_command() if kind == "server" else (sys.executable, "-P", str(PROGRAM), kind, str(os.getpid()))
    old_cli, has_source = released(node_command()), kind in ("server", "outbox")
    cluster = make_cluster(
        command=released(new), initial_level=level, definitions=STEADY + SNAPSHOTS + DEFINITIONS[kind]
    )
    if has_source:
        await asyncio.to_thread(tool, *old_cli, *init_source(cluster))
    cluster.start()
    await on_every_node(cluster, lambda status: status["feature_level"] == level)
    names, stopping = [], asyncio.Event()
    async with asyncio.TaskGroup() as load:
        if has_source:
            load.create_task(write_orders(cluster.folder, names, stopping))
        await cluster.all_ready(within_s=60)
        checks = load.create_task(watch_health(cluster, [old_cli, node_command()], stopping))
        await upgrade(cluster, new, old_cli, level == FLOOR_LEVEL and not has_source and released(new))
        stopping.set()

    if kind == "store":
        await stores_end_alike(cluster)
    names += acknowledged(cluster.folder)
    assert len(names) > 100
    if kind == "log":
        async with cluster.client() as client:
            records = await client.log().read()
        counts = Counter(record.data.decode() for record in records)
        assert {counts[name] for name in names} == {1}
        assert {(record.data.startswith(b"new-"), record.version) for record in records} == {(False, 0), (True, 1)}
    if has_source:
        counts = Counter(executed(cluster.folder))
        assert {counts[name] for name in names} == {1}
        await each_ending_is_reported_once(cluster.folder, kind, names)
    assert cluster.running() == list(cluster.nodes)
    lines = [line for node in cluster.nodes for line in cluster.log_lines(node)]
    # A line without a level is no log event, but for example a traceback.
    alarms = [line for line in lines if line.get("level") not in ("info", "warning") or re.search(ALARM, line["event"])]
    assert alarms == []
    warnings = Counter(line["event"].split()[0] for line in lines if line["level"] == "warning")
    assert "command_fields_dropped" not in warnings
    print(f"{len(names):,} acknowledged, {checks.result()} strict checks, {len(lines):,} log lines; {dict(warnings)}")
