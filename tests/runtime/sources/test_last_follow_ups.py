"""A follow-up that takes effect just before the cluster is lost does not take effect again after a restore."""

import asyncio

import pytest

from fencepost.jepsen.sim.table import SimTable
from fencepost.outbox.state.invariants import check
from fencepost.runtime.sources.endings import HOLD_S

from .reporting import Shop


@pytest.fixture
def shop(request):
    with Shop(**getattr(request, "param", {})) as shop:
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
