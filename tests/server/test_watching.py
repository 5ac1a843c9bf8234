"""Which changes in a watched database show that a cluster is at work there."""

import asyncio

import pytest

from fencepost.cli.commands.cluster.drill import ALLOW_TIMEOUT_S
from fencepost.outbox.sighting import READS, Sighting
from fencepost.server.drill.permits import Part
from fencepost.server.drill.watching import watch
from fencepost.testing.embedded.simulator import simulate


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


@pytest.mark.parametrize(("poll_s", "timeout_s"), [(0.1, ALLOW_TIMEOUT_S), (10, ALLOW_TIMEOUT_S), (3600, 60)])
def test_longest_watch_fits_into_the_released_timeout_or_into_the_advised_one(poll_s, timeout_s):
    async def duration():
        time = asyncio.get_running_loop().time
        began = time()

        async def sight():  # The only read is counted at the last moment.
            return Sighting("database", progress=f"{READS}{time() - began >= 3 + min(poll_s, 20)}")

        assert not (await watch(Part("source", "shop"), sight, poll_s)).user
        return time() - began

    assert ALLOW_TIMEOUT_S == 30
    assert 2 * (3 + min(poll_s, 20)) <= simulate(duration()) < timeout_s
