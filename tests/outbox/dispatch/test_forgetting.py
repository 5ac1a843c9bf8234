"""Resources prune their records of commands past retention, but keep those of commands that may be retried."""

import pytest

from fencepost.base.errors import Outcome, ResourceUnavailable, StaleLeader
from fencepost.outbox.dispatch import pruning
from fencepost.outbox.dispatch.policy import RetryPolicy
from fencepost.outbox.requests import Wait
from fencepost.outbox.state.codec import Retention
from fencepost.outbox.state.command_state import CommandState

from ...world import ONE, ResourceSpec, SimNode, World
from .operator_requests_helpers import executed, failing

S = 1_000_000_000
WINDOW = Retention(2 * S, 0)


@pytest.fixture(autouse=True)
def rounds_of_one(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pruning, "ROUND", 1)


def kept(world: World) -> list[str]:
    return [operation_id for _, operation_id in world.specs[0].store.first]


def forgotten(world: World, leader: SimNode, *operation_ids: str) -> None:
    world.until(lambda: not set(operation_ids) & set(leader.machine.commands), within_s=10)


def test_resource_deletes_its_records_of_commands_that_are_past_retention() -> None:
    with World(ResourceSpec(prunable=True), retention=WINDOW, voters=ONE) as world:
        leader = world.active_leader()
        world.done(leader, "a", "b")
        world.advance(1)
        world.done(leader, "c")
        assert kept(world) == ["a", "b", "c"]
        forgotten(world, leader, "a", "b")
        world.advance(0.1)
        assert kept(world) == ["c"]
        assert leader.resource.forgets[-1] == (leader.machine.tokens["ledger"].token, leader.record("c").index)


def test_nothing_is_pruned_with_unlimited_retention() -> None:
    with World(ResourceSpec(prunable=True)) as world:
        leader = world.active_leader()
        world.done(leader, "a")
        world.advance(10)
        assert leader.resource.forgets == []
        assert leader.machine.remembers_from() == 0


def test_dead_letter_holds_back_pruning_of_later_commands() -> None:
    policy = RetryPolicy(max_attempts=1, backoff_ns=1, backoff_max_ns=1)
    spec = ResourceSpec(effects=failing({"dead": 1}), policy=policy, prunable=True)
    with World(spec, retention=WINDOW) as world:
        leader = world.active_leader()
        world.done(leader, "before")
        world.submit(leader, "dead", wait=Wait.COMMITTED)
        world.until(lambda: leader.record("dead").state is CommandState.DEAD)
        world.done(leader, "behind")
        forgotten(world, leader, "before", "behind")
        world.advance(3)
        assert leader.machine.remembers_from() == leader.record("dead").index
        assert kept(world) == ["behind"]
        world.reply(leader, "command.redrive", id="dead")
        world.until(lambda: leader.record("dead").state is CommandState.SUCCEEDED)
        forgotten(world, leader, "dead")
        world.advance(3)
        assert kept(world) == []
        assert executed(world) == ["before", "behind", "dead"]


@pytest.mark.scenario("S33")
def test_pruning_keeps_records_of_commands_that_may_be_retried() -> None:
    """``h`` and ``x`` take effect, and the leader crashes before it records that. The next leader prunes old records
    and then repeats both commands, which the resource must still recognise.
    """
    with World(ResourceSpec(prunable=True), retention=WINDOW, seed=5) as world:
        old = world.active_leader()
        world.done(old, "old")
        forgotten(world, old, "old")
        old.resource.hold_after = True
        world.submit(old, "h", "x", wait=Wait.COMMITTED)
        world.until(lambda: old.resource.held)
        world.settle_log()
        for node in world.up():
            node.resource.hold_before = True
        world.crash(old.name)
        new = world.active_leader(other_than=old.name)
        world.until(lambda: new.resource.held and new.resource.forgets)
        world.advance(0.1)
        new.resource.hold_before = False
        new.resource.release()
        world.until(lambda: new.record("x").state is CommandState.SUCCEEDED)
        assert executed(world) == ["old", "h", "x"]
        assert "h" in kept(world)


def test_failed_pruning_of_a_resources_records_is_retried_in_the_next_round() -> None:
    with World(ResourceSpec(prunable=True), retention=WINDOW) as world:
        leader = world.active_leader()
        world.done(leader, "a")
        leader.resource.forget_fails = ResourceUnavailable("away", outcome=Outcome.UNKNOWN)
        world.advance(1)
        world.done(leader, "b")
        forgotten(world, leader, "a")
        world.until(lambda: world.logged("pruning_failed"))
        leader.resource.forget_fails = None
        forgotten(world, leader, "b")
        world.advance(1)
        assert kept(world) == []
        assert leader.leads


def test_leader_steps_down_if_the_resource_refuses_pruning_for_its_stale_token() -> None:
    with World(ResourceSpec(prunable=True), retention=WINDOW) as world:
        leader = world.active_leader()
        world.done(leader, "a")
        leader.resource.forget_fails = StaleLeader("it has accepted another")
        world.until(lambda: not leader.leads, within_s=10)
        assert kept(world) == ["a"]
        assert [each["resource"] for each in world.logged("stale token refused")] == ["ledger"]
