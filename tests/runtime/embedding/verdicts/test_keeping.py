"""An operator ends a split by choosing one node's state."""

from __future__ import annotations

import asyncio
from itertools import count

import pytest

from fencepost import ApplyContext, SqliteMachine
from fencepost.raft.node.apply.verdicts import Keep

from ..disk.support import pass_time, simulated
from .support import SCHEMA, Stores, add, stock

pytestmark = pytest.mark.slow

CHANCE = count()


def gambling(db, context: ApplyContext, item: str) -> int:
    return add(db, "tea", next(CHANCE) if item == "chance" else 1)


async def split(fleet):
    """Returns the leader."""
    await fleet.transfer_leadership("n1")
    await fleet.nodes["n1"].propose("chance")
    await pass_time(1)
    assert "split" in await fleet.findings()
    return fleet.nodes["n1"]


@simulated
async def test_votes_on_entries_from_before_the_choice_do_not_split_the_replicas_again():
    async with Stores(*[gambling] * 3) as fleet:
        node = await split(fleet)
        judge = node._started.server.verdicts.decider
        judge._is_deciding = True  # The ballots gather, as if they were on their way.
        proposing = asyncio.ensure_future(node.propose("more"))
        await pass_time(0.2)
        held = list(judge._heard.current().items())
        await fleet.record(Keep("n1"))
        for peer, ballot in held:
            judge.heard(peer, ballot)
        judge._is_deciding = False
        judge.look()
        kept = (await proposing).result
        await pass_time(2)
        assert "split" not in await fleet.findings()
        assert await fleet.stocks() == {"tea": kept}


class OwnRestore(SqliteMachine):
    """Such a machine has no inbox, so its copy arrives inside the snapshot."""

    def restore(self, chunks, index, bookmark):
        super().restore(chunks, index, bookmark)


class RestoringStores(Stores):
    def release(self, apply):
        return lambda path: OwnRestore(path, schema=SCHEMA, apply=apply)


@pytest.mark.parametrize("stores", [Stores, RestoringStores])
@simulated
async def test_a_node_that_was_down_takes_the_chosen_state_from_a_snapshot(stores):
    async with stores(*[gambling] * 3, retained_entries=1) as fleet:
        node = await split(fleet)
        await fleet.stop("n3")
        await fleet.record(Keep("n1"))
        await fleet.stocks()
        await pass_time(1)
        await node.snapshot()
        await fleet.start("n3")
        assert await fleet.nodes["n3"].read(stock) == await node.read(stock)
