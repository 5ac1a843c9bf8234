"""How a leader stops using its resources, when it is deposed or steps down (docs/lifecycle.md)."""

import asyncio

import pytest

from fencepost.base.token import FencingToken
from fencepost.outbox.requests import AnswerStatus, Wait
from fencepost.outbox.state.command_state import CommandState
from fencepost.resources.common.ledger.records import StoredFence

from ...world import ResourceSpec, World
from .activation_helpers import activation


@pytest.mark.requirement(64)
def test_leader_whose_token_is_below_the_fence_logs_the_problem_and_steps_down() -> None:
    """The resource's fence is above the leader's token. That happens after a restore, or if two clusters share it."""
    with World(seed=8) as world:
        store = world.specs[0].store
        store.fences["ledger"] = StoredFence("ledger", "cluster", FencingToken(1, 4), "somebody/1")
        leader = world.leader()
        world.submit(leader, "a", wait=Wait.COMMITTED)
        world.until(lambda: world.logged("generation_regression"))
        alarm = world.logged("generation_regression")[0]
        assert (alarm["log_level"], alarm["resource"], alarm["token"]) == ("error", "ledger", "1.1")
        world.until(lambda: not leader.leads)
        assert "higher token" in next(
            line["reason"] for line in world.logged("role changed") if "resource" in line["reason"]
        )
        assert store.operations == []
        # Repeated elections raise the term above the fence. Only then are commands executed.
        new = world.active_leader(within_s=20.0)
        assert new.effects.token is not None
        assert new.effects.token > FencingToken(1, 4)
        assert sum(node.effects.stale_refusals["ledger"] for node in world.up()) >= 1
        world.done(new, "b")
        world.settle()
        assert all(command.token > FencingToken(1, 4) for command in store.operations)


def test_leader_logs_and_steps_down_if_another_holder_has_the_same_fencing_token() -> None:
    with World(seed=9) as world:
        store = world.specs[0].store
        store.fences["ledger"] = StoredFence("ledger", "cluster", FencingToken(1, 1), "impostor/1")
        leader = world.leader()
        assert leader.raft.current_term == 1
        world.until(lambda: world.logged("duplicate_generation"))
        assert world.logged("duplicate_generation")[0]["log_level"] == "critical"
        new = world.active_leader()
        assert new.raft.current_term > 1
        assert all(command.token.term > 1 for command in store.operations)


@pytest.mark.scenario("S47")
@pytest.mark.requirement(121)
def test_deposed_leaders_late_write_is_refused_and_it_steps_down() -> None:
    """The leader is paused just before it sends a command, and its successor executes that command.

    When the deposed leader resumes, the resource refuses its old token. The effect happens once, and the replicated
    state does not change.
    """
    with World(seed=10) as world:
        old = world.active_leader()
        old.resource.hold_before = True
        world.submit(old, "nine", lane="l")
        world.until(lambda: old.resource.held)
        token = old.effects.token
        assert token is not None
        world.pause(old.name)
        old.resource.release()
        new = world.active_leader(other_than=old.name)
        world.until(lambda: new.record("nine").state is CommandState.SUCCEEDED)
        before = new.machine.state_hash()
        world.resume(old.name)
        store = world.specs[0].store
        world.until(lambda: store.refusals)
        refusal = store.refusals[0]
        assert (refusal.token, refusal.operations, refusal.reason) == (token, ["nine"], "STALE_LEADER")
        world.advance(1.0)
        assert not old.leads
        assert old.effects.stale_refusals["ledger"] == 1
        assert [each.operation_id for each in store.operations] == ["nine"]
        assert new.machine.state_hash() == before
        world.settle()
        world.check_equal()
        assert new.record("nine").failures == 0


@pytest.mark.scenario("S47")
@pytest.mark.requirement(12)
def test_late_outcome_of_a_deposed_leader_changes_nothing() -> None:
    """The leader is paused after the effect, before the response arrives. Its successor finds the command applied. The
    outcome that the deposed leader appends after resuming is never committed.
    """
    with World(seed=21) as world:
        old = world.active_leader()
        old.resource.hold_after = True
        world.submit(old, "nine", lane="l")
        world.until(lambda: old.resource.held)
        world.settle_log()
        world.pause(old.name)
        old.resource.release()
        new = world.active_leader(other_than=old.name)
        world.until(lambda: new.record("nine").state is CommandState.SUCCEEDED)
        before = new.machine.state_hash()
        world.resume(old.name)
        world.advance(1.0)
        assert new.machine.state_hash() == before
        command = new.record("nine")
        assert (command.attempt, command.lost_attempts, command.failures) == (2, 1, 0)
        world.settle()
        world.check_equal()
        world.check_store()


@pytest.mark.scenario("S47")
@pytest.mark.requirement(27)
def test_stale_token_refusal_makes_the_leader_step_down() -> None:
    """The leader's lease is still valid, so the leader learns only from the resource's refusal that it was replaced."""
    with World(seed=11) as world:
        leader = world.active_leader()
        store = world.specs[0].store
        store.fences["ledger"] = StoredFence("ledger", "cluster", FencingToken(1, 2), "successor/1")
        (request,) = world.submit(leader, "a")
        world.until(lambda: not leader.leads, what="stepping down")
        assert store.refusals[-1].reason == "STALE_LEADER"
        assert leader.effects.stale_refusals["ledger"] == 1
        command = leader.record("a")
        # A stale token is the leader's problem, so it does not count as a failure of the command.
        assert command.state in (CommandState.COMMITTED, CommandState.DISPATCHED)
        assert (command.failures, command.error) == (0, "")
        # A later leader executes the command exactly once.
        world.active_leader(within_s=20.0)
        world.settle()
        assert len(store.operations) == 1
        world.until(lambda: request in world.connection.answers)


@pytest.mark.scenario("S49")
@pytest.mark.requirement(68, 69)
def test_drain_finishes_effects_before_leadership_ends() -> None:
    """With three effects in flight, a drain starts no new ones and ends when the three outcomes are recorded."""
    with World(ResourceSpec(batch_limit=1, concurrency=3), seed=12) as world:
        leader = world.active_leader()
        leader.resource.hold_before = True
        running = world.submit(leader, "a", "b", "c")
        world.until(lambda: len(leader.resource.held) == 3)
        drain = leader.process.loop.create_task(leader.effects.drain(5.0))
        world.advance(0.05)
        assert activation(leader) == "draining"
        waiting = world.submit(leader, "d", wait=Wait.COMMITTED)
        world.answer(waiting[0])
        world.advance(0.2)
        assert not drain.done()
        assert leader.leads
        leader.resource.hold_before = False
        leader.resource.release()
        world.until(drain.done)
        assert drain.result() is True
        for command in "abc":
            assert leader.record(command).state is CommandState.SUCCEEDED
        assert [world.answer(request).status for request in running] == [AnswerStatus.DONE] * 3
        assert leader.record("d").state is CommandState.COMMITTED, "dispatched while draining"
        leader.loop.stop()
        world.crash(leader.name)
        world.active_leader(other_than=leader.name)
        world.settle()
        tokens = {each.operation_id: each.token.term for each in world.specs[0].store.operations}
        assert tokens["d"] > tokens["a"] == tokens["b"] == tokens["c"]
        world.check_store()


@pytest.mark.scenario("S49")
@pytest.mark.requirement(69)
def test_wait_for_running_effects_before_stepping_down_times_out_and_the_successor_finishes_them() -> None:
    with World(seed=13) as world:
        leader = world.active_leader()
        leader.resource.hold_before = True
        world.submit(leader, "a")
        world.until(lambda: leader.resource.held)
        drain = leader.process.loop.create_task(leader.effects.drain(1.0))
        world.until(drain.done, within_s=1.5)
        assert drain.result() is False
        leader.loop.stop()
        assert leader.effects.token is None
        world.crash(leader.name)
        new = world.active_leader(other_than=leader.name)
        world.until(lambda: new.record("a").state is CommandState.SUCCEEDED)
        world.settle()
        world.check_store()


def test_follower_and_idle_leader_have_no_running_effects_to_wait_for() -> None:
    with World(seed=14) as world:
        leader = world.active_leader()
        follower = next(node for node in world.up() if node is not leader)
        drains = [node.process.loop.create_task(node.effects.drain(5.0)) for node in (leader, follower)]
        world.until(lambda: all(drain.done() for drain in drains), within_s=0.1)
        assert [drain.result() for drain in drains] == [True, True]


def test_wait_for_running_effects_ends_when_leadership_is_lost() -> None:
    with World(seed=15) as world:
        leader = world.active_leader()
        leader.resource.hold_before = True
        world.submit(leader, "a")
        world.until(lambda: leader.resource.held)
        drain = leader.process.loop.create_task(leader.effects.drain(50.0))
        world.advance(0.05)
        world.isolate(leader.name)
        world.until(drain.done)
        assert drain.result() is True


def test_step_down_cancels_all_claims_and_timers() -> None:
    with World(seed=19) as world:
        world.specs[0].store.down = True
        leader = world.leader()
        world.until(lambda: activation(leader) == "fencing")
        tenure = leader.effects._tenure
        assert tenure is not None
        leader.loop.step_down("test")
        world.advance(0.01)
        assert tenure.authority.revoked
        assert all(session.retry is None for session in tenure._sessions.values())
        world.isolate(leader.name)
        refused = len(world.logged("resource not active"))
        claims = len(leader.resource.held)
        world.advance(0.25)
        assert len(world.logged("resource not active")) == refused
        assert len(leader.resource.held) == claims
        assert not [task for task in asyncio.all_tasks(leader.effects_thread) if "claim" in repr(task)]
