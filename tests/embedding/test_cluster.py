"""The test cluster of ``fencepost.testing``."""

from __future__ import annotations

import pytest

from fencepost import Command, ConfigurationError, FencepostError, NoEndpoint, NoLeader, OutcomeUnknown
from fencepost.testing import Cluster

from .support import Add, Counters


async def isolate_the_leader() -> None:
    async with Cluster(3, machine=Counters) as cluster:
        old = await cluster.leader()
        await cluster.nodes[old].propose(Add("a", 1))
        cluster.partition(old)
        with pytest.raises((OutcomeUnknown, NoLeader, NoEndpoint)):
            await cluster.nodes[old].propose(Add("lost", 1), timeout=0.2)
        new = await cluster.leader()
        assert new != old
        await cluster.nodes[new].propose(Add("a", 1))
        assert cluster.machines[old].values == {"a": 1}
        cluster.heal()
        assert await cluster.nodes[old].read(lambda: cluster.machines[old].values) == {"a": 2}

        before = cluster.machines[new]
        await cluster.restart(new)
        assert cluster.machines[new] is not before
        assert await cluster.nodes[new].read(lambda: cluster.machines[new].values) == {"a": 2}


async def test_partition_and_restart_on_real_ports():
    await isolate_the_leader()


async def test_config_defines_resources():
    config = '[resources.ledger]\nkind = "sqlite"\npath = "ledger.db"\nschema = "CREATE TABLE IF NOT EXISTS e(c)"\n'
    config += 'effects.credit.sql = "INSERT INTO e VALUES (:c)"\n'
    async with Cluster(1, config=config) as cluster, cluster.client() as client:
        assert (await client.submit(Command("one", "ledger", "credit", "", b'{"c": 1}'))).state == "succeeded"
        assert (cluster.folder / "ledger.db").exists()
        with pytest.raises(ConfigurationError, match="no node 'n9'"):
            cluster.partition("n9")


async def test_failure_of_a_node_is_raised_at_the_end():
    async def run() -> None:
        async with Cluster(1, machine=Counters) as cluster:
            with pytest.raises(OutcomeUnknown):
                await cluster.nodes["n1"].propose(Add("poison", 1))

    with pytest.raises(FencepostError, match="cannot take it"):
        await run()
