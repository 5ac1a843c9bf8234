"""Cluster time follows the majority of the clocks."""

import pytest

from fencepost.base.units import SECOND
from fencepost.outbox.dispatch.policy import DispatchPolicy
from fencepost.outbox.resource import Guarantee
from fencepost.outbox.state.codec import Retention
from fencepost.raft.core.messages import ClockReading

from ...world import ResourceSpec, World

pytestmark = [pytest.mark.scenario("S33"), pytest.mark.slow]

DAY = 86_400 * SECOND
wrong_clocks = pytest.mark.parametrize("skew", [40 * DAY, -40 * DAY])


def error_s(node):
    """Cluster time minus true time."""
    return round((node.loop.cluster_time_ns() - node.clock.time_ns() + node.clock.skew_ns) / SECOND)


def hand_to(world, name):
    if not world.nodes[name].leads:
        world.nodes[name].loop.campaign()
        world.lead(name)
    assert world.active_leader().name == name
    return world.nodes[name]


@wrong_clocks
def test_leader_with_wrong_clock_keeps_true_time_and_forgets_no_id(skew):
    with World(retention=Retention(DAY)) as world:
        world.done(hand_to(world, "n2"), "a")
        world.nodes["n1"].clock.skew_ns = skew
        world.advance(5)
        leader = hand_to(world, "n1")
        world.done(leader, "b")
        assert error_s(leader) == 0
        assert world.done(leader, "a")[0].replayed


@wrong_clocks
def test_clock_jump_during_a_term_is_logged_and_ignored(skew):
    with World() as world:
        leader = world.active_leader()
        leader.clock.skew_ns = skew
        world.advance(3)
        assert error_s(leader) == 0
        assert world.logged("clock_skew")[0]["nodes"] == [leader.name]
        assert round(leader.loop.cluster_time.status().skew_s[leader.name]) == skew // SECOND
        leader.clock.skew_ns = 0
        world.advance(3)
        assert world.logged("clock_skew_ended")


@wrong_clocks
def test_the_failed_leaders_clock_breaks_the_tie_between_two_survivors(skew):
    with World(skews={"n1": skew}) as world:
        hand_to(world, "n2")
        world.advance(15)
        world.crash("n2")
        leader = world.active_leader()
        world.advance(35)
        assert (error_s(leader), leader.loop.time_uncertainty_ns() // SECOND) == (0, 0)


def test_cluster_time_jumps_forward_with_a_majority_of_clocks_but_only_slows_down_if_they_jump_back():
    with World() as world:
        leader = world.active_leader()
        for skew, seconds, expected in ((100, 3, 100), (0, 100, 99)):
            for node in world.up():
                node.clock.skew_ns = skew * SECOND
            world.advance(seconds)
            assert error_s(leader) == expected
        assert world.logged("cluster_time_ahead")


def test_single_node_ignores_a_clock_jump_during_its_term():
    with World(voters=("n1",)) as world:
        leader = world.active_leader()
        leader.clock.skew_ns = DAY
        world.advance(3)
        assert error_s(leader) == 0


def test_no_command_is_appended_before_a_majority_of_clocks_is_read():
    with World() as world:
        carry = world.carry
        world.carry = lambda source, to, message: type(message) is ClockReading or carry(source, to, message)
        leader = world.leader()
        (request,) = world.submit(leader, "a")
        world.advance(1)
        assert leader.raft.log.last_index == leader.raft.term_start_index
        world.carry = carry
        assert world.answer(request).state == "succeeded"


def test_command_is_not_retried_past_the_horizon_even_if_a_nodes_clock_is_behind():
    spec = ResourceSpec(guarantee=Guarantee.KEYED, dispatch=DispatchPolicy(horizon_ns=60 * SECOND))
    with World(spec) as world:
        leader = world.active_leader()
        leader.resource.hold_after = True
        world.submit(leader, "a")
        world.advance(1)
        for name in world.voters:
            world.crash(name)
        world.advance(120)
        world.hosts["n1"].jump(-DAY)
        world.start("n1")
        world.start("n2")
        leader = world.active_leader()
        world.until(lambda: leader.record("a").state == "in-doubt")
        assert leader.resource.batches == []


def clock_findings(node):
    return [each.message for each in node.health.findings() if each.cause == "clock"]


def test_single_node_says_that_it_has_not_followed_its_clock_until_it_is_elected_again():
    with World(voters=("n1",), skews={"n1": -3600 * SECOND}) as world:
        leader = world.active_leader()
        world.advance(3)
        assert not clock_findings(leader)
        leader.clock.skew_ns = 0
        world.advance(3)
        assert clock_findings(leader) == ["cluster time is 3,600 s behind the clock, so scheduled commands run late"]
        assert world.logged("needs_attention")[0]["cause"] == "clock"
        leader.loop.step_down("an operator asked")
        world.advance(3)
        assert (error_s(world.active_leader()), clock_findings(leader)) == (0, [])


@pytest.mark.parametrize("voters", [("n1",), ("n1", "n2", "n3")])
def test_health_fails_while_cluster_time_is_ahead_of_the_corrected_clocks(voters):
    with World(voters=voters, skews=dict.fromkeys(voters, 7200 * SECOND)) as world:
        leader = world.active_leader()
        assert not clock_findings(leader)
        for node in world.up():
            node.clock.skew_ns = 0
        world.advance(3)
        assert "7,200 s ahead of the clocks, so scheduled commands run early" in clock_findings(leader)[0]


@wrong_clocks
def test_one_wrong_clock_among_three_does_not_fail_health(skew):
    with World() as world:
        leader = world.active_leader()
        leader.clock.skew_ns = skew
        for _ in range(3):
            assert not clock_findings(leader)
            world.advance(1)
