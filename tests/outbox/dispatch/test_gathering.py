"""Under load, the outcomes and dispatches of concurrent calls share log writes. Nothing else waits for that."""

import pytest

from fencepost.outbox.dispatch.calls.batch import Batch
from fencepost.outbox.dispatch.gathering import GROUP_MIN, GROUP_NS, WAIT_MAX_NS, Gathering
from fencepost.outbox.dispatch.policy import DispatchPolicy
from fencepost.outbox.resource import Guarantee
from fencepost.outbox.state.command_state import CommandState

from ...world import ResourceSpec, World

MS = 1_000_000


def keyed(**settings):
    return World(ResourceSpec(**{"guarantee": Guarantee.KEYED, "batch_limit": 1, "concurrency": 32, **settings}))


def names(count, prefix="c"):
    return [f"{prefix}{number}" for number in range(count)]


def in_state(leader, state, ids):
    return sum(leader.record(each).state is state for each in ids)


def answer_one(world, leader):
    if leader.resource.held:
        leader.resource.held.pop(0).set_result(None)
    world.advance(0.0005)


@pytest.mark.slow
def test_calls_that_end_one_by_one_share_writes_and_nothing_is_dispatched_ahead():
    with keyed() as world:
        leader, ids = world.active_leader(), names(200)
        leader.resource.hold_after = True
        world.submit(leader, *ids)
        world.until(lambda: leader.resource.held)
        writes = leader.raft.write_sequence
        while in_state(leader, CommandState.SUCCEEDED, ids) < len(ids):
            answer_one(world, leader)
            assert in_state(leader, CommandState.DISPATCHED, ids) <= 32
        assert leader.raft.write_sequence - writes <= 25


def test_fenced_calls_that_start_together_share_an_entry():
    with keyed(guarantee=Guarantee.FENCED) as world:
        leader, ids = world.active_leader(), names(8)
        world.done(leader, *ids)
        rows = [row for each in ids for row in leader.record(each).history if row.state == CommandState.DISPATCHED]
        assert [row.index for row in rows] == [rows[0].index] * 8


def test_commands_that_arrive_one_by_one_fill_batches():
    with keyed(batch_limit=32, dispatch=DispatchPolicy(slow_start=32)) as world:
        leader, ids = world.active_leader(), names(200)
        world.done(leader, "first")
        leader.resource.delay_s = 0.005
        for each in ids:
            world.submit(leader, each)
            world.advance(0.00025)
        world.until(lambda: in_state(leader, CommandState.SUCCEEDED, ids) == len(ids))
        assert len(leader.resource.batches) <= 20


def lane_duration_ns(hung, age_ns=0, **settings):
    """How long ten commands of a lane take, beside calls that began together and do not end."""
    with keyed(**settings) as world:
        leader = world.active_leader()
        world.done(leader, "first")
        leader.resource.hold_after = True
        world.submit(leader, *names(hung, "hung"))
        world.until(lambda: len(leader.resource.held) == hung)
        leader.resource.hold_after = False
        world.run_for(age_ns)
        began_ns = world.now_ns
        world.done(leader, *names(10), lane="one")
        return world.now_ns - began_ns


@pytest.mark.parametrize(
    ("hung", "age_ns", "settings"),
    [
        pytest.param(GROUP_MIN - 1, 0, {}, id="few calls"),
        pytest.param(8, GROUP_NS, {}, id="old calls"),
        pytest.param(8, 0, {"guarantee": Guarantee.FENCED}, id="fenced"),
        pytest.param(8, 0, {"dispatch": DispatchPolicy(interval_ns=1000, burst=8)}, id="a rate limit"),
    ],
)
def test_a_lane_is_not_slowed_down_by_other_calls(hung, age_ns, settings):
    assert lane_duration_ns(hung, age_ns, **settings) <= lane_duration_ns(0, **settings) + 2 * MS


def test_a_drain_proposes_gathered_successes_at_once():
    with keyed(guarantee=Guarantee.NAKED) as world:
        leader = world.active_leader()
        leader.delay("log", 0.005)
        world.done(leader, "first")
        leader.resource.hold_after, leader.resource.delay_s = True, 0
        world.submit(leader, *names(8))
        world.until(lambda: len(leader.resource.held) == 8)
        writes = leader.raft.write_sequence
        answer_one(world, leader)
        assert leader.raft.write_sequence == writes
        leader.effects.begin_drain(lambda: None)
        world.advance(0.0005)
        assert leader.raft.write_sequence == writes + 1


def test_a_wait_is_bounded_even_if_commits_are_slow_and_failures_are_proposed_meanwhile():
    now = [1000 * MS]
    gathering = Gathering(lambda: now[0])
    gathering.applied(0)
    gathering.started([Batch([None] * GROUP_MIN, [])])
    for left_ns in range(WAIT_MAX_NS, -1, -MS):
        gathering.proposed()
        assert gathering.left_ns() == left_ns
        now[0] += MS
