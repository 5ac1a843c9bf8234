"""Which changes in a watched database show that a cluster is at work there."""

import asyncio

import pytest

from fencepost.jepsen.embedded.simulator import simulate
from fencepost.outbox.sighting import READS, Sighting
from fencepost.runtime.drill.permits import Part
from fencepost.runtime.drill.watching import watch


@pytest.mark.parametrize(
    ("reads_at", "commands_at", "poll_s", "is_used"),
    [
        ([], [], 0.1, False),
        ([0.1], [], 0.1, False),
        ([0.1, 0.4], [], 0.1, False),
        ([0.1, 1.1], [], 0.1, True),
        ([2.9, 4.9], [], 0.1, True),
        ([9, 19], [], 10, True),
        ([], [2], 0.1, True),
    ],
)
def test_one_late_count_of_reads_is_no_user_but_one_command_is(reads_at, commands_at, poll_s, is_used):
    async def watched():
        time = asyncio.get_running_loop().time
        began = time()

        async def sight():
            commands, reads = (sum(each <= time() - began for each in times) for times in (commands_at, reads_at))
            return Sighting("database", progress=f"{commands}{READS}{reads}")

        return await watch(Part("source", "shop"), sight, poll_s)

    assert bool(simulate(watched()).user) == is_used
