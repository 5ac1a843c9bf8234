"""An operator ends a split by choosing one node's state."""

import asyncio
from itertools import count

import pytest

from fencepost import ApplyContext, SqliteMachine, WrongState
from fencepost.api.machine import DismissFindings, GetMachine
from fencepost.raft.node.apply.verdicts import Keep, Split

from ..disk.support import pass_time, simulated
from .support import SCHEMA, Stores, add, corrected, stock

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
        return lambda path: OwnRestore(path, schema=SCHEMA, apply=apply, apply_on="all")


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


@pytest.mark.parametrize("leader", ["n1", "n3"])
@simulated
async def test_after_a_rollback_a_split_is_dismissed_unless_callers_were_told_the_results_of_the_canary(leader):
    async with Stores(corrected, corrected, corrected) as fleet:
        await fleet.nodes["n1"].propose("tea")
        await fleet.record(Split("release 0.7.0 has split the replicas for one node"))
        await fleet.deploy(fleet.release(gambling), "n3")
        await fleet.transfer_leadership(leader)
        await fleet.nodes[leader].propose("jam")
        await fleet.deploy(fleet.release(corrected), "n3")
        if leader == "n3":
            with pytest.raises(WrongState, match=r"stock differs on n1, n2 and on n3.*n3 matches every proposal"):
                await fleet.ask(DismissFindings())
        else:
            assert (await fleet.ask(DismissFindings())).split
            await pass_time(10)
            assert (await fleet.stocks(), await fleet.findings()) == ({"tea": 1, "jam": 1}, {})
            assert (await fleet.ask(GetMachine())).comparison.confirmed


@simulated
async def test_a_split_that_no_scan_can_look_at_is_dismissed():
    async with Stores(corrected) as fleet:
        await fleet.nodes["n1"].propose("tea")
        await fleet.record(Split("no voter has a state that matches the log"))
        assert (await fleet.ask(DismissFindings())).split
        assert not (await fleet.ask(GetMachine())).findings.split
