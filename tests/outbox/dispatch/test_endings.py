"""Every command ends, however its resource behaves, but an outage alone never ends a command."""

import pytest

from fencepost.base.errors import Outcome, ResourceUnavailable
from fencepost.base.units import SECOND
from fencepost.outbox.dispatch.policy import DispatchPolicy, OnDead, RetryPolicy
from fencepost.outbox.handlers import Retryable
from fencepost.outbox.resource import Guarantee
from fencepost.outbox.state.bookkeeping import HISTORY_ROWS_MAX

from ...world import ONE, ResourceSpec, World

pytestmark = pytest.mark.slow

QUICK = {"backoff_ns": SECOND // 20, "backoff_max_ns": SECOND // 5}


class Unprintable(Exception):
    def __str__(self):
        raise ValueError


def poison(leader, error):
    def watch(token, attempts):
        if any(attempt.operation_id == "bad" for attempt in attempts):
            raise error

    leader.resource.watch = watch


def busy(attempt):
    raise Retryable("busy")


def blocked(leader):
    found = leader.effects.status()["ledger"].blocked_lanes
    return found.count, [(each.id, each.reason, each.waiting) for each in found.lanes]


@pytest.mark.parametrize("error", [RecursionError("deep"), Unprintable(), ValueError("\udc80")], ids=type)
@pytest.mark.parametrize("lane", ["", "k"])
def test_only_the_command_that_makes_execute_raise_becomes_a_dead_letter(error, lane):
    with World(ResourceSpec(queryable=True, dispatch=DispatchPolicy(on_dead=OnDead.CONTINUE)), voters=ONE) as world:
        leader = world.active_leader()
        poison(leader, error)
        world.submit(leader, "a", "bad", "b", lane=lane)
        world.advance(3)
        ended = [(each.state, each.failures) for each in leader.machine.in_order]
        assert ended == [("succeeded", 0), ("dead", 4), ("succeeded", 0)]
        world.check_store()


@pytest.mark.parametrize("guarantee", [Guarantee.FENCED, Guarantee.KEYED])
def test_raising_command_ends_in_doubt_if_resource_cannot_be_queried(guarantee):
    with World(ResourceSpec(guarantee=guarantee, policy=RetryPolicy(max_attempts=1)), voters=ONE) as world:
        leader = world.active_leader()
        poison(leader, KeyError("x"))
        world.submit(leader, "a", "bad", "b", lane="k")
        world.advance(2)
        assert leader.record("a").state == "succeeded"
        assert blocked(leader) == (1, [("bad", "in-doubt", 1)])


def test_unavailable_error_counts_as_a_commands_failure_if_other_commands_succeed_meanwhile():
    with World() as world:
        leader = world.active_leader()
        poison(leader, ResourceUnavailable("internal error", outcome=Outcome.RETRY))
        world.submit(leader, "bad", "a")
        for number in range(40):
            assert world.done(leader, f"good-{number}")[0].state == "succeeded"
            world.advance(0.1)
        assert (leader.record("bad").state, leader.record("a").state) == ("dead", "succeeded")


@pytest.mark.parametrize(
    ("error", "down"), [(ResourceUnavailable("full"), False), (ConnectionError(), False), (RuntimeError(), True)]
)
def test_outage_does_not_count_against_the_retry_limit(error, down):
    spec = ResourceSpec(policy=RetryPolicy(max_attempts=1, **QUICK))
    with World(spec, voters=ONE) as world:
        leader = world.active_leader()
        leader.resource.executes_fail, spec.store.down = error, down
        requests = world.submit(leader, "a", "b")
        world.advance(10)
        leader.resource.executes_fail, spec.store.down = None, False
        assert [world.answer(request).state for request in requests] == ["succeeded"] * 2


@pytest.mark.parametrize("running", [False, True])
@pytest.mark.parametrize("error", [ConnectionError(), ResourceUnavailable("lost", outcome=Outcome.UNKNOWN)])
@pytest.mark.parametrize(
    ("method", "finding", "state"),
    [("cancel", "", "in-doubt"), ("resolve", "failed", "dead"), ("resolve", "done", "succeeded")],
)
def test_operator_can_stop_an_endlessly_retried_command(method, finding, state, error, running):
    with World() as world:
        leader = world.active_leader()
        leader.resource.executes_fail = error
        world.submit(leader, "bad", "next", lane="k")
        world.until(lambda: leader.record("bad").attempt > 3 and leader.record("bad").state != "dispatched")
        if running:
            leader.resource.hold_before = True
            world.until(lambda: leader.resource.held)
        request = world.call(leader, f"command.{method}", id="bad", note="checked", **{"as": finding})
        world.advance(0.05)
        leader.resource.hold_before = False
        leader.resource.release()
        world.until(lambda: leader.record("bad").state == state and request in world.connection.replies)
        leader.resource.executes_fail = None
        world.advance(5)
        assert leader.resource.batches == ([["next"]] if state == "succeeded" else [])


@pytest.mark.parametrize(("limit", "horizon_s", "failures"), [(3, 0, 3), (3, 5, 3), (None, 5, None)])
def test_retries_end_at_the_attempt_limit_or_without_a_limit_at_the_retry_horizon(limit, horizon_s, failures):
    with World(ResourceSpec(effects={"credit": busy}, policy=RetryPolicy(max_attempts=limit, **QUICK))) as world:
        for node in world.up():
            node.resource.retry_horizon_ns = horizon_s * SECOND
        leader = world.active_leader()
        world.submit(leader, "a", "b", lane="k")
        world.until(lambda: blocked(leader) == (1, [("a", "retrying", 1)]))
        world.advance(6)
        assert blocked(leader) == (1, [("a", "dead", 1)])
        command = leader.record("a")
        if failures:
            assert command.failures == failures
        else:
            assert (command.finished_ns - command.submitted_ns) // SECOND == horizon_s


@pytest.mark.parametrize("guarantee", Guarantee)
def test_command_is_retried_for_23_hours_by_default_and_as_long_again_after_a_redrive(guarantee):
    spec = ResourceSpec(effects={"credit": busy}, guarantee=guarantee, policy=RetryPolicy(**QUICK))
    with World(spec, voters=ONE) as world:
        leader = world.active_leader()
        world.submit(leader, "a", lane="k")
        for _ in range(2):
            world.until(lambda: leader.record("a").failures > HISTORY_ROWS_MAX // 2 + 5, within_s=30)
            for hours, is_dead in ((22.9, False), (0.1, True)):
                leader.clock.skew_ns += int(hours * 3600 * SECOND)
                world.reelect(leader)  # A single voter trusts its clock only then.
                world.advance(3)
                assert (leader.record("a").state == "dead") is is_dead
            assert len(leader.record("a").rows) == HISTORY_ROWS_MAX
            world.reply(leader, "command.redrive", id="a")


def test_adapter_that_raises_for_a_while_makes_no_dead_letter():
    with World(ResourceSpec(queryable=True, policy=RetryPolicy(**QUICK)), voters=ONE) as world:
        leader = world.active_leader()
        poison(leader, KeyError("a bad release"))
        (request,) = world.submit(leader, "bad")
        world.until(lambda: leader.record("bad").failures > 12)
        leader.resource.watch = lambda token, attempts: None
        assert world.answer(request).state == "succeeded"


def test_status_counts_all_blocked_lanes_and_lists_only_ten():
    with World(voters=ONE) as world:
        leader = world.active_leader()
        for number in range(25):
            world.submit(leader, f"c{number}", lane=f"k{number}", effect="misspelt")
        world.advance(0.5)
        count, lanes = blocked(leader)
        assert (count, [reason for _, reason, _ in lanes]) == (25, ["unknown-effect"] * 10)


def test_malformed_fence_returned_by_a_resource_is_reported_as_that_resources_error():
    async def malformed(*_):
        return True

    with World() as world:
        for node in world.up():
            node.resource.claim = node.resource.fence = malformed
        leader = world.leader()
        assert "returned True" in world.reply(leader, "resource.fences")["resources"]["ledger"]["error"]
        assert "returned True" in leader.effects.status()["ledger"].last_error


def test_a_deposed_leader_revokes_its_token_at_the_resource():
    revoked = []

    async def revoke(token):
        revoked.append(token)

    with World() as world:
        leader = world.active_leader()
        leader.resource.revoke, token = revoke, leader.effects.token
        world.isolate(leader.name)
        world.until(lambda: revoked == [token])
