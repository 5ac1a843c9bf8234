"""Files shrink on running nodes, by themselves and at ``fencepost machine shrink``."""

import asyncio
import json
import shutil
import threading
from types import SimpleNamespace

import pytest
from structlog.testing import capture_logs

from fencepost import ApplyContext, SqliteMachine, WrongState
from fencepost.api.machine import GetMachine, ShrinkMachine
from fencepost.machines.sqlite import database, rewriting
from fencepost.machines.verdicts import stalling
from fencepost.testing import Cluster

from ...embedded.upgrades import V1, Fleet, cli
from ...waiting import eventually_async
from ..disk.support import pass_time, simulated

FILL = "INSERT INTO t SELECT printf('%.*c', 3e6, 'x') || upper('secret') FROM (VALUES (1), (2))"


def apply(db, context: ApplyContext, sql: str) -> None:
    db.execute(sql)


def cluster_of(nodes, **options):
    return Cluster(nodes, machine=lambda path: SqliteMachine(path, schema="CREATE TABLE t (v)", apply=apply), **options)


def are_small(cluster):
    """Whether the machines' files take less than a MiB together."""
    return sum(each.stat().st_size for each in cluster.folder.glob("*.state*")) < 1 << 20


async def ask(cluster, request):
    async with cluster.client() as client:
        return await client.ask(request)


async def reach(cluster, *states):
    async def have_reached():
        members = (await ask(cluster, GetMachine())).members
        return tuple(each.rewrite and each.rewrite.state for each in members) == states

    await eventually_async(have_reached, interval_s=0.1)


@pytest.mark.slow
@pytest.mark.parametrize("nodes", [1, 3])
@simulated
async def test_the_files_of_an_idle_cluster_shrink_and_its_backup_lacks_the_rows(nodes, tmp_path):
    async with cluster_of(nodes) as cluster:
        node = cluster.nodes[await cluster.leader()]
        await node.propose(FILL)
        await node.backup(tmp_path / "before")
        await node.propose("DELETE FROM t")
        await node.backup(tmp_path / "after")
        await eventually_async(lambda: are_small(cluster), within_s=5, interval_s=0.1)
    assert [b"SECRET" in (tmp_path / name).read_bytes() for name in ("before", "after")] == [True, False]


@pytest.mark.slow
@simulated
async def test_the_wal_is_emptied_within_a_minute():
    async with cluster_of(1) as cluster:
        await cluster.nodes["n1"].propose("INSERT INTO t VALUES (1)")
        await pass_time(5)
        assert (wal := cluster.folder / "n1.state-wal").stat().st_size
        await pass_time(57)
        assert not wal.stat().st_size


@pytest.mark.slow
@simulated
async def test_each_node_rewrites_once_also_one_that_was_away():
    async with cluster_of(3) as cluster:
        await cluster.nodes["n1"].propose("INSERT INTO t VALUES (1)")
        await cluster.stop("n3")
        with capture_logs() as logs:
            await ask(cluster, ShrinkMachine())
            await reach(cluster, "done", "done", None)
            await cluster.nodes["n1"].snapshot()
            await cluster.restart("n1", "n2")
            await cluster.start("n3")
            await reach(cluster, "done", "done", "done")
        assert [each["event"] for each in logs].count("shrink_started") == 3


@simulated
async def test_a_rewrite_waits_for_a_copy():
    async with cluster_of(1) as cluster:
        await cluster.nodes["n1"].propose("INSERT INTO t VALUES (1)")
        with cluster.machines["n1"].snapshot():
            await ask(cluster, ShrinkMachine())
            await reach(cluster, "waiting")
        await reach(cluster, "done")


@simulated
async def test_only_a_sqlite_machine_can_be_shrunk():
    async with Fleet(V1) as fleet:
        await fleet.nodes["n1"].propose("a")
        with pytest.raises(WrongState, match="only the file of a SqliteMachine"):
            await ask(fleet, ShrinkMachine())


@pytest.mark.endure
async def test_a_leader_keeps_its_office_and_serves_stale_reads_during_a_long_rewrite(monkeypatch):
    vacuum, may_end = rewriting._vacuum, threading.Event()
    async with cluster_of(3, election_timeout_s=1, heartbeat_s=0.1) as cluster:
        await cluster.transfer_leadership("n1")
        node = cluster.nodes["n1"]
        await node.propose("INSERT INTO t VALUES (1)")
        monkeypatch.setattr(
            rewriting, "_vacuum", lambda db, *more: (db.path.stem != "n1" or may_end.wait(30)) and vacuum(db, *more)
        )
        term = node.status.term
        try:
            await ask(cluster, ShrinkMachine())
            await reach(cluster, "running", "done", "done")
            proposal = asyncio.create_task(node.propose("INSERT INTO t VALUES (2)", timeout_s=30))
            server = node._started.server
            await eventually_async(server.verdicts.stalls.reports)
            hands_over_at = server.loop.now() + 2 * server.loop.raft.options.election_timeout
            await eventually_async(lambda: server.loop.now() > hands_over_at)
            assert await node.read(lambda db: db.execute("SELECT v FROM t").fetchall(), consistency="stale") == [(1,)]
        finally:
            may_end.set()
        await proposal
        assert (node.status.role, node.status.term) == ("leader", term)


@pytest.mark.endure
async def test_a_leader_whose_rewrite_hangs_is_reported_and_hands_over(monkeypatch):
    vacuum, may_end = rewriting._vacuum, threading.Event()
    monkeypatch.setattr(stalling, "REWRITE_LAG_NS", 0)
    async with cluster_of(3, election_timeout_s=1, heartbeat_s=0.1) as cluster:
        await cluster.transfer_leadership("n1")
        await cluster.nodes["n1"].propose("INSERT INTO t VALUES (1)")
        monkeypatch.setattr(
            rewriting, "_vacuum", lambda db, *more: (db.path.stem != "n1" or may_end.wait(60)) and vacuum(db, *more)
        )
        try:
            await ask(cluster, ShrinkMachine())
            await reach(cluster, "running", "done", "done")
            await cluster.nodes["n2"].propose("INSERT INTO t VALUES (2)", id="a", timeout_s=30)
            await eventually_async(lambda: cluster.nodes["n1"].status.leader in ("n2", "n3"))
            health = cluster.nodes[cluster.nodes["n1"].status.leader]._started.server.health
            await eventually_async(lambda: any("n1 is stalled" in each.message for each in health.findings()))
        finally:
            may_end.set()


@pytest.mark.slow
@simulated
async def test_a_failed_rewrite_is_a_finding_until_the_next_one_has_succeeded(monkeypatch):
    async with cluster_of(2) as cluster:
        node = cluster.nodes[await cluster.leader()]
        await node.propose("INSERT INTO t VALUES (1)")
        monkeypatch.setattr(rewriting, "SPARE_BYTES", 1 << 60)
        await ask(cluster, ShrinkMachine())
        await reach(cluster, "failed", "failed")
        found = sorted((each.name, each.cause, each.severity) for each in node._started.server.health.findings())
        assert found == [(name, "shrink-failed", "attention") for name in cluster.names]
        monkeypatch.undo()
        await ask(cluster, ShrinkMachine())
        await reach(cluster, "done", "done")
        assert not node._started.server.health.findings()


@pytest.mark.slow
async def test_the_command_says_what_each_node_has_done_and_its_remedy_works(monkeypatch):
    monkeypatch.setattr(database, "NEW_FILE", "PRAGMA auto_vacuum = NONE")  # As in release 0.6.0.
    usage = shutil.disk_usage
    folders = {}

    def machine(path):
        folders[path.stem] = path.with_name(f"{path.stem}-volume")
        return SqliteMachine(folders[path.stem] / "state.db", schema="CREATE TABLE t (v)", apply=apply)

    async with Cluster(3, machine=machine) as cluster:
        await cluster.nodes["n1"].propose(FILL)
        await cluster.nodes["n1"].propose("DELETE FROM t")
        monkeypatch.setattr(
            shutil, "disk_usage", lambda path: SimpleNamespace(free=0) if path == folders["n2"] else usage(path)
        )
        said = await cli(cluster, "machine", "shrink", exits=8)
        assert "n1 has rewritten its file: 5.7 MiB -> 0.0 MiB\nn2 goes on with its old file: it needs 64 MiB in" in said
        assert "the old file is still in use on n2" in said
        assert "n2 has not shrunk its file" in await cli(cluster, "check", "health", "--strict", exits=8)
        await cluster.nodes["n2"].propose("INSERT INTO t VALUES (1)")
        monkeypatch.undo()
        members = json.loads(await cli(cluster, "machine", "shrink", "-o", "json"))["members"]
        assert [each["rewrite"]["state"] for each in members] == ["done"] * 3
        assert all((each / "state.db").stat().st_size < 1 << 20 for each in folders.values())
