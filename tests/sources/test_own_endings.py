"""A source keeps the results and errors of its own commands only, and no text steers what a restore makes of them."""

import pytest
from msgspec.structs import replace

from fencepost.outbox.requests import Wait
from fencepost.outbox.state.causes import Cause
from fencepost.outbox.state.codec import Command
from fencepost.outbox.state.command_state import CommandState
from fencepost.outbox.state.machine import OutboxMachine
from fencepost.raft.core.level import FLOOR_LEVEL, SUPPORTED_LEVEL
from fencepost.resources.common.outcomes import failed, waits
from fencepost.server.hold.preview import _has_ended, _record_of_row
from fencepost.sources.ending_rows import WITHHELD, KeptEnding, decode
from fencepost.sources.kept_endings import KeptEndings

from ..outbox.state.worded_walk import PHRASES
from .reporting import Shop

pytestmark = pytest.mark.slow


def kept(shop):
    texts = [text for (text,) in shop.database.connection.execute("SELECT endings FROM fencepost_endings")]
    return {each.id: each for text in texts for plain in (False, True) for each in decode(text, plain=plain)}


def submit(shop, name, resource="cards"):
    shop.operator.submit(name, resource=resource, wait=Wait.COMMITTED)
    shop.work(1)


def test_results_and_errors_of_a_clients_commands_and_their_follow_ups_stay_out_of_the_database():
    with Shop() as shop:
        shop.refusing = {"own-refused", "other-refused"}
        shop.order("own")
        shop.order("own-paid", "cards")
        shop.order("own-refused", "cards")
        shop.work()
        for name in ("other-paid", "other-refused"):
            submit(shop, name)
        endings = kept(shop)
        assert (endings["own-refused"].error, endings["other-refused"].error[:22]) == (
            "refused",
            "its error was not kept",
        )
        for name in ("own-paid", "other-paid"):
            commands = [shop.node("n1").machine.commands[name], *shop.follow_ups(name)]
            expected = [each.result if name == "own-paid" else WITHHELD for each in commands]
            assert ([endings[each.operation_id].result for each in commands], len(commands)) == (expected, 2)


@pytest.mark.parametrize("is_reported", [False, True])
def test_restore_repeats_no_command_of_a_client_and_reports_no_result_that_it_lacks(is_reported):
    with Shop() as shop:
        shop.order("first")
        shop.work()
        shop.resources["cards"].hang()
        submit(shop, "paid")
        saved = shop.save_log()
        if not is_reported:
            shop.resources["db"].go_down()
        shop.resources["cards"].go_on()
        shop.work()
        result = int(shop.node("n1").machine.commands["paid"].result)
        shop.restore(saved)
        shop.resources["db"].come_up()
        shop.work(5)
        reports = [each for each in shop.calls if each[0] == "relay"]
        assert reports == ([] if is_reported else [("relay", "succeeded", result)])
        assert (shop.executions()["paid"], shop.states("relay"), shop.findings()) == (1, ["succeeded"], [])


def test_commands_that_a_restore_has_entered_from_kept_rows_are_the_sources_own():
    with Shop() as shop:
        shop.order("first")
        shop.work()
        saved, shop.refusing = shop.save_log(), {"refused"}
        shop.resources["cards"].go_down()
        shop.order("paid", "cards", lane="")
        shop.order("refused", "cards", lane="")
        shop.work(2)
        shop.restore(saved)
        shop.resources["cards"].come_up()
        shop.work(15)
        result, endings = shop.node("n1").machine.commands["paid"].result, kept(shop)
        assert (int(endings["paid"].result), endings["refused"].error) == (int(result), "refused")


def test_follow_up_of_a_follow_up_gets_the_result_that_was_withheld():
    with Shop() as shop:
        shop.order("first")
        shop.work()
        shop.resources["cards"].hang()
        submit(shop, "paid")
        saved, database = shop.save_log(), shop.resources["db"].inner
        apply = database._apply

        def delay_reports(*arguments):
            attempt = next(each for each in arguments if hasattr(each, "payload"))
            return waits("not yet") if attempt.effect == "report" else apply(*arguments)

        database._apply = delay_reports
        shop.resources["cards"].go_on()
        shop.work(3)
        paid, relayed = (
            int(each.result) for each in (shop.node("n1").machine.commands["paid"], *shop.follow_ups("paid"))
        )
        shop.restore(saved)
        database._apply = apply
        shop.work(15)
        told = [each for each in shop.calls if each != "paid"]
        assert told == [("relay", "succeeded", paid), ("report", "succeeded", relayed)]
        assert shop.executions()["paid"] == 1


@pytest.mark.parametrize(
    ("result", "follow_up", "is_settled"), [(WITHHELD, "b", False), (WITHHELD, "", True), (b"7", "b", True)]
)
def test_preview_of_a_release_lists_a_command_whose_follow_up_may_need_its_result(result, follow_up, is_settled):
    command = _record_of_row(Command("a", "cards", "credit", "", b"null"))
    ending = KeptEnding("a", command.digest, 1, 10, 0, CommandState.SUCCEEDED, result=result, follow_up=follow_up)
    assert _has_ended(command, ending) is is_settled


def test_own_success_whose_result_was_too_large_is_restored():
    with Shop() as shop:
        shop.order("first")
        shop.work()
        shop.resources["mail"].inner._effects["credit"] = lambda _: b'"%s"' % (b"x" * 70_000)
        shop.resources["mail"].hang()
        shop.order("large", "mail")
        shop.work(1)
        saved = shop.save_log()
        shop.resources["db"].go_down()
        shop.resources["mail"].go_on()
        shop.work()
        shop.restore(saved)
        shop.resources["db"].come_up()
        shop.work(10)
        assert (shop.node("n1").machine.commands["large"].state, shop.executions()["large"]) == ("succeeded", 1)


@pytest.mark.parametrize("level", [FLOOR_LEVEL, SUPPORTED_LEVEL])
def test_ending_without_its_error_keeps_its_causes(level):
    with Shop(level=level) as shop:
        shop.order("first")
        shop.work()
        cards = shop.resources["cards"]
        cards.inner._apply = lambda *_: failed("private", replayed=True)
        shop.call("resource.pause", name="cards")
        submit(shop, "refused")
        saved = shop.save_log()
        shop.call("resource.resume", name="cards")
        shop.work()
        shop.restore(saved)
        shop.work(5)
        command = shop.node("n1").machine.commands["refused"]
        assert (command.state, command.causes, "private" in command.error) == ("failed", (Cause.STORED_ANSWER,), False)


def test_no_error_of_a_follow_up_changes_what_becomes_of_it_before_or_after_a_restore():
    with Shop() as shop:
        shop.order("first")
        shop.work()
        saved, words = shop.save_log(), iter(PHRASES)
        apply = shop.resources["db"].inner._apply

        def refuse(*arguments):
            attempt = next(each for each in arguments if hasattr(each, "payload"))
            is_refused = attempt.effect == "relay"
            return failed(next(words).replace("<id>", attempt.operation_id)) if is_refused else apply(*arguments)

        shop.resources["db"].inner._apply = refuse
        for number in range(len(PHRASES)):
            shop.order(f"paid-{number}", "cards", lane="")
        for _ in range(2):
            shop.work(5)
            machine = shop.node("n1").machine
            waiting = [(each.state, each.causes) for each in machine.failed_follow_ups["db"].values()]
            assert waiting == [("failed", ())] * len(PHRASES)
            assert shop.states("report") == ["succeeded"] * len(PHRASES)
            shop.restore(saved)


@pytest.mark.parametrize("order", [1, -1], ids=["own first", "own last"])
@pytest.mark.parametrize("later_ns", [0, 5])
@pytest.mark.parametrize("is_plain", [False, True])
def test_ending_has_the_content_that_any_source_has_kept(order, later_ns, is_plain):
    if is_plain:
        own = KeptEnding("a", b"digest", 1, 10, 0, CommandState.SUCCEEDED, result=b"7")
        other = replace(own, result=WITHHELD)
    else:
        own = KeptEnding("a", b"digest", 1, 10, 3, CommandState.FAILED, error="declined")
        other = replace(own, error="not kept", withheld=True)
    endings = KeptEndings(OutboxMachine(), lambda name: 0)
    endings.wanted.add("a")
    endings.add([own, replace(other, time_ns=10 + later_ns)][::order])
    found = endings.find("a", b"digest")
    assert (found.result, found.error) == (own.result, own.error)
