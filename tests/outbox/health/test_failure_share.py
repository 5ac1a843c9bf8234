"""The share of failed attempts degrades a resource only at a failure."""

import pytest

from fencepost.outbox.resource import Guarantee
from fencepost.resources.common.outcomes import again

from ...raft.node.gated_resource import GatedResource
from ...world import ONE, ResourceSpec, World


@pytest.fixture
def world(monkeypatch):
    """The first attempt of each command fails if its id says so."""
    execute = GatedResource.execute

    async def failing(resource, token, holder, attempts):
        if attempts[0].operation_id.startswith("fails") and attempts[0].number == 1:
            return [again("the worker was killed")]
        return await execute(resource, token, holder, attempts)

    monkeypatch.setattr(GatedResource, "execute", failing)
    with World(ResourceSpec(guarantee=Guarantee.KEYED), voters=ONE) as world:
        yield world


def changes(world):
    return [each["health"] for each in world.logged("resource_health_changed")]


def test_successes_that_leave_the_window_degrade_no_resource(world):
    leader = world.active_leader()
    world.done(leader, *(f"early-{each}" for each in range(100)))
    world.advance(3)
    world.done(leader, "fails-1")
    world.done(leader, "fails-2")
    world.advance(15)
    assert changes(world) == []


def test_failure_degrades_the_resource_and_it_recovers_without_further_calls(world):
    leader = world.active_leader()
    world.done(leader, "fails-1")
    world.advance(5)
    assert changes(world) == ["degraded"]
    world.advance(7)
    assert changes(world) == ["degraded", "ok"]
