"""The first attempt at a keyed resource shares its submission's write, and nothing else changes."""

from dataclasses import replace

import pytest

from fencepost.outbox.dispatch.policy import OnDead
from fencepost.outbox.handlers import Retryable
from fencepost.outbox.requests import SubmitRequest, Wait
from fencepost.outbox.resource import Guarantee
from fencepost.outbox.state.codec import Command, encode

from ...world import DISPATCH, OPTIONS, POLICY, ResourceSpec, World
from .dispatch_helpers import executed, hold, script


def keyed(**how):
    return ResourceSpec(**{"guarantee": Guarantee.KEYED, "batch_limit": 1, "concurrency": 4, **how})


def idle_leader(world):
    leader = world.active_leader()
    world.done(leader, "first")
    world.advance(0.1)
    return leader


@pytest.mark.parametrize(("guarantee", "writes"), [(Guarantee.KEYED, 2), (Guarantee.NAKED, 3)])
def test_lone_command_needs_one_write_less_unless_it_is_naked(guarantee, writes):
    with World(keyed(guarantee=guarantee)) as world:
        leader = idle_leader(world)
        before = leader.raft.write_sequence
        world.done(leader, "a", lane="one")
        assert leader.raft.write_sequence == before + writes
        history = [(row.state, row.attempt) for row in leader.record("a").history]
        assert history == [("committed", 0), ("dispatched", 1), ("succeeded", 1)]
        assert world.done(leader, "b", lane="one", wait=Wait.COMMITTED)[0].state == "committed"


def test_call_waits_until_the_write_has_committed():
    with World(keyed()) as world:
        old = idle_leader(world)
        before = old.raft.log.last_index
        world.isolate(old.name)
        world.submit(old, "a")
        new = world.active_leader(other_than=old.name)
        assert old.raft.log.last_index == before + 2
        world.heal()
        world.settle()
        assert executed(world) == ["first"]
        assert "a" not in new.machine.commands


def test_commands_beyond_the_free_calls_can_still_be_cancelled_for_certain():
    with World(keyed(concurrency=2)) as world:
        leader = hold(world, "before")
        world.advance(0.1)
        world.done(leader, "a", "b", "c", wait=Wait.COMMITTED)
        world.done(leader, "d", wait=Wait.COMMITTED)
        assert [leader.record(name).attempt for name in "abcd"] == [1, 1, 0, 0]
        world.reply(leader, "command.cancel", id="c")
        assert leader.record("c").state == "cancelled"


@pytest.mark.parametrize("obstacle", ["pause", "rate", "schedule", "effect", "lane", "dead letter", "breaker"])
def test_command_that_may_have_to_wait_is_written_alone(obstacle):
    failures = {name: [Retryable("down")] * 99 for name in ("x", "y", "z", "w", "v")}
    spec = keyed(
        effects=script(failures),
        dispatch=replace(DISPATCH, interval_ns=10**9, burst=1) if obstacle == "rate" else DISPATCH,
        policy=replace(
            POLICY, max_attempts=1 if obstacle == "dead letter" else 99, backoff_ns=10**10, backoff_max_ns=10**10
        ),
    )
    with World(spec) as world:
        leader = idle_leader(world)
        if obstacle == "pause":
            world.reply(leader, "resource.pause", name="ledger")
        elif obstacle in ("lane", "dead letter"):
            world.submit(leader, "x", lane="one")
        elif obstacle == "breaker":
            world.submit(leader, *failures)
        world.advance(0.02)
        due_ns = leader.loop.cluster_time_ns() + 10**10 if obstacle == "schedule" else 0
        command = Command("a", "ledger", "other" if obstacle == "effect" else "credit", "one", b"{}", due_ns)
        before = leader.raft.log.last_index
        leader.service.submit(world.connection, [SubmitRequest(99, int(Wait.COMMITTED), encode(command))])
        world.run_for(10_000)
        assert leader.raft.log.last_index == before + 1 == world.answer(99).index


def test_command_does_not_overtake_one_of_its_lane_that_is_not_yet_applied():
    with World(keyed()) as world:
        leader = idle_leader(world)
        requests = world.submit(leader, "a", "b", lane="one", at_once=True)
        world.run_for(10_000)
        assert leader.applier.last_applied < leader.raft.log.last_index
        requests += world.submit(leader, "c", lane="one", at_once=True)
        world.until(lambda: world.answered(requests))
        assert executed(world) == ["first", "a", "b", "c"]


def test_next_command_of_the_lane_waits_for_the_early_one():
    with World(keyed()) as world:
        leader = hold(world, "before")
        world.advance(0.1)
        world.submit(leader, "a", lane="one", at_once=True)
        world.run_for(10_000)
        world.submit(leader, "b", lane="one", at_once=True)
        world.advance(0.1)
        assert [leader.record(name).attempt for name in "ab"] == [1, 0]


def test_repeat_in_the_same_write_runs_once_and_frees_its_call():
    with World(keyed(concurrency=2)) as world:
        leader, calls = idle_leader(world), []
        leader.resource.watch = lambda _, attempts: calls.extend(each.operation_id for each in attempts)
        assert [each.replayed for each in world.done(leader, "a", "a")] == [False, True]
        assert calls == ["a"]
        assert leader.effects.acting.idle


def test_pause_that_is_applied_with_the_dispatch_stops_the_call():
    with World(keyed()) as world:
        leader = idle_leader(world)
        world.isolate(leader.name)
        world.submit(leader, "a")
        world.advance(0.01)
        paused = world.call(leader, "resource.pause", name="ledger")
        world.advance(0.01)
        world.heal()
        world.until(lambda: world.heard(paused))
        world.advance(0.1)
        assert leader.effects.acting.idle
        assert (executed(world), leader.record("a").state, leader.record("a").attempt) == (["first"], "committed", 1)


def test_submission_that_is_applied_before_its_dispatch_runs_once():
    with World(keyed(), options=replace(OPTIONS, append_bytes_max=1, in_flight_max=1)) as world:
        leader, calls = idle_leader(world), []
        leader.resource.watch = lambda _, attempts: calls.extend(each.number for each in attempts)
        (request,) = world.submit(leader, "a", lane="one")
        assert any(world.run_for(10_000) or "a" in leader.machine.commands for _ in range(10_000))
        assert leader.record("a").state == "committed"
        assert world.answer(request).state == "succeeded"
        assert calls == [1]
        assert leader.raft.log.last_index == leader.record("a").index + 2


def test_running_calls_leave_none_free():
    with World(keyed(concurrency=2)) as world:
        leader = hold(world, "before")
        for name in "abc":
            world.advance(0.1)
            world.done(leader, name, wait=Wait.COMMITTED)
        assert [leader.record(name).attempt for name in "abc"] == [1, 1, 0]


def test_two_commands_of_one_lane_in_one_write_do_not_run_side_by_side():
    with World(keyed()) as world:
        leader = hold(world, "before")
        world.advance(0.1)
        world.submit(leader, "a", "b", lane="one")
        world.advance(0.1)
        assert [leader.record(name).attempt for name in "ab"] == [1, 0]


def test_redrive_in_the_same_write_goes_first_in_its_lane():
    policy, dispatch = replace(POLICY, max_attempts=1), replace(DISPATCH, on_dead=OnDead.CONTINUE)
    with World(keyed(effects=script({"x": [Retryable("down")]}), policy=policy, dispatch=dispatch)) as world:
        leader = idle_leader(world)
        assert world.done(leader, "x", lane="one")[0].state == "dead"
        world.advance(0.1)
        world.call(leader, "command.redrive", id="x")
        world.done(leader, "a", lane="one")
        assert leader.record("a").index == leader.record("x").lane_position + 1
        world.settle()
        assert leader.record("x").history[-1].index < leader.record("a").history[1].index


def test_cancellation_that_commits_together_with_the_dispatch_entry_prevents_the_call():
    with World(keyed()) as world:
        leader = idle_leader(world)
        command = Command("a", "ledger", "credit", "", b"{}", leader.loop.cluster_time_ns() + 10**9)
        request = SubmitRequest(7, int(Wait.COMMITTED), encode(command))
        leader.process.loop.call_soon(leader.service.submit, world.connection, [request])
        world.advance(0.5)
        before = leader.raft.log.last_index
        world.until(lambda: leader.raft.log.last_index > before)
        world.isolate(leader.name)
        world.call(leader, "command.cancel", id="a")
        world.advance(0.01)
        world.heal()
        world.until(lambda: leader.record("a").state in ("cancelled", "succeeded"))
        assert "dispatched" in [row.state for row in leader.record("a").history]
        assert (leader.record("a").state, executed(world)) == ("cancelled", ["first"])
