"""Which nodes apply at once, and which collect their entries first."""

import asyncio
from contextlib import asynccontextmanager

import pytest

from fencepost.base.units import SECOND
from fencepost.raft.node.apply.digests import POINT_ENTRIES
from fencepost.raft.node.apply.lazy import BUSY_ENTRIES, LAZY_NS, READER_NS

from ..disk.support import pass_time, simulated
from .support import Stores, corrected, stock

pytestmark = pytest.mark.slow
LAZY_S = LAZY_NS / SECOND
NOTICE_S = 0.015
"""By this time, every follower has heard of a commit."""


def now():
    return asyncio.get_running_loop().time()


async def burst(node, size=BUSY_ENTRIES):
    return (await asyncio.gather(*(node.propose("tea") for _ in range(size))))[-1].index


def behind(fleet, index):
    return [name for name, node in fleet.nodes.items() if node.status.applied_index < index]


@asynccontextmanager
async def busy():
    """Gives the leader, and the names of the follower that it needs and of the spare one."""
    async with Stores(*[corrected] * 3) as fleet:
        await fleet.transfer_leadership("n1")
        leader = fleet.nodes["n1"]
        await leader.propose("tea")
        await pass_time(3)
        await burst(leader)
        await pass_time(2 * LAZY_S)
        [spare] = [name for name, node in fleet.nodes.items() if node._started.server.loop.lazy.is_spare]
        yield fleet, leader, "n3" if spare == "n2" else "n2", spare


@simulated
async def test_only_the_spare_follower_collects_entries_and_it_says_how_old_its_state_is():
    async with busy() as (fleet, leader, _, spare):
        node, ended, longest = fleet.nodes[spare], [], 0
        for _ in range(30):
            began, index = now(), await burst(leader)
            assert now() - began < NOTICE_S
            ended.append((index, now()))
            await pass_time(0.005)
            assert behind(fleet, index) in ([], [spare])
            missing_s = next((now() - at for index, at in ended if index > node.status.applied_index), 0)
            assert missing_s <= node.status.age_s < 2 * LAZY_S
            assert node.status.ready
            longest = max(longest, missing_s)
        assert LAZY_S / 2 < longest < LAZY_S + NOTICE_S
        await pass_time(LAZY_S + NOTICE_S)
        assert behind(fleet, index) == []


@simulated
async def test_a_light_load_is_not_collected():
    async with busy() as (fleet, leader, _, _):
        index = await burst(leader, BUSY_ENTRIES - 2)
        await pass_time(NOTICE_S)
        assert behind(fleet, index) == []


@pytest.mark.parametrize("consistency", ["linearizable", "stale"])
@simulated
async def test_a_read_ends_the_collecting_for_a_while(consistency):
    async with busy() as (fleet, leader, _, spare):
        index = await burst(leader)
        await pass_time(NOTICE_S)
        assert behind(fleet, index) == [spare]
        await fleet.nodes[spare].read(stock, consistency=consistency)
        await pass_time(0.005)
        assert behind(fleet, index) == []
        await pass_time(READER_NS / SECOND / 2)
        index = await burst(leader)
        await pass_time(NOTICE_S)
        assert spare not in behind(fleet, index)


@simulated
async def test_a_subscriber_gets_its_entries_at_once_however_long_it_has_waited():
    async with busy() as (fleet, leader, _, spare):
        entries = fleet.nodes[spare].entries(leader.status.commit_index + 1)
        waiting = asyncio.ensure_future(anext(entries))
        await pass_time(3 * READER_NS / SECOND)
        await burst(leader)
        await pass_time(NOTICE_S)
        assert waiting.result().command == "tea"
        await entries.aclose()


@simulated
async def test_a_follower_that_is_read_hears_of_commits_at_once_although_it_is_too_slow_to_count():
    async with busy() as (fleet, leader, _, spare):
        fleet.delay(spare, 0.001)
        await fleet.nodes[spare].read(stock)
        await pass_time(0.3)
        for _ in range(2):
            index = await burst(leader)
            await pass_time(0.004)
        assert behind(fleet, index) == []


@simulated
async def test_the_loss_of_the_needed_follower_delays_one_batch():
    async with busy() as (fleet, leader, needed, _):
        await fleet.stop(needed)
        took = []
        for _ in range(4):
            began = now()
            await burst(leader)
            took.append(now() - began)
        assert LAZY_S < took[0] < LAZY_S + 2 * NOTICE_S
        assert max(took[1:]) < NOTICE_S


@simulated
async def test_a_spare_follower_that_differs_gives_way():
    async with busy() as (fleet, leader, _, spare):
        fleet.alter(spare, "UPDATE stock SET count = 0")
        await burst(leader)
        await fleet.copied(spare)
        assert await fleet.stocks() == {"tea": 1 + 2 * BUSY_ENTRIES}


@simulated
async def test_a_leader_with_entries_to_apply_has_a_recent_age():
    async with busy() as (fleet, leader, _, _):
        fleet.delay("n1", 0.02)
        proposing = asyncio.ensure_future(leader.propose("tea"))
        await pass_time(0.015)
        assert leader.status.applied_index < leader.status.commit_index
        assert 0 < leader.status.age_s < 0.2
        await proposing


@asynccontextmanager
async def before_digest():
    async with busy() as (fleet, leader, _, _):
        await burst(leader, POINT_ENTRIES - 30 - leader.status.commit_index)
        await pass_time(1)
        for name in fleet.names:
            fleet.delay(name, 0.001)
        assert POINT_ENTRIES - 50 < leader.status.commit_index < POINT_ENTRIES - 10
        yield leader


@simulated
async def test_a_backup_within_a_cut_batch_does_not_hold_up_the_votes():
    async with before_digest() as leader:
        server, began, proposing = leader._started.server, now(), asyncio.ensure_future(burst(leader, 60))
        while not server.staging.busy:
            await pass_time(0.0001)
        server.loop.executor.backlog.when_at_rest(lambda: None)
        await proposing
        assert now() - began < NOTICE_S


@simulated
async def test_a_digest_within_a_batch_does_not_part_its_callers():
    async def answered_at(node):
        await node.propose("tea")
        return now()

    async with before_digest() as leader:
        assert len(set(await asyncio.gather(*(answered_at(leader) for _ in range(60))))) == 1
