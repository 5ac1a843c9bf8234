"""A dead letter blocks the commands behind it, and a redrive puts it back in front of them."""

import shlex

import pytest

from fencepost.base.units import SECOND
from fencepost.outbox.dispatch.policy import DispatchPolicy, OnDead, RetryPolicy
from fencepost.outbox.dispatch.proposing import propose
from fencepost.outbox.requests import SubmitRequest, Wait
from fencepost.outbox.resource import Guarantee
from fencepost.outbox.state.codec import Command, Uncertain, encode
from fencepost.outbox.state.invariants import violations
from fencepost.raft.core.level import FLOOR_LEVEL, SUPPORTED_LEVEL

from ...world import ONE, ResourceSpec, World
from .operator_requests_helpers import executed, failing

ONCE = RetryPolicy(max_attempts=1)


def submit(world, leader, name, *, due_in_s=0, ends_in_s=0):
    now_ns = leader.effects.now_ns()
    times = (now_ns + int(each * SECOND) if each else 0 for each in (due_in_s, ends_in_s))
    data = encode(Command(name, "ledger", "credit", "k", b"{}", *times))
    request = SubmitRequest(7_000_000 + len(leader.machine.commands), Wait.COMMITTED, data)
    leader.process.loop.call_soon(leader.service.submit, world.connection, [request])
    world.until(lambda: name in leader.machine.commands)


def findings(leader):
    return {each.cause: each for each in leader.health.findings()}


@pytest.mark.slow
@pytest.mark.parametrize("guarantee", Guarantee)
def test_blocked_lane_is_reported_and_resumes_in_order_after_the_redrive(guarantee):
    with World(ResourceSpec(effects=failing({"old": 2}), policy=ONCE, guarantee=guarantee), voters=ONE) as world:
        leader = world.active_leader()
        world.submit(leader, "old", "new", lane="k", wait=Wait.COMMITTED)
        for _ in range(2):
            world.advance(120)
            found = findings(leader)["blocked-lane"]
            assert (found.severity, executed(world)) == ("degraded", [])
            name = shlex.split(found.remedy)[-1]
            assert world.reply(leader, "command.get", id=name)["redrivable"]
            world.reply(leader, "command.redrive", id=name)
        world.advance(120)
        assert (executed(world), findings(leader)) == (["old", "new"], {})


@pytest.mark.slow
def test_command_that_keeps_failing_is_reported_long_before_it_is_given_up():
    with World(ResourceSpec(effects=failing({"a": 10_000}), policy=RetryPolicy()), voters=ONE) as world:
        leader = world.active_leader()
        world.submit(leader, "a", wait=Wait.COMMITTED)
        world.advance(world.stall_after_ns / SECOND + 5)
        assert leader.record("a").failures > 10
        assert findings(leader)["stalled"].command == "a"


@pytest.mark.parametrize("level", [FLOOR_LEVEL, SUPPORTED_LEVEL])
@pytest.mark.parametrize("failover", [False, True])
def test_expired_command_frees_its_lane_and_is_redriven_to_its_end(failover, level):
    world = World()
    world.level = level
    with world:
        leader = world.active_leader()
        submit(world, leader, "first", due_in_s=5)
        submit(world, leader, "expires", ends_in_s=0.5)
        submit(world, leader, "last")
        world.until(lambda: leader.record("expires").state == "dead")
        if failover:
            world.settle_log()
            world.crash(leader.name)
            leader = world.active_leader(other_than=leader.name)
        world.advance(6)
        assert (executed(world), "blocked-lane" in findings(leader)) == (["first", "last"], False)
        world.reply(leader, "command.redrive", id="expires")
        world.advance(1)
        assert executed(world) == ["first", "last", "expires"]


def test_command_that_expires_in_doubt_holds_its_lane_until_it_is_known_not_to_have_been_applied():
    def credit(attempt):
        if attempt.operation_id == "expires":
            raise ConnectionError("no answer")
        return b"1"

    spec = ResourceSpec(effects={"credit": credit}, guarantee=Guarantee.KEYED, policy=RetryPolicy())
    with World(spec, voters=ONE) as world:
        leader = world.active_leader()
        submit(world, leader, "expires", ends_in_s=0.5)
        submit(world, leader, "last", due_in_s=1)
        world.advance(5)
        assert (leader.record("expires").state, executed(world)) == ("in-doubt", [])
        world.reply(leader, "command.resolve", id="expires", note="checked", **{"as": "failed"})
        world.advance(5)
        assert (leader.record("expires").state, executed(world)) == ("dead", ["last"])


def test_redriven_command_that_had_expired_blocks_its_lane_if_it_then_dies():
    with World(ResourceSpec(effects=failing({"old": 1}), policy=ONCE), voters=ONE) as world:
        leader = world.active_leader()
        submit(world, leader, "old", due_in_s=0.2, ends_in_s=0.3)
        world.reply(leader, "resource.pause", name="ledger")
        world.advance(1)
        assert leader.record("old").state == "dead"
        world.reply(leader, "command.redrive", id="old")
        submit(world, leader, "new")
        world.reply(leader, "resource.resume", name="ledger")
        world.advance(1)
        assert (leader.record("old").attempt, executed(world)) == (1, [])


@pytest.mark.parametrize("together", [False, True])
@pytest.mark.parametrize("names", ["abc", "cba", "bca"])
def test_dead_letters_keep_the_order_of_their_lane_in_whatever_order_they_are_redriven(names, together):
    with World() as world:
        leader = world.active_leader()
        world.reply(leader, "resource.pause", name="ledger")
        for name in "aXbYcZ":
            submit(world, leader, name, due_in_s=0.2 * (name in "bY"))
        doubt = Uncertain("ledger", leader.effects.acting.token, [leader.record(name).index for name in names], True)
        leader.process.loop.call_soon(propose, leader.loop, doubt)
        world.advance(0.5)
        for name in names:
            world.reply(leader, "command.resolve", id=name, note="checked", **{"as": "failed"})
        assert len(leader.machine.dead["ledger"]) == 3
        world.reply(leader, "resource.resume", name="ledger")
        for ids in [[*names]] if together else [[name] for name in names]:
            world.reply(leader, "command.redrive_many", ids=ids)
            assert not [*violations(leader.machine)]
        world.advance(1)
        assert "".join(executed(world)) == "aXbYcZ"
        world.settle_log()
        world.check_equal()


def test_redrive_does_not_overwrite_newer_data_until_it_is_repeated():
    spec = ResourceSpec(effects=failing({"old": 1}), policy=ONCE, dispatch=DispatchPolicy(on_dead=OnDead.CONTINUE))
    with World(spec, voters=ONE) as world:
        leader = world.active_leader()
        world.submit(leader, "old", "new", lane="k", wait=Wait.COMMITTED)
        world.until(lambda: executed(world))
        world.kill("n1")
        world.hosts["n1"].file["ledger"] = world.resources["ledger"].spec._replace(dispatch=DispatchPolicy())
        world.start("n1")
        leader = world.active_leader()
        world.reply(leader, "command.redrive", id="old")
        world.advance(1)
        assert (leader.record("old").state, executed(world)) == ("dead", ["new"])
        assert leader.record("old").error.startswith("LANE_SUPERSEDED")
        world.reply(leader, "command.redrive", id="old")
        world.advance(1)
        assert executed(world) == ["new", "old"]
