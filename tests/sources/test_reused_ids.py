"""A row has the id of a lost one: it is new work under a reused number, or the same work from a redone handler."""

import json

import pytest

from fencepost.base.errors import ResourceUnavailable
from fencepost.jepsen.sim.effects import ResourceClient
from fencepost.outbox.state.codec import OPERATION_ID_BYTES_MAX
from fencepost.outbox.state.follow_ups import follow_ups_of
from fencepost.outbox.state.on_end import OnEnd
from fencepost.outbox.state.redone import redone_execution
from fencepost.outbox.state.related_ids import GENERATIONS_MAX, derived_id, successor_of
from fencepost.sources.agreement import repairs
from fencepost.sources.handler_rows import REDONE

from .recovering import lose, sql, state, working_shop

pytestmark = pytest.mark.slow

DERIVED = derived_id("parent")


@pytest.fixture
def shop():
    with working_shop() as shop:
        yield shop


def take(shop, **options):
    assert shop.call("cluster.accept", take_new_rows=True, **options).value["takes_new_rows"] == ["shop"]
    shop.work()


def enqueue_again(shop, name, resource="mail", *, payload="{}", handler=1, **options):
    """Insert a row as a redone handler does."""
    shop.order(name, resource, **options)
    marked = f"payload = '{payload}', metadata = '{json.dumps({REDONE: str(handler)})}'"
    sql(shop, f"UPDATE fencepost_outbox SET {marked} WHERE operation_id = '{name}'")


def test_new_rows_run_in_the_order_of_their_lane_under_new_ids_also_after_a_restart(shop):
    lose(shop, "a", "b", "c", resource="mail")
    for name in ("a", "x", "b"):
        shop.order(name, "mail")
    shop.work()
    take(shop)
    shop.kill("n1")
    shop.order("c", "mail")
    shop.order("a", "mail")
    shop.work()
    sent = [name for _, name in shop.resources["mail"].store.effects]
    assert (sent, shop.findings()) == (["a", "b", "c", "a~reused-2", "x", "b~reused-2", "c~reused-2"], [])


def test_new_rows_stay_refused_without_the_option_and_after_a_later_loss(shop):
    lose(shop, "a", resource="mail")
    take(shop)
    lose(shop, "b", resource="mail")
    shop.call("cluster.accept")
    shop.order("a", "mail", lane="")
    shop.order("b", "mail", lane="")
    shop.work()
    assert (shop.refused(), state(shop, "a~reused-2")) == ({"b": "OPERATION_ID_REUSED"}, "succeeded")
    assert all(each.remedy.endswith("fencepost cluster accept shop --take-new-rows") for each in shop.findings())


@pytest.mark.parametrize("when", ["refused", "with its row", "taken"])
def test_cancellation_of_the_original_id_ends_the_new_row_with_a_follow_up(shop, when):
    lose(shop, "order", resource="cards")
    if when == "with its row":
        take(shop)
    shop.order("order", "cards", lane="bob", in_s=60)
    if when != "with its row":
        shop.work()
    if when == "taken":
        take(shop)
    shop.database.cancel("order", in_time=False)
    shop.work()
    assert (state(shop, "order~reused-2"), shop.settlements("order~reused-2")) == ("cancelled", 1)
    assert shop.database.operation_ids() == []


def test_renamed_row_that_comes_back_with_its_old_id_is_a_repeat(shop):
    lose(shop, "order", resource="mail")
    shop.order("order", "mail")
    shop.work()
    saved = shop.save_database()
    take(shop)
    shop.put_database(saved)
    shop.work()
    assert (shop.executions()["order~reused-2"], shop.findings(), shop.database.operation_ids()) == (1, [], [])


def test_id_that_is_lost_twice_gets_a_third_command_which_its_cancellation_reaches(shop):
    for _ in range(2):
        lose(shop, "order", resource="mail")
        take(shop)
    shop.order("order", "mail", in_s=60)
    shop.work()
    shop.database.cancel("order", in_time=True)
    shop.work()
    assert [state(shop, f"order~reused-{each}") for each in (2, 3)] == ["succeeded", "cancelled"]


@pytest.mark.parametrize(
    "name", ["x" * (OPERATION_ID_BYTES_MAX - 8), f"x~reused-{GENERATIONS_MAX}"], ids=["long", "last"]
)
def test_id_without_a_successor_is_left_to_the_operator(shop, name):
    assert successor_of("x" * (OPERATION_ID_BYTES_MAX - 9))
    lose(shop, name, resource="mail")
    take(shop)
    shop.order(name, "mail")
    shop.work()
    assert "give this row a new id" in shop.findings()[0].remedy


@pytest.mark.parametrize("name", ["ship", DERIVED])
def test_row_of_a_redone_handler_ends_the_loss_and_releases_its_command(shop, name):
    lose(shop, name, resource="mail", in_s=5)
    enqueue_again(shop, name, in_s=5)
    shop.work(4)
    assert (shop.executions()[name], shop.findings(), shop.database.operation_ids()) == (1, [], [])


def test_retried_handlers_row_is_known_by_its_derived_id_alone(shop):
    lose(shop, DERIVED, resource="mail")
    shop.order(DERIVED, "mail")
    shop.work()
    assert (shop.executions()[DERIVED], shop.findings(), shop.database.operation_ids()) == (1, [], [])


def test_row_of_a_handler_that_is_newer_than_the_lost_command_is_other_work(shop):
    lose(shop, "ship", resource="mail")
    enqueue_again(shop, "ship", handler=shop.node("n1").machine.last_applied)
    shop.work()
    assert shop.refused() == {"ship": "OPERATION_ID_REUSED"}


def test_row_of_a_redone_handler_with_other_content_is_a_repeat_only_under_a_derived_id(shop):
    lose(shop, "ship", DERIVED, resource="mail", lane="")
    for name in ("ship", DERIVED):
        enqueue_again(shop, name, payload='{"at":2}', lane="")
    shop.work()
    assert (shop.database.operation_ids(), shop.refused()) == (["ship"], {"ship": "OPERATION_ID_REUSED"})
    assert shop.losses() == [("row", DERIVED), ("row", "ship")]


@pytest.mark.parametrize("late", [False, True], ids=["other content", "after the acceptance"])
def test_row_of_a_redone_handler_replaces_a_command_that_was_cancelled_as_lost(shop, late):
    lose(shop, DERIVED, resource="mail", in_s=60)
    if not late:
        enqueue_again(shop, DERIVED, payload='{"at":2}')
        shop.work()
    shop.call("cluster.accept", cancel=True)
    if late:
        enqueue_again(shop, DERIVED)
    shop.work()
    new = shop.node("n1").machine.commands[f"{DERIVED}~reused-2"]
    assert (state(shop, DERIVED), new.state, new.metadata, shop.findings()) == ("cancelled", "succeeded", {}, [])


@pytest.mark.parametrize("late", [False, True], ids=["other content", "after the acceptance"])
def test_row_of_a_redone_handler_replaces_a_command_whose_lost_effect_is_not_redone(shop, late):
    lose(shop, DERIVED)
    if late:
        shop.call("cluster.accept", name="shop", cancel=True)
    enqueue_again(shop, DERIVED, "db", payload="{}" if late else '{"invoice":2}')
    shop.work()
    machine = shop.node("n1").machine
    old, new = machine.commands[DERIVED], machine.commands[f"{DERIVED}~reused-2"]
    assert (shop.executions()[new.operation_id], redone_execution(machine, new)) == (1, f"{old.index}:{DERIVED}")


def test_row_of_a_redone_handler_does_not_undo_an_operators_cancellation(shop):
    saved = shop.save_database()
    shop.order(DERIVED, "mail", in_s=60)
    shop.work()
    assert shop.call("command.cancel", id=DERIVED).done
    shop.put_database(saved)
    shop.work()
    shop.call("cluster.accept", cancel=True)
    enqueue_again(shop, DERIVED)
    shop.work()
    assert (shop.executions(), shop.database.operation_ids()) == ({"first": 1}, [])


def test_redo_goes_on_with_the_effects_of_rows_that_return_and_an_acceptance_waits_for_it(shop):
    shop.order("period-1", lane="")
    lose(shop, "period-2", "period-3", "other", lane="")
    redo = shop.operator.call("cluster.redo", once=True, resource="db")
    shop.run_until(lambda: redo.done)
    accept = shop.operator.call("cluster.accept", once=True, cancel=True)
    for number in (1, 2):
        shop.run_until(lambda name=f"period-{number}": shop.executions()[name])
        enqueue_again(shop, f"period-{number + 1}", "db", lane="")
    shop.work()
    assert (redo.value["commands"], accept.done, shop.findings()) == (["period-1"], True, [])
    assert shop.executions() == dict.fromkeys(["first", "period-1", "period-2", "period-3"], 1)


def test_acceptance_waits_only_briefly_for_a_redo_that_is_paused(shop):
    shop.order("back")
    lose(shop, "gone")
    shop.call("resource.pause", name="db")
    shop.call("cluster.redo", resource="db")
    hasty = shop.call("cluster.accept", timeout_s=0.5)
    shop.client().call("cluster.accept", once=True)
    shop.work(1)
    assert (hasty.tries[-1].answer.error.code, shop.losses()) == ("BUSY", [("effect", "gone"), ("row", "gone")])
    shop.work(repairs.REDO_PATIENCE_S)
    assert shop.losses() == []


def test_redone_command_and_its_new_follow_ups_name_their_first_executions(shop):
    shop.on_end.update({("db", "relay"): OnEnd("db", "report"), ("db", "report"): OnEnd("db", "credit")})
    shop.kill("n1")
    shop.order("chain")
    sql(shop, "UPDATE fencepost_outbox SET effect = 'relay'")
    saved = shop.save_database()
    shop.work()
    machine = shop.node("n1").machine

    def latest():
        commands = [machine.commands["chain"]]
        for _ in range(2):
            commands.append([each for _, each in follow_ups_of(machine, commands[-1])][-1])
        return commands

    first = [f"{each.lane_position}:{each.operation_id}" for each in latest()]
    assert [redone_execution(machine, each) for each in latest()] == [""] * 3
    shop.put_database(saved)
    shop.repair(cancel=False)
    assert [redone_execution(machine, each) for each in latest()] == first


@pytest.mark.parametrize("has_lost_rows", [False, True])
def test_retried_handler_marks_its_rows_if_its_first_attempt_may_be_among_the_losses(shop, monkeypatch, has_lost_rows):
    async def unanswered_once(client, token, holder, attempts):
        marks.extend(each._redoes for each in attempts)
        if len(marks) == 1:
            raise ResourceUnavailable("the connection was reset")
        return await execute(client, token, holder, attempts)

    if has_lost_rows:
        lose(shop, "a", resource="mail")
    execute, marks = ResourceClient.execute, []
    monkeypatch.setattr(ResourceClient, "execute", unanswered_once)
    shop.order("parent")
    shop.work()
    assert marks == ["", f"{shop.node('n1').machine.commands['parent'].index}:parent" if has_lost_rows else ""]
