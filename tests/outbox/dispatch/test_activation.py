"""How a new leader activates its resources (docs/lifecycle.md)."""

import pytest

from fencepost.base.errors import Outcome, ResourceUnavailable, WrongCluster
from fencepost.base.token import FencingToken
from fencepost.outbox.dispatch.activation import StageClock
from fencepost.outbox.dispatch.authority import Authority
from fencepost.outbox.requests import AnswerStatus, Wait
from fencepost.outbox.resource import Guarantee
from fencepost.outbox.state.command_state import CommandState

from ...world import ELECTION_S, ONE, ResourceSpec, World
from .activation_helpers import activation


def test_right_to_execute_effects_follows_the_leaders_lease_until_revoked() -> None:
    lease = True
    authority = Authority(FencingToken(1, 2), "n1/1", lambda: lease)
    assert authority.valid()
    lease = False
    assert not authority.valid()
    assert not authority.revoked
    lease = True
    assert authority.valid()
    authority.revoke()
    assert not authority.valid()


def test_activation_timings_end_at_the_first_missing_stage_and_are_never_negative() -> None:
    stages = StageClock()
    stages.start(1_000)
    stages.reached("detect", 2_000_001_000)
    stages.reached("elect", 1_000)
    stages.reached("fence", 5_000_001_000)
    assert [(stage.stage, stage.seconds) for stage in stages.seconds()] == [("detect", 2.0), ("elect", 0.0)]
    stages.reached("catch-up", 2_000_001_000)
    stages.reached("catch-up", 9_000_001_000)
    assert [stage.seconds for stage in stages.seconds()] == [2.0, 0.0, 2.0, 3.0]


@pytest.mark.scenario("S54")
@pytest.mark.requirement(26, 53, 65)
def test_no_effect_runs_before_the_no_op_is_applied_and_the_fence_claimed() -> None:
    """Ten commands succeeded under the old leader. The new leader must not execute them again."""
    with World(seed=1) as world:
        old = world.active_leader()
        names = [f"c{number}" for number in range(10)]
        world.done(old, *names)
        world.submit(old, "open", wait=Wait.COMMITTED)
        world.settle()
        others = [node for node in world.up() if node is not old]
        for node in others:
            node.resource.hang_claims = True
            node.delay("log", 0.02)
        world.crash(old.name)
        new = world.leader()
        assert new in others
        world.until(lambda: new.resource.held)
        assert activation(new) == "fencing"
        (request,) = world.submit(new, "next")
        world.advance(2.0)
        assert new.resource.batches == []
        assert activation(new) == "fencing"
        new.resource.hang_claims = False
        new.resource.release()
        assert world.answer(request).status == AnswerStatus.DONE
        assert [name for batch in new.resource.batches for name in batch] == ["next"]
        world.check_store()


@pytest.mark.scenario("S54")
@pytest.mark.requirement(26, 63)
def test_nothing_is_claimed_before_the_no_op_is_applied() -> None:
    """A new leader that cannot commit its no-op neither claims a fence nor executes anything."""
    with World(seed=2) as world:
        old = world.active_leader()
        world.submit(old, "a", wait=Wait.COMMITTED)
        world.settle()
        claims = len(world.specs[0].store.claims)
        others = [node for node in world.up() if node is not old]
        world.crash(old.name)
        world.until(lambda: any(node.leads for node in others))
        new = next(node for node in others if node.leads)
        for node in others:
            if node is not new:
                world.pause(node.name)
        world.advance(0.8 * ELECTION_S)
        assert activation(new) in ("elected", "recovering", "follower")
        assert len(world.specs[0].store.claims) == claims
        assert new.resource.batches == []


@pytest.mark.scenario("S54")
@pytest.mark.requirement(11, 19, 33, 63, 75)
def test_applying_older_entries_does_not_start_the_activation() -> None:
    """The new leader applies older entries while its slow disk still writes the no-op. No fence may be claimed yet."""
    with World(seed=3) as world:
        old = world.active_leader()
        followers = [node for node in world.up() if node is not old]
        slow, other = sorted(followers, key=lambda node: node.name < old.name)  # The slow one has the first turn.
        world.submit(old, "a", wait=Wait.COMMITTED)
        world.until(lambda: slow.raft.log.last_index == other.raft.log.last_index > 2)
        index = slow.raft.log.last_index
        assert slow.raft.commit_index < index
        old.loop.step_down("test")
        slow.delay("log", 0.05)
        world.advance(0.31)
        slow.process.loop.call_soon(slow.loop.campaign)
        claims = len(world.specs[0].store.claims)
        world.until(lambda: slow.leads and slow.applier.last_applied >= index)
        assert slow.applier.last_applied < slow.raft.term_start_index
        world.advance(0.01)
        assert slow.applier.last_applied < slow.raft.term_start_index
        assert activation(slow) == "recovering"
        assert len(world.specs[0].store.claims) == claims
        world.until(lambda: activation(slow) == "active")
        world.settle()
        world.check_store()


@pytest.mark.requirement(5, 53)
def test_one_unreachable_resource_leaves_the_others_active() -> None:
    with World(ResourceSpec("up"), ResourceSpec("down"), seed=3) as world:
        world.specs[1].store.down = True
        leader = world.leader()
        world.until(lambda: activation(leader, "up") == "active")
        world.done(leader, "a", resource="up")
        (waiting,) = world.submit(leader, "b", resource="down")
        world.advance(3.0)
        assert activation(leader, "down") == "fencing"
        status = leader.effects.status()["down"]
        assert "is down" in status.last_error
        body = world.call(leader, "command.get", id="b")
        world.advance(0.01)
        assert "fencing: resource 'down' is down" in world.connection.replies[body]["waiting_reason"]
        assert waiting not in world.connection.answers
        world.done(leader, "c", resource="up")
        assert leader.raft.current_term == 1
        # The pause between claims grows: about 0.1 s, 0.2 s, 0.4 s and so on, up to 2 s.
        assert 3 <= len(world.logged("resource not active")) <= 8
        world.specs[1].store.down = False
        assert world.answer(waiting).status == AnswerStatus.DONE
        world.check_store(world.specs[1])


@pytest.mark.scenario("S54")
@pytest.mark.requirement(123)
def test_an_activation_that_raises_leaves_the_others_active() -> None:
    with World(ResourceSpec("good"), ResourceSpec("bad"), seed=4) as world:
        for node in world.up():
            node.resources["bad"].claims_fail = ZeroDivisionError("handler module has a bug")
        leader = world.leader()
        world.until(lambda: activation(leader, "good") == "active")
        world.done(leader, "a", resource="good")
        world.advance(5.0)
        assert activation(leader, "bad") == "fencing"
        assert leader.effects.status()["bad"].last_error == "handler module has a bug"
        assert world.logged("resource not active")[-1]["code"] == "ZeroDivisionError"
        assert leader.raft.current_term == 1


@pytest.mark.slow
@pytest.mark.requirement(64)
def test_unanswered_claim_times_out_and_is_retried() -> None:
    with World(seed=5) as world:
        for node in world.up():
            node.resource.hang_claims = True
        leader = world.leader()
        world.until(lambda: leader.resource.held)
        for node in world.up():
            node.resource.hang_claims = False
        world.until(lambda: activation(leader) == "active", within_s=15.0)
        assert "no answer within 10 s" in world.logged("resource not active")[0]["error"]


def test_commands_committed_together_with_a_reactivation_of_their_resource_are_executed() -> None:
    """After an outage the resource is activated again, but its dispatch queue is not rebuilt.

    Commands that commit in the same batch as the second activation entry must still be added to the queue.
    """
    with World(seed=6) as world:
        leader = world.active_leader()
        spec = world.specs[0]
        spec.store.down = True
        world.submit(leader, "a")
        world.until(lambda: activation(leader) == "fencing")
        spec.store.down = False
        proposed = leader.loop.propose_internal

        def with_company(*arguments: object) -> None:
            proposed(*arguments)
            if not world.connection.answers and activation(leader) == "reconciling":
                leader.loop.propose_internal = proposed
                world.submit(leader, "b", "c", "d", at_once=True)

        leader.loop.propose_internal = with_company
        world.until(lambda: "d" in leader.machine.commands, within_s=5.0)
        world.settle()
        assert {each.operation_id for each in spec.store.operations} == {"a", "b", "c", "d"}
        world.check_store()


def test_several_batches_failing_at_once_make_the_leader_claim_the_fence_again_only_once() -> None:
    with World(ResourceSpec(batch_limit=1, concurrency=4), seed=7) as world:
        leader = world.active_leader()
        leader.resource.hold_before = True
        world.submit(leader, "a", "b", "c", "d", wait=Wait.COMMITTED)
        world.until(lambda: len(leader.resource.held) == 4)
        claims = 0
        claim = leader.resource.claim

        async def counted(token: FencingToken, holder: str) -> object:
            nonlocal claims
            claims += 1
            return await claim(token, holder)

        leader.resource.claim = counted
        world.specs[0].store.down = True
        leader.resource.hold_before = False
        leader.resource.release()
        world.advance(0.05)
        world.specs[0].store.down = False
        world.advance(3.0)
        assert claims == 1
        assert activation(leader) == "active"
        world.settle()
        world.check_store()


def test_outage_between_claim_and_activation_needs_another_claim() -> None:
    with World(ResourceSpec(batch_limit=1, concurrency=2), seed=22) as world:
        leader = world.active_leader()
        gated = leader.resource
        gated.delay_s = 0.0
        gated.hold_before = True
        world.submit(leader, "a", "b", "c", wait=Wait.COMMITTED)
        world.until(lambda: len(gated.held) == 2)
        gated.hold_before = False
        gated.executes_fail = ResourceUnavailable("away")
        first, second = gated.held
        first.set_result(None)
        world.until(lambda: activation(leader) == "reconciling")
        second.set_result(None)
        world.advance(0.0005)
        gated.executes_fail = None
        assert activation(leader) == "fencing"
        activations = len(leader.machine.activations)
        world.until(lambda: len(leader.machine.activations) > activations)
        assert activation(leader) == "fencing"
        assert gated.batches == []
        world.until(lambda: activation(leader) == "active")
        assert len(leader.machine.activations) == activations + 2
        world.settle()
        world.check_store()


@pytest.mark.requirement(43)
def test_keyed_batch_is_not_lost_when_the_lease_lapses_for_a_moment() -> None:
    """The leader's lease lapses briefly just as the dispatch commits. The batch is recorded as not attempted, and is
    then dispatched again.
    """
    with World(ResourceSpec(guarantee=Guarantee.KEYED), seed=16) as world:
        leader = world.active_leader()
        holds = leader.raft.holds_lease
        lapsed = 0

        def lapses(now: int) -> bool:
            nonlocal lapsed
            command = leader.machine.commands.get("a")
            if command is not None and command.state is CommandState.DISPATCHED and not lapsed:
                lapsed += 1
                return False
            return holds(now)

        leader.raft.holds_lease = lapses
        world.done(leader, "a", "b", lane="l")
        assert lapsed == 1
        command = leader.record("a")
        assert (command.attempt, command.failures) == (2, 0)
        assert leader.effects.status()["ledger"].in_flight == 0
        world.check_store()


def test_resource_that_belongs_to_another_cluster_loses_no_command_and_affects_no_other_resource() -> None:
    with World(ResourceSpec("mine"), ResourceSpec("foreign"), seed=17) as world:
        leader = world.active_leader()
        leader.resources["foreign"].executes_fail = WrongCluster("this store belongs to another cluster")
        leader.resources["foreign"].claims_fail = leader.resources["foreign"].executes_fail
        (request,) = world.submit(leader, "a", resource="foreign", lane="l")
        world.until(lambda: activation(leader, "foreign") == "fencing")
        world.done(leader, "b", resource="mine")
        leader.resources["foreign"].executes_fail = leader.resources["foreign"].claims_fail = None
        assert world.answer(request).status == AnswerStatus.DONE
        assert leader.leads


@pytest.mark.parametrize("guarantee", [Guarantee.FENCED, Guarantee.KEYED, Guarantee.NAKED])
def test_outage_before_a_command_is_sent_neither_fails_it_nor_puts_it_in_doubt(guarantee: Guarantee) -> None:
    with World(ResourceSpec(guarantee=guarantee), seed=18, voters=ONE) as world:
        leader = world.active_leader()
        leader.resource.executes_fail = ResourceUnavailable("refused to connect", outcome=Outcome.RETRY)
        (request,) = world.submit(leader, "a", lane="l")
        world.advance(3.0)
        assert request not in world.connection.answers
        leader.resource.executes_fail = None
        assert world.answer(request).status == AnswerStatus.DONE
        command = leader.record("a")
        assert command.failures == 0
        # Each claim succeeds and each effect fails. A successful claim must not reset the backoff between attempts.
        assert command.attempt < 10


def test_command_in_doubt_is_not_said_to_wait_for_an_ordinary_activation() -> None:
    def crash(*_):
        raise ConnectionResetError("no answer")

    with World(ResourceSpec(effects={"credit": crash}, guarantee=Guarantee.NAKED), seed=3, voters=ONE) as world:
        leader = world.active_leader()
        world.submit(leader, "a")
        world.until(lambda: "a" in leader.machine.commands and leader.record("a").state is CommandState.IN_DOUBT)
        leader.resource.hang_claims = True
        world.reelect(leader)
        world.submit(leader, "b")
        world.advance(0.5)
        reasons = [world.reply(leader, "command.get", id=each)["waiting_reason"] for each in "ab"]
        assert reasons == ["", "resource 'ledger' is fencing"]
