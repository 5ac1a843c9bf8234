"""After a restore, a delivery waits for an operator, and then repeats nothing that its target would take twice."""

import sqlite3
import time
from contextlib import asynccontextmanager, closing

import pytest

from fencepost import Outbox, Record
from fencepost.outbox.dispatch.tenure import Tenure
from fencepost.outbox.state import reuse
from fencepost.raft.node.loop import RaftLoop

from ...waiting import eventually_async as until
from .support import logs, restore
from .targets import Moved, Target, delivering_to, fill, findings_in, status_of

pytestmark = pytest.mark.slow

DAY_NS = 86_400 * 10**9


@asynccontextmanager
async def restored(target, backup, before_restore=lambda: None):
    """The backup has three records that the delivery has not read. Those, and a lost one, then took effect."""
    async with delivering_to(target, 1) as cluster, cluster.client() as client:
        await client.pause("target")
        await fill(log := client.log(Moved), 3)
        await cluster.nodes["n1"].backup(backup)
        await client.resume("target")
        await fill(log, 1)
        await until(lambda: len(target.taken) == 4)
        before_restore()
        await restore(cluster, backup)
        await client.resume("target")
        await client.release_cluster()
        await log.append(Moved(9), stream="new")
        assert "delivery confirm target" in (await findings_in(cluster))["delivery", "target", "restored"].remedy
        assert (await status_of(cluster)).log.deliveries["target"].offset == 0
        yield cluster, client, log


async def states_of(client, log):
    await until(lambda: has_passed(log))
    commands = [await client.get(f"delivery:target:{each.key}") for each in await log.read()]
    return None if {each.state for each in commands} - {"succeeded", "in-doubt"} else [each.state for each in commands]


async def has_passed(log):
    return (info := await log.info()).deliveries["target"] == info.last


async def test_a_keyed_target_gets_the_same_ids_again_and_a_new_record_at_a_lost_offset_gets_its_own(tmp_path):
    async with restored(target := Target(), tmp_path / "backup") as (cluster, client, log):
        await log.confirm_delivery("target")
        assert await until(lambda: states_of(client, log)) == ["succeeded"] * 4
        assert (target.offsets, await findings_in(cluster)) == ([1, 2, 3, 4, 4], {})


@pytest.mark.parametrize("loses_leader", [False, True])
@pytest.mark.parametrize(("guarantee", "days"), [("naked", 0), ("keyed", 2)])
async def test_a_record_that_its_target_would_not_recognise_goes_in_doubt(
    tmp_path, monkeypatch, guarantee, days, loses_leader
):
    def let_days_pass():
        now = RaftLoop.cluster_time_ns
        monkeypatch.setattr(RaftLoop, "cluster_time_ns", lambda self: now(self) + days * DAY_NS)

    target = Target(guarantee=guarantee)
    async with restored(target, tmp_path / "backup", let_days_pass) as (cluster, client, log):
        if loses_leader:  # It commits the commands, and ends before it has marked or started them.
            with monkeypatch.context() as patch:
                patch.setattr(Tenure, "_submitted", lambda self, commands: None)
                await log.confirm_delivery("target")
                await until(lambda: has_passed(log))
                await cluster.stop("n1", hand_over=False)
            await cluster.start("n1")
        await log.confirm_delivery("target")
        assert await until(lambda: states_of(client, log)) == ["in-doubt"] * 3 + ["succeeded"]
        assert set(target.calls.values()) == {1}


async def test_a_rebuild_after_a_restore_needs_no_confirmation_and_has_no_doubts(tmp_path):
    async with restored(target := Target(guarantee="naked"), tmp_path / "backup") as (_, client, log):
        await client.pause("target")
        target.taken.clear()
        await log.rebuild_delivery("target")
        await client.resume("target")
        await until(lambda: len(target.taken) == 4)
        assert (sorted(target.taken.values(), key=lambda each: each.offset), set(target.calls.values())) == (
            await log.read(),
            {1},
        )


async def test_a_delivery_that_the_backup_lacks_waits_too(tmp_path):
    target = Target()
    declared = target.outbox._deliveries.popitem()
    async with delivering_to(target, 1) as cluster:
        await fill(cluster.machines["n1"], 2)
        await cluster.nodes["n1"].backup(tmp_path / "backup")
        target.outbox._deliveries.update([declared])
        await restore(cluster, tmp_path / "backup")
        await fill(cluster.machines["n1"], 1)
        await cluster.nodes["n1"].release_cluster()
        assert ("delivery", "target", "restored") in await findings_in(cluster)


async def test_a_late_confirmation_repeats_nothing_although_ids_may_be_reused(tmp_path, monkeypatch):
    async def deliver(cluster, log):
        await until(lambda: has_passed(log))
        await until(lambda: not cluster.nodes["n1"]._started.server.machine.pending["target"])

    monkeypatch.setattr(reuse, "DAY_NS", 0)  # The time for resubmissions then ends at once.
    schema, effects = "CREATE TABLE IF NOT EXISTS seen (n)", {"note": "INSERT INTO seen VALUES (:offset)"}
    (outbox := Outbox()).sqlite("target", tmp_path / "views.db", schema=schema, effects=effects)
    outbox.deliver(outbox.declare("note", resource="target", payload=Record), name="target")
    async with logs(1, outbox=outbox, retention_s=1, reuse_ids_after_s=0) as cluster, cluster.client() as client:
        await client.pause("target")
        await (log := client.log()).append(b"{}")
        await cluster.nodes["n1"].backup(tmp_path / "backup")
        await client.resume("target")
        await deliver(cluster, log)
        await restore(cluster, tmp_path / "backup")
        await client.resume("target")
        await client.release_cluster()
        machine = cluster.nodes["n1"]._started.server.machine
        await until(lambda: any(each.activation.token.incarnation == 2 for each in machine.activations))
        await until(lambda: time.time_ns() > machine.activations[-1].time_ns + 10**9)
        await log.confirm_delivery("target")
        await deliver(cluster, log)
    with closing(sqlite3.connect(tmp_path / "views.db")) as db:
        assert db.execute("SELECT n FROM seen").fetchall() == [(1,)]
