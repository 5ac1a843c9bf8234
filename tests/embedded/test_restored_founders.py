"""Only one node of three is restored, and the others start on empty directories with its incarnation."""

import asyncio

import pytest

from fencepost import NoLeader
from tests.cli.running import run

from ..waiting import eventually_async
from .support import Add, counting

pytestmark = pytest.mark.endure


@pytest.fixture
async def cluster(tmp_path):
    """No node runs yet."""
    async with counting(tmp_path / "old") as old:
        await old.nodes["n1"].propose(Add("a", 7))
        await old.nodes["n1"].backup(tmp_path / "backup")
    cluster = counting(tmp_path / "new", 3, incarnation=2)
    members = ",".join(f"{name}={cluster.settings_of(name).peer}" for name in cluster.names)
    arguments = str(tmp_path / "backup"), str(cluster.settings_of("n1").data_dir), "--node", "n1", "--nodes", members
    assert (await asyncio.to_thread(run, "snapshot", "restore", *arguments)).exit_code == 0
    yield cluster
    await cluster.close()


def history_of(cluster, name):
    return cluster.nodes[name]._started.server.history.status()


async def test_empty_founders_that_have_met_the_restored_node_wait_for_its_log(cluster):
    await cluster.start("n1")
    cluster.nodes["n1"]._started.server.raft.excluded = True  # It is the last to begin an election.
    await cluster.start("n2")
    await eventually_async(lambda: history_of(cluster, "n2").origin)
    await cluster.stop("n1")
    await cluster.restart("n2")
    await cluster.start("n3")
    await eventually_async(lambda: history_of(cluster, "n3").origin)
    for name in ("n2", "n3"):
        raft = cluster.nodes[name]._started.server.raft
        for _ in range(2):
            deadline = raft.election_deadline
            await eventually_async(lambda: raft.election_deadline != deadline)  # noqa: B023 - it is awaited here
        assert (raft.current_term, raft.log.last_index) == (0, 0)
    await cluster.start("n1")
    for name, node in cluster.nodes.items():
        assert await node.read(lambda: cluster.machines[name].values) == {"a": 7}  # noqa: B023 - as above


async def test_empty_founders_that_are_alone_say_whom_they_wait_for_and_get_the_restored_log(cluster):
    await cluster.start("n2", "n3")
    node, waits = cluster.nodes["n2"], "first election needs every voter, and waits for n1"
    await eventually_async(lambda: history_of(cluster, "n2").awaited == ["n1"])
    with pytest.raises(NoLeader, match=waits):
        await node.propose(Add("b", 1), timeout_s=2)
    with pytest.raises(NoLeader, match=waits):
        await node.read(lambda: None, timeout_s=0.1)
    await cluster.start("n1")
    assert await node.read(lambda: cluster.machines["n2"].values) == {"a": 7}
    assert cluster.machines["n1"].values == {"a": 7}
