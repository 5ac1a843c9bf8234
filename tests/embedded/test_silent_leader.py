"""Callers on a follower of a silent leader. The nodes are real, and time is simulated."""

import asyncio

import pytest

from fencepost import OutcomeUnknown, ProposalRetention
from fencepost.base.operation_ids import new_operation_id
from fencepost.testing import Cluster, simulate

from ..machines.disk.support import pass_time
from .support import Add, Counters

pytestmark = pytest.mark.slow


def now():
    return asyncio.get_running_loop().time()


def silence(cluster, name):
    """Hold back what the node sends and receives on its open connections. Returns the function that ends this."""
    ends = [end for end in cluster._network._ends if name in end.route]
    held = []
    for end in ends:
        end.data_received = lambda data, end=end: held.append((end, data))

    def resume():
        for end in ends:
            del end.data_received
        for end, data in held:
            end.data_received(data)

    return resume


async def leader_and_caller(cluster):
    leader, caller = await cluster.leader(), cluster.nodes[await cluster.follower()]
    await caller.propose(Add("a", 1))
    await pass_time(0.5)
    return leader, caller


@pytest.mark.parametrize("timeout_s", [0.4, 1.0, 1.4])
@pytest.mark.parametrize("seed", range(3))
def test_request_with_an_id_moves_to_the_successor_at_once_and_is_applied_once(timeout_s, seed):
    async def run():
        async with Cluster(3, machine=Counters, election_timeout_s=timeout_s) as cluster:
            leader, caller = await leader_and_caller(cluster)
            resume, began = silence(cluster, leader), now()
            await caller.propose(Add("a", 1), id="moved")
            assert now() - began < timeout_s + 0.08
            resume()
            await pass_time(2)
            assert [machine.values for machine in cluster.machines.values()] == [{"a": 2}] * 3

    simulate(run(), seed=seed)


@pytest.mark.parametrize("timeout_s", [0.4, 2.0], ids=["replaced", "slow"])
def test_proposal_without_an_id_gets_its_answer_from_a_leader_that_was_briefly_silent(timeout_s):
    async def run():
        async with Cluster(3, machine=Counters, election_timeout_s=timeout_s) as cluster:
            leader, caller = await leader_and_caller(cluster)
            asyncio.get_running_loop().call_later(0.9, silence(cluster, leader))
            await caller.propose(Add("a", 1))
            await pass_time(2)
            assert [machine.values for machine in cluster.machines.values()] == [{"a": 2}] * 3

    simulate(run())


def test_proposal_without_an_id_is_not_resent_and_does_not_hold_up_the_next():
    async def run():
        async with Cluster(3, machine=Counters, election_timeout_s=0.4) as cluster:
            leader, caller = await leader_and_caller(cluster)
            resume = silence(cluster, leader)
            caught = asyncio.create_task(caller.propose(Add("caught", 1)))
            await pass_time(0.5)
            await caller.propose(Add("a", 1), timeout_s=0.05)
            with pytest.raises(OutcomeUnknown):
                await caught
            assert cluster.machines[await cluster.leader()].values == {"a": 2}
            resume()

    simulate(run())


def test_a_successors_refusal_does_not_hide_the_unknown_outcome_of_the_first_try():
    async def run():
        async with Cluster(
            3, machine=Counters, election_timeout_s=0.4, retention=ProposalRetention(seconds=1)
        ) as cluster:
            leader, caller = await leader_and_caller(cluster)
            old, *newer = (new_operation_id(10**18 + second * 10**9) for second in range(3))
            for each in newer:
                await pass_time(2)
                await caller.propose(Add("a", 1), id=each)
            resume = silence(cluster, leader)
            with pytest.raises(OutcomeUnknown) as raised:
                await caller.propose(Add("a", 1), id=old)
            assert raised.value.__cause__.code == "OPERATION_ID_EXPIRED"
            resume()

    simulate(run())
