"""Querying a resource about commands that a crashed leader left in doubt."""

from collections.abc import Sequence

import pytest

from fencepost.base.errors import StaleLeader
from fencepost.base.token import FencingToken
from fencepost.outbox.dispatch.policy import DispatchPolicy, OnDead, RetryPolicy
from fencepost.outbox.handlers import Retryable
from fencepost.outbox.requests import Wait
from fencepost.outbox.resource import Attempt, AttemptOutcome, Guarantee
from fencepost.outbox.state.command_state import CommandState

from ...world import ONE, ResourceSpec, SimNode, World
from .operator_requests_helpers import unanswered


def naked() -> ResourceSpec:
    return ResourceSpec(guarantee=Guarantee.NAKED, queryable=True)


def asked(world: World) -> list[tuple[str, str, int]]:
    return [(node.name, *each) for node in world.nodes.values() for each in node.resource.asked]


def left_in_doubt(world: World, where: str) -> SimNode:
    """Crash the leader just before or after the effect of ``a``, and return its active successor."""
    old = world.active_leader()
    setattr(old.resource, f"hold_{where}", True)
    world.submit(old, "a")
    world.until(lambda: old.resource.held)
    world.settle_log()
    world.crash(old.name)
    new = world.active_leader(other_than=old.name)
    world.done(new, "other")
    world.advance(3.0)
    return new


@pytest.mark.parametrize("final", [True, False])
@pytest.mark.parametrize("where", ["before", "after"])
def test_query_resolves_doubt_if_the_resource_proves_that_the_command_was_or_was_not_applied(
    where: str, final: bool
) -> None:
    with World(naked(), seed=3) as world:
        for node in world.nodes.values():
            node.resource.absence_is_final = final
        new = left_in_doubt(world, where)
        assert asked(world) == [(new.name, "a", 1)]
        command = new.record("a")
        effects = [each.operation_id for each in world.specs[0].store.operations]
        if where == "after":
            assert (command.state, command.attempt) == (CommandState.SUCCEEDED, 1)
            assert effects == ["a", "other"], "nothing is repeated"
        elif final:
            assert (command.state, command.attempt) == (CommandState.SUCCEEDED, 2)
            assert sorted(effects) == ["a", "other"]
        else:
            assert (command.state, command.attempt) == (CommandState.IN_DOUBT, 1)
            assert effects == ["other"]
        world.check_equal()


def test_lane_continues_when_a_query_finds_that_its_first_command_was_applied() -> None:
    with World(ResourceSpec(guarantee=Guarantee.NAKED, queryable=True, batch_limit=1), seed=4) as world:
        old = world.active_leader()
        old.resource.hold_after = True
        world.submit(old, "a", "b", lane="l")
        world.until(lambda: old.resource.held)
        world.settle_log()
        world.crash(old.name)
        new = world.active_leader(other_than=old.name)
        world.until(lambda: new.record("b").state is CommandState.SUCCEEDED)
        assert new.record("a").state is CommandState.SUCCEEDED
        assert [each.operation_id for each in world.specs[0].store.operations] == ["a", "b"]


def test_failed_query_leaves_command_in_doubt_and_is_repeated() -> None:
    with World(naked(), seed=5) as world:
        for node in world.nodes.values():
            node.resource.query_fails = OSError("away")
        new = left_in_doubt(world, "after")
        assert asked(world) == [(new.name, "a", 1)]
        assert new.record("a").state is CommandState.IN_DOUBT
        new.resource.query_fails = None
        world.until(lambda: new.record("a").state is CommandState.SUCCEEDED, within_s=5)
        assert len(asked(world)) == 2


def test_failed_queries_about_many_commands_are_repeated_slowly() -> None:
    with World(naked(), voters=ONE) as world:
        leader = world.active_leader()
        leader.resource.executes_fail = leader.resource.query_fails = RuntimeError("broken")
        world.submit(leader, *map(str, range(16)), wait=Wait.COMMITTED)
        world.advance(7)
        assert len(asked(world)) == 16
        world.advance(2)
        assert len(asked(world)) == 32


def test_failed_query_is_not_repeated_more_often_after_each_new_claim() -> None:
    with World(naked(), voters=ONE) as world:
        leader = world.active_leader()
        leader.resource.executes_fail = leader.resource.query_fails = RuntimeError("broken")
        world.submit(leader, "a", wait=Wait.COMMITTED)
        for _ in range(3):
            world.advance(0.5)
            leader.effects.acting.claim_again("ledger")
        world.advance(6)
        assert len(asked(world)) == 5


def test_resource_is_not_queried_if_no_command_is_in_doubt() -> None:
    with World(ResourceSpec(guarantee=Guarantee.KEYED, queryable=True), seed=6) as world:
        new = left_in_doubt(world, "after")
        assert new.record("a").state is CommandState.SUCCEEDED
        assert asked(world) == []


def test_query_that_finds_nothing_does_not_resolve_the_leaders_own_attempt() -> None:
    """The leader's own unanswered request may still arrive and pass the fence. A retry could apply the effect twice."""
    with World(naked(), seed=7) as world:
        leader = world.active_leader()
        execute = leader.resource.execute

        async def overdue(token: FencingToken, holder: str, attempts: Sequence[Attempt]) -> list[AttemptOutcome]:
            leader.resource.execute = execute
            world.outside.call_later(1.0, world.outside.create_task, execute(token, holder, attempts))
            raise ConnectionError("no answer")

        leader.resource.execute = overdue
        world.submit(leader, "a")
        world.until(lambda: asked(world))
        world.advance(3.0)
        assert [each.operation_id for each in world.specs[0].store.operations] == ["a"]
        assert leader.record("a").state is CommandState.IN_DOUBT
        leader.loop.step_down("test")
        world.until(lambda: leader.record("a").state is CommandState.SUCCEEDED)


@pytest.mark.scenario("S50")
def test_leader_steps_down_if_the_resource_refuses_a_query_for_its_stale_token() -> None:
    with World(ResourceSpec(queryable=True), seed=7) as world:
        leader = world.active_leader()
        leader.resource.query_fails = StaleLeader("it has accepted another")
        unanswered(world, leader)
        request = world.call(leader, "command.cancel", id="a")
        world.until(lambda: not leader.leads)
        assert [each["resource"] for each in world.logged("stale token refused")] == ["ledger"]
        world.until(lambda: world.heard(request))


def test_query_to_a_resource_carries_the_commands_last_attempt_and_current_lane_position() -> None:
    """In a lane that goes on, a redriven command's position is the index of the redrive."""
    policy = RetryPolicy(max_attempts=1, backoff_ns=1, backoff_max_ns=1)
    fails = {"a": 1}

    def credit(attempt: Attempt) -> bytes:
        if fails.pop(attempt.operation_id, 0):
            raise Retryable("503")
        return b"{}"

    dispatch = DispatchPolicy(on_dead=OnDead.CONTINUE)
    with World(ResourceSpec(effects={"credit": credit}, policy=policy, dispatch=dispatch, queryable=True)) as world:
        leader = world.active_leader()
        world.submit(leader, "a", lane="k", wait=Wait.COMMITTED)
        world.until(lambda: leader.record("a").state is CommandState.DEAD)
        leader.resource.executes_fail = ConnectionError("no answer")
        leader.resource.hold_before = True
        redriven = world.reply(leader, "command.redrive", id="a")["entry_index"]
        world.until(lambda: leader.resource.held and leader.record("a").attempt == 2)
        world.reply(leader, "resource.pause", name="ledger")
        leader.resource.release()
        world.until(lambda: leader.record("a").maybe_applied)
        asked: list[Attempt] = []
        leader.resource.look = asked.append
        world.reply(leader, "command.cancel", id="a")
        assert {(each.index, each.number) for each in asked} == {(redriven, 2)}
