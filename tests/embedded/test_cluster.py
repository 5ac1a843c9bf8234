"""The test cluster of ``fencepost.testing``."""

import asyncio

import pytest

from fencepost import Command, ConfigurationError, FencepostError, NoEndpoint, NoLeader, OutcomeUnknown
from fencepost.testing import Cluster, simulate

from ..ledger import sqlite_ledger
from .support import Add, Counters

pytestmark = pytest.mark.slow


async def isolate_the_leader() -> None:
    async with Cluster(3, machine=Counters) as cluster:
        await cluster.nodes[await cluster.leader()].propose(Add("a", 1), id="before")
        old = await cluster.leader()
        cluster.partition(old)
        with pytest.raises((OutcomeUnknown, NoLeader, NoEndpoint)):
            await cluster.nodes[old].propose(Add("lost", 1), timeout_s=0.2)
        new = await cluster.leader()
        assert new != old
        await cluster.nodes[new].propose(Add("a", 1), id="after")
        assert cluster.machines[old].values == {"a": 1}
        cluster.heal()
        assert await cluster.nodes[old].read(lambda: cluster.machines[old].values) == {"a": 2}

        before = cluster.machines[new]
        await cluster.restart(new)
        assert cluster.machines[new] is not before
        assert await cluster.nodes[new].read(lambda: cluster.machines[new].values) == {"a": 2}


async def test_the_test_cluster_can_partition_and_restart_nodes_on_real_ports():
    await isolate_the_leader()


async def test_the_test_clusters_configuration_can_define_resources():
    async with Cluster(1, config=sqlite_ledger()) as cluster, cluster.client() as client:
        assert (await client.submit(Command("one", "ledger", "credit", "", b'{"cents": 1}'))).state == "succeeded"
        assert (cluster.folder / "ledger.db").exists()
        with pytest.raises(ConfigurationError, match="no node 'n9'"):
            cluster.partition("n9")


async def test_the_test_cluster_raises_a_nodes_failure_when_it_closes():
    async def run() -> None:
        async with Cluster(1, machine=Counters) as cluster:
            with pytest.raises(OutcomeUnknown):
                await cluster.nodes["n1"].propose(Add("poison", 1))

    with pytest.raises(FencepostError, match="cannot take it"):
        await run()


def test_the_test_cluster_can_partition_and_restart_nodes_on_the_simulator():
    simulate(isolate_the_leader())


async def eventful_run() -> list[tuple[str, int, float]]:
    seen = []
    async with Cluster(3, machine=Counters, snapshot_entries=10, retained_entries=0) as cluster:
        for fault in range(4):
            leader = await cluster.leader()
            for number in range(8):
                await cluster.nodes[await cluster.follower()].propose(Add("a", 1), id=f"{fault}-{number}")
            seen.append((leader, cluster.nodes[leader].status.term, asyncio.get_running_loop().time()))
            cluster.heal()
            if fault % 2:
                cluster.partition(leader)
            else:
                await cluster.restart(leader, hand_over=False)
        cluster.heal()
        for name, node in cluster.nodes.items():
            await node.read(lambda: None)
            assert cluster.machines[name].values == {"a": 32}
    return seen


def test_the_same_seed_gives_the_same_simulated_run():
    first, again, other = (simulate(eventful_run(), seed=seed) for seed in (1, 1, 2))
    assert first == again != other


def test_seeds_first_elect_the_leaders_that_they_did_in_0_5_0():
    """An application's test may pass only because the node that it stops happens to be a follower."""

    async def leaders():
        async with Cluster(3, machine=Counters) as cluster:
            return await cluster.leader()

    assert " ".join(simulate(leaders(), seed=seed) for seed in range(8)) == "n2 n2 n2 n1 n1 n2 n1 n3"


def test_simulation_that_never_ends_times_out_and_cleans_up():
    cleaned = []

    async def wait() -> None:
        try:
            async with Cluster(1):
                await asyncio.Event().wait()
        finally:
            cleaned.append(True)

    with pytest.raises(TimeoutError, match="after 5 s of virtual time"):
        simulate(wait(), timeout_s=5)
    assert cleaned
