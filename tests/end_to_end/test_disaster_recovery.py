"""After a restore or a forced recovery, the new nodes and the resources refuse what is left of the old cluster."""

import asyncio
import json
import shutil
from collections.abc import Callable

import pytest

from fencepost.base.errors import FencepostError
from fencepost.base.token import FencingToken
from fencepost.jepsen.rigs.nodes import LocalCluster
from fencepost.resources.common.ledger.audit import read_ledger

from ..waiting import eventually_async
from .support import LEDGER, credit, endpoints, fencepost, on_every_node, read_table, steady

pytestmark = [pytest.mark.servers, pytest.mark.endure]

SHARED = LEDGER.replace('"ledger.db"', '"../ledger.db"')
"""Definitions that let two clusters in sibling folders share one ledger."""


@pytest.mark.scenario("S56")
@pytest.mark.requirement(80, 120)
async def test_old_cluster_is_fenced_off_after_a_restore(
    make_cluster: Callable[..., LocalCluster],
) -> None:
    """The old cluster keeps running, and its leader still has a majority. The ledger refuses that leader's writes."""
    old = make_cluster(**steady(SHARED))
    ledger = old.folder.parent / "ledger.db"
    old.start()
    before = await old.ready()
    async with old.client() as client:
        for number in range(5):
            assert (await client.submit(credit(f"before-{number}", lane="a"))).state == "succeeded"
        saved = await fencepost(
            "snapshot", "save", "saved.snapshot", "--endpoints", endpoints(old), "-o", "json", cwd=ledger.parent
        )
        assert saved.code == 0, saved.stderr
        assert saved.document()["incarnation"] == 1
        # This command is in the ledger but not in the backup.
        assert (await client.submit(credit("between", lane="a"))).state == "succeeded"

    new = make_cluster(nodes=["n1"], **steady(SHARED), cluster_id=old.cluster_id)
    restored = await fencepost(
        "snapshot", "restore", "saved.snapshot", str(new.data_path("n1")), "--node", "n1",
        "--nodes", f"n1={new.peers['n1']}", "-o", "json", cwd=ledger.parent,
    )  # fmt: skip
    assert restored.code == 0, restored.stderr
    assert restored.document()["incarnation"] == 2
    new.start()
    leader = await new.leader()
    async with new.client() as client:
        await client.release_cluster(unchecked=["ledger"])
        assert (await client.submit(credit("after", lane="a"))).state == "succeeded"
        # The restored log lacks this command, but the ledger recognizes it, so it is not executed again.
        again = await client.submit(credit("between", lane="a"))
        assert again.state == "succeeded"
    still = await old.leader()
    assert (still["node_id"], still["term"], still["incarnation"]) == (before["node_id"], before["term"], 1)

    async with old.client(timeout_s=2.0) as client:
        with pytest.raises(FencepostError):
            await client.submit(credit("late", lane="a"))
    # The client may have given up before the old leader called the ledger.
    await eventually_async(lambda: read_ledger(ledger).refusals, what="the refusal of the late write")
    await old.stop()
    await new.stop()

    found = read_ledger(ledger)
    [refused, *_] = [row for row in found.refusals if row.token == FencingToken(1, int(before["term"]))]
    assert refused.holder.startswith(f"{before['node_id']}/")
    assert [fence.token for fence in found.fences] == [FencingToken(2, int(leader["term"]))]
    rows = [row[0] for row in read_table(ledger, "entries")]
    assert rows == [*(f"before-{number}" for number in range(5)), "between", "after"]


async def test_recovered_node_refuses_the_old_incarnation_and_accepts_a_new_member(
    make_cluster: Callable[..., LocalCluster],
) -> None:
    survivor, kept = "n1", "n2"
    cluster = make_cluster(nodes=[survivor, kept])
    cluster.start()
    status = await cluster.ready()
    async with cluster.client() as client:
        for number in range(5):
            assert (await client.submit(credit(f"before-{number}"))).state == "succeeded"
    await cluster.caught_up(int((await cluster.leader())["commit_index"]))
    cluster.kill(survivor, kept)

    done = await fencepost(
        "cluster", "recover", "--unsafe", "--data-dir", survivor, "--yes", "-o", "json", cwd=cluster.folder
    )
    assert done.code == 0, done.stderr
    assert done.document()["incarnation"] == 2
    # n2 is started with its directory from before the recovery. Of the two new nodes, only n5 is configured with the
    # new incarnation.
    cluster.prepare("n4")
    address = cluster.prepare("n5", incarnation=2)
    cluster.start(survivor, kept, "n4", "n5")
    leader = await cluster.release()
    assert (leader["node_id"], leader["incarnation"], leader["voters"]) == (survivor, 2, [survivor])
    assert int(leader["term"]) > int(status["term"])

    async def told() -> bool:
        lines = [cluster.log_lines(node) for node in (kept, "n4")]
        return all(any("has incarnation" in str(line.get("reason")) for line in each) for each in lines)

    await eventually_async(told, within_s=20, what="the reason in the logs of the nodes of the old incarnation")
    added = await fencepost(
        "member", "add", "n5", address, "--endpoints", cluster.endpoints[survivor], cwd=cluster.folder
    )
    assert added.code == 0, added.stderr
    async with cluster.client() as client:
        assert (await client.submit(credit("after"))).state == "succeeded"
        repeated = await client.submit(credit("before-3"))
        assert (repeated.state, repeated.replayed) == ("succeeded", True)
    await cluster.stop(survivor, "n5")
    rows = [row[0] for row in read_table(cluster.folder / "ledger.db", "entries")]
    assert rows == [*(f"before-{number}" for number in range(5)), "after"]


@pytest.mark.scenario("S57")
async def test_a_second_process_over_a_copy_of_a_directory_is_refused(
    make_cluster: Callable[..., LocalCluster],
) -> None:
    cluster = make_cluster(nodes=["n1", "n2"], **steady())
    cluster.start()
    await cluster.ready()
    await cluster.stop("n2")
    shutil.copytree(cluster.data_path("n2"), cluster.folder / "copy")
    cluster.start("n2")
    await cluster.ready()
    leader = await cluster.leader()
    await cluster.caught_up(int(leader["commit_index"]))

    # Start n2 a second time, with other addresses and a copy of its directory.
    other = make_cluster(nodes=["n2"])
    text = (cluster.folder / "n2.toml").read_text()
    for mine, theirs in ((cluster.peers["n2"], other.peers["n2"]), (cluster.endpoints["n2"], other.endpoints["n2"])):
        text = text.replace(mine, theirs)
    (other.folder / "n2.toml").write_text(text.replace('data_dir = "n2"', f'data_dir = "{cluster.folder / "copy"}"'))
    other.start("n2")

    async def refused() -> bool:
        told = [str(line.get("reason")) for line in other.log_lines("n2")]
        alarms = cluster.log_lines("n1")
        return any("copies of one data directory" in reason for reason in told) and any(
            line["event"] == "directory_copied" and line["level"] == "error" for line in alarms
        )

    await eventually_async(refused, within_s=20, what="an alarm about the copy")
    async with cluster.client() as client:
        assert (await client.submit(credit("on"))).state == "succeeded"
    after = await cluster.leader()
    assert (after["node_id"], after["term"]) == (leader["node_id"], leader["term"])
    await asyncio.gather(other.stop(), cluster.stop())


@pytest.mark.scenario("S21", "S56")
async def test_wiped_majority_is_excluded_and_reported(make_cluster: Callable[..., LocalCluster]) -> None:
    cluster = make_cluster()
    cluster.start()
    await cluster.caught_up(int((await cluster.ready())["commit_index"]))
    # n1 recognizes a wiped node only if it knew it before, and two followers can catch up without having met.
    await on_every_node(cluster, lambda status: all(peer["connected"] for peer in status["peers"].values()))
    for node in ("n2", "n3"):
        cluster.kill(node)
        shutil.rmtree(cluster.data_path(node))
    cluster.start("n2", "n3")

    async def reported():
        ran = await fencepost("status", "--endpoints", endpoints(cluster), "-o", "json", cwd=cluster.folder)
        return ran.code == 4 and len(warnings := json.loads(ran.stdout)["warnings"]) == 2 and warnings

    warnings = await eventually_async(reported, within_s=30, what="both exclusions in the status")
    assert [each.partition(":")[0] for each in warnings] == ["n2 is excluded", "n3 is excluded"]
    await cluster.stop()
    preview = ("cluster", "recover", "--unsafe", "--data-dir", str(cluster.data_path("n2")), "--dry-run")
    ran = await fencepost(*preview, cwd=cluster.folder)
    assert "n2 may lack the cluster's commands, so prefer another node" in ran.stdout


async def test_node_restored_from_another_backup_is_refused(make_cluster: Callable[..., LocalCluster]) -> None:
    cluster = make_cluster()
    cluster.start()
    async with cluster.client(timeout_s=60) as client:
        for name in ("early", "late"):
            await client.submit(credit(name))
            await client.backup(cluster.folder / name)
    cluster.kill_all()
    for node, file in (("n1", "early"), ("n2", "early"), ("n3", "late")):
        shutil.rmtree(path := cluster.data_path(node), ignore_errors=True)
        ran = await fencepost("snapshot", "restore", file, str(path), "--node", node, cwd=cluster.folder)
        assert ran.code == 0, ran.stderr
    cluster.start()
    await cluster.release()

    async def reported():
        ran = await fencepost("status", "--endpoints", endpoints(cluster), "-o", "json", cwd=cluster.folder)
        return ran.code == 0 and len((body := json.loads(ran.stdout))["warnings"]) == 2 and body

    body = await eventually_async(reported, within_s=30, what="a leader and both conflicts")
    assert all("n3 have different histories" in each and "backup at index" in each for each in body["warnings"])
    assert body["nodes"][2]["leader"] is None
