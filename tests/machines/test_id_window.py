"""Proposals whose ids are forgotten before their timeout has passed."""

import asyncio
import math

import pytest
from structlog.testing import capture_logs

from fencepost import OutcomeUnknown, ProposalRetention
from fencepost.base.operation_ids import new_operation_id
from fencepost.base.units import SECOND
from fencepost.machines.id_window import TIMEOUT_MAX_S
from fencepost.server.http.metrics import scrape
from fencepost.testing import Cluster

from ..cli.running import run
from ..embedded.support import Add, Counters, counting
from .disk.support import accounts, pass_time, simulated

pytestmark = pytest.mark.slow

FEW = ProposalRetention(ids=3)


async def lose_an_answer(cluster, others):
    """Cut a follower off once the leader has applied its proposal, and let its retry through after ``others``."""
    leader, caller = await cluster.leader(), await cluster.follower()
    for number in range(5):
        await cluster.nodes[caller].propose(Add("other", 1), id=f"before-{number}")
    await pass_time(0.5)
    values = cluster.machines[leader].values

    class Cutting(dict):
        def __setitem__(self, name, value):
            if name == "once" and name not in self:
                cluster.partition(caller)
            super().__setitem__(name, value)

    cluster.machines[leader].values = Cutting(values)
    call = asyncio.create_task(cluster.nodes[caller].propose(Add("once", 1), id="once"))
    await pass_time(1)
    assert not call.done()
    for number in range(others):
        await cluster.nodes[leader].propose(Add("other", 1), id=f"after-{number}")
    cluster.heal()
    await asyncio.wait([call])
    await pass_time(2)
    assert [machine.values["once"] for machine in cluster.machines.values()] == [1] * 3
    return call


@simulated
async def test_own_retry_leaves_the_outcome_unknown_if_the_id_is_forgotten():
    async with Cluster(3, machine=Counters, retention=FEW) as cluster:
        error = (await lose_an_answer(cluster, FEW.ids)).exception()
        assert isinstance(error, OutcomeUnknown)
        assert "its id may have been forgotten" in error.next_step


@simulated
async def test_own_retry_gets_the_first_result_while_the_id_is_remembered():
    async with Cluster(3, machine=Counters, retention=FEW) as cluster:
        assert (await lose_an_answer(cluster, FEW.ids - 1)).result().replayed


@simulated
async def test_own_retry_is_applied_if_the_first_try_was_lost_and_only_older_ids_are_forgotten():
    async with Cluster(3, machine=Counters, retention=FEW) as cluster:
        old = await cluster.leader()
        await fill(cluster.nodes[old])
        cluster.partition(old)
        call = asyncio.create_task(cluster.nodes[old].propose(Add("once", 1), id="once"))
        await pass_time(5)
        assert not call.done()
        cluster.heal()
        assert ((await call).result, (await call).replayed) == (1, False)


@simulated
async def test_own_retry_is_applied_if_the_ids_of_an_idle_cluster_expire_meanwhile():
    async with accounts(3, retention=ProposalRetention(seconds=3)) as cluster:
        old = await cluster.leader()
        await cluster.nodes[old].propose(1, id="before the pause")
        await pass_time(4)
        cluster.partition(old)
        call = asyncio.create_task(cluster.nodes[old].propose(10, id="once"))
        await pass_time(3)
        leader, restarted = sorted({*cluster.names} - {old}, key=lambda name: cluster.nodes[name].status.role)[::-1]
        await cluster.nodes[leader].propose(100, id="after the pause")
        await pass_time(0.5)
        await cluster.nodes[restarted].snapshot()
        await cluster.restart(restarted)
        cluster.heal()
        assert ((await call).result, (await call).replayed) == (111, False)
        assert [await node.read(int) for node in cluster.nodes.values()] == [111] * 3


@simulated
async def test_a_machine_on_disk_refuses_a_retry_whose_id_is_forgotten_also_in_a_replay():
    async with accounts(3, retention=FEW) as cluster:
        leader, caller = await cluster.leader(), await cluster.follower()
        await cluster.nodes[caller].propose(1, id="first")
        await pass_time(0.5)
        hooks = cluster.files[leader].hooks
        hooks["apply"] = lambda: (hooks.clear(), cluster.partition(caller))
        call = asyncio.create_task(cluster.nodes[caller].propose(100, id="once"))
        await pass_time(1)
        for number in range(FEW.ids):
            await cluster.nodes[leader].propose(1, id=str(number))
        await cluster.nodes[leader].snapshot()
        cluster.heal()
        with pytest.raises(OutcomeUnknown, match="its id may have been forgotten"):
            await call
        await cluster.nodes[leader].propose(1, id="last")
        await cluster.restart(*cluster.names)
        for node in cluster.nodes.values():
            assert await node.read(int) == 105
            assert node._started.server.staging.applier.ids.find("once") is None


async def fill(node, ids="abcde", pause_s=0.0, **options):
    for each in ids:
        await node.propose(Add("a", 1), id=each, **options)
        if pause_s:
            await pass_time(pause_s)


def findings(node):
    return [(each.name, each.cause, each.severity) for each in node._started.server.health.findings()]


@simulated
async def test_leader_reports_a_followers_short_window_until_it_has_grown():
    async with Cluster(3, machine=Counters, retention=FEW) as cluster:
        leader, caller = cluster.nodes[await cluster.leader()], await cluster.follower()
        assert b"\nfencepost_machine_id_window_seconds " not in scrape(leader._started.server)[0]
        with capture_logs() as logs:
            await fill(cluster.nodes[caller], timeout_s=10)
            await pass_time(2)
        assert findings(leader) == [(caller, "short-retention", "attention")]
        [logged] = [each for each in logs if each["event"] == "needs_attention"]
        assert logged["error"].endswith("but proposals have a timeout of 10s")
        assert b"\nfencepost_machine_id_window_seconds 2." in scrape(leader._started.server)[0]
        await fill(cluster.nodes[caller], "fghij", pause_s=3.5, timeout_s=10)
        assert findings(leader) == []


@pytest.mark.parametrize(
    ("kind", "timeout_s", "pause_s", "is_reported"),
    [
        ("text", 5, 1, True),
        ("text", 2, 1, False),
        ("none", 5, 1, False),
        ("uuid", 5, 1, False),
        ("uuid of a fast clock", 5, 1, True),
    ],
)
@simulated
async def test_only_ids_that_a_retry_would_repeat_are_reported(kind, timeout_s, pause_s, is_reported):
    async with Cluster(1, machine=Counters, retention=FEW) as cluster:
        node = cluster.nodes[await cluster.leader()]
        for number in range(5):
            now_ns = node._started.server.clock.time_ns() + 90 * SECOND * ("fast" in kind)
            name = {"text": str(number), "none": None}.get(kind, new_operation_id(now_ns))
            await pass_time(pause_s)
            await node.propose(Add("a", 1), id=name, timeout_s=timeout_s)
        assert bool(findings(node)) is is_reported


@simulated
async def test_an_endless_timeout_counts_as_the_limit():
    async with Cluster(1, machine=Counters, retention=FEW) as cluster:
        node = cluster.nodes[await cluster.leader()]
        await fill(node, timeout_s=math.inf)
        assert TIMEOUT_MAX_S == 3600
        assert node._started.server.id_window.shortfall().endswith("a timeout of 1h")


@simulated
async def test_a_rolling_restart_with_more_ids_ends_the_finding_under_the_same_load():
    async with Cluster(3, machine=Counters, election_timeout_s=1, retention=FEW) as cluster:
        for names, is_reported in (("abcdefgh", True), ("ijklmnop", False)):
            node = cluster.nodes[await cluster.leader()]
            await fill(node, names, pause_s=0.5, timeout_s=3)
            assert bool(findings(node)) is is_reported
            assert (await node.propose(Add("a", 1), id=names[3], timeout_s=3)).replayed is not is_reported
            cluster._options["retention"] = ProposalRetention(ids=7)
            for name in cluster.names:
                await cluster.restart(name)


async def test_only_the_strict_check_fails(tmp_path):
    async with counting(tmp_path, retention=FEW) as cluster:
        await fill(cluster.nodes[await cluster.leader()], timeout_s=60)
        for line, code in (("check health", 0), ("check health --strict", 8), ("status", 0)):
            result = await asyncio.to_thread(run, *line.split(), FENCEPOST_ENDPOINTS=cluster.endpoints[0])
            assert (result.exit_code, "retried on n1 could be applied twice" in result.output) == (code, True)
            assert line == "status" or "ProposalRetention" in result.output
