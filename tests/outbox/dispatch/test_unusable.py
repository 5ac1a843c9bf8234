"""An unusable effect holds only its own commands, and they run once it is repaired."""

import pytest

from fencepost.outbox.capabilities import EffectUnusable
from fencepost.outbox.dispatch.choosing.held import HeldCommands
from fencepost.outbox.dispatch.scans import SLICE
from fencepost.outbox.requests import SubmitRequest, Wait
from fencepost.outbox.resource import Guarantee, QueryResult, QueryStatus
from fencepost.outbox.state.codec import Command, encode
from fencepost.outbox.state.command_state import CommandState
from fencepost.outbox.state.on_end import OnEnd
from fencepost.outbox.state.record import CommandRecord

from ...world import ONE, THREE, ResourceSpec, World
from .dispatch_helpers import executed

pytestmark = pytest.mark.slow

S = 1_000_000_000


class Target(ResourceSpec):
    """Like a database, it tells each adapter what is wrong only when that adapter is opened."""

    def __init__(self, **settings):
        super().__init__(effects=("credit", "refund"), **settings)
        self.faults, self.opened, self.is_down = {"refund": "no such table"}, 0, False

    def make(self, process):
        resource = super().make(process)

        async def open_resource():
            self.opened += 1
            if self.is_down:
                raise OSError("down")
            resource.unusable_effects = self.faults.copy()
            if self.faults:
                raise EffectUnusable("an effect is unusable")

        resource.open = open_resource
        return resource


def findings(world):
    found = world.reply(world.leader(), "status")["findings"]
    return [(each["severity"], each["cause"]) for each in found if each["subject"] == "resource"]


def refund(world, *names, **how):
    world.submit(world.active_leader(), *names, effect="refund", wait=Wait.COMMITTED, **how)
    world.advance(0.2)


def test_an_unused_effect_is_a_notice_is_rarely_checked_and_moves_no_leadership():
    with World(target := Target(), voters=THREE) as world:
        leader = world.active_leader()
        term = leader.raft.current_term
        world.done(leader, "a")
        world.advance(50)
        assert (findings(world), target.opened) == ([("notice", "unusable-effect")], 1)
        assert (leader.leads, leader.raft.current_term) == (True, term)
        target.faults = {}
        world.advance(15)
        assert findings(world) == []
        assert [len(world.logged(each)) for each in ("effect_unusable", "effect_usable")] == [1, 1]


def test_commands_wait_without_attempts_through_a_failover_and_then_run_in_order():
    with World(target := Target(), voters=THREE) as world:
        first = world.active_leader()
        world.submit(first, "before", lane="k")
        refund(world, "held", lane="k")
        refund(world, "loose")
        world.submit(first, "behind", lane="k")
        world.done(first, "other", lane="l")
        world.crash(first.name)
        leader = world.active_leader(other_than=first.name)
        world.done(leader, "later")
        opened = target.opened
        world.advance(30)
        assert 6 <= target.opened - opened <= 12
        assert executed(world) == ["before", "other", "later"]
        assert [leader.record(each).attempt for each in ("held", "loose", "behind")] == [0, 0, 0]
        assert findings(world) == [("degraded", "unusable-effect"), ("degraded", "blocked-lane")]
        assert "'refund' is unusable: no such table" in world.reply(leader, "command.get", id="held")["explanation"]
        (lane,) = world.reply(leader, "status")["resources"]["ledger"]["blocked_lanes"]["lanes"]
        assert (lane["id"], lane["reason"]) == ("held", "unusable")

        target.faults = {}
        world.settle(within_s=6)
        assert executed(world)[3:] == ["held", "behind", "loose"]
        assert findings(world) == []


def test_cancelling_a_held_command_frees_its_lane_and_ends_the_alarm():
    with World(Target(), voters=ONE) as world:
        refund(world, "held", lane="k")
        world.submit(world.leader(), "behind", lane="k")
        world.reply(world.leader(), "command.cancel", id="held")
        world.settle()
        assert (executed(world), world.leader().record("held").state) == (["behind"], "cancelled")
        assert findings(world) == [("notice", "unusable-effect")]


def test_a_scheduled_command_raises_the_alarm_only_between_its_time_and_its_deadline():
    with World(Target(), voters=ONE) as world:
        leader = world.active_leader()
        now_ns = leader.effects.now_ns()
        command = Command("timed", "ledger", "refund", "", b"{}", now_ns + 2 * S, now_ns + 4 * S)
        leader.service.submit(world.connection, [SubmitRequest(10**6, int(Wait.COMMITTED), encode(command))])
        seen = []
        for seconds in (1, 2, 2):
            world.advance(seconds)
            seen.append(next(severity for severity, cause in findings(world) if cause == "unusable-effect"))
        assert seen == ["notice", "degraded", "notice"]


def test_a_command_does_not_wait_for_an_effect_that_was_repaired_since_its_last_check():
    with World(target := Target(), voters=ONE) as world:
        world.active_leader()
        world.advance(1)
        target.faults = {}
        refund(world, "a")
        assert executed(world) == ["a"]


def test_a_check_that_fails_stops_no_other_effect():
    with World(target := Target(), voters=ONE) as world:
        world.active_leader()
        target.is_down = True
        refund(world, "a")
        world.done(world.leader(), "b")
        assert world.logged("effects_not_checked")
        target.is_down, target.faults = False, {}
        world.settle(within_s=6)


def test_a_follow_up_waits_for_its_effect():
    world = World(target := Target(), voters=ONE)
    world.on_end, world.level = {("ledger", "credit"): OnEnd("ledger", "refund")}, 4
    with world:
        world.done(world.active_leader(), "a", "b")
        world.advance(1)
        assert (executed(world), findings(world)) == (["a", "b"], [("degraded", "unusable-effect")])
        target.faults = {}
        world.settle(within_s=6)
        assert len(executed(world)) == 4


def test_a_command_in_doubt_is_asked_about_again_once_the_query_of_its_effect_works():
    async def unknown(attempt):
        return QueryResult(QueryStatus.UNKNOWN)

    target = Target(guarantee=Guarantee.NAKED, queryable=True)
    target.faults = {}
    with World(target, voters=THREE) as world:
        old = world.active_leader()
        old.resource.hold_after = True
        refund(world, "a")
        target.faults = {"refund": "its query cannot be imported"}
        for node in world.nodes.values():
            node.resource.query = unknown
        world.crash(old.name)
        leader = world.active_leader(other_than=old.name)
        world.advance(1)
        assert leader.record("a").state == "in-doubt"
        target.faults = {}
        del leader.resource.query
        world.advance(6)
        assert (leader.record("a").state, executed(world)) == ("succeeded", ["a"])


def test_a_paused_resource_is_not_checked():
    with World(target := Target(), voters=ONE) as world:
        refund(world, "a")
        world.reply(world.leader(), "resource.pause", name="ledger")
        world.advance(0.1)
        target.faults, opened = {}, target.opened
        world.advance(10)
        assert (target.opened, findings(world)) == (opened, [("paused", "paused"), ("notice", "unusable-effect")])
        world.reply(world.leader(), "resource.resume", name="ledger")
        world.settle(within_s=1)


def test_a_plugin_that_lists_effects_without_reasons_does_not_stop_the_node():
    target = Target()
    target.faults = {"refund"}
    with World(target, voters=ONE) as world:
        refund(world, "a")
        world.done(world.leader(), "b")
        assert executed(world) == ["b"]


def test_held_commands_that_have_ended_are_forgotten_and_the_others_come_back_once_in_order():
    held, waiting = HeldCommands(), []
    for index in range(1, 10 * SLICE):
        command = CommandRecord(f"c{index}", "ledger", "refund", "", b"", b"", index, 1, 0, CommandState.COMMITTED)
        held.add(command)
        held.add(command)
        if index % 8 == 1:
            waiting.append(command)
        else:
            command.state = CommandState.CANCELLED
    assert held.take({"credit"}) == []
    taken = [each for part in iter(lambda: held.take({"refund"}), []) for each in part]
    assert [each for each in taken if each.state is CommandState.COMMITTED] == waiting
    assert len(taken) < 4 * SLICE
