"""What a cluster does with a command that may have been applied: cancellation, changed definitions, rejections."""

import pytest

from fencepost.base.errors import WrongState
from fencepost.outbox.handlers import Permanent
from fencepost.outbox.requests import Wait
from fencepost.outbox.resource import Guarantee

from ...world import ONE, ResourceSpec, World
from .operator_requests_helpers import executed, failing, unanswered

pytestmark = pytest.mark.slow

FAILED = {"as": "failed", "note": "checked"}


def fail_over(world, old):
    world.settle_log()
    world.crash(old.name)
    return world.active_leader(other_than=old.name)


def paused_with_inherited_command(world):
    old = world.active_leader()
    world.reply(old, "resource.pause", name="ledger")
    world.submit(old, "a", wait=Wait.COMMITTED)
    world.until(lambda: "a" in old.machine.commands)
    return fail_over(world, old)


def running(world, where):
    """Leave the leader just ``before`` or ``after`` the effect of "a"."""
    old = world.active_leader()
    setattr(old.resource, f"hold_{where}", True)
    world.submit(old, "a", wait=Wait.COMMITTED)
    world.until(lambda: old.resource.held)
    return old


@pytest.mark.parametrize(
    ("queryable", "did", "state"), [(True, "cancelled", "cancelled"), (False, "requested", "in-doubt")]
)
def test_command_cancelled_during_a_pause_is_never_executed(queryable, did, state):
    with World(ResourceSpec(queryable=queryable)) as world:
        new = paused_with_inherited_command(world)
        assert world.reply(new, "command.cancel", id="a")["did"] == did
        world.reply(new, "resource.resume", name="ledger")
        world.advance(2)
        assert (new.record("a").state, new.resource.batches) == (state, [])
        assert world.reply(new, "command.cancel", id="a")["did"] == did


def test_failed_query_about_a_cancelled_command_is_repeated_during_a_pause():
    with World(ResourceSpec(queryable=True)) as world:
        new = paused_with_inherited_command(world)
        new.resource.query_fails = OSError("away")
        assert world.reply(new, "command.cancel", id="a")["state"] == "in-doubt"
        world.advance(1)
        new.resource.query_fails = None
        world.until(lambda: new.record("a").state == "cancelled", within_s=6)


def test_cancel_records_the_success_that_its_query_finds():
    with World(ResourceSpec(queryable=True)) as world:
        old = running(world, "after")
        world.reply(old, "resource.pause", name="ledger")
        new = fail_over(world, old)
        assert isinstance(world.error(new, "command.cancel", id="a"), WrongState)
        assert [row.state for row in new.record("a").history][-2:] == ["committed", "succeeded"]


@pytest.mark.parametrize(("where", "state"), [("before", "cancelled"), ("after", "succeeded")])
def test_next_leader_queries_a_command_that_was_cancelled_while_it_ran(where, state):
    with World(ResourceSpec(queryable=True)) as world:
        old = running(world, where)
        assert world.reply(old, "command.cancel", id="a")["did"] == "requested"
        new = fail_over(world, old)
        world.until(lambda: new.record("a").state == state)
        assert new.resource.batches == []


def test_cancel_does_not_trust_a_query_while_the_leaders_own_call_may_arrive():
    with World(ResourceSpec(queryable=True)) as world:
        leader = world.active_leader()
        unanswered(world, leader)
        assert world.reply(leader, "command.cancel", id="a")["did"] == "requested"
        world.reply(leader, "resource.resume", name="ledger")
        world.advance(2)
        assert (leader.record("a").state, executed(world)) == ("in-doubt", [])


def test_inherited_command_that_only_waited_in_a_batch_can_be_cancelled():
    with World(ResourceSpec(effects=failing({"head": 99}), queryable=True)) as world:
        old = world.active_leader()
        world.reply(old, "resource.pause", name="ledger")
        world.submit(old, "head", "a", lane="k", wait=Wait.COMMITTED)
        world.until(lambda: "a" in old.machine.commands)
        new = fail_over(world, old)
        world.reply(new, "resource.resume", name="ledger")
        world.until(lambda: new.record("a").maybe_applied)
        world.reply(new, "resource.pause", name="ledger")
        world.advance(1)
        assert world.reply(new, "command.cancel", id="a")["did"] == "cancelled"
        assert not world.reply(new, "command.get", id="a")["may_have_been_applied"]


@pytest.mark.parametrize("dispatched", [False, True])
def test_operator_can_end_a_command_whose_resource_the_leader_lacks(dispatched):
    with World() as world:
        old = running(world, "before")
        world.submit(old, "b", wait=Wait.COMMITTED)
        world.settle_log()
        for node in world.up():
            if node is not old:
                node.reload("ledger", remove=True)
        world.advance(0.5)
        world.crash(old.name)
        new = world.leader(other_than=old.name)
        world.until(lambda: new.effects.acting)
        name = "a" if dispatched else "b"
        assert new.record(name).state == ("dispatched" if dispatched else "committed")
        assert world.reply(new, "command.get", id=name)["may_have_been_applied"]
        assert world.reply(new, "command.cancel", id=name)["state"] == "in-doubt"
        assert world.reply(new, "command.resolve", id=name, **FAILED)["state"] == "dead"


def test_operator_can_resolve_a_waiting_command_whose_resource_was_removed():
    with World() as world:
        new = paused_with_inherited_command(world)
        new.reload("ledger", remove=True)
        world.until(lambda: not new.effects.has_resource("ledger"))
        assert world.reply(new, "command.resolve", id="a", **FAILED)["state"] == "dead"


def test_command_may_have_been_applied_although_the_new_leader_lacks_its_effect():
    with World() as world:
        old = world.active_leader()
        world.submit(old, "a", effect="renamed", wait=Wait.COMMITTED)
        world.until(lambda: "a" in old.machine.commands)
        assert not world.reply(old, "command.get", id="a")["may_have_been_applied"]
        new = fail_over(world, old)
        assert world.reply(new, "command.get", id="a")["may_have_been_applied"]


@pytest.mark.parametrize(
    ("before", "after"),
    [(Guarantee.NAKED, Guarantee.KEYED), (Guarantee.NAKED, Guarantee.FENCED), (Guarantee.FENCED, Guarantee.NAKED)],
)
def test_attempt_is_repeated_only_if_both_guarantees_allow_it(before, after):
    with World(ResourceSpec(guarantee=before, queryable=after is not Guarantee.NAKED)) as world:
        old = running(world, "before")
        for node in world.up():
            node.resource.inner.guarantee = before if node is old else after
        new = fail_over(world, old)
        world.advance(2)
        assert (new.record("a").state, new.resource.batches) == ("in-doubt", [])


def test_command_that_an_earlier_leader_may_have_run_without_a_record_is_not_sent_to_a_naked_resource():
    with World() as world:
        old = world.active_leader()
        for node in world.up():
            node.resource.inner.guarantee = Guarantee.FENCED if node is old else Guarantee.NAKED
        new = paused_with_inherited_command(world)
        world.reply(new, "resource.resume", name="ledger")
        world.advance(2)
        assert (new.record("a").state, new.resource.batches) == ("in-doubt", [])


@pytest.mark.parametrize(("final", "state"), [(False, "in-doubt"), (True, "failed")])
def test_rejection_after_an_unanswered_attempt_is_a_failure_only_if_it_is_final(final, state):
    def decline(attempt):
        raise Permanent("card_declined", final=final)

    with World(ResourceSpec(effects={"credit": decline}, guarantee=Guarantee.KEYED), voters=ONE) as world:
        leader = world.active_leader()
        unanswered(world, leader)
        world.reply(leader, "resource.resume", name="ledger")
        world.until(lambda: leader.record("a").state == state)
        shown = world.reply(leader, "command.get", id="a")
        assert (shown["error"], shown["may_have_been_applied"]) == ("card_declined", not final)
