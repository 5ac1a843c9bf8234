"""What the cluster names, holds back and repairs when one side has gone back in time."""

import asyncio
import itertools
import json

import pytest

from fencepost.base.errors import ResourceUnavailable
from fencepost.base.token import FencingToken
from fencepost.base.units import SECOND
from fencepost.jepsen.sim.effects import ResourceClient
from fencepost.jepsen.sim.table import SimTable
from fencepost.outbox.capabilities import Occupied
from fencepost.outbox.dispatch.ledger_check import LedgerCheck
from fencepost.outbox.dispatch.proposing import propose
from fencepost.outbox.state import retention
from fencepost.outbox.state.codec import ONLY_TO_CANCEL_NS, Command, Redo, Retention
from fencepost.outbox.state.on_end import OnEnd
from fencepost.resources.common.outcomes import again, failed
from fencepost.sources.cancellations import WAIT_S
from fencepost.sources.relay import Relay
from fencepost.sources.restoration import Restoration

from .recovering import causes, lose, sql, state, working_shop

pytestmark = pytest.mark.slow


@pytest.fixture
def shop(request):
    with working_shop(**getattr(request, "param", {})) as shop:
        yield shop


def test_row_that_has_only_come_back_needs_nobody(shop):
    shop.order("back", "mail")
    lose(shop)
    shop.order("next", "mail")
    shop.work()
    assert (shop.executions(), shop.findings()) == ({"first": 1, "back": 1, "next": 1}, [])


def test_new_row_with_the_number_and_the_content_of_a_lost_one_is_no_repeat(shop):
    saved = shop.save_database()
    shop.order("order-2", "mail")
    shop.work()
    shop.put_database(saved)
    shop.order("order-2", "mail")
    shop.work()
    assert (shop.losses(), shop.refused()) == ([("row", "order-2")], {"order-2": "OPERATION_ID_REUSED"})


def test_row_is_missed_although_no_stamp_was_lost_with_it(shop):
    saved = shop.save_database()
    shop.order("gone", in_s=5)
    shop.run_until(lambda: "gone" in shop.node("n1").machine.commands)
    shop.kill("n1")
    shop.put_database(saved)
    shop.work(8)
    assert (shop.losses(), state(shop, "gone")) == ([("row", "gone")], "committed")


@pytest.mark.parametrize(("resource", "listed_state"), [("cards", "committed"), ("mail", "in-doubt")])
def test_lost_row_whose_attempt_has_no_outcome_is_not_shown_as_unapplied(shop, resource, listed_state):
    saved = shop.save_database()
    shop.order("begun", resource)
    shop.order("waiting", resource, in_s=100)
    shop.run_until(lambda: shop.executions()["begun"])
    shop.kill("n1")
    shop.put_database(saved)
    shop.work()
    listed = shop.call("cluster.losses").value["commands"]
    shown = {each["id"]: (each["state"], each["may_have_been_applied"]) for each in listed}
    assert shown == {"begun": (listed_state, True), "waiting": ("committed", False)}
    assert shop.call("cluster.accept", cancel=True).value["too_late"] == ["begun"]
    assert (state(shop, "begun"), state(shop, "waiting")) == ("in-doubt", "cancelled")


def test_lost_cancellation_is_listed_and_one_that_came_back_is_not(shop):
    for name in ("early", "back", "gone"):
        shop.order(name, lane="", in_s=100)
    shop.database.cancel("early", in_time=True)
    shop.work()
    shop.database.cancel("back", in_time=True)
    saved = shop.save_database()
    shop.database.cancel("gone", in_time=True)
    shop.work()
    shop.put_database(saved)
    shop.work()
    assert shop.losses() == [("cancellation", "gone")]


@pytest.mark.parametrize(
    ("is_reused", "sent", "losses"),
    [(False, ["earlier", "later"], [("cancellation", "unwanted")]), (True, ["earlier", "unwanted", "later"], [])],
)
def test_lane_keeps_its_order_if_a_cancellation_is_lost_before_the_sweep(shop, monkeypatch, is_reused, sent, losses):
    if is_reused:
        lose(shop, "unwanted", resource="cards")
        shop.call("cluster.accept", take_new_rows=True)
    for name, lane in {"earlier": "ada", "unwanted": "ada", "later": "ada", "other": "bob"}.items():
        shop.order(name, "mail", lane=lane)
    saved = shop.save_database()
    shop.database.cancel("unwanted", in_time=True)
    with monkeypatch.context() as no_sweep:
        no_sweep.setattr(Relay, "sweep", lambda _: asyncio.sleep(0))
        shop.work()
        assert set(shop.executions()) >= {"earlier", "other"}
        shop.kill("n1")
    shop.put_database(saved)
    shop.work()
    effects = shop.resources["mail"].store.effects
    assert ([name.partition("~")[0] for _, name in effects if name != "other"], shop.losses()) == (sent, losses)


@pytest.mark.parametrize("is_reused", [False, True])
def test_cancelled_row_does_not_hold_its_lane_while_the_table_has_a_backlog(shop, is_reused):
    if is_reused:
        lose(shop, "unwanted", resource="cards")
        shop.call("cluster.accept", take_new_rows=True)
    shop.order("unwanted", "mail")
    shop.database.cancel("unwanted", in_time=True)
    shop.order("later", "mail")
    for number in range(60):
        shop.order(f"bulk-{number}", lane="")
    shop.run_until(lambda: "bulk-59" in shop.node("n1").machine.commands)
    name = "unwanted~reused-2" if is_reused else "unwanted"
    assert (state(shop, name), "later" in shop.node("n1").machine.commands) == ("cancelled", True)


def test_rows_that_are_read_with_a_renamed_cancelled_row_are_not_overtaken(shop, monkeypatch):
    lose(shop, "unwanted", resource="cards")
    shop.call("cluster.accept", take_new_rows=True)
    shop.kill("n1")  # The next relay reads batches of three rows.
    shop.database.batch_rows = 3
    shop.work()
    later = [f"later-{number}" for number in range(10)]
    shop.order("unwanted", "mail")
    for name in later:
        shop.order(name, "mail", lane="bob")
    shop.database.cancel("unwanted", in_time=True)
    with monkeypatch.context() as no_sweep:  # The sweep's deletion would also make the relay read those rows again.
        no_sweep.setattr(Relay, "sweep", lambda _: asyncio.sleep(0))
        shop.work()
    shop.work(8)
    sent = [name for _, name in shop.resources["mail"].store.effects]
    assert (state(shop, "unwanted~reused-2"), sent) == ("cancelled", later)


def test_cancelled_row_that_is_refused_holds_its_lane(shop):
    shop.kill("n1")  # The next relay reads batches of three rows.
    shop.database.batch_rows = 3
    shop.order("first", "mail")
    shop.database.cancel("first", in_time=False)
    for number in range(10):  # These fill more than one batch.
        shop.order(f"later-{number}", "mail")
    shop.work(8)
    assert (shop.refused(), shop.executions()) == ({"first": "OPERATION_ID_REUSED"}, {"first": 1})


def test_cancelled_row_causes_a_new_pass_only_once_it_is_deleted(shop, monkeypatch):
    async def settle_nothing(*arguments, **options):
        return set()

    shop.kill("n1")
    monkeypatch.setattr(Relay, "_survey", lambda _: asyncio.sleep(0))  # It also asks for a pass if a row stays.
    shop.work()
    passes, rewind = [], SimTable.rewind
    monkeypatch.setattr(SimTable, "rewind", lambda table: (passes.append(table), rewind(table)))
    with monkeypatch.context() as locked:
        locked.setattr(SimTable, "settle", settle_nothing)
        shop.order("unwanted", "mail")
        shop.database.cancel("unwanted", in_time=True)
        shop.work(5)
        assert (state(shop, "unwanted"), shop.database.commands(), len(passes)) == ("cancelled", {"unwanted"}, 0)
    shop.work(5)
    assert (shop.database.commands(), len(passes)) == (set(), 1)


def test_log_that_a_resource_has_halted_takes_no_cancelled_row(shop):
    shop.order("unfinished", lane="", in_s=100)
    shop.work()
    log, source = shop.save_log(), shop.database.backup()
    for name in ("second", "third"):
        shop.kill("n1")
        shop.order(name)
        shop.work()
    shop.put_log(log)
    shop.database.restore(source)
    shop.resources["db"].go_down()  # The relay begins before the halt.
    shop.work(8)
    shop.resources["db"].come_up()
    shop.work(8)
    shop.order("unwanted", "mail")
    shop.database.cancel("unwanted", in_time=True)
    shop.work()
    assert ("db", "disagreement") in causes(shop)
    assert shop.database.operation_ids() == ["unwanted", "unwanted"]


def test_redo_leaves_out_the_work_of_lost_rows_unless_it_is_named(shop):
    shop.order("back", "cards")
    saved = shop.save_database()
    shop.order("gone", "cards")
    shop.order("booked")
    shop.work()
    shop.put_database(saved)
    shop.work()
    assert shop.losses(name="shop", limit=2) == [("row", "after gone"), ("row", "booked"), ("row", "gone")]
    assert [name for _, name in shop.losses(lost="effect")] == ["after back", "after gone", "booked"]
    assert shop.call("cluster.redo", resource="db", ids=["booked", "first"]).final.error.code == "WRONG_STATE"
    assert shop.call("cluster.redo", resource="db").value["skipped"] == 2
    assert (shop.settlements("back"), shop.settlements("gone"), shop.executions()["booked"]) == (1, 0, 0)
    shop.call("cluster.accept", name="shop", cancel=True)
    assert (shop.findings(), shop.losses(), len(shop.losses(accepted=True))) == ([], [], 5)
    shop.call("cluster.redo", resource="db", ids=["booked"])
    assert shop.executions()["booked"] == 1


def test_redo_waits_until_the_source_has_shown_which_rows_are_lost(shop):
    saved = shop.save_database()
    shop.order("gone")
    shop.work()
    shop.database.failing = 2
    shop.put_database(saved)
    shop.work()
    assert shop.losses() == [("effect", "gone")]
    job = shop.call("cluster.redo", resource="db")
    assert not job.done
    shop.database.failing = 0
    shop.work()
    assert shop.executions() == {"first": 1}


def test_redo_that_fails_leaves_the_loss_open(shop):
    saved, ledger = shop.resources["db"].backup(), shop.resources["db"].inner
    shop.order("lost")
    shop.work()
    shop.resources["db"].restore(saved)
    shop.call("resource.claim", name="db")
    ledger._apply = lambda *_: failed("no such order")
    shop.call("cluster.redo", resource="db")
    assert (state(shop, "lost"), causes(shop)) == ("failed", [("db", "lost-effects")])
    del ledger._apply
    shop.call("cluster.redo", resource="db")
    assert (shop.executions()["lost"], causes(shop)) == (1, [])


@pytest.mark.parametrize("target", ["db", "mail"])
def test_redone_command_reports_its_new_result_and_not_the_lost_one_again(shop, target):
    numbers, reported = itertools.count(1), []
    shop.kill("n1")
    shop.on_end = {("db", "credit"): OnEnd(target, "report", ("succeeded",))}
    shop.resources["db"].inner._effects["credit"] = lambda _: b"%d" % next(numbers)
    shop.resources[target].inner._effects["report"] = lambda each: (
        reported.append(json.loads(each.payload)["result"]) or b"0"
    )
    shop.work()
    shop.order("back")
    lose(shop)
    assert (reported, shop.refused()) == ([1], {"back": "EFFECT_LOST"})
    assert shop.call("cluster.redo", resource="db").value == {
        "redone": 1,
        "commands": ["back"],
        "skipped": 0,
        "behind_scheduled": [],
    }
    shop.work()
    assert (reported, shop.executions()["back"], shop.findings()) == ([1, 2], 1, [])


def test_cancellation_of_a_command_whose_effect_is_lost_holds_until_it_is_named(shop):
    shop.order("unwanted")
    lose(shop)
    assert "it is redone only by its id" in shop.call("command.cancel", id="unwanted").final.error.message
    assert [each["cancel_asked"] for each in shop.call("cluster.losses").value["commands"]] == [True]
    assert shop.call("cluster.redo", resource="db").value["skipped"] == 1
    propose(shop.node("n1").loop, Redo("unwanted", "", "listed before the cancellation", unless_cancelled=True))
    shop.work()
    assert shop.executions()["unwanted"] == 0
    shop.call("cluster.redo", resource="db", ids=["unwanted"])
    assert (shop.executions()["unwanted"], shop.findings()) == (1, [])


def test_redo_replaces_the_follow_up_of_a_follow_up_too(shop):
    numbers, reported, effects = itertools.count(1), [], shop.resources["db"].inner._effects
    shop.kill("n1")
    shop.on_end = {("db", "credit"): OnEnd("db", "relay"), ("db", "relay"): OnEnd("db", "report")}
    effects["credit"] = lambda _: b"%d" % next(numbers)
    effects["relay"] = lambda each: b"%d" % json.loads(each.payload)["result"]
    effects["report"] = lambda each: reported.append(json.loads(each.payload)["result"]) or b"0"
    shop.work()
    shop.order("back")
    lose(shop)
    shop.call("cluster.redo", resource="db")
    assert (reported, shop.findings()) == ([1, 2], [])


def test_cancellations_in_the_source_keep_lost_effects_from_being_redone_also_in_the_archive(shop):
    names = [f"unwanted-{number}" for number in range(20)]
    for name in names:
        shop.order(name, lane="")
    lose(shop)
    assert any(name not in shop.node("n1").machine.by_id for name in names)
    for name in names:
        shop.database.cancel(name, in_time=False)
    shop.work()
    assert shop.call("cluster.redo", resource="db").value["skipped"] == 20
    shop.call("cluster.accept", name="db")
    assert (shop.executions(), shop.findings()) == ({"first": 1}, [])


def restore_before_the_deletion(shop, monkeypatch, **resources):
    """The restored log lacks these rows' commands, which the old cluster has taken in one batch."""
    backup = shop.save_log()
    with monkeypatch.context() as stuck:
        stuck.setattr(SimTable, "settle", lambda *_, **__: asyncio.Event().wait())
        for name, resource in resources.items():
            shop.order(name, resource)
        shop.work(1)
    shop.put_log(backup)
    shop.recover(2)


@pytest.mark.parametrize(("has_ordered_lanes", "expected"), [(False, "succeeded"), (True, "in-doubt")])
def test_undeleted_row_is_in_doubt_after_a_restore_if_its_resource_knows_only_positions(
    shop, monkeypatch, has_ordered_lanes, expected
):
    monkeypatch.setattr(ResourceClient, "dedupes_by_position", has_ordered_lanes)
    restore_before_the_deletion(shop, monkeypatch, sent="cards")
    shop.work()
    assert (state(shop, "sent"), shop.database.commands()) == (expected, set())


def test_waiting_cancellation_stops_an_undeleted_row_even_if_the_source_is_late_after_a_restore(shop, monkeypatch):
    shop.resources["cards"].go_down()
    restore_before_the_deletion(shop, monkeypatch, unwanted="cards", receipt="mail")
    shop.resources["cards"].come_up()
    shop.database.cancel("unwanted", in_time=False)
    shop.database.waited_for, shop.database.failing = False, 2
    shop.work(WAIT_S + 1)  # After this, due commands no longer wait for the next read.
    shop.database.failing, shop.database.delay_s = 0, 0.1
    shop.work(3)
    assert (state(shop, "unwanted"), shop.executions()["unwanted"]) == ("in-doubt", 0)


@pytest.mark.parametrize("shop", [{"keep_rows": True}], indirect=True)
@pytest.mark.parametrize("later_rows", [[], ["later"]])
def test_cancellation_of_a_lost_effect_outlasts_a_restore(shop, later_rows):
    backup = shop.save_log()
    shop.order("unwanted")
    lose(shop)
    for name in later_rows:
        shop.order(name, "cards")
    shop.call("command.cancel", id="unwanted")
    shop.put_log(backup)
    shop.recover(2)
    shop.work(6)
    assert (shop.call("cluster.redo", resource="db").value["skipped"], shop.executions()["unwanted"]) == (1, 0)


@pytest.mark.parametrize("shop", [{"keep_rows": True}], indirect=True)
def test_redo_in_spite_of_a_cancellation_outlasts_a_restore(shop):
    numbers = itertools.count(1)
    shop.resources["db"].inner._effects["credit"] = lambda _: b"%d" % next(numbers)
    backup = shop.save_log()
    shop.order("wanted")
    lose(shop)
    shop.call("command.cancel", id="wanted")
    shop.call("cluster.redo", resource="db", ids=["wanted"])
    shop.put_log(backup)
    shop.recover(2)
    shop.work(6)
    command = shop.node("n1").machine.commands["wanted"]
    assert (command.result, shop.executions()["wanted"], shop.findings()) == (b"2", 1, [])


def test_redo_names_a_command_that_waits_behind_a_scheduled_one(shop):
    shop.order("grant")
    shop.order("expire", in_s=3600)
    shop.order("other", lane="bob")
    lose(shop)
    assert shop.call("cluster.redo", resource="db").value["behind_scheduled"] == ["grant"]
    [listed] = shop.call("cluster.losses", accepted=True).value["commands"]
    assert (listed["id"], listed["state"], listed["accepted"]) == ("grant", "committed", False)
    assert shop.call("cluster.redo", resource="db", ids=["grant"]).value["redone"] == 0
    shop.call("command.cancel", id="expire")
    assert (shop.executions()["grant"], shop.losses(accepted=True)) == (1, [])


@pytest.mark.parametrize("restart", [False, True])
@pytest.mark.parametrize("target", ["mail", "cards"])
@pytest.mark.parametrize("cancels_second", [False, True])
def test_endings_after_a_redo_wait_for_the_report_of_the_first_success(shop, target, restart, cancels_second):
    provider, reported, stuck = shop.resources[target].inner, [], "succeeded"

    def report(*arguments, apply=provider._apply):
        [attempt] = [each for each in arguments if hasattr(each, "payload")]
        ending = json.loads(attempt.payload)["state"]
        if ending == stuck:
            return again("not now")
        reported.append(ending)
        return apply(*arguments)

    provider._apply = report
    shop.kill("n1")
    shop.on_end = {("db", "credit"): shop.on_end["cards", "credit"]._replace(resource=target)}
    shop.work()
    shop.order("back")
    lose(shop)
    shop.resources["db"].inner._apply = lambda *_: failed("no such order")
    shop.call("cluster.redo", resource="db")
    del shop.resources["db"].inner._apply
    shop.call("cluster.redo", resource="db")
    if restart:
        shop.kill("n1")
    shop.work()
    assert reported == []
    assert target in dict(causes(shop))
    first, second, third = [each["id"] for each in shop.call("command.get", id="back").value["follow_ups"]]
    if cancels_second:
        shop.call("command.cancel", id=second)
        shop.work()
        assert shop.call("command.get", id=third).value["attempt"] == 0
    stuck = "failed"
    shop.call("command.retry", id=first)
    shop.work()
    assert reported == ["succeeded"] * (1 + cancels_second)
    stuck = ""
    shop.work(120)
    assert (reported, shop.findings()) == (["succeeded", *["failed"][cancels_second:], "succeeded"], [])


@pytest.mark.parametrize("cancel", [False, True])
def test_unfinished_command_of_a_lost_row_waits_for_the_choice_also_after_a_restart(shop, cancel):
    lose(shop, "gone", resource="cards", in_s=5)
    shop.order("behind", "cards")
    shop.kill("n1")
    shop.work(5)
    assert shop.executions() == {"first": 1}
    assert "accept shop --cancel" in shop.call("command.get", id="gone").value["waiting_reason"]
    assert shop.call("cluster.accept", cancel=cancel).value["commands"] == ["gone"]
    assert (shop.executions()["gone"], shop.settlements("gone"), shop.settlements("behind")) == (
        not cancel,
        not cancel,
        1,
    )


@pytest.mark.parametrize("lane", ["", "alone"])
def test_resource_is_degraded_while_a_due_command_is_held(shop, lane):
    lose(shop, "gone", resource="cards", lane=lane, in_s=20)
    assert causes(shop) == [("shop", "disagreement")]
    shop.work(20)
    assert causes(shop) == [("cards", "held"), ("shop", "disagreement")]
    assert shop.node("n1").effects.status()["cards"].health.state == "degraded"
    shop.call("cluster.accept")
    assert (causes(shop), state(shop, "gone")) == ([], "succeeded")


def test_follow_up_of_a_call_that_outlasts_the_failover_is_held(shop):
    shop.resources["cards"].hang()
    lose(shop, "gone", resource="cards")
    shop.resources["cards"].go_on()
    shop.work()
    assert (state(shop, "gone"), shop.settlements("gone")) == ("succeeded", 0)
    assert shop.losses() == [("row", "after gone"), ("row", "gone")]


@pytest.mark.parametrize("outage_ms", range(1000, 1500, 100))
def test_resource_that_returns_before_the_source_starts_no_command_of_a_lost_row(shop, outage_ms):
    saved = shop.save_database()
    shop.call("resource.pause", name="db")
    shop.order("gone")
    shop.work()
    shop.database.failing = 2
    shop.resources["db"].hang()
    shop.run_for(outage_ms * SECOND // 1000)
    shop.call("resource.resume", name="db")
    shop.database.restore(saved[0])
    shop.database.failing = 0
    shop.resources["db"].go_on()
    shop.work()
    assert (shop.losses(), state(shop, "gone")) == ([("row", "gone")], "committed")


def test_effects_that_were_lost_without_an_error_are_found_below_many_newer_ones(shop):
    saved = shop.resources["db"].backup()
    shop.database.batch_rows, names = 1000, [f"lost-{number:03}" for number in range(300)]
    shop.kill("n1")
    for name in names:
        shop.order(name)
    shop.work(4)
    shop.resources["db"].restore(saved)
    for number in range(700):
        shop.order(f"new-{number}", lane="")
    shop.work(4)
    assert shop.losses() == [("effect", name) for name in names]
    shop.call("cluster.redo", resource="db")
    assert [name for _, name in shop.resources["db"].store.effects[-300:]] == names


def test_effect_that_was_lost_between_two_samples_is_found_below_newer_ones(shop):
    shop.order("sampled")
    shop.run_until(lambda: shop.executions()["sampled"])
    shop.work(0.3)
    saved = shop.resources["db"].backup()
    shop.order("lost")
    shop.run_until(lambda: shop.executions()["lost"])
    shop.resources["db"].restore(saved)
    for number in range(60):
        shop.order(f"new-{number}", lane="")
    shop.work(4)
    assert shop.losses() == [("effect", "lost")]


@pytest.mark.parametrize("is_slow", [False, True], ids=["refused", "slow"])
def test_effect_that_was_lost_while_no_sample_was_answered_is_found(shop, monkeypatch, is_slow):
    ledger, look_up, is_busy = shop.resources["db"], ResourceClient._look_up_successes, True

    async def once_free(client, successes, server):
        while is_busy:
            if not is_slow:
                raise ResourceUnavailable("the pool has no free connection")
            await client.fence()
        return await look_up(client, successes)

    monkeypatch.setattr(ResourceClient, "_look_up_successes", once_free)
    shop.order("sampled")
    shop.work(1)
    saved = ledger.backup()
    shop.order("lost")
    shop.run_until(lambda: shop.executions()["lost"])
    ledger.restore(saved)
    for number in range(300):
        shop.order(f"new-{number}", lane="")
    shop.run_until(lambda: len(shop.executions()) == 302)
    shop.work(1)
    is_busy = False
    shop.work(4)
    assert shop.losses() == [("effect", "lost")]


def test_check_that_times_out_is_reported_while_it_holds_up_a_command(shop, monkeypatch):
    async def time_out(client, *_):
        until_ns = shop.now_ns + 2 * SECOND
        while shop.now_ns < until_ns:
            await client.fence()
        raise ResourceUnavailable("the ledger did not answer")

    monkeypatch.setattr(ResourceClient, "_look_up_successes", time_out)
    shop.call("resource.claim", name="db")
    shop.order("held")
    shop.work(3)
    for _ in range(8):
        shop.work(0.5)
        assert [(each.cause, each.message) for each in shop.node("n1").health.findings()] == [
            ("unavailable", "the ledger did not answer")
        ]
    assert not shop.executions()["held"]
    monkeypatch.undo()
    shop.work(6)
    assert (shop.executions()["held"], shop.node("n1").health.findings()) == (1, [])
    monkeypatch.setattr(ResourceClient, "_look_up_successes", time_out)
    shop.call("resource.claim", name="db")  # This check holds up no command, and the earlier failure is over.
    assert shop.node("n1").health.findings() == []


def test_claim_that_waits_for_a_slot_is_no_outage(shop, monkeypatch):
    async def occupied(client, *_):
        await client.fence()
        raise Occupied("all of its slots are taken")

    monkeypatch.setattr(ResourceClient, "claim", occupied)
    shop.call("resource.claim", name="db")
    shop.order("held")
    shop.work(3)
    assert (shop.executions()["held"], shop.node("n1").health.findings()) == (0, [])
    monkeypatch.undo()
    shop.work(3)
    assert shop.executions()["held"] == 1


def test_many_successes_between_prompt_samples_cause_no_check(shop, monkeypatch):
    checks = []
    monkeypatch.setattr(LedgerCheck, "require", lambda _: checks.append(shop.now_ns))
    for number in range(600):
        shop.order(f"new-{number}", lane="")
    shop.work(4)
    assert (len(shop.executions()), checks) == (601, [])


def test_records_that_an_earlier_incarnation_may_have_pruned_are_not_missed(shop):
    shop.order("second")
    shop.work()
    del shop.resources["db"].store.first["db", "first"]
    shop.recover(2)
    shop.work()
    assert shop.findings() == []


@pytest.mark.parametrize("shop", [{"retention": Retention(10 * SECOND)}], indirect=True)
def test_open_loss_keeps_its_command_and_a_settled_one_is_forgotten_with_it(shop, monkeypatch):
    monkeypatch.setattr(retention, "AFTER_REPAIR_NS", 3 * SECOND)
    names = [f"back-{number:02}" for number in range(20)]
    for name in names:
        shop.order(name, lane="")
    lose(shop)
    shop.work(15)
    machine = shop.node("n1").machine
    assert (list(machine.commands), bool(machine.archive.count)) == (["first", *names], True)
    shop.call("cluster.redo", resource="db", ids=names[::2])
    shop.call("cluster.accept")
    shop.work(5)
    assert (list(machine.commands), machine.losses.by_number) == (names[::2], {})
    assert (list(shop.executions()), shop.database.operation_ids()) == (["first", *names[::2]], [])


@pytest.mark.parametrize("shop", [{"retention": Retention(SECOND // 2)}], indirect=True)
def test_rows_whose_commands_are_forgotten_are_counted(shop):
    lose(shop, "a", "b", resource="mail")
    assert "has forgotten 2 rows" in shop.findings()[0].message


def test_token_of_a_later_incarnation_holds_its_resource_and_deposes_nobody(shop):
    shop.order("in-the-copy", "mail", lane="", in_s=5)
    saved, fences = shop.resources["db"].backup(), shop.resources["db"].store.fences
    fences["db"] = fences["db"]._replace(token=FencingToken(7, 1))
    shop.order("waits")
    shop.work()
    shop.order("other", "mail")
    shop.work(60)
    assert (shop.leader().raft.current_term, list(shop.executions())) == (1, ["first", "other"])
    refused = shop.call("cluster.accept").final.error
    assert ("a restored copy" in refused.message, "--incarnation 8" in refused.next_step) == (True, True)
    shop.resources["db"].restore(saved)
    shop.work(4)
    assert (sorted(shop.executions()), causes(shop)) == (["first", "in-the-copy", "other", "waits"], [])


def test_older_log_holds_the_lanes_of_fenced_resources_and_cannot_be_accepted(shop):
    saved = shop.save_log()
    for number in range(30):
        shop.order(f"old-{number}")
    shop.work(3)
    shop.put_log(saved)
    shop.order("in-lane")
    shop.order("free", lane="")
    shop.work()
    assert shop.call("cluster.accept").final.error.code == "WRONG_STATE"
    assert (state(shop, "in-lane"), state(shop, "free")) == ("committed", "succeeded")
    shop.repair(cancel=False)
    assert state(shop, "in-lane") == "succeeded"


def test_log_that_will_halt_takes_no_write_from_its_first_moment_and_says_so_once(shop):
    saved = shop.save_log()
    shop.order("later", in_s=100)
    shop.work()
    shop.put_log(saved)
    shop.start("n1")
    shop.run_until(shop.leader)
    jobs = [shop.client().propose("write", b'["write","x",1]'), shop.client().submit("direct", resource="mail")]
    shop.work(4)
    assert (any(each.done for each in jobs), "direct" in shop.leader().machine.commands) == (False, False)
    assert [each.cause for each in shop.findings() if each.remedy] == ["disagreement"]
    assert shop.leader().effects.status()["db"].health.state == "failing"


@pytest.mark.parametrize("unfinished", [0, 2])
def test_table_that_was_handed_over_halts_nothing(shop, unfinished):
    shop.order("later", lane="", in_s=100)
    shop.work()
    shop.kill("n1")
    sql(
        shop, f"UPDATE fencepost_source SET cluster = '', history = 'h', serial = serial + 9, unfinished = {unfinished}"
    )
    for name in "ab":
        shop.kill("n1")
        shop.order(name)
        shop.work()
        assert (state(shop, name), causes(shop)) == ("succeeded", [("shop", "disagreement")] * bool(unfinished))
    assert shop.call("cluster.accept").done
    assert causes(shop) == []


@pytest.mark.parametrize("has_scopes", [False, True])
def test_older_log_without_a_fenced_resource_is_accepted_unless_it_has_scopes(shop, has_scopes):
    shop.define("n1", "db", None)
    if has_scopes:
        assert shop.call("lease.grant", session=bytes(16), leases=[(1, "job", 60_000, "ada", False)]).done
    saved = shop.save_log()
    shop.order("later", "mail", in_s=100)
    shop.work()
    shop.put_log(saved)
    shop.order("next", "mail")
    shop.work()
    shop.call("cluster.accept")
    shop.work()
    assert shop.executions()["next"] == (not has_scopes)


@pytest.mark.parametrize("row_survives", [False, True])
def test_cancellation_that_is_lost_before_its_deletion_is_listed_and_hits_no_new_row(shop, row_survives):
    saved = shop.save_database()
    shop.order("expire-7", "mail", in_s=100)
    shop.work(3)
    saved = shop.save_database() if row_survives else saved
    shop.database.cancel("expire-7", in_time=True)
    shop.run_until(lambda: state(shop, "expire-7") == "cancelled")
    shop.put_database(saved)
    shop.order("expire-7", "mail", in_s=100)
    shop.work(4)
    assert shop.losses() == [("cancellation" if row_survives else "row", "expire-7")]
    assert any("stay cancelled" in each.remedy for each in shop.findings()) == row_survives
    assert shop.refused() == {"expire-7": "OPERATION_ID_REUSED"}


def test_row_whose_new_id_is_undone_by_a_second_failover_is_lost_too(shop):
    lose(shop, "order", resource="mail")
    shop.order("order", "mail")
    shop.work()
    saved = shop.save_database()
    shop.call("cluster.accept")
    shop.database.rename("order", "orderb")
    shop.work()
    shop.put_database(saved)
    shop.work()
    assert shop.losses() == [("row", "orderb")]


def test_named_redo_of_a_lost_row_runs_without_a_further_choice(shop):
    lose(shop, "gone")
    shop.call("cluster.redo", resource="db", ids=["gone"])
    assert (shop.executions()["gone"], shop.findings()) == (1, [])


def test_command_that_was_cancelled_on_the_wrong_database_stays_on_record(shop):
    older = shop.save_database()
    shop.order("valid", "mail", in_s=20)
    shop.work()
    latest = shop.save_database()
    shop.put_database(older)
    shop.repair(cancel=True)
    shop.put_database(latest)
    shop.work()
    assert shop.losses(accepted=True) == [("row", "valid")]


def test_idle_resource_that_shares_no_database_with_a_source_is_checked_too(shop):
    saved = shop.resources["db"].backup()
    shop.order("lost")
    shop.work(4)
    shop.resources["db"].restore(saved)
    shop.work(62)
    assert shop.losses() == [("effect", "lost")]


@pytest.mark.parametrize("shop", [{"keep_rows": True}], indirect=True)
@pytest.mark.parametrize("resource", ["db", "cards", "mail"])
def test_command_that_is_being_read_back_is_never_reported_as_unapplied(shop, resource, monkeypatch):
    saved = shop.save_log()
    shop.order("done", resource)
    shop.work()
    shop.put_log(saved)
    shop.recover(2)
    monkeypatch.setattr(Restoration, "mark", lambda *_: asyncio.Event().wait())  # The reading gets no further.
    shop.work()
    shown = shop.call("command.get", id="done").value
    assert (shown["state"], shown["may_have_been_applied"]) == ("committed", True)
    shop.call("command.cancel", id="done")
    assert (state(shop, "done"), shop.executions()["done"]) == ("in-doubt", 1)


def test_backup_that_ends_within_the_cancellation_of_a_row_blocks_no_lane(shop):
    first_of_two_entries = Command("unwanted", "db", "credit", "ada", b"{}", ONLY_TO_CANCEL_NS)
    propose(shop.node("n1").loop, first_of_two_entries)
    shop.work()
    shop.recover(2)
    shop.order("next")
    shop.work()
    assert (state(shop, "unwanted"), shop.executions()) == ("cancelled", {"first": 1, "next": 1})
