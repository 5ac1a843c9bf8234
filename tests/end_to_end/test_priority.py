"""Priorities on real processes."""

import pytest

from fencepost.jepsen.rigs.nodes import LocalCluster

from ..waiting import eventually_async
from .support import Load, command, endless, status_of, steady

pytestmark = pytest.mark.endure


async def test_a_reloaded_priority_moves_leadership_while_commands_run(tmp_path):
    async def leads():
        return (await status_of(cluster, "n2"))["confirmed"]

    async with LocalCluster(tmp_path, **steady()) as cluster:
        cluster.start()
        first = await cluster.ready(within_s=60)
        file = tmp_path / "n2.toml"
        file.write_text(file.read_text().replace("[node]\n", "[node]\npriority = 7\n"))
        reloaded = await cluster.call("n2", "node.reload")
        assert (reloaded["changed"], reloaded["needs_restart"]) == (["node.priority"], [])

        async def says_why():
            return "priorities: n2 7\n  n2 does not lead yet: it" in await command(cluster, "status")

        await eventually_async(says_why, what="the priority in the status")
        async with cluster.client() as client, Load(client, endless()) as load:
            await eventually_async(leads, within_s=90, interval_s=0.2)
            await load.answered(len(load.answers) + 20)
        assert not load.errors
        last = await cluster.ready()
        assert (last["node_id"], last["term"]) == ("n2", first["term"] + 1)
        assert not any(event in cluster.log_path("n1").read_text() for event in ("transfer_failed", "stale token"))
        assert "does not lead yet" not in await command(cluster, "status")
