"""The limits on retries, concurrent calls and batches (docs/lifecycle.md)."""

from collections import Counter

import pytest

from fencepost.base.errors import ResourceUnavailable
from fencepost.outbox.dispatch.calls.batch import OUTCOME_BYTES_MAX
from fencepost.outbox.dispatch.policy import RetryPolicy
from fencepost.outbox.handlers import Retryable
from fencepost.outbox.requests import AnswerStatus, Wait
from fencepost.outbox.resource import Guarantee
from fencepost.outbox.state.command_state import CommandState

from ...world import ONE, POLICY, ResourceSpec, World
from .dispatch_helpers import executed, hold, script

pytestmark = pytest.mark.slow


@pytest.mark.scenario("S53")
def test_lost_leadership_does_not_count_as_a_failure() -> None:
    with World(seed=15) as world:
        for node in world.up():
            node.resource.hold_before = True
        for _ in range(6):
            leader = world.active_leader()
            if "a" not in leader.machine.commands:
                world.submit(leader, "a", wait=Wait.COMMITTED)
            world.until(lambda node=leader: node.resource.held)
            leader.loop.step_down("test")
            world.advance(0.01)
            for gate in leader.resource.held:
                gate.cancel()
            leader.resource.held.clear()
        for node in world.up():
            node.resource.hold_before = False
            node.resource.release()
        world.until(lambda: executed(world) == ["a"])
        world.settle()
        leader = world.active_leader()
        command = leader.record("a")
        assert (command.state, command.failures) == (CommandState.SUCCEEDED, 0)
        assert command.attempt >= 6


@pytest.mark.scenario("S53")
def test_calls_to_unreachable_resource_stay_bounded_across_failovers() -> None:
    """Half of the commands go to an unreachable resource, across three failovers.

    The number of calls to that resource stays bounded, the other commands succeed, and no failure is counted.
    """
    live, dead = ResourceSpec("live", batch_limit=50), ResourceSpec("dead", batch_limit=50, concurrency=2)
    with World(live, dead, seed=16) as world:
        for node in world.up():
            node.resources["dead"].executes_fail = ResourceUnavailable("connection refused")
        leader = world.active_leader()
        for name in ("live", "dead"):
            world.submit(leader, *[f"{name}{number}" for number in range(300)], resource=name, wait=Wait.COMMITTED)
        for _ in range(3):
            world.advance(5.0)
            world.leader().loop.step_down("test")
            world.advance(0.1)
        new = world.active_leader()
        assert len(live.store.operations) == 300
        assert sum(len(node.resources["dead"].batches) for node in world.up()) == 0
        calls = len(world.logged("effect batch failed"))
        assert 3 < calls <= 2 * 4 * 10
        assert all(node.resources["dead"].running_max <= 2 for node in world.up())
        assert {new.record(f"dead{number}").failures for number in range(300)} == {0}
        for node in world.up():
            node.resources["dead"].executes_fail = None
        world.settle()
        assert len(dead.store.operations) == 300
        world.check_store(dead)
        world.check_equal()


@pytest.mark.scenario("S53")
@pytest.mark.parametrize("guarantee", [Guarantee.FENCED, Guarantee.KEYED])
@pytest.mark.parametrize("error", [ZeroDivisionError("bug"), ConnectionError()])
def test_handler_that_always_raises_causes_no_retry_storm(guarantee: Guarantee, error: Exception) -> None:
    with World(ResourceSpec(guarantee=guarantee), seed=17, voters=ONE) as world:
        leader = world.active_leader()
        leader.resource.executes_fail = error
        world.submit(leader, "a", wait=Wait.COMMITTED)
        world.advance(10.0)
        assert 2 <= len(world.logged("effect batch failed")) <= 40
        assert leader.raft.log.last_index < 150


def test_concurrent_calls_reach_but_never_exceed_their_limit() -> None:
    with World(ResourceSpec(batch_limit=1, concurrency=3), seed=18) as world:
        leader = world.active_leader()
        world.done(leader, *[f"c{number}" for number in range(30)])
        assert leader.resource.running_max == 3
        world.settle()
        world.check_store()
        assert leader.effects.status()["ledger"].in_flight == 0


@pytest.mark.scenario("S53")
@pytest.mark.parametrize("guarantee", list(Guarantee))
def test_hanging_effect_from_earlier_term_counts_against_concurrency(guarantee: Guarantee) -> None:
    """The same node is elected again while an effect of its last term still hangs."""
    with World(ResourceSpec(guarantee=guarantee), voters=("n1",), seed=24) as world:
        leader = hold(world, "before")
        world.submit(leader, "a", wait=Wait.COMMITTED)
        world.until(lambda: leader.resource.held)
        leader.loop.step_down("test")
        world.advance(0.01)
        assert world.active_leader() is leader
        leader.resource.hold_before = False
        (request,) = world.submit(leader, "b")
        world.advance(1.0)
        assert request not in world.connection.answers
        assert leader.resource.running == 1
        leader.resource.release()
        assert world.answer(request).status == AnswerStatus.DONE
        assert leader.resource.running_max == 1
        assert executed(world).count("a") == 1
        if guarantee is Guarantee.FENCED:
            assert world.specs[0].store.refusals[-1].operations == ["a"]
            world.settle()
            world.check_store()


def test_large_results_are_split_over_several_entries() -> None:
    """An entry too large to replicate would crash each leader that executes the batch, one after another."""
    size = 60_000
    effects = {"credit": lambda attempt: b'"%s"' % attempt.operation_id.encode().rjust(size, b"x")}
    with World(ResourceSpec(effects=effects), seed=27) as world:
        leader = world.active_leader()
        names = [f"c{number}" for number in range(200)]
        world.done(leader, *names[:100], lane="k")
        world.done(leader, *names[100:])
        assert max(map(len, leader.resource.batches)) > 3 * OUTCOME_BYTES_MAX // size
        assert max(len(entry.data) for entry in leader.raft.log.slice(1, leader.raft.log.last_index)) < (
            OUTCOME_BYTES_MAX + 2 * size
        )
        assert {len(leader.record(name).result) for name in names} == {size + 2}
        world.settle()
        world.check_equal()
        world.check_store()
        assert leader.effects.status()["ledger"].in_flight == 0


def test_batches_are_filled_up_to_their_limit() -> None:
    with World(ResourceSpec(batch_limit=8), seed=19, voters=ONE) as world:
        leader = world.active_leader()
        world.done(leader, *[f"c{number}" for number in range(50)])
        sizes = [len(batch) for batch in leader.resource.batches]
        assert max(sizes) == 8
        assert sum(sizes) == 50
        assert len(sizes) <= 8


@pytest.mark.scenario("S53")
@pytest.mark.requirement(83)
def test_batch_size_starts_small_again_each_time_the_resource_is_activated() -> None:
    with World(seed=22) as world:
        leader = world.active_leader()
        world.done(leader, *[f"a{number}" for number in range(1000)])
        sizes = [len(batch) for batch in leader.resource.batches]
        assert sizes[:5] == [16, 32, 64, 128, 256]
        assert sum(sizes) == 1000
        leader.resource.executes_fail = ResourceUnavailable("away")
        world.submit(leader, *[f"b{number}" for number in range(300)], wait=Wait.COMMITTED)
        world.advance(5.0)
        failed = [line["commands"] for line in world.logged("effect batch failed")]
        assert failed[0] == 300
        assert len(failed) > 2
        assert max(failed[1:]) == failed[1] == 16
        leader.resource.executes_fail = None
        world.settle()
        assert len(world.specs[0].store.operations) == 1300


def test_failed_calls_to_a_resource_with_concurrent_calls_leave_no_lane_blocked() -> None:
    faults: dict[str, list[Exception]] = {f"c{number}": [Retryable("503")] * (number % 3) for number in range(60)}
    with World(ResourceSpec(effects=script(faults), batch_limit=3, concurrency=4), seed=20) as world:
        leader = world.active_leader()
        for number in range(60):
            world.submit(leader, f"c{number}", lane=f"lane{number % 5}" if number % 2 else "")
        world.advance(1.0)
        world.settle(within_s=30.0)
        assert Counter(executed(world)) == Counter({f"c{number}": 1 for number in range(60)})
        world.check_store()
        assert leader.effects.status()["ledger"].in_flight == 0


@pytest.mark.parametrize("guarantee", list(Guarantee))
def test_outage_with_several_running_batches_loses_no_command(guarantee: Guarantee) -> None:
    """The dispatcher is suspended while batches run. After it resumes, every command is executed."""
    policy = RetryPolicy(max_attempts=100, backoff_ns=POLICY.backoff_ns, backoff_max_ns=POLICY.backoff_ns)
    with World(ResourceSpec(guarantee=guarantee, batch_limit=2, concurrency=3, policy=policy), seed=21) as world:
        leader = world.active_leader()
        leader.resource.hold_before = True
        names = [f"c{number}" for number in range(30)]
        for number, name in enumerate(names):
            world.submit(leader, name, lane=f"l{number % 4}" if number % 3 else "", wait=Wait.COMMITTED)
        world.until(lambda: len(leader.resource.held) == 3)
        world.specs[0].store.down = True
        leader.resource.hold_before = False
        leader.resource.release()
        world.advance(0.5)
        world.submit(leader, "during", lane="l1", wait=Wait.COMMITTED)
        world.advance(0.5)
        world.specs[0].store.down = False
        world.settle()
        assert Counter(executed(world)) == Counter([*names, "during"])
        assert leader.effects.status()["ledger"].in_flight == 0
        tenure = leader.effects._tenure
        assert tenure is not None
        assert not tenure._sessions["ledger"].dispatcher.queue._lanes


@pytest.mark.parametrize("first", [Guarantee.FENCED, Guarantee.KEYED])
def test_guarantee_change_during_dispatch_neither_repeats_nor_loses_batch(first: Guarantee) -> None:
    """A batch decides at its start whether to wait for its dispatch entry. A later change of guarantee is ignored."""
    second = Guarantee.KEYED if first is Guarantee.FENCED else Guarantee.FENCED
    with World(ResourceSpec(guarantee=first), seed=31) as world:
        leader = world.active_leader()
        (request,) = world.submit(leader, "a")
        world.until(lambda: leader.effects.status()["ledger"].in_flight == 1)
        assert leader.record("a").state is CommandState.COMMITTED, "its dispatch is applied already"
        leader.resource.inner.guarantee = second
        assert world.answer(request).status == AnswerStatus.DONE
        world.done(leader, "b")
        world.settle()
        assert leader.resource.batches == [["a"], ["b"]]
        assert leader.effects.status()["ledger"].in_flight == 0
