"""Operator requests and deadlines that race with an activation, a query or a lost dispatch entry."""

import asyncio
from collections.abc import Callable, Sequence
from typing import Any

import pytest

from fencepost.base.errors import CommandInvalid, FencepostError, NotLeader, ResourceUnavailable
from fencepost.base.errors import Outcome as OutcomeOf
from fencepost.base.token import FencingToken
from fencepost.outbox.dispatch.policy import DispatchPolicy, OnDead, RetryPolicy
from fencepost.outbox.requests import SubmitRequest, Wait
from fencepost.outbox.resource import Attempt, AttemptOutcome, AttemptStatus, Guarantee, QueryResult
from fencepost.outbox.state.codec import Command, encode
from fencepost.outbox.state.command_state import CommandState

from ...raft.node.gated_resource import QueryableResource
from ...world import ONE, ResourceSpec, SimNode, World
from .operator_requests_helpers import S, executed, failing, unanswered

pytestmark = pytest.mark.slow

DONE: dict[str, Any] = {"as": "done"}


@pytest.mark.parametrize("lane", ["", "k"])
def test_redrive_applied_together_with_activation_runs_once(lane: str) -> None:
    """The redrive and the activation are applied in one batch. Both could add the command to the dispatch queue."""
    once = RetryPolicy(max_attempts=1)
    with World(ResourceSpec(effects=failing({"a": 1}), policy=once, guarantee=Guarantee.NAKED)) as world:
        leader = world.active_leader()
        world.submit(leader, "a", lane=lane, wait=Wait.COMMITTED)
        world.until(lambda: leader.record("a").state is CommandState.DEAD)
        world.settle_log()
        for node in world.up():
            node.resource.hang_claims = True
        world.crash(leader.name)
        new = world.leader(other_than=leader.name)
        world.until(lambda: new.resource.held)
        world.cut([(new.name, name) for name in world.names if name != new.name])
        new.resource.hang_claims = False
        new.resource.release()
        world.call(new, "command.redrive", id="a")
        world.advance(0.1)
        world.heal()
        world.until(lambda: new.record("a").state is CommandState.SUCCEEDED)
        world.advance(1)
        assert executed(world) == ["a"]


@pytest.mark.parametrize("lane", ["", "k"])
def test_command_whose_deadline_passed_while_in_doubt_expires_once_it_is_found_not_applied(lane: str) -> None:
    """The resource reports the command as not applied after its deadline.

    The command expires, and its lane continues.
    """
    dispatch = DispatchPolicy(on_dead=OnDead.CONTINUE)
    with World(ResourceSpec(guarantee=Guarantee.NAKED, queryable=True, dispatch=dispatch)) as world:
        leader = world.active_leader()
        leader.resource.hold_before = True
        command = Command("a", "ledger", "credit", lane, b"{}", 0, leader.loop.cluster_time_ns() + S)
        request = SubmitRequest(7, int(Wait.COMMITTED), encode(command))
        leader.process.loop.call_soon(leader.service.submit, world.connection, [request])
        world.until(lambda: leader.resource.held)
        world.submit(leader, "b", lane=lane, wait=Wait.COMMITTED)
        world.settle_log()
        world.crash(leader.name)
        for node in world.up():
            node.resource.query_fails = ConnectionError("away")
        new = world.leader(other_than=leader.name)
        world.until(lambda: new.record("a").state is CommandState.IN_DOUBT)
        world.advance(2)
        new.resource.query_fails = None
        world.reply(new, "resource.claim", name="ledger")
        world.until(lambda: new.record("a").state is CommandState.DEAD)
        world.until(lambda: new.record("b").state is CommandState.SUCCEEDED)
        assert executed(world) == ["b"]


def applied_without_dispatch_entry(world: World) -> SimNode:
    """Execute ``a``, and crash the leader before the dispatch entry commits.

    Return the new leader, whose calls fail.
    """
    leader = world.active_leader()
    leader.resource.hold_after = True
    leader.resource.watch = lambda token, attempts: world.isolate(leader.name)
    world.submit(leader, "a", wait=Wait.COMMITTED)
    world.until(lambda: executed(world) == ["a"])
    world.crash(leader.name)
    world.heal()
    for node in world.up():
        node.resource.executes_fail = ResourceUnavailable("away", outcome=OutcomeOf.RETRY)
    new = world.active_leader()
    assert new.record("a").attempt == 0
    world.until(lambda: new.record("a").attempt == 1)
    return new


@pytest.mark.parametrize("under_way", [False, True])
def test_new_leaders_unsent_attempt_does_not_prove_that_the_old_leader_did_not_apply_the_command(
    under_way: bool,
) -> None:
    with World() as world:
        new = applied_without_dispatch_entry(world)
        state = CommandState.DISPATCHED if under_way else CommandState.COMMITTED
        world.until(lambda: new.record("a").state is state)
        assert world.reply(new, "command.cancel", id="a")["definite"] is False
        world.until(lambda: new.record("a").state is CommandState.IN_DOUBT)
        assert executed(world) == ["a"]


@pytest.mark.parametrize("tells", [False, True])
def test_refusal_proves_a_command_was_never_applied_only_if_the_resource_checks_the_id_first(tells: bool) -> None:
    """An HTTP 503 does not show whether an earlier attempt was applied.

    A fenced database's refusal does, because the database looks up the operation id first.
    """
    with World(ResourceSpec(policy=RetryPolicy(max_attempts=3, backoff_ns=S, backoff_max_ns=S))) as world:
        for node in world.up():
            node.resource.refusal_is_definite = tells
        new = applied_without_dispatch_entry(world)
        new.resource.executes_fail = None

        async def refuse(token: FencingToken, holder: str, attempts: Sequence[Attempt]) -> list[AttemptOutcome]:
            return [AttemptOutcome(AttemptStatus.RETRY, b"", "503", False) for _ in attempts]

        new.resource.execute = refuse
        ended = CommandState.DEAD if tells else CommandState.IN_DOUBT
        world.until(lambda: new.record("a").state is ended, within_s=10)


def test_cancel_guarantees_no_effect_after_the_resource_refused_a_retry() -> None:
    """The resource refused the new leader's attempt. That proves that the old leader's attempt was not applied."""
    with World(ResourceSpec(effects=failing({"a": 9}), policy=RetryPolicy(backoff_ns=S, backoff_max_ns=S))) as world:
        leader = world.active_leader()
        leader.resource.hold_before = True
        world.submit(leader, "a", wait=Wait.COMMITTED)
        world.until(lambda: leader.resource.held)
        world.settle_log()
        world.crash(leader.name)
        new = world.active_leader()
        world.until(lambda: new.record("a").state is CommandState.RETRY_WAIT)
        assert new.record("a").lost_attempts == 1
        answer = world.reply(new, "command.cancel", id="a")
        assert (answer["did"], answer["definite"]) == ("cancelled", True)
        assert executed(world) == []


def test_cancelled_commands_are_not_dispatched() -> None:
    with World(ResourceSpec(batch_limit=1)) as world:
        leader = world.active_leader()
        leader.resource.hold_before = True
        world.submit(leader, "a", wait=Wait.COMMITTED)
        world.until(lambda: leader.resource.held)
        world.submit(leader, "b", "c", lane="k", wait=Wait.COMMITTED)
        world.submit(leader, "d", wait=Wait.COMMITTED)
        world.until(lambda: "d" in leader.machine.commands)
        for name in ("d", "b"):
            assert world.reply(leader, "command.cancel", id=name)["definite"]
        leader.resource.hold_before = False
        leader.resource.release()
        world.until(lambda: leader.record("c").state is CommandState.SUCCEEDED)
        world.advance(1)
        assert leader.resource.batches == [["a"], ["c"]]


def test_attempt_age_counts_from_the_first_unanswered_attempt() -> None:
    policy = RetryPolicy(max_attempts=2, backoff_ns=S, backoff_max_ns=S)
    with World(ResourceSpec(effects=failing({"a": 2}), policy=policy, guarantee=Guarantee.KEYED), voters=ONE) as world:
        leader = world.active_leader()
        ages: list[int] = []
        leader.resource.watch = lambda token, attempts: ages.extend(attempt.age_ns for attempt in attempts)
        world.submit(leader, "a", wait=Wait.COMMITTED)
        world.until(lambda: leader.record("a").state is CommandState.DEAD)
        world.advance(20)
        leader.resource.executes_fail = ConnectionError("no answer")
        world.reply(leader, "command.redrive", id="a")
        world.until(lambda: leader.record("a").state is CommandState.RETRY_WAIT)
        leader.resource.executes_fail = None
        world.until(lambda: leader.record("a").state is CommandState.SUCCEEDED)
        assert ages[:3] == [0, 0, 0]
        assert 0 < ages[3] <= S + 100_000_000


def cancelled_while_its_resource_is_asked(
    world: World, leader: SimNode, meanwhile: Callable[[], None]
) -> FencepostError:
    """Cancel ``a``, call ``meanwhile`` while the resource is being queried, and return the client's error."""
    resource = leader.resource
    assert isinstance(resource, QueryableResource)
    gate: asyncio.Future[None] = leader.effects_thread.create_future()
    query = resource.query

    async def slow(attempt: Attempt) -> QueryResult:
        resource.query = query
        await gate
        return await query(attempt)

    resource.query = slow
    request = world.call(leader, "command.cancel", id="a")
    world.until(lambda: resource.query == query)
    meanwhile()
    gate.set_result(None)
    world.until(lambda: world.heard(request))
    return world.connection.errors.get(request) or world.connection.replies[request]


def test_cancel_fails_if_term_changes_during_the_query() -> None:
    with World(ResourceSpec(queryable=True), seed=2) as world:
        leader = world.active_leader()
        unanswered(world, leader)

        def leads_again() -> None:
            world.reelect(leader)
            world.until(lambda: leader.leads and leader.effects.acting)

        assert isinstance(cancelled_while_its_resource_is_asked(world, leader, leads_again), NotLeader)
        assert not leader.record("a").cancel_ns


def test_command_that_goes_in_doubt_during_the_query_keeps_its_cancel_request() -> None:
    spec = ResourceSpec(guarantee=Guarantee.KEYED, dispatch=DispatchPolicy(horizon_ns=S // 2), queryable=True)
    world = World(spec)
    with world:
        leader = world.active_leader()
        unanswered(world, leader)

        def comes_in_doubt() -> None:
            world.reply(leader, "resource.resume", name="ledger")
            world.until(lambda: leader.record("a").state is CommandState.IN_DOUBT)

        answer = cancelled_while_its_resource_is_asked(world, leader, comes_in_doubt)
        assert answer["did"] == "requested"
        assert leader.record("a").cancel_ns
        assert isinstance(
            world.error(leader, "command.resolve", id="a", note="n", result=1 << 40, **DONE), CommandInvalid
        )


def test_lane_goes_on_at_once_when_a_cancel_finds_its_waiting_command_applied() -> None:
    with World(ResourceSpec(queryable=True, policy=RetryPolicy(backoff_ns=3600 * S, backoff_max_ns=3600 * S))) as world:
        leader = world.active_leader()
        execute = leader.resource.execute

        async def unanswered_once(*arguments):
            leader.resource.execute = execute
            await execute(*arguments)
            return [AttemptOutcome(AttemptStatus.UNKNOWN, b"", "no answer", False)]

        leader.resource.execute = unanswered_once
        world.submit(leader, "a", lane="k", wait=Wait.COMMITTED)
        world.until(lambda: leader.resource.execute == execute and leader.record("a").maybe_applied)
        world.submit(leader, "b", lane="k", wait=Wait.COMMITTED)
        assert "succeeded" in str(world.error(leader, "command.cancel", id="a"))
        world.advance(5)
        assert leader.record("b").state is CommandState.SUCCEEDED
