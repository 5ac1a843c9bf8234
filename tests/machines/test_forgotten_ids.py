"""Retries of proposals whose results are dropped, or whose ids are forgotten."""

import asyncio
import shutil

import pytest

from fencepost import OperationIdReused, OutcomeUnknown, ProposalRejected, ProposalRetention, ResultLost
from fencepost.testing import Cluster

from ..embedded.support import Add, Counters
from ..embedded.upgrades import cli
from ..floor import at_level
from .disk.support import accounts, pass_time, simulated
from .enqueuing.support import Cancel, Pay, Shop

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
async def test_own_retry_learns_that_it_was_applied_if_only_its_result_is_dropped():
    async with Cluster(3, machine=Counters, retention=FEW) as cluster:
        assert isinstance((await lose_an_answer(cluster, FEW.ids)).exception(), ResultLost)


@at_level(8)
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


@at_level(8)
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


@at_level(8)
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


async def fill(node):
    for each in "abcde":
        await node.propose(Add("a", 1), id=each)


@pytest.mark.parametrize("kind", [False, True, "leader"])
@simulated
async def test_ids_outlast_their_results_in_a_copy_and_a_restart(kind):
    class Counting(Shop):
        runs = 0

        def act(self, *arguments):
            self.runs += 1
            super().act(*arguments)

    async def check(node):
        await shop.endings()
        runs = shop.runs
        for number in range(0, 40, 3):
            with pytest.raises(ResultLost, match="applied before, but its result is no longer kept"):
                await node.propose(Pay("ann"), id=str(number))
        with pytest.raises(ProposalRejected, match="no longer kept"):
            await node.propose(Pay("ann", then="reject"), id="rejected")
        with pytest.raises(OperationIdReused):
            await node.propose(Pay("bob"), id="0")
        assert shop.runs == runs

    async with (shop := Counting(kind)).running(retention=FEW, retained_entries=1) as cluster:
        leader, absent = cluster.nodes[await cluster.leader()], await cluster.follower()
        await cluster.stop(absent)
        with pytest.raises(ProposalRejected):
            await leader.propose(Pay("ann", then="reject"), id="rejected")
        for number in range(50):
            await leader.propose(Pay("ann"), id=str(number))
        await shop.endings()
        await leader.snapshot()
        await pass_time(60)
        await cluster.start(absent)
        await shop.endings()
        assert cluster.nodes[absent]._machine.ids.dropped.volumes
        await check(cluster.nodes[absent])
        for node in cluster.nodes.values():
            await node.snapshot()
        await cluster.restart(*cluster.names)
        await check(cluster.nodes[await cluster.leader()])
        assert len(await shop.endings()) == len(shop.paid) == 50
        assert [len(node._machine.ids) for node in cluster.nodes.values()] == [51] * 3


@pytest.mark.parametrize(("kind", "is_online"), [(False, False), (False, True), ("leader", True)])
async def test_a_backup_has_the_ids_without_results(kind, is_online, tmp_path):
    async with (shop := Shop(kind)).running(1, retention=FEW) as cluster:
        for number in range(20):
            await shop.propose(Cancel("nothing"), id=str(number))
        await (cluster.nodes["n1"].backup(tmp_path / "backup") if is_online else cluster.nodes["n1"].snapshot())
        await cluster.stop("n1")
        if not is_online:
            await cli(cluster, "snapshot", "save", tmp_path / "backup", "--data-dir", cluster.folder / "n1")
        shutil.rmtree(cluster.folder)
        await cli(cluster, "snapshot", "restore", tmp_path / "backup", cluster.folder / "n1")
        await cluster.start()
        await shop.client.release_cluster()
        for number in range(17):
            with pytest.raises(ResultLost):
                await shop.propose(Cancel("nothing"), id=str(number))


@pytest.mark.parametrize("kind", [False, True])
@simulated
async def test_a_machine_that_is_rebuilt_keeps_the_ids_without_results(kind):
    async with (shop := Shop(kind)).running(1, retention=FEW, on_error="abandon") as cluster:
        for number in range(20):
            await shop.propose(Cancel("nothing"), id=str(number))
        node = cluster.nodes["n1"]
        await node.snapshot()
        before = node._machine.ids
        node._started.server.staging._rebuild()
        await pass_time(1)
        assert node._machine.ids is not before
        with pytest.raises(ResultLost):
            await shop.propose(Cancel("nothing"), id="0")


@at_level(8)
@simulated
async def test_rules_of_level_8_forget_an_id_with_its_result():
    async with Cluster(1, machine=Counters, retention=FEW) as cluster:
        await fill(node := cluster.nodes[await cluster.leader()])
        assert not (await node.propose(Add("a", 1), id="a")).replayed
        assert next(iter(node._machine.snapshot()))[3] == 3
