"""Nodes that give other results for one proposal do not look healthy, and the remedy makes them alike."""

import random

import pytest

from fencepost import ApplyContext
from fencepost.machines.verdicts import results

from ..disk.support import pass_time, simulated
from .support import Dearer, Shop, Shops

pytestmark = pytest.mark.slow


class Receipts(Shop):
    def apply(self, context: ApplyContext, order: str) -> dict[str, int]:
        return {"fee": super().apply(context, order)}


class LongerReceipts(Receipts):
    def apply(self, context: ApplyContext, order: str) -> dict[str, int]:
        return super().apply(context, order) | {"tax": 0}


class Guests(Shop):
    """Each node has its own order, as with a list that is made from a set."""

    def apply(self, context: ApplyContext, order: str) -> list[int]:
        return random.sample(range(100), 100) * super().apply(context, order)


async def findings(fleet):
    await pass_time(7)
    return fleet.nodes[await fleet.leader()]._started.server.health.findings()


async def roll(fleet, program):
    for name in fleet.names:
        await fleet.deploy(program, name)
        await fleet.order("tea")
        await pass_time(2)


@simulated
async def test_changed_logic_in_a_rolling_release_is_a_finding_until_a_state_is_chosen():
    async with Shops(Shop, Shop, Shop) as fleet:
        await roll(fleet, Dearer)
        assert [await fleet.lines(name) for name in fleet.names] == [[3, 3, 3], [2, 3, 3], [2, 2, 3]]
        await fleet.restart()
        found = await findings(fleet)
        assert {each.cause for each in found} == {"overruled"}
        assert "have other results for entry" in found[0].message
        assert "fencepost machine keep NODE, and run:  fencepost machine dismiss" in found[0].remedy
        await fleet.keep("n3")
        await pass_time(5)
        await fleet.dismiss()
        await fleet.order("tea")
        assert not await findings(fleet)
        assert [await fleet.lines(name) for name in fleet.names] == [[2, 2, 3, 3]] * 3


@simulated
async def test_a_member_that_catches_up_with_changed_logic_is_a_finding_until_it_is_dismissed():
    async with Shops(Shop, Shop, Shop) as fleet:
        await fleet.stop("n3")
        await fleet.order("tea")
        await fleet.deploy(Dearer, "n3")
        assert {each.cause for each in await findings(fleet)} == {"overruled"}
        await fleet.dismiss()
        assert not await findings(fleet)


@simulated
async def test_changed_logic_is_no_finding_if_no_proposal_meets_both_programs():
    async with Shops(Shop, Shop, Shop) as fleet:
        await fleet.order("tea")
        await pass_time(1)
        for name in fleet.names:
            await fleet.deploy(Dearer, name)
            assert not await findings(fleet)


@simulated
async def test_a_field_that_a_release_adds_to_its_results_is_no_finding():
    async with Shops(Receipts, Receipts, Receipts) as fleet:
        await roll(fleet, LongerReceipts)
        assert not await findings(fleet)


@simulated
async def test_results_in_another_order_take_a_bounded_time_and_hide_no_later_difference(monkeypatch):
    compare, sizes = results.change_between, []
    async with Shops(Guests, Guests) as fleet:
        await fleet.order(*["tea"] * 100)
        assert not await findings(fleet)
        monkeypatch.setattr(results, "change_between", lambda *given: sizes.append(len(given[0])) or compare(*given))
        await pass_time(5)  # Each node repeats its report once in this time.
        assert 0 < sum(sizes) < 10_000
        fleet.machines["n2"].fee = 3
        await fleet.order("tea")
        assert {each.cause for each in await findings(fleet)} == {"overruled"}
