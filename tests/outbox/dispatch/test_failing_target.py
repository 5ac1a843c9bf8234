"""Breakers, Retry-After, rate limits and pauses in a cluster, and the health that they show."""

from itertools import pairwise

import pytest

from fencepost.base.errors import ResourceUnavailable
from fencepost.outbox.dispatch.policy import DispatchPolicy, OnDead, RetryPolicy
from fencepost.outbox.handlers import Permanent, Retryable
from fencepost.outbox.requests import SubmitRequest, Wait
from fencepost.outbox.resource import Guarantee
from fencepost.outbox.state.codec import Command, encode
from fencepost.resources.common.outcomes import waits

from ...world import ONE, THREE, ResourceSpec, World

pytestmark = pytest.mark.slow

S = 1_000_000_000


class Provider(World):
    """A keyed API that takes 8 calls at once. ``fault(id)`` returns the exception to raise for a call, if any."""

    def __init__(self, voters=THREE, **dispatch):
        self.fault, self.calls = lambda name: None, []
        policy = RetryPolicy(max_attempts=dispatch.pop("max_attempts", 1000))
        spec = {"guarantee": Guarantee.KEYED, "concurrency": 8, "policy": policy}
        spec["batch_limit"] = dispatch.pop("batch_limit", 1)
        spec["dispatch"] = DispatchPolicy(**dispatch)
        super().__init__(ResourceSpec(effects={"credit": self._call}, **spec), voters=voters)

    def _call(self, attempt):
        self.calls.append(self.now_ns)
        if error := self.fault(attempt.operation_id):
            raise error
        return b"null"

    def order(self, count, prefix="o", **how):
        self.submit(self.active_leader(), *[f"{prefix}{n}" for n in range(count)], wait=Wait.COMMITTED, **how)

    def calls_in(self, seconds):
        before = len(self.calls)
        self.advance(seconds)
        return len(self.calls) - before

    def health(self):
        return self.reply(self.leader(), "status")["resources"]["ledger"]["health"]

    def why(self, name):
        return self.reply(self.leader(), "command.get", id=name)["explanation"]


def test_failing_resource_gets_one_trial_call_at_a_time_and_recovers():
    with Provider(max_attempts=3) as world:
        world.fault = lambda name: Retryable("HTTP 503")
        world.order(200)
        assert world.calls_in(0.4) <= 16
        assert 30 <= world.calls_in(20) <= 40
        health = world.health()
        assert (health["state"], health["last_error"], health["error_rate"]) == ("failing", "HTTP 503", 1.0)
        assert (health["oldest_id"], health["next_try_ns"] > health["checked_ns"]) == ("o0", True)
        assert "one command at a time" in world.why("o100")
        world.fault = lambda name: None
        world.settle(within_s=6)
        assert {each.state for each in world.leader().machine.commands.values()} == {"succeeded"}
        world.advance(11)
        assert [line["health"] for line in world.logged("resource_health_changed")] == ["failing", "degraded", "ok"]
        world.advance(60)
        assert world.health()["stale"]


@pytest.mark.parametrize(("count", "lane"), [(1, ""), (20, "k")])
def test_one_bad_command_or_lane_delays_no_other(count, lane):
    with Provider(voters=ONE) as world:
        world.fault = lambda name: name.startswith("bad") and Retryable("HTTP 503", after_s=1)
        world.order(count, "bad", lane=lane)
        world.advance(10.2)
        assert world.health()["state"] == "degraded"
        assert ("behind 'bad0'" if lane else "the next is in") in world.why(f"bad{count - 1}")
        world.order(50)
        world.until(lambda: len(world.specs[0].store.effects) == 50, within_s=0.2)


def test_new_command_is_used_as_the_trial_call_while_old_commands_keep_failing():
    with Provider(voters=ONE) as world:
        world.fault = lambda name: name.startswith("bad") and Retryable("HTTP 503")
        world.order(30, "bad")
        world.advance(10)
        world.order(1)
        world.until(lambda: world.specs[0].store.effects, within_s=8.1)


def test_rejected_commands_cause_no_resource_backoff_but_appear_in_the_health_report():
    with Provider(voters=ONE) as world:
        world.fault = lambda name: Permanent("HTTP 404")
        world.order(100)
        assert world.calls_in(1) == 100
        assert world.health()["state"] == "failing"


def test_retry_after_response_to_several_commands_also_delays_the_effects_other_commands(monkeypatch):
    # Otherwise the dispatcher would hear all eight responses before it starts another call.
    monkeypatch.setattr("fencepost.outbox.dispatch.gathering.WAIT_MAX_NS", 0)
    with Provider() as world:
        world.fault = lambda name: Retryable("HTTP 429", after_s=8)
        world.order(100)
        assert world.calls_in(7) == 9, "the first response holds only its own command"
        assert (world.health()["state"], "has asked for a pause" in world.why("o50")) == ("degraded", True)
        world.fault = lambda name: None
        world.settle(within_s=2)


@pytest.mark.parametrize("lane", ["", "k"])
def test_manual_retry_skips_the_backoff_and_queues_the_command_once(lane):
    with Provider(voters=ONE) as world:
        world.fault = lambda name: Retryable("HTTP 429", after_s=30)
        world.order(1, lane=lane)
        world.advance(1)
        waiting = world.reply(world.leader(), "command.get", id="o0")
        assert waiting["earliest_try_ns"] == waiting["next_try_ns"] > world.leader().loop.cluster_time_ns() + 28 * S
        for attempt in (2, 3):
            assert world.reply(world.leader(), "command.retry", id="o0", note="fixed")["did"] == "retried"
            world.advance(10)
            assert len(world.calls) == attempt
        assert world.calls_in(19) == 0, "the skipped times pass without a call"
        world.fault = lambda name: None
        assert world.calls_in(60) == 1
        notes = [row["note"] for row in world.reply(world.leader(), "command.get", id="o0")["history"]]
        assert notes.count("backoff skipped: fixed") == 2
        assert world.reply(world.leader(), "command.retry", id="o0")["did"] == "unchanged"


def test_manual_retry_waits_while_the_resource_is_paused_and_survives_a_failover():
    with Provider() as world:
        world.fault = lambda name: Retryable("HTTP 429", after_s=3000)
        world.order(1)
        world.advance(1)
        world.reply(world.leader(), "resource.pause", name="ledger")
        world.reply(world.leader(), "command.retry", id="o0")
        assert world.reply(world.leader(), "command.get", id="o0")["earliest_try_ns"] is None
        world.kill(world.leader().name)
        assert world.calls_in(10) == 0
        world.fault = lambda name: Permanent("HTTP 400")
        world.reply(world.active_leader(), "resource.resume", name="ledger")
        assert world.calls_in(1) == 1
        assert world.error(world.leader(), "command.retry", id="o0").code == "WRONG_STATE"


def test_manually_retried_command_is_tried_next_at_a_failing_resource_and_many_retries_cause_few_calls():
    with Provider(voters=ONE) as world:
        world.fault = lambda name: Retryable("HTTP 503")
        world.order(100)
        world.advance(10)
        began_ns, before = world.now_ns, len(world.calls)
        for number in range(100):
            world.reply(world.leader(), "command.retry", id=f"o{number}")
            world.advance(0.02)
        assert 2 <= len(world.calls) - before <= 1 + 2 * (world.now_ns - began_ns) / S
        world.advance(10)
        world.fault = lambda name: name != "o50" and Retryable("HTTP 503")
        assert world.reply(world.leader(), "command.retry", id="o50")["did"] == "retried"
        world.until(lambda: world.specs[0].store.effects, within_s=0.6)


def test_rate_limit_counts_retries_and_holds_across_a_failover():
    with Provider(interval_ns=S // 20, burst=5) as world:
        failed = set()
        world.fault = lambda name: name.endswith("0") and name not in failed and not failed.add(name) and Retryable()
        world.active_leader()
        world.advance(3)
        world.order(100)
        assert world.calls_in(0.04) == 5
        world.advance(2)
        world.kill(world.leader().name)
        world.settle()
        assert len(world.calls) >= 110
        assert all(later - earlier >= S * 0.99 for earlier, later in zip(world.calls, world.calls[25:], strict=False))
        assert sum(later - earlier < S // 100 for earlier, later in pairwise(world.calls)) <= 8
        assert world.calls[-1] - world.calls[0] < 7 * S


def test_rate_limit_counts_each_command_of_a_batch():
    with Provider(interval_ns=S // 20, burst=10, batch_limit=50, voters=ONE) as world:
        world.active_leader()
        world.advance(1)
        world.order(100)
        assert 28 <= world.calls_in(1) <= 30
        assert max(each.attempt for each in world.leader().machine.commands.values()) == 1


def test_paused_resource_stays_paused_after_failover_and_restart():
    with Provider() as world:
        leader = world.active_leader()
        leader.resource.hold_after = True
        world.order(20)
        world.until(lambda: len(leader.resource.held) == 8)
        late = Command("late", "ledger", "credit", "", b"{}", 0, leader.loop.cluster_time_ns() + 600 * S)
        leader.process.loop.call_soon(leader.service.submit, world.connection, [SubmitRequest(999, 1, encode(late))])
        reply = world.reply(leader, "resource.pause", name="ledger", note="incident")
        assert (reply["changed"], reply["in_flight"], reply["waiting"]) == (True, 8, 13)
        assert reply["warnings"][0].startswith("the deadline of 'late' ends in 10 min")
        assert not world.reply(leader, "resource.pause", name="ledger")["changed"]
        for name in world.voters:
            world.crash(name)
            world.start(name)
        world.order(1, "more")
        assert world.calls_in(5) == 0
        assert (world.health()["state"], "is paused" in world.why("more0")) == ("paused", True)
        world.reply(world.leader(), "resource.resume", name="ledger")
        world.settle()
        assert world.error(world.leader(), "resource.pause", name="typo").code == "NOT_FOUND"


def test_stalled_log_causes_no_burst_of_attempts_above_the_rate_limit():
    with Provider(interval_ns=S // 20) as world:
        world.order(30)
        world.advance(0.5)
        for node in world.up():
            node.stall_log()
        world.advance(0.28)
        for node in world.up():
            node.resume_log()
        world.settle()
        assert len(world.calls) == 30
        assert max(sum(first <= each < first + S // 100 for each in world.calls) for first in world.calls) <= 3


@pytest.mark.parametrize("blocked", [False, True])
def test_resource_is_degraded_while_a_due_command_waits_behind_a_failed_one_although_others_succeed(blocked):
    with Provider(max_attempts=1 if blocked else 9, on_dead=OnDead.BLOCK, voters=ONE) as world:
        world.fault = lambda name: name.startswith("bad") and Retryable("HTTP 429", after_s=600)
        world.order(1, "bad", lane="k")
        world.advance(11)
        world.order(1)
        world.advance(1)
        assert world.health()["state"] == "ok"
        world.order(1, "behind", lane="k")
        world.advance(1)
        assert world.health()["state"] == "degraded"
        assert "lane 'k' waits for 'bad0'" in world.health()["last_error"]
        world.reply(world.leader(), "command.discard" if blocked else "command.cancel", id="bad0")
        world.advance(1)
        assert world.health()["state"] == "ok"


@pytest.mark.parametrize(("count", "unwell"), [(1, "degraded"), (2, "failing")])
def test_command_that_is_not_due_does_not_keep_a_resource_unhealthy_after_failed_calls(count, unwell):
    with Provider(voters=ONE) as world:
        leader = world.active_leader()
        later = Command("later", "ledger", "credit", "", b"{}", leader.loop.cluster_time_ns() + 600 * S)
        leader.process.loop.call_soon(leader.service.submit, world.connection, [SubmitRequest(999, 1, encode(later))])
        world.fault = lambda name: Retryable("HTTP 503", after_s=600)
        for n in range(count):
            world.order(1, f"o{n}-", lane="k")
            world.advance(11)
            last = world.health()["state"]
            world.reply(leader, "command.cancel", id=f"o{n}-0")
        world.advance(1)
        assert (last, leader.record("later").state, world.health()["state"]) == (unwell, "committed", "ok")


def test_resource_is_degraded_while_it_keeps_turning_a_command_away_although_others_succeed():
    with Provider(voters=ONE) as world:
        leader = world.active_leader()
        apply, refused = leader.resource.inner._apply, waits("the credentials are refused")
        leader.resource.inner._apply = lambda *call: refused if call[-1].operation_id == "bad0" else apply(*call)
        world.order(1, "bad")
        for second in range(20):
            world.order(30, f"o{second}-")
            world.advance(1)
        world.fault = lambda name: name == "declined0" and Permanent("HTTP 402")
        world.order(1, "declined")
        world.advance(0.6)
        health = world.health()
        assert (health["state"], health["last_error"]) == ("degraded", "'bad0' waits: the credentials are refused")
        world.reply(leader, "command.cancel", id="bad0")
        world.advance(1)
        assert world.health()["state"] == "ok"


@pytest.mark.parametrize("cause", ["draining", "fencing"])
def test_resource_is_degraded_while_due_commands_wait_for_it_to_become_active(cause):
    with Provider(voters=ONE) as world:
        leader = world.active_leader()
        resource = leader.resource
        if cause == "draining":
            resource.hold_after = True
            world.order(1, "slow")
            world.until(lambda: resource.held)
            leader.reload("ledger")
        else:
            resource.hang_claims = True
            leader.effects.acting.claim_again("ledger")
        world.advance(6)
        assert world.health()["state"] == "ok"
        world.submit(leader, "a", wait=Wait.COMMITTED)
        world.advance(1)
        health = world.health()
        assert (health["state"], health["last_error"]) == ("degraded", f"commands wait while the resource is {cause}")
        resource.hold_after = resource.hang_claims = False
        resource.release()
        world.advance(1)
        assert (world.health()["state"], leader.record("a").state) == ("ok", "succeeded")


def test_time_for_which_a_resource_is_inactive_counts_on_when_a_reload_replaces_it(monkeypatch):
    with Provider(voters=ONE) as world:
        leader = world.active_leader()
        resource = leader.resource
        resource.hold_after = True
        world.order(1, "slow")
        world.until(lambda: resource.held)
        leader.reload("ledger")
        world.submit(leader, "a", wait=Wait.COMMITTED)
        world.advance(6)
        assert world.health()["state"] == "degraded"
        monkeypatch.setattr(type(resource), "claim", lambda self, *claim: self._travel(True))
        resource.release()
        world.advance(2)
        health = world.health()
        assert (health["state"], health["last_error"]) == ("degraded", "commands wait while the resource is fencing")


def test_command_that_takes_its_resource_down_ends_alone_while_an_outage_costs_no_attempts():
    def connect(token, attempts):
        if any(each.operation_id.startswith(culprits) for each in attempts):
            raise ResourceUnavailable("the server closed the connection")

    with World(ResourceSpec(policy=RetryPolicy(max_attempts=2, backoff_max_ns=S)), voters=ONE) as world:
        leader, culprits = world.active_leader(), ""
        leader.resource.watch = connect
        world.submit(leader, "poison", "a", "b", wait=Wait.COMMITTED)
        world.advance(15)
        assert {each.failures for each in leader.machine.commands.values()} == {0}
        culprits = "poison"
        for number in range(6):
            world.done(leader, f"c{number}")
            world.advance(0.5)
        assert [leader.record(name).state for name in ("poison", "a", "b")] == ["in-doubt", "succeeded", "succeeded"]


def test_a_resource_is_degraded_while_commands_wait_for_an_undefined_effect():
    with Provider(voters=ONE) as world:
        world.order(1, effect="refund")
        world.advance(1)
        assert world.health()["state"] == "degraded"
        assert "'refund'" in world.health()["last_error"]
        world.reply(world.leader(), "command.cancel", id="o0")
        world.advance(1)
        assert world.health()["state"] == "ok"


def test_reload_does_not_end_the_pause_that_the_target_asked_for():
    with Provider(voters=ONE) as world:
        world.fault = lambda name: Retryable("HTTP 429", after_s=8)
        world.order(100)
        world.advance(1)
        world.fault = lambda name: None
        world.leader().reload("ledger")
        assert world.calls_in(6) == 0
        world.settle(within_s=5)


def test_reload_keeps_the_health_of_a_failing_resource():
    with Provider(voters=ONE) as world:
        world.fault = lambda name: Retryable("HTTP 429", after_s=30)
        world.order(2)
        world.advance(1)
        world.leader().reload("ledger")
        world.advance(1)
        assert (world.health()["last_error"], world.health()["error_rate"]) == ("HTTP 429", 1.0)


def test_resource_is_degraded_while_a_command_waits_for_its_effect_also_after_an_older_unfinished_one():
    with Provider(voters=ONE) as world:
        world.fault = lambda name: name.startswith("old") and Retryable("HTTP 429", after_s=600)
        world.order(1, "old")
        world.advance(11)
        world.order(1)
        world.advance(1)
        assert world.health()["state"] == "ok"
        world.order(1, "new", effect="refund")
        world.advance(1)
        assert world.health()["state"] == "degraded"
        assert "the effect 'refund'" in world.health()["last_error"]
        world.reply(world.leader(), "command.cancel", id="new0")
        world.advance(1)
        assert world.health()["state"] == "ok"
