"""The whole state of a machine on disk is copied only for a member that needs it."""

import asyncio

import pytest

from fencepost import FencepostError, NoLeader

from .support import accounts, deposit, pass_time, simulated

pytestmark = pytest.mark.slow


def snapshot_bytes(node):
    return sum(label.size_bytes for label in node._started.server.snapshot_store._files)


def fail():
    raise RuntimeError("not now")


async def compacted(cluster):
    await deposit(cluster.nodes[await cluster.leader()], 5)
    for node in cluster.nodes.values():
        await node.read(int)
        await node.snapshot()


@pytest.mark.parametrize("writes", [0, 200])
@simulated
async def test_a_new_member_gets_one_copy_which_no_node_keeps(writes):
    async with accounts(1, snapshot_entries=3) as cluster:
        await compacted(cluster)
        first = cluster.nodes["n1"]
        await asyncio.gather(deposit(first, writes), first.add_member("n2", await cluster.start_new("n2")))
        assert await cluster.nodes["n2"].read(int) == 5 + writes
        await pass_time(2)
        assert [cluster.files["n1"].calls.count(each) for each in ("snapshot", "release")] == [
            2,
            2,
        ]  # Measured, and sent.
        assert cluster.files["n2"].calls.count("restore") == 1
        assert max(map(snapshot_bytes, cluster.nodes.values())) < 10_000
        assert cluster.files["n2"].synced[0] >= 5


@pytest.mark.parametrize("loss", ["missing", "outdated"])
@pytest.mark.parametrize("others", ["up", "one down", "one without files"])
@simulated
async def test_lost_files_are_fetched_from_the_node_that_has_them(loss, others):
    async with accounts(3) as cluster:
        await compacted(cluster)
        old = cluster.files["n1"].written
        await compacted(cluster)
        await cluster.stop(*cluster.names, hand_over=False)
        cluster.files["n1"].written = old
        for name in ["n1"] * (loss == "missing") + ["n2"] * (others == "one without files"):
            del cluster.files[name]
        await cluster.start("n1")
        with pytest.raises(NoLeader, match="waits for a copy"):
            await cluster.nodes["n1"].read(int, consistency="stale", timeout_s=1)
        assert not cluster.nodes["n1"].status.ready
        await cluster.start("n3", *([] if others == "one down" else ["n2"]))
        assert [await node.read(int) for node in cluster.nodes.values()] == [10] * len(cluster.nodes)
        await cluster.transfer_leadership("n1")
        assert (await cluster.nodes["n1"].propose(1)).result == 11


@simulated
async def test_a_node_without_files_but_with_the_longest_log_lets_another_lead():
    async with accounts(3) as cluster:
        await compacted(cluster)
        await cluster.stop("n3")
        await cluster.nodes["n1"].propose(5, id="a")
        await cluster.stop("n1", "n2")
        del cluster.files["n1"]
        await cluster.start("n1", "n3")
        assert await cluster.nodes["n1"].read(int) == 10


@simulated
async def test_an_install_that_was_cut_off_is_repeated_at_the_next_start_without_the_leader():
    async with accounts(1) as cluster:
        await compacted(cluster)
        cluster.files["n2"].hooks["restore"] = fail
        await cluster.nodes["n1"].add_member("n2", await cluster.start_new("n2"), learner=True)
        with pytest.raises(FencepostError, match="not now"):
            await cluster.nodes["n2"].stopped()
        await cluster.stop("n1", "n2")
        cluster.files["n2"].hooks.clear()
        await cluster.start("n2")
        assert await cluster.nodes["n2"].read(int, consistency="stale") == 5


@simulated
async def test_the_log_is_compacted_while_the_state_cannot_be_copied_and_status_says_why():
    async with accounts(1, snapshot_entries=10) as cluster:
        await compacted(cluster)
        first = cluster.nodes["n1"]
        cluster.files["n1"].hooks["snapshot"] = fail
        await first.add_member("n2", await cluster.start_new("n2"), learner=True)
        await pass_time(2)
        await deposit(first, 50)
        assert first._started.server.raft.log.first_index > 30
        assert "could not be copied" in first.status.snapshot_error
        cluster.files["n1"].hooks.clear()
        assert await cluster.nodes["n2"].read(int, timeout_s=120) == 55
        assert not first.status.snapshot_error
