"""Membership changes from code."""

import asyncio
from dataclasses import replace

import pytest

from fencepost import ChangeRefused, Node
from fencepost.testing import Cluster, simulate
from tests.cli.running import run

from .support import Add, Counters, calm, counting


@pytest.mark.slow
async def test_members_change_from_any_node(tmp_path):
    async with calm(tmp_path, 2) as cluster:
        node = cluster.nodes[await cluster.follower()]
        await node.propose(Add("a", 7))
        assert (await node.add_member("n3", await cluster.start_new("n3"), learner=True)).learners == ["n3"]
        new = cluster.nodes["n3"]
        assert await new.read(lambda: cluster.machines["n3"].values) == {"a": 7}
        assert (await new.promote_member("n3")).voters == ["n1", "n2", "n3"]
        with pytest.raises(ChangeRefused, match="voter already"):
            await node.promote_member("n3")
        leader = await cluster.leader()
        assert [each.node for each in await new.members() if each.leader] == [leader]

        stopped = asyncio.create_task(cluster.nodes[leader].stopped())
        assert leader not in (await new.remove_member(leader)).voters
        await stopped
        assert [name for name, each in cluster.nodes.items() if each.status.removed] == [leader]
        assert not cluster.nodes[leader].status.ready
        assert (await new.propose(Add("a", 1), id="after")).result == 8


@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("role", ["leader", "follower"])
def test_node_removes_itself_and_is_closed_as_soon_as_it_stops(role, seed):
    async def main() -> None:
        async with Cluster(3) as cluster:
            name = await getattr(cluster, role)()
            removal = asyncio.create_task(cluster.nodes[name].remove_member(name))
            await cluster.nodes[name].stopped()
            await cluster.stop(name, hand_over=False)
            assert (await removal).retired == [name]

    simulate(main(), seed=seed)


@pytest.mark.parametrize("learner", [False, True])
def test_node_that_was_down_learns_of_its_removal(learner):
    async def main() -> None:
        async with Cluster(2) as cluster:
            await cluster.nodes["n1"].add_member("n3", await cluster.start_new("n3"), learner=learner)
            await cluster.nodes["n3"].read(lambda: None)
            await cluster.stop("n3")
            await cluster.nodes["n1"].remove_member("n3")
            await asyncio.sleep(5)  # This is virtual time, during which the leader gives up notifying n3.
            await cluster.start("n3")
            await cluster.nodes["n3"].stopped()
            assert cluster.nodes["n3"].status.removed

    simulate(main(), timeout_s=60)


@pytest.mark.endure
async def test_node_joins_a_restored_cluster(tmp_path):
    addresses = counting(tmp_path, 2)
    first, second = replace(addresses.settings_of("n1"), peers={}), addresses.settings_of("n2")
    async with Node(first, Counters()) as node:
        await node.propose(Add("a", 7))
        await node.backup(tmp_path / "backup")
    restored, machine = tmp_path / "restored", Counters()
    ran = await asyncio.to_thread(run, "snapshot", "restore", str(tmp_path / "backup"), str(restored), "--node", "n1")
    assert ran.exit_code == 0
    async with Node(replace(first, data_dir=restored), Counters()) as node:
        assert (node.status.incarnation, node.status.held) == (2, True)
        async with Node(replace(second, join=True, incarnation=2), machine) as joining:
            await node.add_member("n2", second.peer)
            assert await joining.read(lambda: machine.values) == {"a": 7}
            assert (await joining.release_cluster(dry_run=True)).was_held
            assert joining.status.held
            await joining.release_cluster()
            await joining.read(int)
            assert (node.status.held, joining.status.held) == (False, False)
