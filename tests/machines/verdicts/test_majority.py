"""Two of three voters serve, although one of them needs a copy of the state and the third never returns."""

import asyncio
from contextlib import suppress
from dataclasses import replace

import pytest

from fencepost import ApplyContext, ProposalAbandoned, TransferRefused
from fencepost.machines.verdicts.decider import PATIENCE_TIMEOUTS

from ...waiting import eventually_async
from ..disk.support import pass_time, simulated
from . import support
from .support import Stores

pytestmark = pytest.mark.slow

SHORT_LOG = {"retained_entries": 0, "segment_bytes": 1 << 16}
PADDING = " " * 40_000
"""A restarted node finds its log compacted only by whole segments."""


def faulty(db, context: ApplyContext, item: str) -> int:
    return support.faulty(db, context, item) if item.strip() else 0


def corrected(db, context: ApplyContext, item: str) -> int:
    return support.add(db, item) if item.strip() else 0


def doubling(db, context: ApplyContext, item: str) -> int:
    return support.add(db, item, 2) if item == "x" else corrected(db, context, item)


def raft_of(fleet, name):
    return fleet.nodes[name]._started.server.raft


async def leave_n3_behind(fleet):
    await fleet.transfer_leadership("n1")
    node = fleet.nodes["n1"]
    await node.propose("tea")
    await pass_time(3)
    await fleet.stop("n3")
    for _ in range(6):
        await node.propose(PADDING)
    await pass_time(1)
    await asyncio.gather(*(each.snapshot() for each in fleet.nodes.values()))
    await pass_time(3)
    return node


async def crash(fleet, *names):
    """Nothing more is written to the logs, so their stored commit index stays behind."""
    for name in names:
        fleet.nodes[name]._started.server.loop.stop()
    await fleet.stop(*names, hand_over=False)


@pytest.mark.parametrize(("last", "release"), [("tea", faulty), ("Tea", faulty), ("Tea", corrected)])
@pytest.mark.parametrize("survivor", ["n1", "n2"])
@simulated
async def test_a_restarted_survivor_gives_a_copy_of_a_file_that_is_ahead_of_its_commit_index(survivor, last, release):
    async with Stores(faulty, faulty, faulty, **SHORT_LOG) as fleet:
        node = await leave_n3_behind(fleet)
        with suppress(ProposalAbandoned):
            await node.propose(last, id="last")
        await eventually_async(lambda: len({each.status.applied_index for each in fleet.nodes.values()}) == 1)
        await crash(fleet, "n1", "n2")
        fleet.programs = dict.fromkeys(fleet.names, fleet.release(release))
        await fleet.start(survivor, "n3")

        assert (await fleet.nodes["n3"].propose("tea", id="after")).result == 2 + (last == "tea")
        await fleet.start()
        assert await fleet.stocks() == {"tea": 2 + (last == "tea")}
        assert fleet.copies == {"n3": 1}
        assert list(await fleet.findings()) == ["abandoned"] * (last == "Tea")


@pytest.mark.parametrize("window", [2, 1000])
@simulated
async def test_a_copy_ends_before_an_entry_whose_abandonment_cannot_commit_without_it(window):
    async with Stores(faulty, faulty, faulty, **SHORT_LOG) as fleet:
        node, raft = await leave_n3_behind(fleet), raft_of(fleet, "n1")
        raft.options = replace(raft.options, window_entries=window)
        fleet.delay("n2", 100)
        calls = [asyncio.ensure_future(node.propose("Tea", id="raises"))]
        for number in range(10):
            await pass_time(0.01)
            calls.append(asyncio.ensure_future(node.propose("tea", id=f"behind-{number}")))
        await pass_time(0.01)
        await crash(fleet, "n2")
        await fleet.start("n3")

        failure, *results = await asyncio.gather(*calls, return_exceptions=True)
        assert isinstance(failure, ProposalAbandoned)
        assert [each.result for each in results] == list(range(2, 12))
        assert (await fleet.stocks(), fleet.copies) == ({"tea": 11}, {"n3": 1})


@simulated
async def test_a_leader_shows_no_result_alone_while_a_voter_with_the_log_can_still_vote():
    async with Stores(doubling, corrected, corrected, **SHORT_LOG) as fleet:
        node, raft = await leave_n3_behind(fleet), raft_of(fleet, "n1")
        patience_s = PATIENCE_TIMEOUTS * raft.options.election_timeout / 1e9
        fleet.delay("n2", 0.9 * patience_s)
        proposing = asyncio.ensure_future(node.propose("x", id="x"))
        await pass_time(0.01)
        await fleet.start("n3")
        await pass_time(0.8 * patience_s)
        assert raft.whole_wanted
        assert not proposing.done()
        await proposing


def hold_chunks(fleet, name):
    """The node's copies stay on their way. Returns the requests for chunks, and a function that sends them."""
    keeper, held = fleet.nodes[name]._started.server.snapshots, []
    keeper.read = held.append

    def go_on():
        del keeper.read
        keeper.read(held[-1])

    return held, go_on


@pytest.mark.parametrize("leader_is_lost", [True, False])
@simulated
async def test_what_the_leader_has_applied_for_a_copy_is_shown_only_once_it_is_recorded(leader_is_lost):
    async with Stores(doubling, corrected, corrected, **SHORT_LOG) as fleet:
        node = await leave_n3_behind(fleet)
        held, go_on = hold_chunks(fleet, "n1")
        fleet.delay("n2", 100)
        proposing = asyncio.ensure_future(node.propose("x", id="x", timeout_s=60))
        await pass_time(0.01)
        await crash(fleet, "n2")
        await fleet.start("n3")
        await eventually_async(lambda: held)
        reading = asyncio.ensure_future(node.read(support.stock, timeout_s=60))
        await pass_time(3)
        assert (proposing.done(), reading.done()) == (False, False)

        if leader_is_lost:
            await crash(fleet, "n1")
            await asyncio.gather(proposing, reading, return_exceptions=True)
            await fleet.start("n2")
            assert (await fleet.nodes["n3"].propose("x", id="x")).result == 1
        else:
            go_on()
            assert ((await proposing).result, await reading) == (2, {"tea": 1, "x": 2})


@simulated
async def test_a_voter_whose_copy_is_on_its_way_breaks_a_tie():
    async with Stores(corrected, corrected, corrected, **SHORT_LOG) as fleet:
        await leave_n3_behind(fleet)
        held, go_on = hold_chunks(fleet, "n1")
        await fleet.start("n3")
        await eventually_async(lambda: held)
        fleet.alter("n1", "UPDATE stock SET count = 7")
        proposing = asyncio.ensure_future(fleet.nodes["n2"].propose("tea", id="a"))
        await pass_time(0.2)
        go_on()
        assert (await proposing).result == 2
        await fleet.copied("n1")
        assert await fleet.findings() == {}


@simulated
async def test_a_damaged_leader_gives_no_copy_against_a_voter_that_has_applied_the_entry():
    async with Stores(*[corrected] * 5, **SHORT_LOG) as fleet:
        await leave_n3_behind(fleet)
        await fleet.transfer_leadership("n4")
        await pass_time(5)
        fleet.alter("n1", "UPDATE stock SET count = 7")
        fleet.delay("n1", 100)
        fleet.nodes["n4"]._started.server.verdicts.decider._spare_all_but(fleet.names)
        assert (await fleet.nodes["n4"].propose("tea", id="x")).result == 2
        await pass_time(0.005)
        await crash(fleet, "n4", "n5", "n1")
        raft_of(fleet, "n2").excluded = True  # It does not campaign.
        await fleet.start("n1", "n3")
        await eventually_async(lambda: fleet.nodes["n1"].status.role == "leader")
        raft_of(fleet, "n2").excluded = False

        await fleet.copied("n1")
        assert [(await each.propose("tea", id="x")).result for each in fleet.nodes.values()] == [2, 2, 2]
        assert await fleet.findings() == {}


async def n3_waits_for_ever(fleet):
    """n3 has the whole log but no state. No copy comes."""
    await fleet.transfer_leadership("n1")
    node = fleet.nodes["n1"]
    await node.propose("tea")
    await pass_time(1)
    await asyncio.gather(*(each.snapshot() for each in fleet.nodes.values()))
    node._started.server.snapshots.take = lambda label, whole: None
    await fleet.stop("n3")
    for path in fleet.folder.glob("n3.state*"):
        path.unlink()
    await fleet.start("n3")
    await pass_time(3)
    return node


@simulated
async def test_a_voter_that_lacks_its_state_is_not_offered_leadership():
    async with Stores(corrected, corrected, corrected) as fleet:
        node = await n3_waits_for_ever(fleet)
        term = node.status.term
        with pytest.raises(TransferRefused, match="n3 still waits for a copy"):
            await node.transfer_leadership("n3")
        assert node.status.term == term
        assert await node.transfer_leadership() == "n2"
        assert node.status.term == term + 1


@simulated
async def test_a_voter_that_is_behind_the_log_is_not_awaited():
    async with Stores(faulty, corrected, faulty, **SHORT_LOG) as fleet:
        node, loop = await leave_n3_behind(fleet), asyncio.get_running_loop()
        node._started.server.snapshots.take = lambda label, whole: None  # No copy comes.
        await fleet.start("n3")
        await pass_time(3)
        began = loop.time()
        # The two that have a state disagree, so only a third vote could make a majority.
        proposing = asyncio.ensure_future(fleet.nodes["n2"].propose("Tea", id="a"))
        await eventually_async(lambda: fleet.nodes["n2"].status.applied_index > node.status.applied_index)
        assert loop.time() - began < 2 * raft_of(fleet, "n1").options.election_timeout / 1e9  # Both verify their files.
        assert (await proposing).result == 1
