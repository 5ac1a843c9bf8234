"""Successes that arrive after their timeout, or after their leader has stepped down, are still recorded."""

from concurrent.futures import Future
from types import SimpleNamespace
from typing import Any

import pytest
from structlog.testing import capture_logs

from fencepost.base.token import FencingToken
from fencepost.base.units import SECOND
from fencepost.outbox.dispatch.calls.batch import attempt_of
from fencepost.outbox.dispatch.late_successes import LATE_ROWS_MAX, LateSuccess, LateSuccesses
from fencepost.outbox.dispatch.policy import DispatchPolicy, OnDead
from fencepost.outbox.handlers import Permanent
from fencepost.outbox.requests import AnswerStatus
from fencepost.outbox.resource import Guarantee, Overrun
from fencepost.outbox.state.codec import Retention
from fencepost.outbox.state.command_state import CommandState
from fencepost.outbox.state.invariants import check
from fencepost.resources.common.outcomes import unknown

from ...raft.node.gated_resource import GatedResource
from ...world import ResourceSpec, World
from ..state.script import RESOURCE, Script


def test_late_success_is_recorded_when_the_node_leads_again() -> None:
    with World(ResourceSpec(guarantee=Guarantee.NAKED), seed=1) as world:
        first = world.active_leader()
        first.resource.hold_after = True
        world.submit(first, "a", lane="l")
        world.until(lambda: first.resource.held)
        first.loop.step_down("test")
        world.until(lambda: not first.leads)
        second = world.active_leader(other_than=first.name, within_s=10.0)
        assert second.record("a").state is CommandState.IN_DOUBT
        # The next command of the lane waits for the command in doubt, under any leader.
        (behind,) = world.submit(second, "b", lane="l")
        first.resource.hold_after = False
        first.resource.release()
        world.advance(1.0)
        for _ in range(50):  # Hold elections until the first node wins again.
            leader = world.active_leader()
            if leader is first:
                break
            leader.loop.step_down("test")
            world.advance(1.0)
        assert first.leads
        world.until(lambda: first.record("a").state is CommandState.SUCCEEDED)
        world.until(lambda: first.record("b").state is CommandState.SUCCEEDED)
        assert first.record("a").token == FencingToken(1, 1)
        assert [name for batch in first.resource.batches for name in batch].count("a") == 1
        assert behind is not None


def test_late_success_unblocks_its_lane() -> None:
    """The node leads again when the old call returns. Recording that success unblocks the lane."""
    with World(ResourceSpec(guarantee=Guarantee.NAKED, concurrency=2), seed=2) as world:
        leader = world.active_leader()
        leader.resource.hold_after = True
        world.submit(leader, "a", lane="l")
        world.until(lambda: leader.resource.held)
        world.reelect(leader)
        world.until(lambda: leader.leads and leader.record("a").state is CommandState.IN_DOUBT, within_s=10.0)
        (behind,) = world.submit(leader, "b", lane="l")
        world.advance(1.0)
        assert behind not in world.connection.answers
        leader.resource.hold_after = False
        leader.resource.release()
        assert world.answer(behind).status == AnswerStatus.DONE
        assert leader.record("a").state is CommandState.SUCCEEDED


def test_late_success_of_a_dead_letter_unblocks_its_lane_even_if_no_command_waits_there() -> None:
    """An operator wrongly resolved the command as failed. Once its success is recorded, the lane must be unblocked."""
    spec = ResourceSpec(guarantee=Guarantee.NAKED, concurrency=2, dispatch=DispatchPolicy(on_dead=OnDead.BLOCK))
    with World(spec, seed=2) as world:
        leader = world.active_leader()
        leader.resource.hold_after = True
        world.submit(leader, "a", lane="l")
        world.until(lambda: leader.resource.held)
        world.reelect(leader)
        world.until(lambda: leader.leads and leader.record("a").state is CommandState.IN_DOUBT, within_s=10.0)
        how: dict[str, Any] = {"id": "a", "as": "failed", "note": "not there"}
        world.reply(leader, "command.resolve", **how)
        leader.resource.hold_after = False
        leader.resource.release()
        world.until(lambda: leader.record("a").state is CommandState.SUCCEEDED)
        assert leader.leads
        world.done(leader, "b", lane="l")


def test_number_of_buffered_late_successes_is_bounded() -> None:
    script, loop = Script(), SimpleNamespace()
    late, success = LateSuccesses(script.machine, loop, {}), LateSuccess(attempt_of(script.submit("a"), 1), b"")
    late.keep(RESOURCE, script.token, [success] * LATE_ROWS_MAX)
    late.keep(RESOURCE, script.token, [success])
    assert len(late) == LATE_ROWS_MAX


def test_late_successes_are_logged_as_recorded_only_once_they_are() -> None:
    script, sinks = Script(), list[Any]()
    loop: Any = SimpleNamespace(
        propose_internal=lambda kind, data, sink, keys: sinks.append(sink), feature_level=lambda: 10
    )
    late = LateSuccesses(script.machine, loop, {})
    late.keep(RESOURCE, script.token, [LateSuccess(attempt_of(script.submit("a"), 1), b"")])
    with capture_logs() as logs:
        late.propose()
        sinks.pop().refused([True])  # The node has failed, or has been deposed again.
        assert (logs, len(late)) == ([], 1)
        late.propose()
        sinks.pop().applied([True], [], [])
    assert [(each["event"], each["commands"]) for each in logs] == [("late_successes_recorded", 1)]


@pytest.fixture
def overruns(monkeypatch) -> dict[str, Future[bytes]]:
    """The first attempt for each id that starts with "slow" times out. A test then gives it its result."""
    execute, results = GatedResource.execute, {}

    async def timing_out(resource, token, holder, attempts):
        if not all(each.operation_id.startswith("slow") and each.operation_id not in results for each in attempts):
            return await execute(resource, token, holder, attempts)
        return [Overrun.of(unknown("no answer"), results.setdefault(each.operation_id, Future())) for each in attempts]

    monkeypatch.setattr(GatedResource, "execute", timing_out)
    return results


def in_doubt(world: World, *names: str):
    leader = world.active_leader()
    world.submit(leader, *names)
    world.until(lambda: all(leader.record(each).state is CommandState.IN_DOUBT for each in names))
    return leader


def contradicted(leader) -> list[str]:
    return [each.message for each in leader.health.findings() if each.cause == "contradicted"]


def resolve_as_failed(world: World, leader, name: str) -> None:
    world.reply(leader, "command.resolve", **{"id": name, "as": "failed", "note": "not there"})


@pytest.mark.parametrize("is_reelected", [False, True])
def test_each_success_of_a_batch_that_has_timed_out_is_recorded_with_its_result(overruns, is_reelected) -> None:
    with World(ResourceSpec(guarantee=Guarantee.NAKED)) as world:
        leader = in_doubt(world, "slow-1", "slow-2", "slow-3")
        if is_reelected:
            world.reelect(leader)
        overruns["slow-1"].set_result(b"1")
        overruns["slow-3"].set_result(b"3")
        world.advance(1)
        assert [(each.state, each.result) for each in map(leader.record, overruns)] == [
            ("succeeded", b"1"),
            ("in-doubt", b""),
            ("succeeded", b"3"),
        ]
        assert contradicted(leader) == []


@pytest.mark.parametrize(
    ("requests", "state", "message"),
    [
        ((), "succeeded", "ended as dead"),
        (("discard",), "failed", "ended as failed"),
        (("pause", "redrive"), "succeeded", "ended as dead"),
        (("pause", "redrive", "cancel"), "cancelled", "ended as cancelled"),
        (("redrive",), "succeeded", "ended as dead, and may do so twice, because it was sent again or replaced"),
    ],
)
def test_success_that_contradicts_an_operator_is_reported_until_it_is_dismissed(overruns, requests, state, message):
    with World(ResourceSpec(guarantee=Guarantee.NAKED)) as world:
        leader = in_doubt(world, "slow")
        resolve_as_failed(world, leader, "slow")
        for each in requests:
            world.reply(leader, "resource.pause" if each == "pause" else f"command.{each}", id="slow", name="ledger")
        world.advance(1)
        world.done(leader, *(f"other-{each}" for each in range(0 if "pause" in requests else 30)))  # Archives it.
        overruns["slow"].set_result(b'"sent"')
        world.advance(1)
        world.crash(leader.name)
        leader = world.active_leader()
        shown = world.reply(leader, "command.get", id="slow")
        assert (shown["state"], shown["may_have_been_applied"]) == (state, state != "succeeded")
        assert shown["history"][-1]["note"].endswith('the late success of attempt 1, with the result "sent"')
        assert contradicted(leader) == [f"'slow' has taken effect, although it had {message}"]
        check(leader.machine)
        world.reply(leader, "command.dismiss", id="slow", note="refunded")
        assert leader.record("slow").rows[-1].note.endswith("; contradiction dismissed: refunded")
        assert contradicted(leader) == []
        assert not world.reply(leader, "command.dismiss", id="slow")["dismissed"]
        world.settle_log()
        world.check_equal()
        check(leader.machine)


def test_success_of_a_deposed_leader_contradicts_a_discard_in_the_same_way() -> None:
    with World(ResourceSpec(guarantee=Guarantee.NAKED, concurrency=2), seed=2) as world:
        leader = world.active_leader()
        leader.resource.hold_after = True
        world.submit(leader, "a")
        world.until(lambda: leader.resource.held)
        world.reelect(leader)
        world.until(lambda: leader.record("a").state is CommandState.IN_DOUBT, within_s=10.0)
        resolve_as_failed(world, leader, "a")
        world.reply(leader, "command.discard", id="a")
        leader.resource.release()
        world.until(lambda: contradicted(leader))


def test_success_that_crosses_the_operators_entry_is_reported(overruns) -> None:
    with World(ResourceSpec(guarantee=Guarantee.NAKED)) as world:
        leader = in_doubt(world, "slow")
        last_index = leader.raft.log.last_index
        world.call(leader, "command.resolve", **{"id": "slow", "as": "failed", "note": "not there"})
        world.until(lambda: leader.raft.log.last_index > last_index)
        overruns["slow"].set_result(b"1")
        assert leader.record("slow").state is CommandState.IN_DOUBT
        world.until(lambda: contradicted(leader))


def test_failed_command_that_has_succeeded_late_is_not_redriven(overruns) -> None:
    def reject(*_):
        raise Permanent("no such account")

    with World(ResourceSpec(effects={"credit": reject}, guarantee=Guarantee.NAKED)) as world:
        leader = in_doubt(world, "slow")
        resolve_as_failed(world, leader, "slow")
        world.reply(leader, "command.redrive", id="slow")
        world.until(lambda: leader.record("slow").state is CommandState.FAILED)
        overruns["slow"].set_result(b"1")
        world.until(lambda: contradicted(leader))
        assert "succeeded after all" in world.error(leader, "command.redrive", id="slow").message


@pytest.mark.parametrize("returns_first", [False, True])
def test_success_belongs_to_its_command_although_that_is_forgotten_and_its_id_used_again(overruns, returns_first):
    with World(ResourceSpec(guarantee=Guarantee.NAKED), retention=Retention(2 * SECOND, 0, 1)) as world:
        leader = in_doubt(world, "slow")
        resolve_as_failed(world, leader, "slow")
        world.reply(leader, "command.discard", id="slow")
        result = overruns.pop("slow")
        if returns_first:
            result.set_result(b"1")
        world.until(lambda: "slow" not in leader.machine.commands, within_s=60)
        in_doubt(world, "slow")
        if not returns_first:
            result.set_result(b"1")
        world.advance(1)
        assert len(contradicted(leader)) == returns_first
        if returns_first:
            world.reply(leader, "command.dismiss", id="slow")
        assert (contradicted(leader), leader.record("slow").rows[-1][2::3]) == ([], ("in-doubt", "no answer"))
