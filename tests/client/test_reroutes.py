"""A client counts each change of leader once, and measures only the time that it waited."""

import asyncio
import time

import pytest

from fencepost.client.api import Client
from fencepost.client.reroutes import Reroutes

from ..transport.world import DEADLINE_S, FakeNode, Ledger, command, done, follow

S = 1_000_000_000


@pytest.mark.requirement(105)
def test_reroute_time_runs_from_the_old_leaders_last_answer_to_the_new_leaders_first() -> None:
    found = Reroutes()
    found.answered("n1", 0, 1 * S)
    found.answered("n1", 1 * S, 5 * S)
    assert (found.count, found.longest_s) == (0, 0.0), "whoever is slow is not another node"
    found.answered("n2", 4 * S, 7 * S)
    assert (found.count, found.last_s, found.longest_s) == (1, 2.0, 2.0)
    found.answered("n2", 7 * S, 20 * S)
    # The client was idle in between, so the time counts from its next request.
    found.answered("n1", 30 * S, 31 * S)
    assert (found.count, found.last_s, found.longest_s) == (2, 1.0, 2.0)


@pytest.mark.requirement(84)
async def test_redirect_counts_as_one_reroute() -> None:
    ledger = Ledger()
    async with (
        FakeNode("n1", ledger=ledger) as old,
        FakeNode("n2", ledger=ledger, script=follow) as new,
        Client([old.address, new.address], timeout_s=DEADLINE_S, sweep_s=0.1) as client,
    ):
        await client.submit(command("a"))
        await client.submit(command("b"))
        assert client.reroutes.count == 0
        old.script, new.script = follow, done
        old.hint = new.address
        started = time.monotonic()
        await asyncio.gather(*(client.submit(command(f"c{number}")) for number in range(5)))
        assert client.reroutes.count == 1
        assert 0 < client.reroutes.longest_s <= time.monotonic() - started
