"""Upgrades of an application on real ports and files, and what an operator sees of them."""

import asyncio
import json
import shutil
import threading

import pytest

from fencepost import Busy, MachineTooOld, SqliteMachine, StorageError
from fencepost.base.errors import StorageCorrupt
from fencepost.server.http.metrics import scrape

from ..waiting import eventually_async
from .upgrades import Fleet, cli

pytestmark = pytest.mark.slow


def release(*migrations: str, unknown: str = ""):
    def apply(db, context, name: str) -> int:
        db.execute("INSERT INTO names VALUES " + ("(?)" if context.version == 1 else "(?, 2)"), [name])
        if name == unknown:
            raise KeyError(name)
        return context.version

    return lambda path: SqliteMachine(path, schema="CREATE TABLE names (name)", apply=apply, migrations=migrations)


FIRST, SECOND = release(), release("ALTER TABLE names ADD COLUMN version DEFAULT 1")


async def rows(fleet: Fleet, name: str) -> list[tuple]:
    return await fleet.nodes[name].read(lambda db: [tuple(row) for row in db.execute("SELECT * FROM names")])


def metrics(fleet: Fleet, name: str) -> str:
    return scrape(fleet.nodes[name]._started.server)[0].decode()


async def test_a_rolling_upgrade_under_writes_migrates_every_node_at_one_index():
    async with Fleet(FIRST, FIRST, FIRST, on_disk=True, election_timeout_s=1) as fleet:
        await fleet.deploy(SECOND, "n1", "n2")
        node = fleet.nodes["n1"]
        written = [("first", (await node.propose("first", id="first")).result)]
        # A commit needs only two nodes, and a member that has yet to reconnect also holds the version back.
        transports = [each._started.server.transport for each in fleet.nodes.values()]
        await eventually_async(
            lambda: all(link.connected for each in transports for link in each.links().values()), what="all links"
        )
        assert "machine version 1; version 2 is held back: n3 has version 1" in await cli(fleet, "status")
        shown = json.loads(await cli(fleet, "status", "-o", "json"))
        assert shown["machine"]["held_back_by"] == {"n3": "has version 1"}
        assert [each["machine"]["supported"] for each in shown["nodes"]] == [2, 2, 1]
        assert 'fencepost_machine_version_held_back{by="n3"} 1' in metrics(fleet, "n1")
        async with asyncio.timeout(60), asyncio.TaskGroup() as tasks:
            tasks.create_task(fleet.deploy(SECOND, "n3"))
            while written[-1][1] == 1:
                name = str(len(written))
                written.append((name, (await node.propose(name, id=name)).result))
        await fleet.reaches(2)
        with pytest.raises(MachineTooOld):
            await fleet.deploy(FIRST, "n3")
        await fleet.deploy(SECOND, "n3")
        assert [await rows(fleet, name) for name in fleet.names] == [written] * 3
        assert "fencepost_machine_version 2" in metrics(fleet, "n3")


async def test_the_machines_file_and_a_backup_both_refuse_an_older_program(tmp_path):
    async with Fleet(SECOND, on_disk=True) as fleet:
        node, directory = fleet.nodes["n1"], fleet.folder / "n1"
        await node.propose("a")
        assert "machine version 2" in await cli(fleet, "log", "tail")
        await node.backup(tmp_path / "backup")
        node._started.server.verdicts.gate._store_version = lambda: (
            None
        )  # Any later entry would record the version again.
        node._started.server.directory.record_machine_version(1)  # As after a crash right after the migration.
        with pytest.raises(MachineTooOld, match="the state of"):
            await fleet.deploy(FIRST, "n1")
        shutil.rmtree(fleet.folder)
        await cli(fleet, "snapshot", "restore", tmp_path / "backup", directory)
        with pytest.raises(MachineTooOld, match="the snapshot"):
            await fleet.start()
        await fleet.deploy(SECOND, "n1")
        assert (await rows(fleet, "n1"), fleet.nodes["n1"].status.machine_version) == ([("a", 2)], 2)


async def test_stalled_nodes_are_shown_forward_proposals_and_keep_no_part_of_the_command():
    older = release(unknown="new")
    async with Fleet(FIRST, older, older, on_disk=True, election_timeout_s=1, on_error="stop") as fleet:
        await fleet.transfer_leadership("n2")
        await asyncio.gather(*(fleet.nodes["n1"].propose(name, id=name) for name in ("before", "new")))
        await fleet.restart("n3")
        await eventually_async(lambda: fleet.nodes["n2"].status.stalled and fleet.nodes["n3"].status.stalled)
        await fleet.nodes["n3"].propose("after", id="after")
        assert "stalled: entry" in await cli(fleet, "status")
        assert "n2 is stalled" in await cli(fleet, "check", "health", exits=8)
        assert "fencepost_applying_stalled 1" in metrics(fleet, "n2")
        await fleet.deploy(FIRST, "n2", "n3")
        for name in fleet.names:
            assert sorted(await rows(fleet, name)) == [("after",), ("before",), ("new",)]


async def test_a_proposal_that_a_migration_outlasts_is_told_so():
    began, may_end = threading.Event(), threading.Event()

    def migration(db, context):
        began.set()
        may_end.wait(60)
        db.execute("ALTER TABLE names ADD COLUMN version DEFAULT 1")

    async with Fleet(FIRST, on_disk=True) as fleet:
        await fleet.nodes["n1"].propose("first")
        deploying = asyncio.create_task(fleet.deploy(release(migration), "n1"))
        try:
            await eventually_async(began.is_set)
            await deploying
            with pytest.raises(Busy, match="being migrated"):
                await fleet.nodes["n1"].propose("second", timeout_s=1)
        finally:
            may_end.set()
        assert (await fleet.nodes["n1"].propose("second")).result == 2


async def test_a_query_that_meets_damage_is_logged(caplog):
    def query(db):
        raise StorageCorrupt("a page is damaged")

    async with Fleet(FIRST, on_disk=True) as fleet:
        with pytest.raises(StorageError):
            await fleet.nodes["n1"].read(query)
    assert "query_storage_failed" in caplog.text


async def test_a_migration_that_fails_halfway_can_be_corrected():
    async with Fleet(FIRST, on_disk=True, on_error="stop") as fleet:
        await fleet.nodes["n1"].propose("a")
        await fleet.deploy(release("DELETE FROM names; DELETE FROM absent"), "n1")
        (error,) = await fleet.failures()
        assert "no such table: absent" in error.message
        assert "correct the migration" in error.next_step
        await fleet.deploy(SECOND, "n1")
        assert await rows(fleet, "n1") == [("a", 1)]
