"""A machine in memory takes a snapshot at a planned stop, and a program loses nothing by that."""

from __future__ import annotations

import asyncio
import threading
from contextlib import aclosing, suppress

import pytest
from structlog.testing import capture_logs

from fencepost import FencepostError, Node, ProposalAbandoned, ProposalRejected, ProposalRetention

from ..disk.support import pass_time, simulated
from .support import Dearer, Shop, Shops

pytestmark = pytest.mark.slow


async def indexes(node, last):
    found = []
    async with aclosing(node.entries(1)) as entries:
        async for entry in entries:
            found.append(entry.index)
            if entry.index == last:
                break
    return found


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
        while True:
            with suppress(FencepostError):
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


@simulated
async def test_a_subscriber_still_gets_every_entry_although_ids_have_expired():
    class Failing(Shop):
        def apply(self, context, order: str) -> int:
            return 1 // 0 if order == "bad" else super().apply(context, order)

    async with Shops(Failing, retained_entries=1, retention=ProposalRetention(ids=2), on_error="abandon") as fleet:
        applied = []
        for run in range(3):
            for number in range(4):
                for _ in range(2):
                    answer = await fleet.nodes["n1"].propose("tea", id=f"order-{run}-{number}")
                applied.append(answer.index)
            with pytest.raises(ProposalRejected):
                await fleet.order("refused")
            await fleet.restart("n1")
            assert fleet.snapshot_index() > applied[-1]
            assert await indexes(fleet.nodes["n1"], applied[-1]) == applied
        with pytest.raises(ProposalAbandoned):  # The state is rebuilt from the snapshot.
            await fleet.order("bad")
        assert await indexes(fleet.nodes["n1"], applied[-1]) == applied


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


def unfinished(self, *arguments):
    raise NotImplementedError


@pytest.mark.parametrize(
    ("methods", "settings"),
    [
        ({}, {"snapshot_entries": 0}),
        ({"snapshot": lambda self: []}, {}),
        ({"snapshot": lambda self: [b"[]"]}, {}),
        ({"snapshot": unfinished}, {}),
        ({"snapshot": lambda self: [b"%d" % (1 // (not self.lines))]}, {}),
        ({"restore": lambda self, chunks: None}, {}),
        ({"restore": unfinished}, {}),
        ({"restore": None}, {}),
    ],
)
@simulated
async def test_a_machine_that_relies_on_the_replay_gets_it(methods, settings):
    async with Shops(type("Replaying", (Shop,), methods), **settings) as fleet:
        for _ in range(2):
            await fleet.order("tea")
            await fleet.restart("n1")
        assert await fleet.lines("n1") == [2, 2]
        assert fleet.snapshot_index() == 0


async def test_a_snapshot_that_hangs_does_not_hold_up_the_stop(monkeypatch):
    monkeypatch.setattr("fencepost.runtime.embedding.hosts.memory.last_snapshot.TIMEOUT_S", 0.3)
    released, returned = threading.Event(), []

    class Hanging(Shop):
        def snapshot(self):
            if self.lines:
                returned.append(released.wait(30))
            return super().snapshot()

    async with Shops(Hanging) as fleet:
        await fleet.order("tea")
        with capture_logs() as logs:
            await fleet.deploy(Shop, "n1")
        assert not returned
        released.set()
        assert "last_snapshot_not_taken" in [each["event"] for each in logs]
        assert await fleet.lines("n1") == [2]


async def test_a_machine_that_is_used_again_begins_with_the_snapshot(tmp_path):
    settings, shop = Shops(Shop, folder=tmp_path).settings_of("n1"), Shop()
    for count in (1, 2, 3):
        async with Node(settings, shop) as node:
            await node.propose("tea")
        assert (shop.lines, shop.calls) == ([2] * count, count)
