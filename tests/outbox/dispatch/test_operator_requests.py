"""Cancel, scheduling, redrive, discard and resolve, from the client's request to the committed entry."""

from typing import Any

import pytest

from fencepost.base.errors import CommandInvalid, NotFound, NotLeader, WrongState
from fencepost.outbox.dispatch.policy import DispatchPolicy, OnDead, RetryPolicy
from fencepost.outbox.requests import SubmitRequest, Wait
from fencepost.outbox.resource import Attempt, Guarantee
from fencepost.outbox.state.codec import Command, Retention, encode
from fencepost.outbox.state.command_state import CommandState

from ...world import ONE, ResourceSpec, SimNode, World
from .operator_requests_helpers import S, executed, failing, unanswered

POLICY = RetryPolicy(max_attempts=2, backoff_ns=10_000_000, backoff_max_ns=10_000_000)


def timed(world: World, leader: SimNode, name: str, *, not_before_ns: int = 0, deadline_ns: int = 0) -> None:
    command = Command(name, "ledger", "credit", "", b"{}", not_before_ns, deadline_ns)
    request = SubmitRequest(7_000_000 + len(leader.machine.commands), Wait.COMMITTED, encode(command))
    leader.process.loop.call_soon(leader.service.submit, world.connection, [request])
    world.until(lambda: name in leader.machine.commands)


# -- cancel -----------------------------------------------------------------------------------------------


def test_cancelling_a_queued_command_guarantees_that_it_never_runs() -> None:
    with World(ResourceSpec(batch_limit=1)) as world:
        leader = world.active_leader()
        leader.resource.hold_before = True
        world.submit(leader, "a", "b", lane="k", wait=Wait.COMMITTED)
        world.until(lambda: leader.resource.held)
        answer = world.reply(leader, "command.cancel", id="b", note="ordered twice")
        assert (answer["did"], answer["definite"], answer["state"]) == ("cancelled", True, "cancelled")
        leader.resource.hold_before = False
        leader.resource.release()
        world.until(lambda: leader.record("a").state is CommandState.SUCCEEDED)
        world.advance(1)
        assert executed(world) == ["a"]
        assert world.reply(leader, "command.cancel", id="b")["did"] == "cancelled"


def test_cancelling_a_running_command_is_recorded_but_does_not_guarantee_that_it_stops() -> None:
    with World(ResourceSpec(effects=failing({"a": 1}), policy=POLICY)) as world:
        leader = world.active_leader()
        leader.resource.hold_before = True
        world.submit(leader, "a", wait=Wait.COMMITTED)
        world.until(lambda: leader.resource.held)
        world.settle_log()
        answer = world.reply(leader, "command.cancel", id="a")
        assert (answer["did"], answer["definite"], answer["state"]) == ("requested", False, "dispatched")
        leader.resource.hold_before = False
        leader.resource.release()
        world.until(lambda: leader.record("a").state is CommandState.CANCELLED)
        assert executed(world) == []


def test_due_retry_does_not_overtake_an_uncommitted_cancel() -> None:
    """A retry becomes due while a cancel is still uncommitted. The retry must wait for the cancel, and never run."""
    policy = RetryPolicy(backoff_ns=100_000_000, backoff_max_ns=100_000_000)
    with World(ResourceSpec(effects=failing({"a": 1}), policy=policy), seed=3) as world:
        leader = world.active_leader()
        world.submit(leader, "a", wait=Wait.COMMITTED)
        world.until(lambda: leader.record("a").state is CommandState.RETRY_WAIT)
        others = [node.name for node in world.up() if node is not leader]
        world.cut([(leader.name, name) for name in others])
        request = world.call(leader, "command.cancel", id="a")
        world.advance(0.15)
        world.heal()
        world.until(lambda: world.heard(request))
        world.until(lambda: leader.record("a").state in (CommandState.CANCELLED, CommandState.SUCCEEDED))
        world.advance(1)
        assert leader.record("a").state is CommandState.CANCELLED
        assert executed(world) == []


def test_fenced_effect_does_not_run_if_a_cancel_precedes_its_dispatch_in_the_log() -> None:
    """The dispatch and the cancel race. Whichever entry is first in the log decides whether the effect runs."""
    with World() as world:
        leader = world.active_leader()
        for node in world.up():
            node.resource.hold_before = True
        world.submit(leader, "a", wait=Wait.COMMITTED)
        world.until(lambda: "a" in leader.machine.commands)
        command = leader.record("a")
        request = world.call(leader, "command.cancel", id="a")
        leader.resource.hold_before = False
        leader.resource.release()
        world.until(lambda: world.heard(request))
        world.until(lambda: command.state in (CommandState.CANCELLED, CommandState.SUCCEEDED))
        world.advance(1)
        assert (command.state is CommandState.CANCELLED) is ("a" not in executed(world))


@pytest.mark.parametrize("queryable", [True, False])
def test_cancel_after_failover_does_not_hide_an_applied_effect(queryable: bool) -> None:
    """The effect has happened, but its dispatch entry was lost with the leader."""
    with World(ResourceSpec(queryable=queryable)) as world:
        leader = world.active_leader()
        leader.resource.hold_after = True
        world.submit(leader, "a", wait=Wait.COMMITTED)
        world.until(lambda: "a" in executed(world))
        world.crash(leader.name)
        new = world.leader(other_than=leader.name)
        request = world.call(new, "command.cancel", id="a")
        world.until(lambda: world.heard(request))
        world.advance(1)
        assert new.record("a").state is (CommandState.SUCCEEDED if queryable else CommandState.IN_DOUBT)
        assert executed(world) == ["a"]


def test_cancel_is_recorded_without_a_guarantee_if_the_query_to_the_resource_hangs() -> None:
    with World(ResourceSpec(queryable=True), voters=ONE) as world:
        leader = world.active_leader()
        leader.resource.hang_queries = True
        unanswered(world, leader)
        answer = world.reply(leader, "command.cancel", id="a")
        assert (answer["did"], answer["definite"]) == ("requested", False)
        assert leader.resource.asked[0] == ("a", 1)


@pytest.mark.parametrize(
    ("method", "more"),
    [
        ("command.redrive", {}),
        ("command.discard", {}),
        ("command.resolve", {"as": "done", "note": "seen"}),
        ("command.cancel", {}),
    ],
)
def test_operator_requests_for_succeeded_or_unknown_commands_are_refused(method: str, more: dict[str, Any]) -> None:
    with World() as world:
        leader = world.active_leader()
        world.done(leader, "a")
        with pytest.raises(WrongState):
            world.reply(leader, method, id="a", **more)
        with pytest.raises(NotFound):
            world.reply(leader, method, id="nobody", **more)
        follower = next(node for node in world.up() if node is not leader)
        with pytest.raises(NotLeader):
            world.reply(follower, method, id="a", **more)


# -- times ------------------------------------------------------------------------------------------------


def test_scheduled_command_waits_without_delaying_others() -> None:
    with World() as world:
        leader = world.active_leader()
        due_ns = leader.loop.cluster_time_ns() + 2 * S
        timed(world, leader, "later", not_before_ns=due_ns)
        world.done(leader, "now")
        world.advance(1.5)
        assert executed(world) == ["now"]
        world.until(lambda: leader.record("later").state is CommandState.SUCCEEDED, within_s=2)
        dispatch = next(row for row in leader.record("later").history if row.state == CommandState.DISPATCHED)
        assert dispatch.time_ns >= due_ns


def test_a_scheduled_command_outlives_its_leader() -> None:
    with World() as world:
        leader = world.active_leader()
        timed(world, leader, "later", not_before_ns=leader.loop.cluster_time_ns() + 3 * S)
        world.settle_log()
        world.crash(leader.name)
        new = world.active_leader(other_than=leader.name)
        world.until(lambda: new.record("later").state is CommandState.SUCCEEDED, within_s=5)
        assert executed(world) == ["later"]


@pytest.mark.parametrize("away", [False, True])
def test_deadline_expires_on_idle_cluster(away: bool) -> None:
    with World(voters=ONE) as world:
        leader = world.active_leader()
        if away:
            world.specs[0].store.down = True
        else:
            leader.resource.hold_before = True
            world.submit(leader, "a", wait=Wait.COMMITTED)
            world.until(lambda: leader.resource.held)
        timed(world, leader, "late", deadline_ns=leader.loop.cluster_time_ns() + S)
        world.until(lambda: leader.record("late").state is CommandState.DEAD, within_s=3)
        assert "its deadline passed" in leader.record("late").error
        assert "late" not in executed(world)


@pytest.mark.slow
def test_leader_does_not_keep_the_distant_deadlines_of_finished_commands() -> None:
    with World(voters=ONE) as world:
        leader = world.active_leader()
        deadline_ns = leader.loop.cluster_time_ns() + 3600 * S
        for first in range(0, 2000, 100):
            commands = [
                Command(f"c{n}", "ledger", "credit", "", b"{}", 0, deadline_ns) for n in range(first, first + 100)
            ]
            requests = [SubmitRequest(n, Wait.COMMITTED, encode(each)) for n, each in enumerate(commands, first)]
            leader.service.submit(world.connection, requests)
            world.until(lambda: f"c{first + 99}" in executed(world))  # noqa: B023 - called at once
        assert len(leader.effects.acting._deadlines._deadlines) < 1200


@pytest.mark.slow
def test_a_quiet_cluster_appends_nothing_unless_something_is_due() -> None:
    with World() as world:
        leader = world.active_leader()
        world.done(leader, "a")
        world.advance(1)
        before = leader.raft.log.last_index
        world.advance(60)
        assert leader.raft.log.last_index == before


@pytest.mark.slow
@pytest.mark.scenario("S33")
def test_idle_cluster_forgets_commands_after_retention() -> None:
    with World(retention=Retention(20 * S, 0)) as world:
        leader = world.active_leader()
        world.done(leader, "a", "b")
        assert leader.machine.retention == Retention(20 * S, 0)
        world.advance(10)
        assert len(leader.machine.commands) == 2
        before = leader.raft.log.last_index
        world.until(lambda: not leader.machine.commands, within_s=30)
        world.advance(60)
        assert leader.raft.log.last_index <= before + 2
        world.settle_log()
        assert all(not node.machine.commands for node in world.up())


# -- dead letters and lanes -------------------------------------------------------------------------------


@pytest.mark.scenario("S52")
@pytest.mark.parametrize("on_dead", OnDead)
def test_on_dead_setting_decides_whether_a_dead_letter_blocks_its_lane(on_dead: OnDead) -> None:
    spec = ResourceSpec(effects=failing({"a": 2}), policy=POLICY, dispatch=DispatchPolicy(on_dead=on_dead))
    with World(spec) as world:
        leader = world.active_leader()
        world.submit(leader, "a", "b", lane="k", wait=Wait.COMMITTED)
        world.submit(leader, "c", lane="other", wait=Wait.COMMITTED)
        world.until(lambda: leader.record("a").state is CommandState.DEAD)
        world.advance(1)
        blocked = on_dead is OnDead.BLOCK
        assert executed(world) == (["c"] if blocked else ["c", "b"])
        # A new leader derives the blocked lane from the replicated state.
        world.settle_log()
        world.crash(leader.name)
        leader = world.active_leader(other_than=leader.name)
        world.advance(1)
        assert ("b" in executed(world)) is not blocked
        answer = world.reply(leader, "command.redrive", id="a", note="mended")
        assert (answer["did"], answer["state"]) == ("redriven", "committed")
        world.until(lambda: leader.record("a").state is CommandState.SUCCEEDED)
        world.advance(1)
        assert executed(world) == (["c", "a", "b"] if blocked else ["c", "b", "a"])
        assert leader.record("a").attempt == 3


def blocking() -> ResourceSpec:
    return ResourceSpec(effects=failing({"a": 2}), policy=POLICY, dispatch=DispatchPolicy(on_dead=OnDead.BLOCK))


def blocked_by_dead_letter(world: World) -> SimNode:
    """Make ``a`` a dead letter that blocks ``b``, and return the leader."""
    leader = world.active_leader()
    world.submit(leader, "a", "b", lane="k", wait=Wait.COMMITTED)
    world.until(lambda: leader.record("a").state is CommandState.DEAD)
    world.advance(1)
    assert executed(world) == []
    return leader


@pytest.mark.scenario("S52")
def test_discarding_a_dead_letter_unblocks_its_lane() -> None:
    with World(blocking(), voters=ONE) as world:
        leader = blocked_by_dead_letter(world)
        world.reply(leader, "command.discard", id="a", note="of no use")
        world.until(lambda: leader.record("b").state is CommandState.SUCCEEDED)
        assert leader.record("a").state is CommandState.FAILED
        assert executed(world) == ["b"]


def dead_letter_with_unanswered_attempt(world: World) -> SimNode:
    """Make ``a`` a dead letter whose first attempt went unanswered and whose second was refused. Then run ``b``, and
    return the leader.
    """
    leader = world.active_leader()
    unanswered(world, leader)
    world.reply(leader, "resource.resume", name="ledger")
    world.until(lambda: leader.record("a").state is CommandState.DEAD)
    world.done(leader, "b")
    return leader


def by_position(*, queryable: bool) -> ResourceSpec:
    effects = failing({"a": 1})
    policy = RetryPolicy(max_attempts=1, backoff_ns=10_000_000, backoff_max_ns=10_000_000)
    return ResourceSpec(effects=effects, policy=policy, queryable=queryable, dedupes_by_position=True)


@pytest.mark.scenario("S52")
def test_redrive_of_a_possibly_applied_command_needs_the_operators_confirmation() -> None:
    with World(by_position(queryable=False), voters=ONE) as world:
        leader = dead_letter_with_unanswered_attempt(world)
        command = leader.record("a")
        refused = world.error(leader, "command.redrive", id="a")
        assert isinstance(refused, WrongState)
        assert "--not-applied" in refused.next_step
        world.advance(1)
        assert (command.state, executed(world)) == (CommandState.DEAD, ["b"])
        sent: list[Attempt] = []
        leader.resource.watch = lambda _, attempts: sent.extend(attempts)
        answer = world.reply(leader, "command.redrive", id="a", not_applied=True)
        world.until(lambda: command.state is CommandState.SUCCEEDED)
        assert executed(world) == ["b", "a"]
        # At its old lane position, the resource would have mistaken the command for a duplicate.
        assert [each.index for each in sent] == [answer["entry_index"]] == [command.lane_position]
        assert command.lane_position > leader.record("b").index > command.index


def test_redrive_needs_no_confirmation_if_query_says_not_applied() -> None:
    with World(by_position(queryable=True)) as world:
        leader = dead_letter_with_unanswered_attempt(world)
        with pytest.raises(WrongState, match="may have been applied"):
            world.reply(leader, "command.redrive", id="a")  # This leader's own attempt may still arrive.
        assert leader.resource.asked == [("a", 2)]
        world.settle_log()
        world.crash(leader.name)
        new = world.active_leader(other_than=leader.name)
        assert world.reply(new, "command.redrive", id="a")["did"] == "redriven"
        assert new.resource.asked == [("a", 2)]
        world.until(lambda: new.record("a").state is CommandState.SUCCEEDED)
        assert executed(world) == ["b", "a"]


def test_redrive_resolves_as_succeeded_if_query_says_applied() -> None:
    with World(by_position(queryable=True), voters=ONE) as world:
        leader = dead_letter_with_unanswered_attempt(world)
        command = leader.record("a")
        first = world.specs[0].store.first  # Pretend that an operator applied "a" manually.
        first["ledger", "a"] = first["ledger", "b"]._replace(operation_id="a", digest=command.digest)
        answer = world.reply(leader, "command.redrive", id="a")
        assert (answer["did"], answer["state"]) == ("resolved", "succeeded")
        assert (command.state, command.result) == (CommandState.SUCCEEDED, b'{"rows":1}')
        world.advance(1)
        assert executed(world) == ["b"]


@pytest.mark.scenario("S52")
def test_resolving_a_dead_letter_as_done_unblocks_its_lane() -> None:
    with World(blocking(), voters=ONE) as world:
        leader = blocked_by_dead_letter(world)
        denied: dict[str, Any] = {"as": "failed", "note": "looked"}
        with pytest.raises(WrongState, match="already"):
            world.reply(leader, "command.resolve", id="a", **denied)
        done: dict[str, Any] = {"as": "done", "note": "by hand", "result": "7"}
        answer = world.reply(leader, "command.resolve", id="a", **done)
        assert (answer["did"], answer["state"]) == ("resolved", "succeeded")
        assert leader.record("a").result == b"7"
        world.until(lambda: leader.record("b").state is CommandState.SUCCEEDED)
        assert executed(world) == ["b"]


# -- in doubt ---------------------------------------------------------------------------------------------


def in_doubt(world: World) -> SimNode:
    leader = world.active_leader()
    leader.resource.hold_before = True
    world.submit(leader, "a", wait=Wait.COMMITTED)
    world.until(lambda: leader.resource.held)
    world.settle_log()
    world.crash(leader.name)
    new = world.active_leader(other_than=leader.name)
    world.until(lambda: new.record("a").lost_attempts == 1)
    return new


@pytest.mark.scenario("S50")
@pytest.mark.parametrize(("word", "state"), [("done", "succeeded"), ("failed", "dead")])
def test_operator_resolves_doubt_if_resource_cannot_be_queried(word: str, state: str) -> None:
    with World(ResourceSpec(guarantee=Guarantee.NAKED)) as world:
        leader = in_doubt(world)
        wrongs: list[dict[str, Any]] = [{"as": word}, {"as": "perhaps", "note": "seen"}]
        for wrong in wrongs:
            with pytest.raises(CommandInvalid):
                world.reply(leader, "command.resolve", id="a", **wrong)
        with pytest.raises(WrongState):
            world.reply(leader, "command.cancel", id="a")
        right: dict[str, Any] = {"as": word, "note": "the bank says so"}
        answer = world.reply(leader, "command.resolve", id="a", **right)
        assert (answer["did"], answer["state"]) == ("resolved", state)
        world.advance(1)
        assert executed(world) == []


@pytest.mark.scenario("S50")
def test_query_resolves_doubt_automatically() -> None:
    with World(ResourceSpec(guarantee=Guarantee.NAKED, queryable=True)) as world:
        leader = in_doubt(world)
        world.until(lambda: leader.record("a").state is CommandState.SUCCEEDED)
        assert executed(world) == ["a"]
        notes = [row.note for row in leader.record("a").history]
        assert any(note.startswith("its resource says not applied") for note in notes)


def test_possibly_applied_command_is_not_repeated_past_the_horizon() -> None:
    """After the horizon, the target may have forgotten the idempotency key."""
    spec = ResourceSpec(guarantee=Guarantee.KEYED, dispatch=DispatchPolicy(horizon_ns=2 * S))
    with World(spec) as world:
        leader = world.active_leader()
        leader.resource.hold_after = True
        world.submit(leader, "a", wait=Wait.COMMITTED)
        world.until(lambda: leader.resource.held)
        world.settle_log()
        for node in world.up():
            node.resource.hang_claims = True
        world.crash(leader.name)
        new = world.leader(other_than=leader.name)
        world.advance(3)
        for node in world.up():
            node.resource.hang_claims = False
            node.resource.release()
        world.until(lambda: new.record("a").state is CommandState.IN_DOUBT, within_s=20)
        assert executed(world) == ["a"]
        assert "key may have expired" in new.record("a").error


def test_redrive_restarts_the_horizon() -> None:
    """If the horizon did not restart, an old dead letter would go in doubt as soon as it is redriven."""
    spec = ResourceSpec(effects=failing({"a": 3}), policy=POLICY, guarantee=Guarantee.KEYED)
    with World(spec, voters=ONE) as world:
        leader = world.active_leader()
        sent: list[Attempt] = []
        leader.resource.watch = lambda _, attempts: sent.extend(attempts)
        world.submit(leader, "a", wait=Wait.COMMITTED)
        world.until(lambda: leader.record("a").state is CommandState.DEAD)
        world.advance(30)
        world.reply(leader, "command.redrive", id="a")
        world.until(lambda: leader.record("a").state is CommandState.SUCCEEDED)
        assert [each.number for each in sent] == [1, 2, 3, 4]
        # The age that is compared with the horizon stays 0, because the resource refused every earlier attempt.
        assert [each.age_ns for each in sent] == [0, 0, 0, 0]


def test_operator_can_make_the_leader_claim_a_resources_fence_again() -> None:
    with World(voters=ONE) as world:
        leader = world.active_leader()
        world.specs[0].store.fences.clear()
        assert world.reply(leader, "resource.claim", name="ledger")["resource"] == "ledger"
        world.until(lambda: "ledger" in world.specs[0].store.fences)
        world.done(leader, "a")
        with pytest.raises(NotFound):
            world.reply(leader, "resource.claim", name="nothing")
