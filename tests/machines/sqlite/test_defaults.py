"""The shorter log of a node with a machine on disk."""

import pytest

from fencepost.testing import Cluster, simulate

from ...embedded.support import Counters
from .support import make


@pytest.mark.parametrize(("machine", "mebibytes"), [(make, 16), (Counters, 64)])
def test_only_the_defaults_of_a_machine_on_disk_are_lowered(machine, mebibytes):
    async def main():
        async with Cluster(1, machine=machine, snapshot_entries=500_000) as cluster:
            options = cluster.nodes["n1"]._running.server.raft.options
            assert (options.snapshot_entries, options.snapshot_bytes) == (500_000, mebibytes << 20)

    simulate(main())
