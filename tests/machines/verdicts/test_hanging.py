"""A follower whose machine hangs keeps a bounded number of the cluster's outcomes, and reads the rest from its log."""

import asyncio
from dataclasses import replace

import pytest

from fencepost.machines.verdicts import known

from ...waiting import eventually_async
from ..disk.support import pass_time, simulated
from .support import Stores, corrected

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("either_mode")]

KEPT_MAX = 4
WRITES = 40


@pytest.fixture(autouse=True)
def few_kept(monkeypatch):
    monkeypatch.setattr(known, "KEPT_MAX", KEPT_MAX)


async def write_while_n3_hangs(fleet, window, last="tea"):
    """Returns a function that lets the machine go on."""
    await fleet.transfer_leadership("n1")
    await fleet.nodes["n1"].propose("coffee")
    await pass_time(3)
    server = fleet.nodes["n3"]._started.server
    server.raft.options = replace(server.raft.options, window_entries=window)
    host, jobs = server.staging.host, []
    host._run = lambda *job, **named: jobs.append((job, named))
    for item in ["tea"] * (WRITES - 1) + [last]:
        await fleet.nodes["n1"].propose(item)
        await pass_time(0.3)  # Each outcome gets a record of its own.
    outcomes = server.verdicts.checker._known
    assert server.raft.commit_index > server.applier.last_applied + 2 * WRITES - 5
    assert len(outcomes._kept) + len(outcomes._early) <= KEPT_MAX

    def go_on():
        del host._run
        for job, named in jobs:
            host._run(*job, **named)

    return go_on


@pytest.mark.parametrize("window", [3, 1000])
@simulated
async def test_a_machine_that_has_hung_catches_up_without_a_copy(window):
    async with Stores(corrected, corrected, corrected) as fleet:
        (await write_while_n3_hangs(fleet, window))()
        await fleet.nodes["n1"].propose("tea")
        assert (await fleet.stocks(), fleet.copies) == ({"coffee": 1, "tea": WRITES + 1}, {})


@pytest.mark.parametrize("window", [3, 1000])
@simulated
async def test_outcomes_that_were_read_again_are_compared(window, caplog):
    async with Stores(corrected, corrected, corrected) as fleet:
        go_on = await write_while_n3_hangs(fleet, window, last="coffee")
        last_index = (await fleet.nodes["n1"].propose("tea")).index
        fleet.alter("n3", "UPDATE stock SET count = 7")
        go_on()
        file = fleet.nodes["n3"]._started.server.verdicts.checker._file
        await eventually_async(lambda: fleet.copies["n3"] or file.standing.differs_at)
        why = "the outcome of entry {} is not" if fleet.apply_on == "all" else "at entry {}, its SQL could not be"
        assert why.format(last_index - 2) in caplog.text
        await fleet.copied("n3")
        assert await fleet.stocks() == {"coffee": 2, "tea": WRITES}


@simulated
async def test_records_are_read_again_while_a_due_snapshot_holds_up_staging():
    """n3 has staged everything before the slow others, and then gets more records at once than it keeps."""
    async with Stores(corrected, corrected, corrected) as fleet:
        await fleet.transfer_leadership("n1")
        node = fleet.nodes["n1"]
        await node.propose("tea")
        await pass_time(3)
        for name in ("n1", "n2"):
            fleet.nodes[name]._started.server.staging.host.batch_ns = 0  # Each batch has one entry.
            fleet.delay(name, 0.12)
        calls = asyncio.gather(*(node.propose("tea") for _ in range(2 * KEPT_MAX + 2)))
        await pass_time(0.05)
        taking = asyncio.ensure_future(fleet.nodes["n3"].snapshot())
        await pass_time(0.01)
        fleet.partition(["n1", "n2"], ["n3"])
        await calls
        await pass_time(1)
        fleet.heal()
        await taking
        assert await fleet.stocks() == {"tea": 2 * KEPT_MAX + 3}
