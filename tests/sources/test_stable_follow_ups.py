"""From feature level 8, a follow-up keeps its id through a restore, and its resource recognises it."""

import asyncio
import json

import pytest

from fencepost import Wait
from fencepost.base.token import FencingToken
from fencepost.base.units import SECOND
from fencepost.jepsen.sim.table import SimTable
from fencepost.outbox.dispatch.calls.batch import attempt_of
from fencepost.outbox.dispatch.policy import DispatchPolicy
from fencepost.outbox.resource import ID_TAKEN, QueryStatus
from fencepost.outbox.state.codec import OMITTED_RESULT, Retention
from fencepost.outbox.state.invariants import check
from fencepost.outbox.state.machine import OutboxMachine
from fencepost.outbox.state.on_end import OnEnd
from fencepost.raft.core.level import FLOOR_LEVEL
from fencepost.resources.common.ledger.query import answer
from fencepost.resources.common.outcomes import Known

from ..floor import without_floor
from .recovering import sql
from .reporting import Shop

SHORT = {"retention": Retention(5 * SECOND, 0)}
KEEPING = {"keep_rows": True}


@pytest.fixture
def shop(request):
    with Shop(**{"keep_rows": False, **getattr(request, "param", {})}) as shop:
        with without_floor():
            shop.order("first")
            shop.work()
        yield shop
        check(machine := shop.node("n1").machine)
        (copy := OutboxMachine()).restore(machine.snapshot())
        assert copy.state_hash() == machine.state_hash()


def told(shop):
    """What the follow-ups that took effect have said, in order."""
    return [shop.told[name] for each in shop.resources.values() for _, name in each.store.effects if name in shop.told]


def submit(shop, name, resource, **options):
    shop.operator.submit(name, resource=resource, effect="credit", payload=b"{}", wait=Wait.COMMITTED, **options)
    shop.work(1)


def redefine(shop, **on_end):
    shop.on_end.clear()
    shop.on_end.update({(name, "credit"): each for name, each in on_end.items()})
    shop.kill("n1")
    shop.work()


def back_up_while_it_waits(shop, name, resource):
    shop.call("resource.pause", name=resource)
    submit(shop, name, resource)
    saved = shop.save_log()
    shop.call("resource.resume", name=resource)
    return saved


def restore(shop, saved, resource):
    shop.restore(saved)
    shop.work()
    shop.call("resource.resume", name=resource)
    shop.work()


@pytest.mark.parametrize("in_backup", [True, False])
def test_chain_takes_effect_once_through_two_restores(shop, in_backup):
    saved = back_up_while_it_waits(shop, "paid", "cards") if in_backup else shop.save_log()
    for _ in range(3):
        submit(shop, "paid", "cards")
        assert told(shop) == [("relay", "succeeded"), ("report", "succeeded")]
        assert shop.states("relay") + shop.states("report") == ["succeeded", "succeeded"]
        assert shop.follow_ups("paid")[0].result == b"3"
        restore(shop, saved, "cards")


@pytest.mark.parametrize("shop", [KEEPING], indirect=True)
@pytest.mark.parametrize("state", ["succeeded", "failed", "cancelled"])
def test_only_a_success_is_reported_before_the_source_has_stored_it(shop, monkeypatch, state):
    shop.call("resource.pause", name="cards")
    submit(shop, "paid", "cards")
    stores, store = asyncio.Event(), SimTable.keep_endings

    async def store_late(*arguments):
        await stores.wait()
        return await store(*arguments)

    monkeypatch.setattr(SimTable, "keep_endings", store_late)
    shop.refusing = {"paid"} if state == "failed" else set()
    if state == "cancelled":
        shop.call("command.cancel", id="paid")
    else:
        shop.call("resource.resume", name="cards")
    reports = [("relay", state), ("report", "succeeded")]
    assert shop.node("n1").machine.commands["paid"].state == state
    assert told(shop) == (reports if state == "succeeded" else [])
    stores.set()
    shop.work(0.5)
    assert told(shop) == reports


@pytest.mark.parametrize("is_refused", [False, True], ids=["this release's ledger", "another ledger"])
def test_ending_with_another_result_counts_as_delivered(shop, monkeypatch, is_refused):
    if is_refused:
        monkeypatch.setattr(Known, "is_of", lambda known, attempt: known.digest == attempt.digest)
    saved = shop.save_log()
    submit(shop, "sent", "mail")
    restore(shop, saved, "mail")
    submit(shop, "sent", "mail")
    (follow_up,) = shop.follow_ups("sent")
    assert (json.loads(follow_up.payload)["result"], follow_up.state) == (5, "succeeded")
    assert follow_up.result == (OMITTED_RESULT if is_refused else b"3")
    assert (told(shop), shop.findings()) == ([("relay", "succeeded"), ("report", "succeeded")], [])


def test_ledger_finds_a_follow_up_that_it_has_applied_with_another_result(shop):
    submit(shop, "sent", "mail")
    other = attempt_of(shop.follow_ups("sent")[0], 2)._replace(digest=b"of another result")
    known, token = Known(b"of the first result", b"3"), FencingToken(2, 1)
    assert answer(other, known, token) == (QueryStatus.APPLIED, b"3")
    assert answer(other._replace(operation_id="sent"), known, token) is ID_TAKEN


def test_another_command_under_a_lost_id_is_still_refused(shop):
    saved = shop.save_log()
    submit(shop, "booked", "db")
    restore(shop, saved, "db")
    submit(shop, "booked", "db", lane="another")
    command = shop.node("n1").machine.commands["booked"]
    assert (command.state, command.error.partition(":")[0]) == ("failed", "OPERATION_ID_REUSED")


def test_follow_up_that_the_lost_log_had_not_delivered_runs(shop):
    shop.resources["db"].go_down()
    restore(shop, back_up_while_it_waits(shop, "paid", "cards"), "cards")
    shop.resources["db"].come_up()
    shop.work(10)
    assert told(shop) == [("relay", "succeeded"), ("report", "succeeded")]


@pytest.mark.parametrize("shop", [SHORT], indirect=True)
def test_ending_counts_as_delivered_however_late_an_operator_resolves_its_command(shop):
    restore(shop, back_up_while_it_waits(shop, "sent", "mail"), "mail")
    shop.work(10)
    shop.call("command.resolve", id="sent", note="checked", **{"as": "done"})
    assert (shop.states("report"), told(shop)) == (["succeeded"], [("relay", "succeeded"), ("report", "succeeded")])


@pytest.mark.parametrize(
    ("shop", "target"), [({}, "db"), ({}, "cards"), (KEEPING, "cards"), (KEEPING, "mail")], indirect=["shop"]
)
def test_doubt_is_not_reported_after_the_success(shop, target):
    redefine(shop, mail=OnEnd(target, "report" if target == "mail" else "credit"))
    restore(shop, back_up_while_it_waits(shop, "sent", "mail"), "mail")
    shop.call("command.resolve", id="sent", note="checked", **{"as": "done"})
    assert [each.state for each in shop.follow_ups("sent")] == ["cancelled", "succeeded"]
    assert ([state for _, state in told(shop)], shop.findings()) == (["succeeded"], [])


def test_doubt_that_was_reported_before_the_success_counts_as_delivered(shop):
    redefine(shop, mail=OnEnd("db", "credit"))
    shop.doubting = {"sent"}
    saved = back_up_while_it_waits(shop, "sent", "mail")
    shop.call("command.resolve", id="sent", note="checked", **{"as": "done"})
    restore(shop, saved, "mail")
    assert [each.state for each in shop.follow_ups("sent")] == ["succeeded"]
    assert told(shop) == [("credit", "in-doubt"), ("credit", "succeeded")]


def test_doubt_is_reported_after_a_failure_that_this_log_has_reported(shop):
    redefine(shop, mail=OnEnd("db", "credit"))
    restore(shop, shop.save_log(), "mail")
    shop.refusing = {"sent"}
    submit(shop, "sent", "mail")
    shop.doubting = {"sent"}
    shop.call("command.redrive", id="sent")
    assert told(shop) == [("credit", "failed"), ("credit", "in-doubt")]


@pytest.mark.parametrize("shop", [KEEPING], indirect=True)
def test_follow_up_that_was_in_doubt_is_in_doubt_again(shop):
    redefine(shop, cards=OnEnd("mail", "report"))
    saved, shop.doubting = shop.save_log(), {"report"}
    shop.order("paid", "cards")
    shop.work(1)
    shop.restore(saved)
    shop.work()
    assert (shop.calls, shop.states("report")) == ([], ["in-doubt"])


@pytest.mark.parametrize("shop", [KEEPING], indirect=True)
@pytest.mark.parametrize(("how", "ending"), [("refusing", "failed"), ("doubting", "in-doubt")])
def test_follow_up_of_a_resubmitted_command_gets_the_ending_that_was_kept(shop, how, ending):
    redefine(shop, cards=OnEnd("mail", "report"))
    saved = shop.save_log()
    getattr(shop, how).add("report")
    submit(shop, "paid", "cards")
    getattr(shop, how).clear()
    restore(shop, saved, "cards")
    shop.kill("n1")
    shop.work()
    submit(shop, "paid", "cards")
    assert (shop.states("report"), [each for each in shop.calls if each != "paid"]) == ([ending], [])


def test_dropped_follow_up_is_not_reported_itself(shop):
    restore(shop, back_up_while_it_waits(shop, "sent", "mail"), "mail")
    assert (shop.states("relay"), shop.states("report")) == (["cancelled"], [])


def test_failure_is_not_reported_after_the_success(shop):
    redefine(shop, mail=OnEnd("db", "credit"))
    saved = shop.save_log()
    submit(shop, "sent", "mail")
    restore(shop, saved, "mail")
    shop.refusing = {"sent"}
    submit(shop, "sent", "mail")
    assert ([each.state for each in shop.follow_ups("sent")], told(shop)) == (["cancelled"], [("credit", "succeeded")])


@pytest.mark.parametrize(
    "on_end",
    [
        pytest.param(OnEnd("db", "credit"), id="the ledger has no later ending"),
        pytest.param(OnEnd("cards", "credit", ("in-doubt",)), id="no later ending is reported"),
        pytest.param(OnEnd("mail", "report"), id="a later ending would be repeated"),
    ],
)
def test_doubt_is_reported_if_it_overwrites_nothing(shop, on_end):
    redefine(shop, mail=on_end)
    shop.call("resource.pause", name="mail")
    submit(shop, "sent", "mail")
    restore(shop, shop.save_log(), "mail")
    assert told(shop) == [(on_end.effect, "in-doubt")]


def test_doubt_that_no_restore_has_caused_is_reported_without_a_ledger(shop):
    redefine(shop, mail=OnEnd("cards", "credit"))
    restore(shop, shop.save_log(), "mail")
    shop.doubting = {"sent"}
    submit(shop, "sent", "mail")
    assert told(shop) == [("credit", "in-doubt")]


@pytest.mark.parametrize(("outage_s", "states"), [(0, ["succeeded"]), (30, ["in-doubt"])])
def test_follow_up_is_not_sent_again_once_its_key_may_have_expired(shop, outage_s, states):
    cards = shop.resources["cards"]
    cards.spec = cards.spec._replace(dispatch=DispatchPolicy(horizon_ns=20 * SECOND), key_lifetime_ns=25 * SECOND)
    redefine(shop, db=OnEnd("cards", "credit"))
    saved = back_up_while_it_waits(shop, "paid", "db")
    shop.run_for(outage_s * SECOND)
    restore(shop, saved, "db")
    assert ([each.state for each in shop.follow_ups("paid")], told(shop)) == (states, [("credit", "succeeded")])
    if outage_s:
        name = shop.follow_ups("paid")[0].operation_id
        shop.call("command.resolve", id=name, note="checked", **{"as": "failed"})
        shop.call("command.redrive", id=name, not_applied=True)
        assert shop.follow_ups("paid")[0].state == "succeeded"


def test_follow_up_of_a_command_from_the_backup_is_not_sent_again_to_a_naked_resource(shop):
    redefine(shop, db=OnEnd("mail", "credit"))
    restore(shop, back_up_while_it_waits(shop, "paid", "db"), "db")
    assert ([each.state for each in shop.follow_ups("paid")], told(shop)) == (["in-doubt"], [("credit", "succeeded")])
    submit(shop, "new", "db")
    assert [each.state for each in shop.follow_ups("new")] == ["succeeded"]


@pytest.mark.parametrize("resource", ["db", "cards"])
@pytest.mark.parametrize("is_chained", [False, True])
def test_follow_up_of_a_resubmitted_command_is_not_sent_again_to_a_naked_resource(shop, resource, is_chained):
    redefine(shop, **{resource: OnEnd("db", "relay") if is_chained else OnEnd("mail", "report")})
    shop.on_end["db", "relay"] = OnEnd("mail", "report")
    shop.kill("n1")
    shop.work()
    saved = shop.save_log()
    submit(shop, "paid", resource)
    before = told(shop)
    restore(shop, saved, resource)
    for name in ("paid", "new"):
        submit(shop, name, resource)
    assert (shop.states("report"), sorted(told(shop))) == (["in-doubt", "succeeded"], sorted(before * 2))


def test_follow_up_of_a_slow_new_command_is_sent_whatever_the_horizon(shop):
    cards = shop.resources["cards"]
    cards.spec = cards.spec._replace(dispatch=DispatchPolicy(horizon_ns=5 * SECOND))
    redefine(shop, db=OnEnd("cards", "credit"))
    restore(shop, shop.save_log(), "db")
    shop.resources["db"].hang()
    submit(shop, "paid", "db")
    shop.work(6)
    shop.resources["db"].go_on()
    shop.work()
    assert told(shop) == [("credit", "succeeded")]


def test_each_failure_of_a_command_is_reported_once(shop):
    redefine(shop, mail=OnEnd("db", "credit"))
    saved, shop.refusing = shop.save_log(), {"sent"}
    submit(shop, "sent", "mail")
    shop.call("command.redrive", id="sent")
    restore(shop, saved, "mail")
    submit(shop, "sent", "mail")
    for expected in (2, 3):
        shop.call("command.redrive", id="sent")
        assert told(shop) == [("credit", "failed")] * expected


@pytest.mark.parametrize("shop", [{"retention": Retention(5 * SECOND, 0, 1)}], indirect=True)
@pytest.mark.parametrize("is_restored", [False, True])
@pytest.mark.parametrize("target", ["db", "cards"])
def test_identical_command_that_returns_after_the_retention_gets_its_follow_up(shop, is_restored, target):
    redefine(shop, mail=OnEnd(target, "credit"))
    shop.resources["mail"].inner._effects["credit"] = lambda _: b"1"
    for times in (1, 2, 3):
        submit(shop, "daily", "mail")
        assert (told(shop), shop.findings()) == ([("credit", "succeeded")] * times, [])
        shop.work(6)
        if is_restored:
            shop.restore(shop.save_log())
            shop.work()


@pytest.mark.parametrize("shop", [KEEPING], indirect=True)
def test_doubt_is_not_reported_after_a_success_that_was_not_kept(shop, monkeypatch):
    redefine(shop, mail=OnEnd("cards", "credit"))
    saved = shop.save_log()
    with monkeypatch.context() as patch:
        patch.setattr(SimTable, "keep_endings", lambda *_: asyncio.Event().wait())
        shop.order("sent", "mail")
        shop.work(0.5)
    shop.restore(saved)
    shop.work()
    shop.call("command.resolve", id="sent", note="checked", **{"as": "done"})
    assert [each.state for each in shop.follow_ups("sent")] == ["cancelled", "succeeded"]
    assert told(shop) == [("credit", "succeeded")]


@pytest.mark.parametrize("shop", [{"retention": Retention(20 * SECOND, 0, 1), **KEEPING}], indirect=True)
def test_kept_row_does_not_repeat_its_follow_up_in_a_later_round(shop):
    shop.work(10)
    saved, ledger = shop.save_log(), shop.resources["db"]
    ledger.hang()
    shop.order("paid", "cards")
    shop.work(1)
    (before,) = shop.follow_ups("paid")
    shop.kill("n1")
    ledger.go_on()
    shop.run_for(10 * SECOND)
    shop.restore(saved)
    shop.work()
    assert shop.follow_ups("paid")[0].operation_id != before.operation_id
    assert (told(shop), shop.findings()) == ([("relay", "succeeded"), ("report", "succeeded")], [])


@pytest.mark.parametrize("shop", [KEEPING], indirect=True)
def test_follow_up_does_not_wait_for_a_success_to_be_kept(shop, monkeypatch):
    saved = shop.save_log()
    with monkeypatch.context() as patch:
        patch.setattr(SimTable, "keep_endings", lambda *_: asyncio.Event().wait())
        shop.order("paid", "cards")
        shop.work(0.5)
    assert len(told(shop)) == 2
    shop.restore(saved)
    shop.work()
    assert (len(told(shop)), shop.states("relay"), shop.findings()) == (2, ["succeeded"], [])


@pytest.mark.parametrize("shop", [KEEPING], indirect=True)
def test_follow_up_is_not_held_for_a_restored_copy(shop):
    saved = shop.save_log()
    shop.resources["cards"].hang()
    shop.order("paid", "cards")
    shop.work(1)
    sql(shop, "UPDATE fencepost_source SET incarnation = 2")
    shop.resources["cards"].go_on()
    shop.work()
    assert len(told(shop)) == 2
    shop.restore(saved)
    shop.work()
    assert len(told(shop)) == 2


def restart_at_the_floor(shop):
    assert shop.node("n1").machine.level == 7
    shop.kill("n1")
    shop.work()
    assert shop.node("n1").machine.level == FLOOR_LEVEL


@pytest.mark.parametrize("shop", [{"level": 7, **KEEPING}], indirect=True)
@pytest.mark.parametrize("upgraded", ["before the loss", "after the restore"])
def test_upgrade_between_the_backup_and_the_restore_repeats_nothing(shop, upgraded):
    saved = shop.save_log()
    if upgraded == "after the restore":
        shop.order("paid", "mail")
        shop.work(1)
        shop.database.failing = 2
        shop.restore(saved)
        shop.work()
    shop.call("cluster.upgrade")
    assert shop.node("n1").machine.level >= 8
    if upgraded == "before the loss":
        shop.order("paid", "mail")
        shop.work(1)
        shop.restore(saved)
    shop.database.failing = 0
    shop.work(10)
    assert (len(told(shop)), shop.states("relay"), shop.findings()) == (2, ["succeeded"], [])


@pytest.mark.parametrize("shop", [{"level": 7, **KEEPING}], indirect=True)
@pytest.mark.parametrize("upgrades", [False, True])
def test_backup_from_before_the_upgrade_repeats_no_follow_up_whose_ending_was_not_kept(shop, monkeypatch, upgrades):
    saved = shop.save_log()
    restart_at_the_floor(shop)
    if upgrades:
        shop.call("cluster.upgrade")
    with monkeypatch.context() as patch:
        patch.setattr(SimTable, "keep_endings", lambda *_: asyncio.Event().wait())
        shop.order("paid", "cards")
        shop.work(0.5)
    shop.restore(saved)
    shop.work()
    assert told(shop) == [("relay", "succeeded"), ("report", "succeeded")]


@pytest.mark.parametrize("shop", [{"level": 7, **KEEPING, **SHORT}], indirect=True)
def test_follow_ups_stop_waiting_a_retention_period_after_the_upgrade(shop, monkeypatch):
    restart_at_the_floor(shop)
    shop.call("cluster.upgrade")
    for name in ("a", "b", "c"):
        shop.order(name)
        shop.work(6)
    monkeypatch.setattr(SimTable, "keep_endings", lambda *_: asyncio.Event().wait())
    shop.order("paid", "cards")
    shop.work(0.5)
    assert len(told(shop)) == 2
