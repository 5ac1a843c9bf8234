"""Changes to commands at rest, in memory and in the archive: a request to cancel, and a corrected result."""

import json

import pytest

from fencepost import OnEnd, Permanent, Retryable
from fencepost.outbox.resource import Guarantee
from fencepost.outbox.state.invariants import check
from fencepost.outbox.state.machine import OutboxMachine

from ...world import ONE, ResourceSpec, World


def shop(error=Permanent):
    """A payment's payload says how its first attempts end. Its follow-up raises ``error`` unless the result is text."""
    receipts = []

    def credit(attempt):
        if attempt.payload != b"{}" and attempt.number <= (4 if attempt.payload == b"dead" else 1):
            raise {b"dead": Retryable, b"failed": Permanent, b"in-doubt": TimeoutError}[attempt.payload]("no")
        return b"1"

    def settle(attempt):
        ending = json.loads(attempt.payload)
        if not isinstance(ending["result"], str):
            raise error("not a receipt")
        receipts.append(ending["result"])
        return b"1"

    bank = ResourceSpec("bank", {"credit": credit, "fill": credit}, guarantee=Guarantee.NAKED)
    world = World(bank, ResourceSpec("shop", {"settle": settle}), voters=ONE)
    world.on_end = {("bank", "credit"): OnEnd("shop", "settle", ("succeeded",))}
    world.receipts = receipts
    return world


def pay(world, state):
    node = world.active_leader()
    assert world.answer(*world.submit(node, "a", payload=state.encode())).state == state
    return node


def archive(world, node):
    world.done(node, *[f"filler-{node.machine.last_applied}-{number}" for number in range(20)], effect="fill")
    assert "a" not in node.machine.by_id


def check_snapshot(node):
    copy = OutboxMachine()
    copy.restore(node.machine.snapshot())
    check(node.machine)
    check(copy)
    assert copy.state_digest() == node.machine.state_digest()


def done(result):
    return {"id": "a", "as": "done", "note": "looked", "result": result}


@pytest.mark.parametrize(("state", "archived"), [("in-doubt", 0), ("dead", 0), ("failed", 0), ("failed", 1)])
def test_request_to_cancel_stays_until_a_redrive_names_the_command(state, archived):
    with shop() as world:
        node = pay(world, state)
        if archived:
            archive(world, node)
        assert "the request is kept" in world.error(node, "command.cancel", id="a").message
        check_snapshot(node)
        if state == "in-doubt":
            world.reply(node, "command.resolve", id="a", note="looked", **{"as": "failed"})
        assert world.reply(node, "command.list", effect="credit")["commands"][0]["cancel_asked_ns"]
        assert "cancellation" in world.error(node, "command.redrive", id="a", unless_cancelled=True).message
        world.reply(node, "command.redrive", id="a")
        world.until(lambda: node.record("a").state == "succeeded")


def test_request_that_is_not_applied_yet_stops_a_redrive_of_many():
    with shop() as world:
        node = pay(world, "dead")
        world.call(node, "command.cancel", id="a")
        assert "was not redriven" in world.error(node, "command.redrive", id="a", unless_cancelled=True).message


@pytest.mark.parametrize("archived", [False, True])
@pytest.mark.parametrize("state", ["retry-wait", "dead", "failed"])
def test_result_can_be_corrected_until_the_follow_up_has_read_it(state, archived):
    errors = {"retry-wait": lambda why: Retryable(why, after_s=3), "dead": Retryable, "failed": Permanent}
    with shop(errors[state]) as world:
        node = pay(world, "in-doubt")
        world.reply(node, "command.resolve", **done("7"))
        [link] = world.reply(node, "command.get", id="a")["follow_ups"]
        world.until(lambda: node.record(link["id"]).state == state)
        for result in ("[7]", '"receipt"'):
            if archived:
                archive(world, node)
            assert world.reply(node, "command.resolve", **done(result))["did"] == "resolved"
            check_snapshot(node)
        if state != "retry-wait":
            world.reply(node, "command.redrive", id=link["id"])
        world.settle()
        assert world.error(node, "command.resolve", **done('"other"')).code == "WRONG_STATE"
        assert (world.receipts, node.record("a").result) == (["receipt"], b'"receipt"')


def test_result_is_not_corrected_while_its_follow_up_runs():
    with shop(lambda why: Retryable(why, after_s=1)) as world:
        node = pay(world, "in-doubt")
        world.reply(node, "command.resolve", **done("7"))
        world.advance(0.5)
        node.resources["shop"].hold_before = True
        world.until(lambda: node.resources["shop"].held)
        assert "is running" in world.error(node, "command.resolve", **done('"receipt"')).message


def test_result_that_the_resource_gave_is_final():
    with shop() as world:
        node = world.active_leader()
        world.done(node, "a")
        world.settle()
        assert world.error(node, "command.resolve", **done('"receipt"')).code == "WRONG_STATE"
