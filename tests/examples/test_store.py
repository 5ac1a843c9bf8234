"""examples/store: one of several competing swaps wins, and the table outlives its processes."""

import asyncio

import pytest

from fencepost import ProposalRejected
from fencepost.testing import Cluster, check_state_machine, simulate
from tests.project.tree import ROOT

from .programs import Processes, copied, module


@pytest.mark.slow
def test_one_of_three_competing_swaps_wins():
    store = module(ROOT / "examples" / "store" / "store.py")
    swaps = [store.Swap("a", None, "1"), store.Swap("a", None, "2"), store.Swap("a", "1", "3")]
    check_state_machine(store.machine, swaps, other_processes=False)

    async def main():
        async with Cluster(3, machine=store.machine) as cluster:
            tries = (node.propose(store.Swap("a", None, name)) for name, node in cluster.nodes.items())
            ends = dict(zip(cluster.nodes, await asyncio.gather(*tries, return_exceptions=True), strict=True))
            [winner] = [name for name, end in ends.items() if not isinstance(end, ProposalRejected)]
            for node in cluster.nodes.values():
                assert await node.read(lambda db: store.get(db, "a")) == winner

    simulate(main())


@pytest.mark.endure
def test_each_run_is_counted_once(tmp_path):
    with Processes(copied("store", tmp_path)) as processes:
        assert [processes.run("run.py") for _ in range(2)] == ["rejected: runs is '1'\n", "rejected: runs is '2'\n"]
