"""Stepping down for an unreachable required resource, planned stops, and the record of each election."""

import pytest

from fencepost.base.errors import ResourceUnavailable
from fencepost.outbox.dispatch.coordinator import STEP_DOWN_DRAIN_NS
from fencepost.outbox.dispatch.policy import STEP_DOWNS_MAX, ActivationPolicy
from fencepost.outbox.requests import AnswerStatus, Wait
from fencepost.outbox.resource import Guarantee

from ...world import ONE, ResourceSpec, World
from .activation_helpers import activation

pytestmark = pytest.mark.slow

BOUND_S = 5.0
SOON = ActivationPolicy(timeout_ns=int(BOUND_S * 1e9))


@pytest.mark.scenario("S54")
def test_leadership_goes_to_a_node_that_reaches_the_resource() -> None:
    """The leader cannot reach a required resource. It steps down, and its successor executes the command."""
    with World(ResourceSpec(activation=SOON), seed=1) as world:
        lonely = world.active_leader()
        lonely.resource.executes_fail = lonely.resource.claims_fail = ResourceUnavailable("no route from here")
        world.submit(lonely, "a")
        world.until(lambda: activation(lonely) == "fencing")
        world.until(lambda: not lonely.leads, within_s=BOUND_S + 1)
        world.until(lambda: any(node.leads for node in world.up()), within_s=10.0)
        assert world.leader() is not lonely
        (again,) = world.submit(world.leader(), "a")
        assert world.answer(again).status == AnswerStatus.DONE
        assert len(world.logged("required_resource_unreachable")) == 1
        world.check_store()


@pytest.mark.scenario("S54")
def test_resource_down_for_all_nodes_does_not_cause_endless_elections() -> None:
    with World(ResourceSpec("up"), ResourceSpec("down", activation=SOON), seed=2) as world:
        world.specs[1].store.down = True
        world.leader()
        world.advance(30 * BOUND_S)
        handed_on = [line for line in world.logged("required_resource_unreachable") if line["hands_on"]]
        assert 1 <= len(handed_on) <= STEP_DOWNS_MAX * len(world.up())
        leader = world.leader()
        term = leader.raft.current_term
        world.done(leader, "a", resource="up")
        world.advance(10 * BOUND_S)
        assert world.leader().raft.current_term == term
        world.specs[1].store.down = False
        world.done(leader, "b", resource="down")
        assert {name: each.step_downs for name, each in leader.effects.managed.items()} == {"up": 0, "down": 0}


def mail_and_bank(**how):
    return World(ResourceSpec("mail", guarantee=Guarantee.NAKED), ResourceSpec("bank", activation=SOON), **how)


def start_a_mail(world):
    leader = world.active_leader()
    leader.resource.hold_after = True
    world.submit(leader, "mail")
    world.until(lambda: leader.resource.held)
    leader.resource.hold_after = False
    return leader


def lose_the_bank(world, leader):
    leader.resources["bank"].claims_fail = ResourceUnavailable("no route from here")
    world.reply(leader, "resource.claim", name="bank")
    world.advance(BOUND_S + 1)


@pytest.mark.parametrize("cause", ["outage", "cluster.step_down", "member.remove"])
def test_leader_that_steps_down_by_choice_finishes_its_calls_and_starts_no_more(cause):
    with mail_and_bank() as world:
        old = start_a_mail(world)
        world.submit(old, "next")
        if cause == "outage":
            lose_the_bank(world, old)
        else:
            world.call(old, cause, node=old.name)
            world.advance(1)
        old.resource.release()
        new = world.active_leader(other_than=old.name)
        world.advance(1)
        assert (new.record("mail").state, new.resource.batches) == ("succeeded", [["next"]])


def test_step_down_reports_a_leader_that_took_over_during_the_drain():
    with mail_and_bank() as world:
        old = start_a_mail(world)
        request = world.call(old, "cluster.step_down")
        world.advance(0.1)
        world.isolate(old.name)
        new = world.leader(other_than=old.name)
        world.heal()
        world.until(lambda: world.heard(request))
        assert world.connection.replies[request]["leader"] == new.name


def test_call_that_hangs_delays_a_step_down_only_for_a_while():
    with mail_and_bank() as world:
        old = start_a_mail(world)
        lose_the_bank(world, old)
        world.advance(STEP_DOWN_DRAIN_NS / 1e9 - 2)
        assert old.leads
        world.active_leader(other_than=old.name)


def test_leader_stays_if_the_resource_returns_during_the_drain():
    with mail_and_bank() as world:
        leader = start_a_mail(world)
        lose_the_bank(world, leader)
        leader.resources["bank"].claims_fail = None
        world.done(leader, "payment", resource="bank")
        leader.resource.release()
        world.advance(2)
        assert (leader.leads, leader.raft.current_term) == (True, 1)


@pytest.mark.parametrize("cause", ["outage", "loop", "disk"])
def test_sole_voter_does_not_step_down(cause):
    with mail_and_bank(voters=ONE) as world:
        node = start_a_mail(world)
        if cause == "outage":
            lose_the_bank(world, node)
        elif cause == "loop":
            node.process.loop.block(2_000_000_000)
            world.until(lambda: world.logged("event loop stalled"))
        else:
            node.stall_log()
            world.submit(node, "next")
            world.advance(2)
            assert "disk has stalled" in str(world.reply(node, "status"))
            node.resume_log()
        node.resource.release()
        world.advance(3)
        assert (node.record("mail").state, node.raft.current_term) == ("succeeded", 1)


def test_unreachable_optional_resource_never_causes_a_step_down() -> None:
    optional = ActivationPolicy(required=False, timeout_ns=SOON.timeout_ns)
    with World(ResourceSpec("up"), ResourceSpec("down", activation=optional), seed=3) as world:
        world.specs[1].store.down = True
        leader = world.leader()
        world.advance(5 * BOUND_S)
        assert leader.leads
        assert leader.raft.current_term == 1
        assert world.logged("required_resource_unreachable") == []
        assert leader.effects.status()["down"].required is False
        assert leader.effects.status()["up"].required is True


def test_stopping_node_refuses_new_commands_and_answers_replays() -> None:
    with World(seed=4) as world:
        leader = world.active_leader()
        world.done(leader, "known")
        leader.service.stop_admitting()
        new, known = world.submit(leader, "new", "known")
        answer = world.answer(new)
        assert (answer.status, answer.code) == (AnswerStatus.RETRY, "NOT_LEADER")
        answer = world.answer(known)
        assert (answer.status, answer.replayed) == (AnswerStatus.DONE, True)
        world.settle()
        assert "new" not in leader.machine.commands


def test_each_election_is_recorded_with_every_stage() -> None:
    with World(seed=5) as world:
        first = world.active_leader()
        world.done(first, "a")
        world.crash(first.name)
        second = world.active_leader()
        world.submit(second, "b", wait=Wait.COMMITTED)
        world.settle()
        records = second.machine.elections
        assert [record.election.node for record in records] == [first.name, second.name]
        stages = [stage.stage for stage in records[-1].election.stages]
        assert stages == ["detect", "elect", "catch-up", "fence", "reconcile", "first-effect"]


def test_time_as_leader_does_not_count_as_detecting_the_next_failover() -> None:
    with World(seed=5) as world:
        leader = world.active_leader()
        world.advance(BOUND_S)
        world.reelect(leader)
        world.done(world.active_leader(), "a")
        world.settle()
        first, second = (record.election for record in leader.machine.elections)
        assert first.node == second.node
        assert second.stages[0].seconds < BOUND_S


@pytest.mark.scenario("S31")
def test_follower_answers_unknown_for_a_running_command() -> None:
    with World(seed=6) as world:
        leader = world.active_leader()
        leader.resource.hold_before = True
        (request,) = world.submit(leader, "a")
        world.until(lambda: leader.resource.held)
        follower = next(node for node in world.up() if node is not leader)
        world.until(lambda: "a" in follower.machine.commands)
        (joined,) = world.submit(follower, "a")
        answer = world.answer(joined)
        assert answer.status == AnswerStatus.UNKNOWN
        assert answer.state == follower.record("a").state.value
        assert "committed at index" in answer.detail
        leader.resource.hold_before = False
        leader.resource.release()
        assert world.answer(request).status == AnswerStatus.DONE
        world.settle()
        (after,) = world.submit(follower, "a")
        assert (world.answer(after).status, world.answer(after).replayed) == (AnswerStatus.DONE, True)
