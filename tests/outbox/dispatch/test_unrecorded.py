"""Commands that were executed without a record in the log: before a restore, or by a leader that crashed."""

import asyncio

import pytest

from fencepost.jepsen.sim.node import DATA_DIRECTORY
from fencepost.outbox.dispatch.policy import DispatchPolicy
from fencepost.outbox.handlers import Permanent, Retryable
from fencepost.outbox.requests import AnswerStatus, SubmitRequest, Wait
from fencepost.outbox.resource import Guarantee, QueryStatus
from fencepost.outbox.state.codec import Command, encode
from fencepost.outbox.state.state import EVENTS_KEPT
from fencepost.raft.node.loop import RaftLoop
from fencepost.storage.backup.forced_recovery import force_recovery, recovered_configuration

from ...raft.node.gated_resource import GatedResource
from ...storage.unheld import as_if_never_held
from ...world import ResourceSpec, World

pytestmark = pytest.mark.slow

S = 1_000_000_000


def schedule(world, leader, name, *, in_s=0, deadline_in_s=0):
    now = leader.loop.cluster_time_ns()
    times = [now + round(seconds * S) if seconds else 0 for seconds in (in_s, deadline_in_s)]
    request = SubmitRequest(
        9000 + len(leader.machine.commands),
        Wait.COMMITTED,
        encode(Command(name, "ledger", "credit", "", b"{}", *times)),
    )
    leader.process.loop.call_soon(leader.service.submit, world.connection, [request])
    world.until(lambda: name in leader.machine.commands)


def lose_the_next_seconds(world, meanwhile=lambda: None):
    """Stop n3, let the other nodes run for five seconds, and then recover the cluster from n3's outdated state."""
    world.settle_log()
    world.kill("n3")
    meanwhile()
    world.advance(5)
    world.kill("n1")
    world.kill("n2")
    force_recovery(DATA_DIRECTORY, lambda _: recovered_configuration("n3", {}, ()), disk=world.hosts["n3"].disk)
    as_if_never_held(world.hosts["n3"].disk, DATA_DIRECTORY)
    world.start("n3")
    leader = world.active_leader()
    world.advance(1)
    return leader


def lose_a_redrive(world):
    """Recover the cluster from an outdated state in which "a" is a dead letter, although "a" was later executed."""
    old = world.lead("n1")
    schedule(world, old, "a", deadline_in_s=-1)
    world.until(lambda: old.record("a").state == "dead")
    return lose_the_next_seconds(world, lambda: world.reply(old, "command.redrive", id="a"))


def executed(world):
    return [name for _, name in world.specs[0].store.effects]


@pytest.mark.parametrize(
    ("guarantee", "horizon_s", "state", "sent"),
    [
        (Guarantee.NAKED, 0, "in-doubt", 0),
        (Guarantee.KEYED, 2, "in-doubt", 0),
        (Guarantee.KEYED, 60, "succeeded", 1),
        (Guarantee.FENCED, 0, "succeeded", 1),
    ],
)
def test_due_command_is_repeated_after_a_restore_only_if_that_is_safe(guarantee, horizon_s, state, sent):
    with World(ResourceSpec(guarantee=guarantee, dispatch=DispatchPolicy(horizon_ns=horizon_s * S))) as world:
        old = world.lead("n1")
        schedule(world, old, "due", in_s=1)
        schedule(world, old, "later", in_s=12)
        new = lose_the_next_seconds(world)
        assert (new.record("due").state, len(new.resource.sent_at), executed(world)) == (state, sent, ["due"])
        assert not world.reply(new, "command.get", id="later")["may_have_been_applied"]
        world.advance(10)
        assert executed(world) == ["due", "later"]


def test_leader_that_is_deposed_while_it_asks_a_ledger_for_successors_sends_nothing(monkeypatch):
    asked, may_answer, tokens = [], asyncio.Event(), []

    async def look_up(_, successes, server=""):
        asked.extend(successes)
        if successes:
            await may_answer.wait()
        return [QueryStatus.NOT_APPLIED] * len(successes)

    monkeypatch.setattr(GatedResource, "_has_ledger", True, raising=False)
    monkeypatch.setattr(GatedResource, "_look_up_successes", look_up, raising=False)
    with World() as world:
        schedule(world, world.lead("n1"), "a", in_s=12)
        new = lose_the_next_seconds(world)
        world.until(lambda: asked, within_s=15)
        deposed = new.effects.token
        new.loop.step_down("test")
        world.advance(0.01)
        new.resource.watch = lambda token, _: tokens.append(token)
        may_answer.set()
        world.until(lambda: new.record("a").state == "succeeded")
        assert (tokens, executed(world)) == ([new.effects.token], ["a"])
        assert new.effects.token > deposed


def test_command_submitted_after_a_restore_is_not_put_in_doubt():
    with World(ResourceSpec(guarantee=Guarantee.NAKED)) as world:
        world.lead("n1")
        schedule(world, lose_the_next_seconds(world), "new", in_s=1)
        world.kill("n3")
        world.advance(2)
        world.start("n3")
        world.until(lambda: world.nodes["n3"].record("new").state == "succeeded")


@pytest.mark.parametrize(("queryable", "state"), [(True, "succeeded"), (False, "in-doubt")])
def test_command_whose_execution_was_lost_in_a_restore_does_not_become_a_dead_letter_at_its_deadline(queryable, state):
    with World(ResourceSpec(queryable=queryable)) as world:
        schedule(world, world.lead("n1"), "a", in_s=1, deadline_in_s=2)
        new = lose_the_next_seconds(world)
        assert (new.record("a").state, executed(world)) == (state, ["a"])


def test_restored_dead_letter_needs_confirmation_for_a_redrive():
    with World(ResourceSpec(guarantee=Guarantee.NAKED)) as world:
        new = lose_a_redrive(world)
        assert world.reply(new, "command.get", id="a")["may_have_been_applied"]
        assert "--not-applied" in world.error(new, "command.redrive", id="a").next_step
        assert executed(world) == ["a"]


def test_cancel_after_failover_promises_nothing_even_if_the_old_leaders_activation_is_no_longer_on_record():
    with World(ResourceSpec(), ResourceSpec("other")) as world:
        old = world.lead("n1")
        old.resource.hang_claims = True
        world.reply(old, "resource.claim", name="ledger")
        schedule(world, old, "a")
        world.settle_log()
        world.nodes["n2"].resource.hang_claims = world.nodes["n3"].resource.hang_claims = True
        world.kill("n1")
        new = world.leader()
        for _ in range(EVENTS_KEPT + 1):
            world.reply(new, "resource.claim", name="other")
            world.advance(0.02)
        assert all(each.activation.resource == "other" for each in new.machine.activations)
        assert world.reply(new, "command.cancel", id="a")["did"] == "requested"


def test_lagging_node_does_not_report_a_redriven_command_as_still_dead():
    with World() as world:
        leader = world.lead("n1")
        schedule(world, leader, "a", deadline_in_s=-1)
        world.until(lambda: world.nodes["n3"].record("a").state == "dead")
        assert world.done(leader, "a")[0].state == "dead"
        world.isolate("n3")
        world.reply(leader, "command.redrive", id="a")
        assert world.answer(*world.submit(world.nodes["n3"], "a")).status == AnswerStatus.RETRY
        assert world.done(leader, "a")[0].state == "succeeded"


@pytest.mark.parametrize("wait", [Wait.COMMITTED, Wait.DONE])
def test_resubmitting_a_restored_dead_letter_is_answered_as_in_doubt(wait):
    with World(ResourceSpec(guarantee=Guarantee.NAKED)) as world:
        new = lose_a_redrive(world)
        answer = world.answer(*world.submit(new, "a", wait=wait))
        status = AnswerStatus.UNKNOWN if wait is Wait.DONE else AnswerStatus.DONE
        assert (answer.status, answer.state) == (status, "in-doubt")
        world.reply(new, "command.resolve", id="a", note="found", **{"as": "done"})
        assert world.done(new, "a")[0].state == "succeeded"


def test_command_resolved_after_a_restore_is_not_put_in_doubt_again():
    with World(ResourceSpec(guarantee=Guarantee.NAKED)) as world:
        old = world.lead("n1")
        old.resource.executes_fail = TimeoutError()
        assert world.answer(*world.submit(old, "a")).state == "in-doubt"
        new = lose_the_next_seconds(world)
        world.reply(new, "command.resolve", id="a", note="absent", **{"as": "failed"})
        world.reelect(new)
        world.advance(1)
        assert not world.reply(new, "command.get", id="a")["may_have_been_applied"]
        assert world.done(new, "a")[0].state == "dead"


def test_command_waiting_for_a_retry_is_not_executed_if_it_is_cancelled_after_a_failover():
    def busy_at_first(attempt):
        if attempt.number == 1:
            raise Retryable("busy", after_s=8)
        return b"1"

    with World(ResourceSpec(effects={"credit": busy_at_first}), ResourceSpec("other")) as world:
        old = world.lead("n1")
        schedule(world, old, "a")
        world.until(lambda: old.record("a").state == "retry-wait")
        new = world.lead("n2")
        for _ in range(EVENTS_KEPT + 1):
            world.reply(new, "resource.claim", name="other")
            world.advance(0.02)
        assert world.reply(new, "command.cancel", id="a")["did"] == "requested"
        world.until(lambda: new.record("a").state == "in-doubt", within_s=10)
        assert executed(world) == []


def test_command_expires_if_its_deadline_passes_while_a_query_result_is_being_committed():
    with World(ResourceSpec(guarantee=Guarantee.NAKED, queryable=True)) as world:
        old = world.lead("n1")
        old.resource.hold_before = True
        schedule(world, old, "a", deadline_in_s=4)
        world.until(lambda: old.resource.held)
        world.settle_log()
        for node in world.nodes.values():
            node.resource.query_fails = TimeoutError()
        world.kill("n1")
        new = world.active_leader()
        command = new.record("a")
        world.until(lambda: command.deadline_ns - new.loop.cluster_time_ns() < S // 20)
        # The answer to the next query is appended before the deadline, and applied after it.
        new.resource.query_fails = None
        world.call(new, "resource.claim", name="ledger")
        asked = len(new.resource.asked)
        world.until(lambda: len(new.resource.asked) > asked)
        for node in world.up():
            node.delay("log", 0.15)
        world.advance(2)
        assert "retry-wait" in [row.state for row in command.rows]
        assert command.state == "dead"


def test_failed_command_is_reported_as_possibly_applied_after_a_restore_that_may_have_lost_its_redrive():
    def missing_at_first(attempt):
        if attempt.number == 1:
            raise Permanent("HTTP 404")
        return b"1"

    with World(ResourceSpec(effects={"credit": missing_at_first})) as world:
        old = world.lead("n1")
        world.done(old, "a")
        assert not world.reply(old, "command.get", id="a")["may_have_been_applied"]
        new = lose_the_next_seconds(world, lambda: world.reply(old, "command.redrive", id="a"))
        assert executed(world) == ["a"]
        assert world.reply(new, "command.get", id="a")["may_have_been_applied"]


def test_restored_command_is_in_doubt_if_a_faster_clock_could_have_made_it_due(monkeypatch):
    monkeypatch.setattr(RaftLoop, "time_uncertainty_ns", lambda self: 60 * S)
    with World(ResourceSpec(guarantee=Guarantee.NAKED)) as world:
        schedule(world, world.lead("n1"), "a", in_s=30)
        new = lose_the_next_seconds(world)
        world.reply(new, "cluster.upgrade")
        world.until(lambda: new.record("a").state == "in-doubt")


def test_after_a_failover_only_commands_that_could_start_may_have_been_applied():
    with World() as world:
        old = world.lead("n1")
        world.reply(old, "resource.pause", name="ledger")
        world.submit(old, "due", lane="k")
        scheduled = Command("scheduled", "ledger", "credit", "k", b"{}", old.loop.cluster_time_ns() + 600 * S)
        old.process.loop.call_soon(old.service.submit, world.connection, [SubmitRequest(900, 1, encode(scheduled))])
        world.submit(old, "behind", lane="k")
        world.until(lambda: "behind" in old.machine.commands)
        world.settle_log()
        world.kill("n1")
        new = world.active_leader()
        names = ("due", "scheduled", "behind")
        assert [name for name in names if world.reply(new, "command.get", id=name)["may_have_been_applied"]] == ["due"]
        did = [world.reply(new, "command.cancel", id=name)["did"] for name in reversed(names)]
        assert did == ["cancelled", "cancelled", "requested"]


def lose_a_rejection(world):
    """Recover from a state in which a lane waits. Its withdrawal was then rejected, and its other commands applied."""
    old = world.lead("n1")
    world.reply(old, "resource.pause", name="ledger")
    world.done(old, "opening", "withdrawal", "deposit", lane="ada", wait=Wait.COMMITTED)
    return lose_the_next_seconds(world, lambda: world.reply(old, "resource.resume", name="ledger"))


def bank(guarantee=Guarantee.FENCED):
    def credit(attempt):
        if attempt.operation_id == "withdrawal" and "deposit" not in executed(world):
            raise Permanent("no funds")
        return b"1"

    world = World(ResourceSpec(effects={"credit": credit}, guarantee=guarantee, queryable=True))
    return world


@pytest.mark.parametrize("guarantee", Guarantee)
def test_command_that_its_lane_has_passed_is_not_executed_after_a_restore(guarantee):
    with bank(guarantee) as world:
        new = lose_a_rejection(world)
        world.reply(new, "resource.resume", name="ledger")
        world.done(new, "later", lane="ada", wait=Wait.COMMITTED)
        world.advance(10)
        assert (new.record("withdrawal").state, executed(world)) == ("dead", ["opening", "deposit"])
        assert "a later command of its lane" in new.record("withdrawal").error
        assert "blocked-lane" in str(world.reply(new, "status")["findings"])
        world.reply(new, "command.redrive", id="withdrawal")
        world.settle()
        assert executed(world) == ["opening", "deposit", "later", "withdrawal"]
        assert {new.record(name).state for name in executed(world)} == {"succeeded"}


def test_next_leader_knows_of_a_later_command_that_was_settled_ahead_of_its_turn():
    with bank() as world:
        new = lose_a_rejection(world)
        assert "succeeded" in world.error(new, "command.cancel", id="deposit").message
        world.reelect(new)
        world.reply(world.active_leader(), "resource.resume", name="ledger")
        world.settle()
        assert new.record("withdrawal").state == "dead"


def test_restored_lane_waits_alone_while_its_queries_fail():
    with bank() as world:
        new = lose_a_rejection(world)
        new.resource.query_fails = TimeoutError()
        world.reply(new, "resource.resume", name="ledger")
        world.done(new, "other", lane="bob")
        world.advance(7)
        assert (new.resource.batches, len(new.resource.asked)) == ([["other"]], 2)
        assert "before the restore" in world.reply(new, "command.get", id="deposit")["explanation"]
        assert "lane 'ada' waits until queries" in str(world.reply(new, "status")["findings"])
        new.resource.query_fails = None
        world.until(lambda: new.record("withdrawal").state == "dead")
        world.reply(new, "command.discard", id="withdrawal")
        world.settle()
        assert (new.record("deposit").state, executed(world)) == ("succeeded", ["opening", "deposit", "other"])
