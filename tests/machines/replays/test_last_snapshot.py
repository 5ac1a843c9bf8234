"""With ``snapshot_at_stop``, a machine in memory starts from the snapshot of its planned stop."""

import asyncio
from contextlib import suppress
from functools import partial
from itertools import repeat

import pytest
from structlog.testing import capture_logs

from fencepost import FencepostError, Node, ProposalRejected

from ..disk.support import pass_time, simulated
from . import support
from .support import Dearer, Shop

pytestmark = pytest.mark.slow
Shops = partial(support.Shops, snapshot_at_stop=True)


@pytest.mark.parametrize("on_error", ["stop", "abandon"])
@pytest.mark.parametrize("nodes", [1, 3])
@simulated
async def test_a_release_keeps_the_earlier_results(nodes, on_error):
    async with Shops(*[Shop] * nodes, on_error=on_error) as fleet:
        await fleet.order("tea", "tea")
        await fleet.deploy(Dearer, *fleet.names)
        await fleet.order("tea")
        for name in fleet.names:
            assert await fleet.lines(name) == [2, 2, 3]
        assert await fleet.findings() == {}


@simulated
async def test_a_follower_first_applies_what_the_leader_has_answered():
    async with Shops(Shop, Shop, Shop) as fleet:
        follower = await fleet.follower()
        await fleet.order("tea", "tea")
        await fleet.deploy(Dearer, follower)
        assert await fleet.lines(follower) == [2, 2]


@pytest.mark.parametrize("on_error", ["stop", "abandon"])
@simulated
async def test_a_node_under_load_takes_it_between_two_batches(on_error):
    async def keep_ordering(node):
        with suppress(FencepostError):
            while True:
                await node.propose("tea")

    async with Shops(Shop, Shop, Shop, on_error=on_error) as fleet:
        leader, follower = await fleet.leader(), await fleet.follower()
        callers = [asyncio.create_task(keep_ordering(fleet.nodes[leader])) for _ in range(8)]
        for _ in range(3):
            await pass_time(0.2)
            applied = fleet.nodes[follower].status.applied_index
            await fleet.restart(follower)
            assert fleet.snapshot_index(follower) >= applied
            await fleet.lines(follower)
        for each in callers:
            each.cancel()
        await pass_time(1)
        assert await fleet.lines(follower) == await fleet.lines(leader)


@pytest.mark.parametrize(
    ("config", "order"),
    [("entries = 20\nretained = 5", "tea"), ('retained_payload = "4KiB"', "tea" * 100)],
    ids=["entries", "bytes"],
)
async def test_the_log_of_a_node_that_restarts_often_is_still_compacted(config, order):
    timing = '[raft]\nheartbeat = "10ms"\nelection_timeout = "100ms"'
    async with Shops(Shop, config=f"{timing}\n[snapshots]\n{config}") as fleet:
        for _ in range(5):
            await fleet.order(*[order] * 8)
            await fleet.restart("n1")
        assert len(await fleet.lines("n1")) == 40
        log = fleet.nodes["n1"]._started.server.raft.log
        assert log.last_index - log.previous_index < 30


@simulated
async def test_without_a_new_proposal_there_is_no_new_snapshot():
    async with Shops(Shop) as fleet:
        await fleet.leader()
        await fleet.restart("n1")
        assert fleet.snapshot_index() == 0
        await fleet.order("tea")
        await fleet.restart("n1")
        index = fleet.snapshot_index()
        await fleet.lines("n1")
        await fleet.restart("n1")
        assert fleet.snapshot_index() == index > 0


@simulated
async def test_a_state_that_has_returned_to_the_initial_one_is_kept_too():
    async with Shops(Shop) as fleet:
        with pytest.raises(ProposalRejected):
            await fleet.order("refused")
        await fleet.restart("n1")
        assert (await fleet.lines("n1"), fleet.machines["n1"].calls) == ([], 0)


@simulated
async def test_a_release_whose_version_is_held_can_be_rolled_back():
    methods = {"machine_version": 2, "snapshot": lambda self: [b"a new format"]}
    async with Shops(Shop, hold_version=True) as fleet:
        await fleet.order("tea")
        await fleet.deploy(type("Next", (Shop,), methods), "n1")
        await fleet.order("tea")
        await fleet.deploy(Shop, "n1")
        assert await fleet.lines("n1") == [2, 2]


@pytest.mark.parametrize("snapshot", [lambda self: [b"%d" % (1 // (not self.lines))], lambda self: map(bytes, "x")])
@simulated
async def test_after_a_snapshot_that_fails_the_log_is_replayed(snapshot):
    async with Shops(type("Failing", (Shop,), {"snapshot": snapshot})) as fleet:
        await fleet.order("tea")
        with capture_logs() as logs:
            await fleet.restart("n1")
        assert "last_snapshot_not_taken" in [each["event"] for each in logs]
        assert (await fleet.lines("n1"), fleet.snapshot_index()) == ([2], 0)


@pytest.mark.parametrize("option", [True, False])
async def test_a_snapshot_without_an_end_does_not_hold_up_the_stop(monkeypatch, option):
    monkeypatch.setattr("fencepost.embedded.last_snapshot.WRITE_S", 0.3)

    class Endless(Shop):
        def snapshot(self):
            return repeat(b".") if self.lines else super().snapshot()

    async with Shops(Endless, snapshot_at_stop=option) as fleet:
        await fleet.order("tea")
        with capture_logs() as logs:
            await fleet.deploy(Shop, "n1")
        assert "last_snapshot_not_taken" in [each["event"] for each in logs]
        assert await fleet.lines("n1") == [2]


async def test_a_machine_that_is_used_again_begins_with_the_snapshot(tmp_path):
    settings, shop = Shops(Shop, folder=tmp_path).settings_of("n1"), Shop()
    for count in (1, 2, 3):
        async with Node(settings, shop, snapshot_at_stop=True) as node:
            await node.propose("tea")
        assert (shop.lines, shop.calls) == ([2] * count, count)
