"""Failing, unreachable and slow targets do not delay healthy commands. Each test compares virtual run times."""

import asyncio
from collections.abc import Callable, Sequence

import pytest

from fencepost.base.errors import ResourceUnavailable
from fencepost.base.token import FencingToken
from fencepost.outbox.dispatch import dispatcher
from fencepost.outbox.dispatch.choosing import queue
from fencepost.outbox.dispatch.policy import ActivationPolicy, RetryPolicy
from fencepost.outbox.handlers import Permanent, Retryable
from fencepost.outbox.requests import Wait
from fencepost.outbox.resource import Attempt, AttemptOutcome, Guarantee

from ...world import ResourceSpec, SimNode, World

pytestmark = pytest.mark.endure

LANES, EACH = 10, 40
SECOND = 1_000_000_000
OPTIONAL = ActivationPolicy(required=False)
PATIENT = RetryPolicy(max_attempts=100, backoff_ns=SECOND // 20, backoff_max_ns=SECOND)
SLOW_S = 5.0
NOTICED = 1.05
"""The factor by which healthy work may slow down while failing work runs too."""


def poisonous(attempt: Attempt) -> bytes:
    if attempt.operation_id.startswith("poison"):
        raise Retryable("503")
    if attempt.operation_id.startswith("refused"):
        raise Permanent("400")
    return b'{"rows":1}'


def slow_down(node: SimNode, resource: str, slow: Callable[[Attempt], bool]) -> None:
    """Delay this node's calls to the resource if they contain an attempt for which ``slow`` is true."""
    gated = node.resources[resource]
    execute = gated.execute

    async def slowly(token: FencingToken, holder: str, attempts: Sequence[Attempt]) -> list[AttemptOutcome]:
        if any(map(slow, attempts)):
            await asyncio.sleep(SLOW_S)
        return await execute(token, holder, attempts)

    gated.execute = slowly


def healthy_s(world: World, leader: SimNode, resource: str) -> float:
    """Submit commands that will succeed, evenly over all lanes. Return the seconds until all have succeeded."""
    began_ns = world.now_ns
    requests = []
    for number in range(EACH):
        for lane in range(LANES):
            requests += world.submit(leader, f"{resource}-{lane}-{number}", lane=f"{lane}", resource=resource)
        requests += world.submit(leader, f"{resource}-free-{number}", resource=resource)
        world.advance(0.002)
    world.until(lambda: world.answered(requests), within_s=60.0, what="the healthy load")
    assert {world.connection.only(request).state for request in requests} == {"succeeded"}
    world.check_store(next(spec for spec in world.specs if spec.name == resource))
    return (world.now_ns - began_ns) / SECOND


# -- other resources ---------------------------------------------------------------------------------


def beside_sick_resources(sick: int) -> float:
    """Time the healthy commands while each of three broken endpoints has ``sick`` commands of its own."""
    specs = [
        ResourceSpec("healthy"),
        ResourceSpec("dead", policy=PATIENT, activation=OPTIONAL),
        ResourceSpec("slow", guarantee=Guarantee.KEYED, batch_limit=1, concurrency=4, activation=OPTIONAL),
        ResourceSpec("poison", {"credit": poisonous}, batch_limit=1, concurrency=4, policy=PATIENT),
    ]
    with World(*specs, seed=41) as world:
        leader = world.active_leader()
        leader.resources["dead"].executes_fail = ResourceUnavailable("connection refused")
        slow_down(leader, "slow", lambda attempt: True)
        for name in ("dead", "slow", "poison"):
            world.submit(leader, *[f"{name}-{number}" for number in range(sick)], resource=name, wait=Wait.COMMITTED)
        world.advance(0.1)
        took_s = healthy_s(world, leader, "healthy")
        if sick:
            assert not world.specs[1].store.operations
            assert len(world.specs[2].store.operations) <= 4
            assert not world.specs[3].store.operations
        return took_s


@pytest.mark.scenario("S51", "S53")
def test_broken_resources_do_not_slow_down_a_healthy_one() -> None:
    alone_s, beside_s = beside_sick_resources(0), beside_sick_resources(300)
    assert beside_s / alone_s < NOTICED


# -- other lanes -------------------------------------------------------------------------------------


def beside_poison(poison: int) -> float:
    """Time the healthy commands while the first command in ``poison`` other lanes of the resource always fails."""
    with World(ResourceSpec("ledger", {"credit": poisonous}, policy=PATIENT), seed=42) as world:
        leader = world.active_leader()
        for number in range(poison):
            names = [f"poison-{number}", *(f"behind-{number}-{each}" for each in range(10))]
            world.submit(leader, *names, lane=f"poison-{number}", wait=Wait.COMMITTED)
            world.submit(leader, f"refused-{number}", f"poison-free-{number}", wait=Wait.COMMITTED)
        world.advance(0.1)
        took_s = healthy_s(world, leader, "ledger")
        done = {each.operation_id for each in world.specs[0].store.operations}
        assert not any(name.startswith(("poison", "refused", "behind")) for name in done)
        return took_s


@pytest.mark.scenario("S51")
def test_failing_lanes_do_not_slow_down_other_lanes() -> None:
    assert beside_poison(20) / beside_poison(0) < NOTICED


def beside_slow_lanes(slow: int) -> float:
    """Time the healthy commands while ``slow`` lanes run slow commands. The resource allows 16 concurrent calls."""
    spec = ResourceSpec("api", guarantee=Guarantee.KEYED, batch_limit=1, concurrency=16)
    with World(spec, seed=43) as world:
        leader = world.active_leader()
        slow_down(leader, "api", lambda attempt: attempt.operation_id.startswith("slow"))
        for number in range(slow):
            names = [f"slow-{number}-{each}" for each in range(10)]
            world.submit(leader, *names, lane=f"slow-{number}", wait=Wait.COMMITTED)
        world.advance(0.1)
        return healthy_s(world, leader, "api")


@pytest.mark.scenario("S53")
@pytest.mark.parametrize("slow", [1, 4])
def test_slow_lane_occupies_only_one_call(slow: int) -> None:
    """Each slow lane occupies one of the 16 concurrent calls, and leaves the rest to the healthy commands."""
    assert beside_slow_lanes(slow) / beside_slow_lanes(0) < 16 / (16 - slow) + NOTICED - 1


# -- the checks can fail -----------------------------------------------------------------------------


def test_measurement_detects_a_dispatcher_without_concurrency(monkeypatch: pytest.MonkeyPatch) -> None:
    """With one call at a time, every command waits for the slow ones."""
    monkeypatch.setattr(dispatcher.Dispatcher, "_concurrency", lambda self: 1)
    with pytest.raises(AssertionError, match="the healthy load did not come to hold"):
        beside_slow_lanes(2)


def test_measurement_detects_retries_without_backoff(monkeypatch: pytest.MonkeyPatch) -> None:
    """Without backoff, the failing commands fill every batch."""
    monkeypatch.setattr(queue, "due_of", lambda command: 0)
    alone_s = beside_poison(0)
    monkeypatch.setattr(queue.DispatchQueue, "take", lambda self, *_, take=queue.DispatchQueue.take: take(self, 4))
    with pytest.raises(AssertionError):
        assert beside_poison(20) / alone_s < NOTICED
