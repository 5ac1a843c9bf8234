"""Commands that were interrupted twice run apart, so that one which kills its process ends alone."""

import pytest

from fencepost.outbox.dispatch.policy import RetryPolicy
from fencepost.outbox.handlers import Retryable
from fencepost.outbox.resource import Guarantee
from fencepost.outbox.state.bookkeeping import HISTORY_ROWS_MAX
from fencepost.outbox.state.causes import Cause
from fencepost.outbox.state.phrases import WORKER_LOST
from fencepost.resources.common.outcomes import again

from ...world import ONE, ResourceSpec, World

pytestmark = pytest.mark.slow


def shop(guarantee=Guarantee.KEYED):
    how = {"guarantee": guarantee, "concurrency": 4, "policy": RetryPolicy(lost_max=5)}
    return World(ResourceSpec("images", **how), ResourceSpec("cards", **how), voters=ONE)


def restart(world):
    """Kill the node and start it again. Its calls hang until they are released."""
    world.kill("n1")
    node = world.start("n1")
    for resource in node.resources.values():
        resource.hold_before = True
    world.active_leader()
    world.advance(0.1)
    return node


def running(node):
    return sorted(name for name, each in node.machine.by_id.items() if each.state == "dispatched")


def finish_calls(world, node):
    for resource in node.resources.values():
        resource.release()
    world.advance(0.1)


@pytest.mark.parametrize("guarantee", [Guarantee.KEYED, Guarantee.FENCED])
def test_command_that_kills_its_node_ends_alone(guarantee):
    with shop(guarantee) as world:
        node = restart(world)
        world.submit(node, "huge", "small")
        world.submit(node, "first", "second", resource="cards", lane="ada")
        world.advance(0.1)
        victims = []
        while names := running(node):
            if "huge" in names:
                victims.append(len(names) - 1)
                node = restart(world)
            else:
                finish_calls(world, node)
        assert victims == [3, 3, 0, 0, 0]
        states = [node.record(name).state for name in ("huge", "small", "first", "second")]
        assert states == ["in-doubt", "succeeded", "succeeded", "succeeded"]


def failing_with(error, guarantee=Guarantee.KEYED, **policy):
    def credit(attempt):
        raise Retryable(error)

    quick = RetryPolicy(backoff_ns=10_000_000, backoff_max_ns=10_000_000, **policy)
    return World(ResourceSpec(effects={"credit": credit}, guarantee=guarantee, policy=quick), voters=ONE)


@pytest.mark.parametrize("limit", [None, 2000])
@pytest.mark.parametrize(("causes", "attempts"), [([Cause.WORKER_LOST], 10), ([Cause.WORKER_SLOW], 13), ([], 13)])
def test_command_that_loses_its_worker_ten_times_stops_unless_it_was_only_slow(causes, attempts, limit):
    with failing_with("", max_attempts=limit) as world:
        outcome = again(f"{WORKER_LOST}: the connection was closed")._because(*causes)
        node = world.active_leader()
        node.resource.inner._apply = lambda *_: outcome
        world.submit(node, "huge")
        world.until(lambda: node.record("huge").state == "dead" or node.record("huge").attempt > 12)
        assert node.record("huge").attempt == attempts


def test_failovers_during_a_long_outage_do_not_add_up():
    with failing_with("503", lost_max=4) as world:
        node = world.active_leader()
        world.submit(node, "a")
        for _ in range(5):
            node.resource.hold_before = True
            world.until(lambda node=node: node.resource.held)
            world.kill("n1")
            node = world.start("n1")
            world.active_leader()
            later = node.record("a").attempt + HISTORY_ROWS_MAX // 2
            world.until(lambda node=node, later=later: node.record("a").attempt > later, within_s=30)
        assert node.record("a").lost_attempts == 5


def test_resources_take_turns_and_other_commands_do_not_wait():
    with shop() as world:
        node = restart(world)
        world.submit(node, "image-1", "image-2")
        world.submit(node, "card-1", "card-2", resource="cards")
        world.advance(0.1)
        restart(world)
        node = restart(world)
        assert "one at a time" in world.reply(node, "command.get", id="image-2")["explanation"]
        world.submit(node, "new")
        world.advance(0.1)
        for expected in (["image-1", "new"], ["card-1"], ["image-2"], ["card-2"], []):
            assert running(node) == expected
            finish_calls(world, node)
