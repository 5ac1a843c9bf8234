"""With keep_rows, a restore repeats no finished command and no finished follow-up, and runs the unfinished ones."""

import asyncio
import itertools

import pytest

from fencepost.base.units import SECOND
from fencepost.outbox.state.codec import Retention
from fencepost.outbox.state.invariants import check
from fencepost.outbox.state.on_end import OnEnd, is_follow_up_id
from fencepost.sources import ending_rows
from fencepost.sources.ending_rows import KeptEnding, decode, encode
from fencepost.sources.restoration import Restoration

from ..floor import without_floor
from .reporting import Shop

pytestmark = pytest.mark.slow


@pytest.fixture(params=[7, 8], ids=["positional ids", "stable ids"])
def level(request):
    return request.param


@pytest.fixture
def shop(request, level):
    with Shop(level=level, **getattr(request, "param", {})) as shop:
        with without_floor():  # The first restore or restart raises the level.
            shop.order("first")
            shop.work()
        yield shop
        check(shop.node("n1").machine)


@pytest.mark.parametrize("resource", ["cards", "mail"])
@pytest.mark.parametrize("backed_up", ["nothing", "command", "follow-up"])
def test_finished_chain_stays_finished_through_two_restores(shop, resource, backed_up):
    saved = shop.save_log()
    if backed_up != "nothing":
        (slow := shop.resources[resource if backed_up == "command" else "db"]).hang()
    shop.order("paid", resource)
    shop.work(1)
    if backed_up != "nothing":
        saved = shop.save_log()
        slow.go_on()
        shop.work(1)
    assert shop.calls[1:] == ["paid", ("relay", "succeeded", 2), ("report", "succeeded", 3)]
    for _ in range(2):
        shop.restore(saved)
        shop.work()
        paid = shop.node("n1").machine.commands["paid"]
        assert (shop.calls, paid.state, paid.result, shop.findings()) == ([], "succeeded", b"2", [])


def test_unfinished_follow_up_runs_once_with_the_original_result(shop):
    saved = shop.save_log()
    shop.resources["db"].go_down()
    shop.order("paid", "mail")
    shop.work(1)
    for expected in ([("relay", "succeeded", 2), ("report", "succeeded", 3)], []):
        shop.restore(saved)
        shop.resources["db"].come_up()
        shop.work()
        assert shop.calls == expected


@pytest.mark.parametrize(("stop", "is_copied"), [("go_down", True), ("hang", True), ("go_down", False)])
@pytest.mark.parametrize("was_restored", [False, True])
def test_original_log_does_not_repeat_the_follow_up_of_a_restored_copy(
    shop, level, monkeypatch, stop, is_copied, was_restored
):
    def without_follow_ups(endings):
        return encode(each for each in endings if not is_follow_up_id(each.id))

    older, db = shop.save_log(), shop.resources["db"]
    getattr(db, stop)()
    shop.order("paid", "cards")
    shop.work(1)
    if was_restored:
        shop.restore(older)
        shop.work()
    original = shop.save_log()
    shop.restore(older)
    if not is_copied:
        del shop.on_end["db", "relay"]
        monkeypatch.setattr("fencepost.sources.endings.encode", without_follow_ups)
    db.come_up()
    db.restart()
    shop.work()
    assert shop.calls[0] == ("relay", "succeeded", 2)
    executions = shop.executions()
    shop.restore(original)
    shop.work()
    assert (shop.executions(), set(shop.states("relay")), shop.findings()) == (executions, {"succeeded"}, [])
    # The ledger recognises a stable id by itself, and a restore has raised the level to the one with such ids.
    assert len(shop.calls) == ((level == 8 or was_restored) and not is_copied)


def test_original_log_does_not_repeat_the_end_of_a_chain(shop):
    older = shop.save_log()
    shop.on_end["db", "relay"] = OnEnd("cards", "credit")
    shop.on_end.pop(("cards", "credit"))
    shop.resources["cards"].go_down()
    shop.kill("n1")
    shop.order("paid", "mail")
    shop.work()
    original = shop.save_log()
    assert shop.calls[1:] == ["paid", ("relay", "succeeded", 2)]
    shop.restore(older)
    shop.resources["cards"].come_up()
    shop.work()
    assert shop.calls == [("credit", "succeeded", 3)]
    shop.restore(original)
    shop.work()
    assert (shop.calls, shop.findings()) == ([], [])


def test_original_log_does_not_report_a_failure_after_a_copy_has_reported_the_later_success(shop):
    older, db, shop.refusing = shop.save_log(), shop.resources["db"], {"credit"}
    db.go_down()
    shop.order("paid", "cards")
    shop.work(1)
    shop.refusing = set()
    shop.call("command.redrive", id="paid")
    original = shop.save_log()
    shop.restore(older)
    db.come_up()
    shop.work()
    assert shop.calls[0] == ("relay", "succeeded", 2)
    shop.restore(original)
    shop.work()
    assert (shop.calls, shop.findings()) == ([], [])


@pytest.mark.parametrize("later", ["succeeds", "is cancelled"])
def test_follow_up_does_not_get_the_ending_of_a_later_one_from_an_earlier_restore(shop, later):
    db, shop.refusing = shop.resources["db"], {"credit", "relay"}
    if later == "is cancelled":
        db.go_down()
    shop.order("refused", "cards")
    shop.work(4)
    shop.order("stamps the source", "mail")
    shop.work(3)
    saved, shop.refusing = shop.save_log(), {"credit"}
    shop.restore(saved)
    shop.work()
    shop.call("command.redrive", id="refused", not_applied=True)
    if later == "is cancelled":
        shop.call("command.cancel", id=shop.follow_ups("refused")[1].operation_id)
    assert shop.follow_ups("refused")[1].state == ("succeeded" if later == "succeeds" else "cancelled")
    shop.restore(saved)
    db.come_up()
    shop.work()
    assert shop.follow_ups("refused")[0].state == ("failed" if later == "succeeds" else "succeeded")


def test_words_of_an_id_are_not_taken_for_the_earlier_ids_of_a_follow_up(shop):
    saved, shop.refusing = shop.save_log(), {"credit"}
    shop.order("first refund")
    shop.work(1)
    shop.refusing = set()
    shop.call("resource.pause", name="db")
    shop.call("command.redrive", id="first refund")
    shop.restore(saved)
    shop.work()
    assert shop.calls == ["first refund"]


def test_restores_may_alternate_between_two_logs(shop):
    older, db, shop.refusing = shop.save_log(), shop.resources["db"], {"credit"}
    db.go_down()
    shop.order("refused", "cards")
    shop.work(1)
    for saved in (older, shop.save_log()):
        shop.restore(saved)
        shop.work()
    shop.call("command.cancel", id="refused")  # This stores its ending again, with the first follow-up's id.
    shop.restore(older)
    db.come_up()
    shop.work()
    assert shop.calls.count(("relay", "failed", None)) == 1


@pytest.mark.parametrize("in_backup", [False, True])
def test_failed_follow_up_fails_again_unless_it_was_redriven(shop, in_backup):
    saved, shop.refusing = shop.save_log(), {"relay"}
    for name in ("a", "b", "c"):
        shop.order(name, "cards", lane="")
    shop.work(1)
    saved, shop.refusing = shop.save_log() if in_backup else saved, set()
    _, redriven, dismissed = shop.node("n1").machine.failed_follow_ups["db"].values()
    shop.call("command.redrive", id=redriven.operation_id)
    shop.call("command.discard", id=dismissed.operation_id)
    shop.restore(saved)
    shop.work()
    assert (shop.calls, sorted(shop.states("relay"))) == ([], ["failed", "failed", "succeeded"])
    assert len(shop.node("n1").machine.failed_follow_ups["db"]) == 1


@pytest.mark.parametrize("steps", range(1, 15))
def test_next_leader_goes_on_wherever_the_restoration_was_interrupted(shop, monkeypatch, steps):
    async def commit_until_the_crash(self, *entries):
        await commit(self, *entries)
        if next(counted) == steps:
            await asyncio.Event().wait()

    commit, counted = Restoration.commit, itertools.count(1)
    shop.resources["mail"].hang()
    shop.order("in-backup", "mail")
    shop.work(1)
    saved = shop.save_log()
    shop.resources["mail"].go_on()
    shop.order("kept", "mail")
    shop.work(1)
    shop.refusing = {"credit"}
    shop.order("refused", "cards")
    shop.work(1)
    shop.restore(saved)
    monkeypatch.setattr(Restoration, "commit", commit_until_the_crash)
    shop.work(1)
    shop.kill("n1")
    shop.work()
    assert (shop.calls, shop.findings()) == ([], [])
    assert sorted(shop.states("credit")) == ["failed", *["succeeded"] * 3]


@pytest.mark.parametrize("shop", [{"retention": Retention(SECOND)}], indirect=True)
def test_success_that_is_forgotten_during_the_restoration_gets_no_second_follow_up(shop, monkeypatch):
    async def take_for_ever(self, *_):
        while True:
            await self.commit()

    saved = shop.save_log()
    shop.resources["db"].go_down()
    shop.order("paid", "cards")
    shop.work(1)
    shop.restore(saved)
    shop.resources["db"].come_up()
    with monkeypatch.context() as stopped:
        stopped.setattr(Restoration, "_end_if_never_due", take_for_ever)
        shop.work()
    assert "paid" not in shop.node("n1").machine.commands
    shop.kill("n1")
    shop.work()
    assert shop.calls == [("relay", "succeeded", 2), ("report", "succeeded", 3)]


@pytest.mark.parametrize("shop", [{"retention": Retention(SECOND // 2)}], indirect=True)
def test_id_that_was_used_again_leaves_the_first_command_finished(shop):
    saved = shop.save_log()
    for lane in ("a", "b"):
        shop.order("twice", "mail", lane=lane)
        shop.work()
    assert shop.calls.count("twice") == 2
    shop.restore(saved)
    shop.work()
    assert (shop.calls, shop.findings()) == ([], [])


def test_restored_successes_are_no_lost_effects_but_a_listed_loss_stays(shop):
    saved, older = shop.save_log(), shop.resources["db"].backup()
    shop.order("lost")
    shop.work(1)
    shop.resources["db"].restore(older)
    shop.call("resource.claim", name="db")
    shop.order("paid", "cards")
    shop.work(1)
    shop.restore(saved)
    shop.work()
    shop.call("resource.claim", name="db")
    assert (shop.calls, shop.losses()) == ([], [("effect", "lost")])
    shop.call("cluster.redo", resource="db")
    assert (shop.calls, shop.findings()) == (["lost"], [])


def test_rows_of_0_6_are_read_and_its_nodes_can_read_the_new_ones():
    old = '{"id": "a", "digest": "", "incarnation": 1, "time_ns": 2, "index": 3, "state": "failed", "error": "no"}\n'
    assert decode(old, plain=False) == [KeptEnding("a", b"", 1, 2, 3, "failed", "no", follow_up=None)]
    plain = [
        KeptEnding(name, b"1", 1, 5 + len(name), 0, "succeeded", result=b"\xff", follow_up="") for name in ("é", "bc")
    ]
    [text] = encode([*plain, *decode(old, plain=False)])
    assert (decode(text, plain=True), text.isascii()) == (plain, True)
    assert [each.id for each in map(ending_rows._decode_ending, text.splitlines())] == ["a", ""]
