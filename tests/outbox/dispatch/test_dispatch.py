"""From committed command to committed outcome: crashes, retries and lanes (docs/lifecycle.md)."""

from collections.abc import Callable

import pytest

from fencepost.outbox.dispatch.policy import DispatchPolicy, OnDead, RetryPolicy
from fencepost.outbox.handlers import Permanent, Retryable
from fencepost.outbox.requests import AnswerStatus, Wait
from fencepost.outbox.resource import Attempt, Guarantee
from fencepost.outbox.state.command_state import CommandState

from ...world import ONE, ResourceSpec, World
from .dispatch_helpers import executed, hold, script

SECOND = 1_000_000_000
NAMES = ("n1", "n2", "n3")


def longest_backoffs(world: World) -> None:
    for host in world.hosts.values():
        host.between = lambda low, high, draw=host.between: high if high >= SECOND else draw(low, high)


# -- crashes around the effect --------------------------------------------------------------------


@pytest.mark.scenario("S50")
@pytest.mark.requirement(54, 62)
@pytest.mark.parametrize("guarantee", [Guarantee.FENCED, Guarantee.KEYED])
@pytest.mark.parametrize("where", ["before", "after"])
def test_next_leader_finishes_a_command_after_a_crash_just_before_or_after_its_effect(
    where: str, guarantee: Guarantee
) -> None:
    """The resource receives each command at least once under the same operation id, and applies it once."""
    with World(ResourceSpec(guarantee=guarantee), seed=1) as world:
        old = hold(world, where)
        world.submit(old, "a", "b", lane="l")
        world.until(lambda: old.resource.held)
        world.advance(0.05)
        world.crash(old.name)
        assert executed(world) == ([] if where == "before" else ["a", "b"])
        new = world.active_leader(other_than=old.name)
        world.until(lambda: new.record("b").state is CommandState.SUCCEEDED)
        world.start(old.name)
        world.settle()
        world.check_equal()
        assert executed(world) == ["a", "b"]
        for operation_id in "ab":
            command = new.record(operation_id)
            assert (command.attempt, command.failures, command.lost_attempts) == (2, 0, 1)
            assert command.token is not None
            assert command.token.term > command.term


@pytest.mark.scenario("S50")
def test_leader_crash_after_a_commands_outcome_does_not_repeat_the_command() -> None:
    with World(seed=2) as world:
        old = world.active_leader()
        world.done(old, "a")
        world.settle()
        world.crash(old.name)
        new = world.active_leader(other_than=old.name)
        world.advance(2.0)
        assert new.resource.batches == []
        assert executed(world) == ["a"]


@pytest.mark.scenario("S50")
@pytest.mark.requirement(13)
@pytest.mark.parametrize("where", ["before", "after"])
def test_naked_command_is_never_repeated_automatically(where: str) -> None:
    with World(ResourceSpec(guarantee=Guarantee.NAKED), seed=3) as world:
        old = hold(world, where)
        world.submit(old, "a", "b", lane="l")
        world.until(lambda: old.resource.held)
        world.settle_log()
        world.crash(old.name)
        new = world.active_leader(other_than=old.name)
        world.done(new, "other")
        world.advance(3.0)
        assert new.record("a").state is CommandState.IN_DOUBT
        assert new.resource.batches == [["other"]]
        assert new.effects.status()["ledger"].in_doubt == 2


@pytest.mark.scenario("S50")
@pytest.mark.requirement(13)
@pytest.mark.parametrize("guarantee", [Guarantee.KEYED, Guarantee.NAKED])
def test_unfenced_effects_wait_for_the_commit_of_their_dispatch(guarantee: Guarantee) -> None:
    """The log counts the attempt before the effect runs, so a command that crashes its leader cannot repeat forever."""
    with World(ResourceSpec(guarantee=guarantee), seed=4) as world:
        leader = world.active_leader()
        seen: list[tuple[str, CommandState, int]] = []
        execute = leader.resource.execute

        async def watched(token: object, holder: object, attempts: list[Attempt]) -> object:
            for attempt in attempts:
                command = leader.record(attempt.operation_id)
                seen.append((attempt.operation_id, command.state, command.attempt - attempt.number))
            return await execute(token, holder, attempts)

        leader.resource.execute = watched
        world.done(leader, "a", "b")
        assert seen == [("a", CommandState.DISPATCHED, 0), ("b", CommandState.DISPATCHED, 0)]


@pytest.mark.scenario("S40")
@pytest.mark.requirement(43)
def test_queued_effect_is_not_sent_after_step_down() -> None:
    """Another handler blocks the effects loop, and the node loses leadership in the meantime."""
    with World(ResourceSpec(guarantee=Guarantee.NAKED), seed=23) as world:
        leader = world.active_leader()
        run = leader.runtime.run
        waiting: list[Callable[[], None]] = []
        leader.runtime.run = lambda work, done: waiting.append(lambda: run(work, done))
        world.submit(leader, "a", wait=Wait.COMMITTED)
        world.until(lambda: waiting)
        leader.loop.step_down("test")
        world.advance(0.01)
        for start in waiting:
            start()
        world.advance(0.1)
        assert leader.resource.batches == []
        new = world.active_leader(other_than=leader.name)
        world.until(lambda: new.record("a").state is CommandState.IN_DOUBT)
        assert executed(world) == []


@pytest.mark.scenario("S51")
@pytest.mark.parametrize("queryable", [False, True])
def test_command_that_keeps_losing_its_leader_is_given_up(queryable: bool) -> None:
    """The command ends in doubt, or as a dead letter if the resource confirms that it was not applied."""
    policy = RetryPolicy(max_attempts=4, lost_max=3)
    with World(ResourceSpec(policy=policy, queryable=queryable), seed=5) as world:
        for node in world.up():
            node.resource.hold_before = True
        for round_number in range(3):
            leader = world.active_leader()
            if not round_number:
                world.submit(leader, "killer", wait=Wait.COMMITTED)
            world.until(lambda node=leader: node.resource.held)
            world.settle_log()
            world.crash(leader.name)
            world.start(leader.name).resource.hold_before = True
            assert executed(world) == []
        for node in world.up():
            node.resource.hold_before = False
        leader = world.active_leader()
        ends = CommandState.DEAD if queryable else CommandState.IN_DOUBT
        world.until(lambda: leader.record("killer").state is ends)
        assert any("lost with their leader" in row.note for row in leader.record("killer").history)
        assert ("its resource says not applied" in leader.record("killer").error) is queryable
        world.done(leader, "innocent")
        assert executed(world) == ["innocent"]


# -- commands that always fail --------------------------------------------------------------------


@pytest.mark.scenario("S51")
def test_failing_command_ends_dead_without_delaying_others() -> None:
    """One command fails permanently, one fails with a retryable error every time, and the rest succeed."""
    faults: dict[str, list[Exception]] = {"p1": [Permanent("400")] * 99, "p2": [Retryable("503")] * 99}
    with World(ResourceSpec(effects=script(faults)), seed=6) as world:
        leader = world.active_leader()
        poison = world.submit(leader, "p1", "p2")
        fine = world.submit(leader, *[f"c{number}" for number in range(98)])
        world.until(lambda: world.answered(fine), within_s=0.2)
        assert {world.connection.only(request).state for request in fine} == {"succeeded"}
        first = world.answer(poison[0])
        assert (first.status, first.code, first.state, first.detail) == (
            AnswerStatus.DONE, "COMMAND_FAILED", "failed", "400"
        )  # fmt: skip
        second = world.answer(poison[1], within_s=10.0)
        assert (second.status, second.code, second.state) == (AnswerStatus.DONE, "COMMAND_FAILED", "dead")
        assert "the limit is 4 failed attempts" in second.detail
        command = leader.record("p2")
        assert (command.attempt, command.failures) == (4, 4)
        for node in world.up():
            world.until(lambda node=node: node.record("p2").state is CommandState.DEAD)
        assert leader.effects.status()["ledger"].dead == 1
        world.settle()
        world.check_equal()


@pytest.mark.scenario("S51")
def test_unanswered_attempts_end_in_doubt_not_failed() -> None:
    """A keyed effect is applied, but every response is lost. The command must not be reported as failed."""

    def lost(attempt: Attempt) -> bytes:
        took_place.add(attempt.operation_id)
        raise TimeoutError("no answer")

    took_place: set[str] = set()
    with World(ResourceSpec(effects={"credit": lost}, guarantee=Guarantee.KEYED), seed=26) as world:
        leader = world.active_leader()
        (request,) = world.submit(leader, "a")
        world.until(lambda: leader.record("a").state is CommandState.IN_DOUBT, within_s=10.0)
        assert took_place == {"a"}
        assert "the limit is 4 failed attempts" in leader.record("a").error
        (joined,) = world.submit(leader, "a")
        for each in (request, joined):  # Both clients are answered, since further waiting would not help.
            answer = world.answer(each)
            assert (answer.status, answer.code, answer.state) == (AnswerStatus.UNKNOWN, "OUTCOME_UNKNOWN", "in-doubt")
            assert "in doubt" in answer.detail
        world.settle_log()
        world.check_equal()


@pytest.mark.scenario("S51", "S53")
def test_attempts_and_backoff_survive_a_failover() -> None:
    """The failure count and the next retry time are in the log, so a new leader continues with both."""
    faults: dict[str, list[Exception]] = {"p": [Retryable("503")] * 99}
    policy = RetryPolicy(max_attempts=3, backoff_ns=4 * SECOND, backoff_max_ns=60 * SECOND)
    with World(ResourceSpec(effects=script(faults), policy=policy), seed=7) as world:
        longest_backoffs(world)
        old = world.active_leader()
        world.submit(old, "p")
        world.until(lambda: old.record("p").state is CommandState.RETRY_WAIT)
        due = old.record("p").next_try_ns
        assert due - old.clock.time_ns() > 3.9 * SECOND
        world.settle_log()
        world.crash(old.name)
        new = world.active_leader(other_than=old.name)
        assert new.record("p").failures == 1
        world.until(lambda: new.resource.sent_at, within_s=6.0)
        assert abs(new.clock.time_ns() - due) < SECOND // 200
        world.until(lambda: new.record("p").failures == 2)
        world.until(lambda: new.record("p").state is CommandState.DEAD, within_s=10.0)
        assert new.record("p").attempt == 3


@pytest.mark.scenario("S46")
@pytest.mark.parametrize("skew_h", [-1, 1])
def test_backoff_ignores_wall_clock_steps(skew_h: int) -> None:
    """The pause keeps its length if the leader's clock steps, or if the successor's clock is behind."""
    faults: dict[str, list[Exception]] = {"p": [Retryable("503")] * 2}
    policy = RetryPolicy(max_attempts=9, backoff_ns=SECOND, backoff_max_ns=SECOND)
    with World(ResourceSpec(effects=script(faults), policy=policy), seed=8) as world:
        longest_backoffs(world)
        old = world.active_leader()
        world.submit(old, "p")
        world.until(lambda: old.record("p").failures == 1)
        first = world.now_ns
        old.clock.skew_ns = skew_h * 3600 * SECOND
        world.until(lambda: old.record("p").failures == 2)
        assert 0.9 * SECOND < world.now_ns - first < 1.2 * SECOND
        if skew_h < 0:
            for node in world.up():
                node.clock.skew_ns = skew_h * 3600 * SECOND
            world.settle_log()
            world.crash(old.name)
        world.until(lambda: executed(world) == ["p"], within_s=3.0)


@pytest.mark.scenario("S46")
def test_backoff_ignores_a_clock_that_was_ahead_at_election() -> None:
    """The clocks are an hour ahead at the election and are then corrected. The retry must not wait for that hour."""
    faults: dict[str, list[Exception]] = {"p": [Retryable("503")]}
    policy = RetryPolicy(max_attempts=9, backoff_ns=SECOND, backoff_max_ns=SECOND)
    hour = 3600 * SECOND
    with World(ResourceSpec(effects=script(faults), policy=policy), seed=25, skews=dict.fromkeys(NAMES, hour)) as world:
        world.until(lambda: any(node.leads for node in world.up()))
        for node in world.up():
            node.clock.skew_ns = 0
        old = world.active_leader()
        world.submit(old, "p")
        world.until(lambda: old.record("p").state is CommandState.RETRY_WAIT)
        world.settle_log()
        world.crash(old.name)
        world.until(lambda: executed(world) == ["p"], within_s=3.0)


# -- lane order -----------------------------------------------------------------------------------


@pytest.mark.scenario("S52")
def test_lane_keeps_its_order_through_failures() -> None:
    """The first command of a lane fails twice. The rest of its lane waits, but other commands do not."""
    faults: dict[str, list[Exception]] = {"a": [Retryable("503"), Retryable("503")]}
    with World(ResourceSpec(effects=script(faults)), seed=9) as world:
        leader = world.active_leader()
        requests = world.submit(leader, "a", "b", "c", lane="k") + world.submit(leader, "x", lane="other")
        requests += world.submit(leader, "free")
        world.until(lambda: world.answered(requests))
        order = executed(world)
        assert [name for name in order if name in "abc"] == ["a", "b", "c"]
        assert order.index("x") < order.index("a")
        assert order.index("free") < order.index("a")
        assert leader.record("b").failures == 0
        world.check_store()


@pytest.mark.scenario("S52")
def test_dead_letter_does_not_block_its_lane_with_on_dead_continue() -> None:
    faults: dict[str, list[Exception]] = {"a": [Retryable("503")] * 99, "b": [Permanent("400")]}
    spec = ResourceSpec(effects=script(faults), dispatch=DispatchPolicy(on_dead=OnDead.CONTINUE))
    with World(spec, seed=10, voters=ONE) as world:
        leader = world.active_leader()
        requests = world.submit(leader, "a", "b", "c", lane="k")
        assert world.answer(requests[2], within_s=10.0).state == "succeeded"
        assert [world.connection.only(request).state for request in requests] == ["dead", "failed", "succeeded"]
        assert executed(world) == ["c"]


@pytest.mark.scenario("S52")
def test_lane_keeps_its_order_through_a_failover() -> None:
    faults: dict[str, list[Exception]] = {"b": [Retryable("503")]}
    with World(ResourceSpec(effects=script(faults), batch_limit=1), seed=11) as world:
        old = world.active_leader()
        world.submit(old, "a", "b", "c", "d", lane="k")
        world.until(lambda: "b" in old.machine.commands and old.record("b").failures == 1)
        world.advance(0.005)  # "c" would have time to overtake, but the backoff has not ended yet.
        assert executed(world) == ["a"]
        world.crash(old.name)
        new = world.active_leader(other_than=old.name)
        world.until(lambda: new.record("d").state is CommandState.SUCCEEDED)
        assert executed(world) == ["a", "b", "c", "d"]
        world.start(old.name)
        world.settle()
        world.check_equal()
        world.check_store()


@pytest.mark.scenario("S52")
def test_command_in_doubt_blocks_its_lane_and_no_other() -> None:
    with World(ResourceSpec(guarantee=Guarantee.NAKED, batch_limit=1), seed=12) as world:
        leader = world.active_leader()
        leader.resource.executes_fail = TimeoutError("nobody knows")
        world.submit(leader, "a", "b", lane="k")
        world.until(lambda: "a" in leader.machine.commands and leader.record("a").state is CommandState.IN_DOUBT)
        leader.resource.executes_fail = None
        world.done(leader, "x", lane="other")
        world.submit(leader, "c", lane="k")
        world.advance(5.0)
        assert leader.record("b").state is CommandState.COMMITTED
        assert leader.record("c").state is CommandState.COMMITTED
        assert executed(world) == ["x"]
        # The lane stays blocked under the next leader.
        leader.loop.step_down("test")
        world.advance(0.05)
        new = world.active_leader()
        world.done(new, "y")
        world.advance(3.0)
        assert executed(world) == ["x", "y"]


@pytest.mark.scenario("S52")
def test_command_with_unknown_effect_blocks_only_its_lane() -> None:
    with World(seed=13) as world:
        leader = world.active_leader()
        world.submit(leader, "odd", lane="k", effect="debit", wait=Wait.COMMITTED)
        world.submit(leader, "b", lane="k", wait=Wait.COMMITTED)
        world.done(leader, "x", lane="other")
        world.advance(1.0)
        assert executed(world) == ["x"]


def test_lane_runs_in_order_across_batches_and_leaves_queue_empty() -> None:
    with World(ResourceSpec(batch_limit=2), seed=14) as world:
        leader = world.active_leader()
        names = [f"c{number}" for number in range(20)]
        world.done(leader, *names, lane="k")
        assert executed(world) == names
        world.done(leader, "next", lane="k")
        world.settle()
        assert leader.effects.status()["ledger"].in_flight == 0
        tenure = leader.effects._tenure
        assert tenure is not None
        queue = tenure._sessions["ledger"].dispatcher.queue
        assert not queue._lanes
        assert not queue._busy
