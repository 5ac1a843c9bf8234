"""A program with a ``Log`` can be tested with ``fencepost.testing``."""

import asyncio
from dataclasses import dataclass

import pytest

from fencepost import Log, RecordsTruncated
from fencepost.testing import Cluster, simulate

from ...machines.disk.support import pass_time

pytestmark = pytest.mark.slow


@dataclass
class Paid:
    cents: int


async def pay_through_restarts():
    """Equal records without ids are all appended only if no start repeats the ids that an earlier one generated."""
    async with Cluster(machine=lambda path: Log(path, Paid)) as cluster, cluster.client() as client:
        following = client.log(Paid).follow(1)
        for offset in (1, 2, 3):
            assert await cluster.machines["n1"].append(Paid(5)) == offset
            assert (await anext(following)).offset == offset
            await cluster.restart()
        await client.log(Paid).append(Paid(7))
        await following.aclose()
        return await cluster.machines["n2"].read()


def test_log_runs_on_real_ports():
    assert [record.data.cents for record in asyncio.run(pay_through_restarts())] == [5, 5, 5, 7]


def test_log_runs_in_the_simulation_and_a_seed_repeats_its_times():
    records = simulate(pay_through_restarts(), seed=1)
    assert [record.data.cents for record in records] == [5, 5, 5, 7]
    assert simulate(pay_through_restarts(), seed=1) == records


def test_records_age_on_virtual_time():
    async def main():
        async with Cluster(1, machine=lambda path: Log(path, max_age=60)) as cluster:
            log = cluster.machines["n1"]
            await log.append(b"old")
            await pass_time(58)
            assert len(await log.read(1)) == 1
            await pass_time(4)
            with pytest.raises(RecordsTruncated):
                await log.read(1)

    simulate(main())
