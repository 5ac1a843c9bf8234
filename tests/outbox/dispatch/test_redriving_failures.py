"""An operator redrives (requeues) a failed command."""

import pytest

from fencepost.base.errors import WrongState
from fencepost.outbox.handlers import Permanent
from fencepost.outbox.requests import AnswerStatus

from ...world import ResourceSpec, World


def missing_at_first(attempt):
    if attempt.operation_id == "order" and attempt.number == 1:
        raise Permanent("HTTP 404")
    return b"1"


@pytest.fixture(params=[0, 20], ids=["resident", "archived"])
def world(request):
    with World(ResourceSpec(effects={"credit": missing_at_first})) as world:
        leader = world.active_leader()
        world.reply(leader, "cluster.upgrade")
        assert world.done(leader, "order", lane="one")[0].state == "failed"
        world.done(leader, "next", *(f"other-{number}" for number in range(request.param)), lane="one")
        world.settle()
        assert ("order" in leader.machine.by_id) == (not request.param)
        yield world


def test_failed_command_is_redriven_once_at_the_end_of_its_lane(world):
    leader = world.leader()
    assert world.reply(leader, "command.get", id="order")["redrivable"]
    decision = world.reply(leader, "command.redrive", id="order")
    assert (decision["did"], decision["state"]) == ("redriven", "committed")
    assert world.done(leader, "order", lane="one")[0].state == "succeeded"
    assert isinstance(world.error(leader, "command.redrive", id="order"), WrongState)
    world.settle()
    assert world.specs[0].store.effects[-1] == ("ledger", "order")
    world.check_store()
    world.check_equal()


def test_lagging_node_does_not_report_a_redriven_command_as_failed(world):
    leader = world.leader()
    follower = next(node for node in world.up() if node is not leader)
    last_index = leader.raft.log.last_index
    assert world.done(follower, "order", lane="one")[0].state == "failed"
    assert leader.raft.log.last_index == last_index
    world.isolate(follower.name)
    world.reply(leader, "command.redrive", id="order")
    assert world.done(leader, "order", lane="one")[0].state == "succeeded"
    answer = world.answer(world.submit(follower, "order", lane="one")[0])
    assert (answer.status, answer.code) == (AnswerStatus.RETRY, "NOT_LEADER")
