"""The timeouts of proposals and reads are exact, although they share a timer. All time here is virtual."""

import asyncio

import pytest

from fencepost import NoLeader, OutcomeUnknown
from fencepost.server.calls.deadlines import ENDED_MAX, Deadlines
from fencepost.testing import Cluster, simulate

from .support import Add, Counters


def test_each_call_times_out_at_its_own_deadline():
    async def took_s(call, error):
        began = asyncio.get_running_loop().time()
        with pytest.raises(error):
            await call
        return asyncio.get_running_loop().time() - began

    async def main():
        async with Cluster(2, machine=Counters) as cluster:
            node = cluster.nodes[await cluster.leader()]
            await cluster.stop(await cluster.follower())
            short, long = [0.03, 0.01, 0.02, 0.02], [0.03, 7.77, 0.01]
            proposals = [took_s(node.propose(Add("a", 1), timeout_s=each), OutcomeUnknown) for each in short]
            reads = [took_s(node.read(lambda: None, timeout_s=each), NoLeader) for each in long]
            assert await asyncio.gather(*proposals, *reads) == pytest.approx(short + long, abs=0.001)

    simulate(main())


def test_ended_calls_do_not_pile_up_behind_a_slow_one():
    async def main():
        loop = asyncio.get_running_loop()
        deadlines, slow = Deadlines(loop), loop.create_future()
        deadlines.add(slow, loop.time() + 5)
        for _ in range(3 * ENDED_MAX):
            deadlines.remove(deadlines.add(loop.create_future(), loop.time() + 1))
        assert len(deadlines._heap) <= ENDED_MAX + 3
        with pytest.raises(TimeoutError):
            await slow

    simulate(main())
