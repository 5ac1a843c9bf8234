"""A node without the application's state machine never leads, snapshots or backs up that machine."""

from contextlib import suppress

import pytest

from fencepost import Node
from fencepost.base.errors import StateMachineMissing, TransferRefused

from ..embedded.support import Add, calm, counting
from ..waiting import eventually_async

pytestmark = pytest.mark.endure


async def restart_without_machine(cluster, *names):
    factory, cluster._machine = cluster._machine, None
    for name in names:
        await cluster.restart(name)
    cluster._machine = factory


async def make_leader(cluster, name):
    async def leads():
        leader = cluster.nodes[(await cluster.nodes[name].wait_for_leader()).leader]
        links = leader._started.server.transport.links().values()
        if leader is not cluster.nodes[name] and all(link.connected for link in links):
            with suppress(TransferRefused):
                await leader.transfer_leadership(name)
        return leader is cluster.nodes[name] and all(link.connected for link in links)

    await eventually_async(leads, within_s=20, what=f"{name} as the leader")


@pytest.mark.parametrize("leader", ["n1", "n3"])
async def test_plain_voter_stops_at_the_first_proposal_and_returns_with_the_machine(tmp_path, leader):
    async with calm(tmp_path, 3) as cluster:
        await restart_without_machine(cluster, "n3")
        await make_leader(cluster, leader)
        assert (await cluster.nodes["n1"].propose(Add("a", 5))).result == 5
        with pytest.raises(StateMachineMissing, match="is a proposal for an application's state machine"):
            await cluster.nodes["n3"].stopped()
        await cluster.restart("n3")
        assert (await cluster.nodes["n3"].propose(Add("a", 2))).result == 7
        assert await cluster.nodes["n3"].read(lambda: cluster.machines["n3"].values) == {"a": 7}


@pytest.mark.parametrize("leader", ["n1", "n3"])
async def test_one_program_cannot_stop_a_plain_majority(tmp_path, leader):
    async with calm(tmp_path, 3) as cluster:
        await restart_without_machine(cluster, "n2", "n3")
        await make_leader(cluster, leader)
        with pytest.raises(StateMachineMissing, match="these do not: n2, n3"):
            await cluster.nodes["n1"].propose(Add("a", 5))
        await cluster.restart("n2")
        await make_leader(cluster, leader)
        assert (await cluster.nodes["n1"].propose(Add("a", 2))).result == 2
        await cluster.stop("n3")


@pytest.mark.parametrize(("entries", "found"), [(0, "is a proposal for"), (1, "the snapshot holds")])
async def test_plain_node_leaves_the_directory_of_an_embedded_one_intact(tmp_path, entries, found):
    async with counting(tmp_path, snapshot_entries=entries) as cluster:
        node = cluster.nodes["n1"]
        await node.propose(Add("a", 5))
        await eventually_async(
            lambda: not entries or node._started.server.raft.snapshot, within_s=20, what="a snapshot"
        )
        await cluster.stop("n1")
        with pytest.raises(StateMachineMissing, match=found):
            async with Node(cluster.settings_of("n1")) as plain:
                await plain.stopped()
        await cluster.start()
        assert (await cluster.nodes["n1"].propose(Add("a", 2))).result == 7
