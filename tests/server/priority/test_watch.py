"""Priorities in a simulated cluster."""

from contextlib import contextmanager
from dataclasses import replace

import pytest

from fencepost.base.errors import ResourceUnavailable
from fencepost.base.units import MILLISECOND, SECOND
from fencepost.jepsen.sim.world import World as PlainWorld
from fencepost.outbox.dispatch.policy import ActivationPolicy
from fencepost.raft.core.messages import InstallSnapshot, NodeReport, TimeoutNow
from fencepost.server.priority.watch import REQUESTED_NS

from ...world import OPTIONS, ResourceSpec, World

pytestmark = pytest.mark.slow

SLOW_BEATS = replace(OPTIONS, heartbeat_interval=100 * MILLISECOND)


@contextmanager
def led_by_n1(*specs, **priorities):
    with World(*specs, options=SLOW_BEATS) as world:
        world.lead("n1")
        world.advance(6)  # The first reports were sent before there was any connection.
        for name, priority in priorities.items():
            world.hosts[name].priority = priority
        yield world


def waits_because(world, name):
    return world.leader().priorities.status()[name].waits_because


def stays(world, seconds):
    term = world.leader().raft.current_term
    world.advance(seconds)
    return world.leader().raft.current_term == term


def takes_over(world, name, within_s):
    """The seconds until the node leads."""
    began_ns = world.now_ns
    world.run_until(lambda: world.nodes[name].leads, within_ns=within_s * SECOND)
    return (world.now_ns - began_ns) / SECOND


def test_the_highest_priority_leads_after_a_while_and_stays():
    with led_by_n1(n2=1, n3=2) as world:
        assert takes_over(world, "n3", 15) >= 10
        world.done(world.active_leader(), "a")
        assert stays(world, 30)
        assert len(world.logged("priority_transfer_begun")) == 1


def test_equal_priorities_change_nothing():
    with led_by_n1(n1=5, n2=5, n3=4) as world:
        assert stays(world, 30)


def test_a_favourite_that_cannot_reach_a_required_resource_is_passed_over_until_it_can():
    async def unreachable():
        raise ResourceUnavailable("no route")

    optional = ResourceSpec("optional", activation=ActivationPolicy(required=False))
    with led_by_n1(ResourceSpec(), optional, n2=1) as world:
        for resource in world.nodes["n2"].resources.values():
            resource.open = unreachable
        assert stays(world, 30)
        assert waits_because(world, "n2") == "it cannot reach resource ledger"
        assert len(world.logged("priority_probe_failed")) == 1
        del world.nodes["n2"].resources["ledger"].open
        assert takes_over(world, "n2", 20) >= 10


def test_a_favourite_that_cannot_reach_a_source_is_passed_over():
    with PlainWorld(1, source=True) as world:
        world.start_all()
        leader = world.elect()
        other = next(each for each in world.up() if each is not leader)
        world.database.failing, other.host.priority = 2.0, 1
        world.run_for(20 * SECOND)
        assert "it cannot reach source" in leader.priorities.status()[other.name].waits_because
        world.database.failing = 0.0
        world.run_until(lambda: other.leads, within_ns=20 * SECOND)


@pytest.mark.parametrize("link", [("n2", "n3"), ("n3", "n2")])
def test_a_favourite_that_is_cut_off_from_another_voter_is_passed_over(link):
    with led_by_n1() as world:
        world.network.settings = world.network.settings._replace(ping_timeout_ns=2 * SECOND)
        world.cut([link])
        world.advance(15)
        world.hosts["n2"].priority = 1
        assert stays(world, 30)
        assert waits_because(world, "n2") == "it is not connected to n3"


def test_a_favourite_is_not_passed_over_because_another_voter_is_down():
    with led_by_n1(n2=1) as world:
        world.crash("n3")
        takes_over(world, "n2", 15)


def test_a_favourite_that_is_stopping_or_lags_is_passed_over():
    with led_by_n1(n2=1, n3=1) as world:
        world.nodes["n2"].service.stop_admitting()
        world.nodes["n3"].stall_log()
        world.done(world.leader(), "a")
        assert stays(world, 20)
        assert waits_because(world, "n2") == "it is not ready (admitting)"


def test_running_effects_are_never_interrupted():
    with led_by_n1(n2=1) as world:
        leader = world.leader()
        leader.resource.hold_after = True
        (request,) = world.submit(leader, "long")
        assert stays(world, 20)
        assert "effects were still running" in world.logged("priority_transfer_failed")[0]["reason"]
        leader.resource.hold_after = False
        leader.resource.release()
        world.answer(request)
        world.done(leader, "next")
        takes_over(world, "n2", 25)
        assert world.leader().record("long").attempt == 1


def test_a_favourite_that_fails_to_take_over_is_asked_ever_more_rarely():
    with led_by_n1(n2=1) as world:
        carry = world.carry
        world.carry = lambda source, to, message: type(message) is TimeoutNow or carry(source, to, message)
        assert stays(world, 140)
        assert len(world.logged("priority_transfer_failed")) == 3  # After 10, 20 and 40 seconds.
        world.done(world.leader(), "a")


def test_a_favourite_that_crashes_whenever_it_leads_waits_ever_longer():
    with led_by_n1(n2=1) as world:
        for wait_s in (10, 20, 40, 80):
            assert takes_over(world, "n2", wait_s + 10) >= wait_s
            world.advance(1)
            world.crash("n2")
            world.leader(other_than="n2")
            world.start("n2")


def test_the_leader_that_an_operator_has_chosen_stays_for_a_while():
    with led_by_n1(n1=2, n2=1) as world:
        world.advance(2)
        assert world.reply(world.leader(), "cluster.transfer_leader", target="n3")["leader"] == "n3"
        world.advance(2)
        world.crash("n1")
        world.start("n1")
        world.advance(10)
        assert "an operator has moved leadership" in waits_because(world, "n1")
        assert takes_over(world, "n1", REQUESTED_NS // SECOND) > REQUESTED_NS / SECOND - 15


@pytest.mark.parametrize("second", ["n2", "n3"])
def test_a_leader_that_hands_over_anyway_prefers_the_higher_priority(second):
    with led_by_n1(n1=2, **{second: 1}) as world:
        world.advance(3)
        assert world.reply(world.leader(), "cluster.transfer_leader")["leader"] == second


@pytest.mark.parametrize("is_up", [True, False])
def test_a_stopping_leader_prefers_the_higher_priority_if_that_voter_answers(is_up):
    with led_by_n1(n1=2, n2=1) as world:
        world.advance(3)
        if not is_up:
            world.isolate("n2")
            world.advance(0.35)
        world.stop("n1")
        assert takes_over(world, "n2" if is_up else "n3", 1) < 0.1


def test_reports_are_unchanged_without_priorities():
    with led_by_n1() as world:
        sent, carry = [], world.carry
        world.carry = lambda source, to, message: (sent.append(message), carry(source, to, message))
        world.reply(world.leader(), "cluster.transfer_leader")
        world.advance(6)
        reports = b"".join(each.facts for each in sent if type(each) is NodeReport)
        assert reports
        assert not any(field in reports for field in (b"priority", b"unfit", b"reaches", b"requested_term"))


def test_the_leader_stays_while_a_member_is_sent_a_snapshot():
    options = replace(SLOW_BEATS, snapshot_entries=4, retained_entries=0)
    with World(options=options) as world:
        leader, carry = world.lead("n1"), world.carry
        world.crash("n3")
        for number in range(8):
            world.done(leader, f"op-{number}")
        world.carry = lambda source, to, message: type(message) is InstallSnapshot or carry(source, to, message)
        world.start("n3")
        world.hosts["n2"].priority = 1
        assert stays(world, 25)
        assert "n3 is catching up from a snapshot" in waits_because(world, "n2")
        world.carry = carry
        takes_over(world, "n2", 15)
