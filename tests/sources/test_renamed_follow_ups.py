"""Below feature level 8, a follow-up that takes effect just before the cluster is lost is not repeated by a restore."""

import asyncio
from contextlib import ExitStack

import pytest

from fencepost.jepsen.sim.table import SimTable
from fencepost.outbox.state.codec import Retention
from fencepost.outbox.state.invariants import check
from fencepost.sources.agreement import gate
from fencepost.sources.endings import HOLD_S

from ..floor import without_floor
from .recovering import sql
from .reporting import Shop


@pytest.fixture
def shop(request, monkeypatch):
    """Its log stays at level 7, and its follow-ups wait as they do after a recent raise."""
    monkeypatch.setattr(gate, "may_be_renamed", lambda machine: True)
    with ExitStack() as old, Shop(level=7, **getattr(request, "param", {})) as shop:
        old.enter_context(without_floor())
        shop.bring_in_floor = old.close
        shop.order("first")
        shop.work()
        yield shop
        check(shop.node("n1").machine)


@pytest.mark.parametrize("restarts", [False, True])
def test_ledger_is_asked_about_a_follow_up_whose_success_was_not_kept(shop, restarts):
    saved, ledger = shop.save_log(), shop.resources["db"]
    ledger.hang()
    shop.order("paid", "cards")
    shop.work(1)
    shop.kill("n1")
    ledger.go_on()
    shop.run_for(10**8)
    assert shop.calls[-1] == ("relay", "succeeded", 2)
    if restarts:
        ledger.go_down()
    shop.bring_in_floor()
    shop.restore(saved)
    shop.work()
    if restarts:
        shop.kill("n1")
        ledger.come_up()
        shop.work()
    assert (shop.calls, shop.findings()) == ([("report", "succeeded", 3)], [])


def test_follow_up_waits_until_its_id_is_kept_but_not_for_long(shop, monkeypatch):
    monkeypatch.setattr(SimTable, "keep_endings", lambda *_: asyncio.Event().wait())
    shop.order("paid", "cards")
    shop.work(HOLD_S * 0.75)
    assert shop.calls == ["first", "paid"]
    shop.work(HOLD_S)
    assert len(shop.calls) == 4


def end_after_a_copy_has_claimed_the_source(shop):
    shop.resources["cards"].hang()
    shop.order("paid", "cards")
    shop.work(1)
    sql(shop, "UPDATE fencepost_source SET incarnation = 2")
    shop.resources["cards"].go_on()
    shop.work(2 * HOLD_S)


@pytest.mark.parametrize("copy_goes_on", [False, True])
def test_ending_is_reported_once_if_a_restored_copy_claims_the_source_just_before_it(shop, copy_goes_on):
    saved = shop.save_log()
    end_after_a_copy_has_claimed_the_source(shop)
    assert shop.calls == ["first", "paid"]
    if copy_goes_on:
        original = shop.save_log()
        shop.bring_in_floor()
        shop.restore(saved)
        shop.work()
        shop.put_log(original)
    shop.repair(cancel=False)
    assert [each[:2] for each in shop.calls if type(each) is tuple] == [("relay", "succeeded"), ("report", "succeeded")]


def test_follow_up_of_a_command_that_the_copy_cannot_have_goes_on(shop):
    end_after_a_copy_has_claimed_the_source(shop)
    shop.operator.submit("later", resource="cards", effect="credit", payload=b"{}")
    shop.work()
    assert [[each.state for each in shop.follow_ups(name)] for name in ("paid", "later")] == [
        ["committed"],
        ["succeeded"],
    ]


@pytest.mark.parametrize("shop", [{"retention": Retention(10**9, 0)}], indirect=True)
def test_follow_up_stays_held_if_its_command_is_forgotten(shop):
    end_after_a_copy_has_claimed_the_source(shop)
    shop.operator.submit("later", resource="db", effect="credit", payload=b"{}")
    shop.work(5)
    assert "paid" not in shop.node("n1").machine.commands
    assert shop.calls == ["first", "paid", "later"]
