"""Deadlines and horizons hold by the leader's own clock while cluster time lags, as it does after a suspension."""

import pytest

from fencepost.base.units import SECOND
from fencepost.outbox.dispatch.policy import DispatchPolicy
from fencepost.outbox.requests import SubmitRequest, Wait
from fencepost.outbox.resource import Guarantee
from fencepost.outbox.state.codec import Command, encode

from ...world import ResourceSpec, World

HOUR = 3600 * SECOND
lanes = pytest.mark.parametrize("lane", ["", "k"])


def submit(world, leader, lane="", deadline_s=20):
    command = Command("a", "ledger", "credit", lane, b"{}", 0, leader.loop.cluster_time_ns() + deadline_s * SECOND)
    request = SubmitRequest(9000, Wait.COMMITTED, encode(command))
    leader.process.loop.call_soon(leader.service.submit, world.connection, [request])
    world.until(lambda: "a" in leader.machine.commands)


def reports_clock(node):
    return any(each.cause == "clock" for each in node.health.findings())


@lanes
@pytest.mark.parametrize("corrected", [False, True])
def test_overdue_command_waits_without_entries_until_it_expires_or_the_clock_is_corrected(lane, corrected):
    with World(voters=("n1",)) as world:
        leader = world.active_leader()
        leader.clock.skew_ns = HOUR
        submit(world, leader, lane)
        world.submit(leader, "behind", lane=lane)
        world.done(leader, "other")
        world.advance(3)
        assert (leader.record("a").attempt, reports_clock(leader)) == (0, True)
        assert leader.record("behind").state == ("committed" if lane else "succeeded")
        leader.clock.skew_ns = 0 if corrected else HOUR
        world.advance(3 if corrected else 20)
        assert leader.record("a").state == ("succeeded" if corrected else "dead")
        assert leader.record("behind").state == "succeeded"


@pytest.mark.parametrize("during_dispatch", [False, True])
def test_overdue_command_does_not_start_before_the_woken_peers_are_polled(during_dispatch):
    with World() as world:
        leader = world.active_leader()
        if during_dispatch:
            submit(world, leader)
            world.until(lambda: leader.effects.acting.session("ledger").dispatcher.in_flight)
        for node in world.up():
            node.clock.skew_ns = HOUR
        if not during_dispatch:
            submit(world, leader)
        world.until(lambda: leader.record("a").state == "dead")
        assert leader.resource.batches == []


def test_leaders_clock_counts_and_is_reported_until_a_majority_contradicts_it():
    with World() as world:
        leader = world.lead("n1")
        world.crash("n3")
        leader.clock.skew_ns = HOUR
        submit(world, leader)
        world.advance(5)
        assert (leader.record("a").attempt, reports_clock(leader)) == (0, True)
        world.start("n3")
        world.advance(5)
        assert (leader.record("a").state, reports_clock(leader)) == ("succeeded", False)


def test_unanswered_command_is_not_repeated_past_its_horizon():
    spec = ResourceSpec(guarantee=Guarantee.KEYED, dispatch=DispatchPolicy(horizon_ns=60 * SECOND))
    with World(spec, voters=("n1",)) as world:
        leader = world.active_leader()
        leader.resource.hold_after = True
        world.submit(leader, "a")
        world.advance(1)
        world.reply(leader, "resource.pause", name="ledger")
        world.crash("n1")
        world.start("n1")
        leader = world.active_leader()
        leader.clock.skew_ns = HOUR
        world.reply(leader, "resource.resume", name="ledger")
        world.until(lambda: leader.record("a").state == "in-doubt")
        assert leader.resource.batches == []
