"""Endings on which ``apply`` raises must not keep other proposals waiting."""

import pytest

from ..disk.support import simulated
from .support import Pay, Settled, Shop

BACKLOG = 40


@pytest.mark.slow
@simulated
async def test_a_proposal_does_not_wait_for_a_backlog_of_endings_that_are_abandoned():
    shop, failed, is_faulty = Shop(on_disk=True), set(), True
    act = shop.act

    def failing(context, change, note):
        if isinstance(change, Settled) and change.ending.request.to == "eve" and is_faulty:
            failed.add(context.index)
            raise KeyError("eve")
        act(context, change, note)

    async def release(change):
        """Returns the most endings that were abandoned while one proposal waited."""
        await shop.client.pause("state-machine")
        await (await shop.propose(change)).commands[-1].result()
        await shop.client.resume("state-machine")
        most, wanted = 0, len(failed) + change.times
        while (before := len(failed)) < wanted:
            await shop.propose(Pay("ann", times=0))
            most = max(most, len(failed) - before)
        return most

    shop.act = failing
    async with shop.running(1):
        await shop.propose(Pay("ann", times=BACKLOG))  # The slow start of the resource ends.
        await shop.endings()
        await release(Pay("eve"))
        assert await release(Pay("eve", times=BACKLOG)) <= 4
        is_faulty = False
        assert len({name for name, *_ in await shop.endings()}) == len(await shop.endings()) == 2 * BACKLOG + 1
