"""A real node leads with its wall clock 40 days off."""

import time

import pytest

from fencepost.testing.cluster.local import node_command

from ..waiting import eventually_async
from .support import credit, steady

pytestmark = [pytest.mark.slow, pytest.mark.servers, pytest.mark.scenario("S33")]


@pytest.mark.parametrize("days", [40, pytest.param(-40, marks=pytest.mark.endure)])
async def test_ids_and_deadlines_survive_a_leader_with_a_wrong_clock(make_cluster, days):
    wrong = f"import time; time.time_ns = lambda real=time.time_ns: real() + {days} * 86_400 * 10**9"
    cluster = make_cluster(**steady(first="n2"))
    cluster.start()
    async with cluster.client() as client:
        await client.submit(credit("first"))
        await cluster.stop("n1")
        cluster.commands["n1"] = node_command(wrong)
        cluster.start("n1")
        leader = await cluster.ready()
        await cluster.caught_up(leader["applied_index"])
        await client.call("cluster.transfer_leader", {"target": "n1"}, endpoint=cluster.endpoints[leader["node_id"]])
        await cluster.ready(besides=["n2", "n3"])
        timed = credit("timed")._replace(not_before_ns=time.time_ns() + 10**8, deadline_ns=time.time_ns() + 600 * 10**9)
        assert (await client.submit(timed)).state == "succeeded"
        assert (await client.submit(credit("first"))).replayed
    await eventually_async(
        lambda: any(line["event"] == "clock_skew" and line["nodes"] == ["n1"] for line in cluster.log_lines("n1")),
        within_s=30,
        what="the skew alarm",
    )
