"""Operator requests about many commands, on simulated nodes."""

from dataclasses import replace

import pytest

from fencepost.api.handlers.cancel_finisher import PATIENCE_S
from fencepost.api.handlers.joint_call import BYTES_PER_ENTRY, COMMANDS_PER_ENTRY, WAITING_MAX
from fencepost.api.many import IDS_MAX, RANGES_MAX, SELECTIONS_MAX, bounds_of
from fencepost.base.token import FencingToken
from fencepost.outbox.dispatch.choosing.queue import EXAMINED_MAX
from fencepost.outbox.dispatch.policy import DispatchPolicy, OnDead, RetryPolicy
from fencepost.outbox.dispatch.proposing import propose
from fencepost.outbox.requests import SubmitRequest, Wait
from fencepost.outbox.resource import Guarantee
from fencepost.outbox.state.codec import Command, Dispatch, DispatchRow, encode
from fencepost.outbox.state.command_state import CommandState

from ..outbox.dispatch.operator_requests_helpers import executed, failing, unanswered
from ..world import ONE, OPTIONS, ResourceSpec, World

ONCE = RetryPolicy(max_attempts=1)
GOES_ON = DispatchPolicy(on_dead=OnDead.CONTINUE)


def waiting(world, count, prefix="p", **options):
    """Pause the resource, and submit commands. Returns their ids."""
    leader, names = world.active_leader(), [f"{prefix}{number}" for number in range(count)]
    world.reply(leader, "resource.pause", name="ledger")
    world.submit(leader, *names, wait=Wait.COMMITTED, **options)
    world.until(lambda: leader.record(names[-1]))
    return names


def begin(world, leader, names):
    bounds = bounds_of(leader.record(name).index for name in names)
    return world.call(leader, "command.begin_cancel", incarnation=1, bounds=bounds, note="wrong file")


def begun(world, leader, names):
    request = begin(world, leader, names)
    world.until(lambda: request in world.connection.replies)


def states(node, names):
    return {node.machine.commands[name].state for name in names}


def answers(reply):
    return {each["id"]: each.get("did") or each["code"] for each in (*reply["decisions"], *reply["errors"])}


def test_bounds_join_neighbours():
    assert bounds_of([7, 3, 4, 9, 8, 4]) == [3, 5, 7, 10]


# -- a selection that is being cancelled -------------------------------------------------------------------


@pytest.mark.parametrize("guarantee", [Guarantee.FENCED, Guarantee.KEYED])
@pytest.mark.parametrize("lane", ["", "k"])
def test_no_selected_command_starts_and_the_others_go_on(guarantee, lane):
    with World(ResourceSpec(guarantee=guarantee)) as world:
        first, *selected, last = waiting(world, 6, lane=lane)
        leader, others = world.leader(), waiting(world, 1, "other", lane="other")
        begun(world, leader, selected)
        assert world.reply(leader, "command.get", id=selected[0])["waiting_reason"] == "it is being cancelled"
        world.reply(leader, "resource.resume", name="ledger")
        world.reply(leader, "command.cancel_many", ids=selected[:1])  # It is the next command of its lane.
        world.advance(PATIENCE_S / 2)
        assert sorted(executed(world)) == [*others, first, *([] if lane else [last])]
        assert {leader.record(name).attempt for name in selected[1:]} == {0}
        reply = world.reply(leader, "command.cancel_many", ids=selected)
        assert answers(reply) == dict.fromkeys(selected, "cancelled")
        world.until(lambda: not any(node.machine.cancelling for node in world.up()))
        assert sorted(executed(world)) == [*others, first, last]


def test_a_batch_that_is_dispatched_together_with_the_selection_does_not_start():
    with World(ResourceSpec(guarantee=Guarantee.KEYED)) as world:
        leader = world.active_leader()
        leader.resource.hold_after = True
        world.submit(leader, "running", wait=Wait.COMMITTED)
        world.until(lambda: leader.resource.held)
        world.submit(leader, "selected", "other", wait=Wait.COMMITTED)
        world.until(lambda: leader.record("other"))
        world.isolate(leader.name)
        begin(world, leader, ["selected"])
        leader.resource.hold_after = False
        leader.resource.release()
        world.until(lambda: "selected" in leader.effects.sessions()[0].dispatcher.ids_in_flight())
        world.heal()
        world.until(lambda: states(leader, ["selected"]) == {CommandState.CANCELLED})
        world.until(lambda: executed(world) == ["running", "other"])


@pytest.mark.slow
def test_the_leader_finishes_for_a_client_that_has_gone_and_reports_no_trouble_meanwhile():
    with World(voters=ONE) as world:
        *selected, last = waiting(world, EXAMINED_MAX + IDS_MAX)
        leader = world.leader()
        begun(world, leader, selected)
        world.reply(leader, "resource.resume", name="ledger")
        world.advance(PATIENCE_S / 2)
        facts = leader.effects.sessions()[0].facts(leader.loop.cluster_time_ns())
        assert (executed(world), facts.withheld) == ([last], None)
        world.until(lambda: not leader.machine.cancelling, within_s=PATIENCE_S)
        assert {leader.machine.commands[name].error for name in selected} == {"wrong file"}
        assert executed(world) == [last]


@pytest.mark.parametrize("has_client", [False, True])
def test_a_new_leader_starts_no_selected_command_and_asks_its_resource_before_it_cancels(has_client):
    with World(ResourceSpec(queryable=True)) as world:
        head, *selected, last = waiting(world, 2 * WAITING_MAX, lane="k")
        old = world.leader()
        begun(world, old, [head, *selected])
        world.reply(old, "command.cancel_many", ids=[head])
        world.reply(old, "resource.resume", name="ledger")
        for node in world.up():
            node.resource.hang_claims = True
        world.crash(old.name)
        new = world.leader(other_than=old.name)
        world.until(lambda: new.resource.held)
        request = has_client and world.call(new, "command.cancel_many", ids=selected)
        world.advance(2 * PATIENCE_S)
        new.resource.release()
        world.until(lambda: not new.machine.cancelling and executed(world))
        assert executed(world) == [last]
        assert {name for name, _ in new.resource.asked} == set(selected)
        assert {row.state for name in selected for row in new.machine.commands[name].rows} == {"committed", "cancelled"}
        assert not request or answers(world.connection.replies[request]) == dict.fromkeys(selected, "cancelled")


def test_the_leader_cancels_a_scheduled_command_after_those_that_it_has_kept_from_running():
    with World(ResourceSpec(guarantee=Guarantee.FENCED)) as world:
        old = world.active_leader()
        head = Command("head", "ledger", "credit", "k", b"{}", old.loop.cluster_time_ns() + 3600 * 10**9)
        old.process.loop.call_soon(old.service.submit, world.connection, [SubmitRequest(900, 1, encode(head))])
        names = ["head", *waiting(world, 3, lane="k")]
        world.settle_log()
        world.kill(old.name)
        new = world.active_leader()
        begun(world, new, names)
        world.until(lambda: not new.machine.cancelling)
        assert [[row.state for row in new.record(name).rows] for name in names] == [["committed", "cancelled"]] * 4


def test_a_selection_is_validated_and_limited():
    with World(voters=ONE, options=replace(OPTIONS, entry_bytes_max=500)) as world:
        names, leader = waiting(world, 1), world.leader()
        index = leader.record(names[0]).index

        def code(**given):
            parameters = {"incarnation": 1, "bounds": [index, index + 1], **given}
            return world.error(leader, "command.begin_cancel", **parameters).code

        for bounds in ([], [1, 2, 3], [2, 1], [2, 2], [-1, 2], [1, index + 1000]):
            assert code(bounds=bounds) == "COMMAND_INVALID"
        too_many = world.error(leader, "command.begin_cancel", incarnation=1, bounds=[1] * (2 * RANGES_MAX + 2))
        assert f"length <= {2 * RANGES_MAX}" in too_many.message
        assert (code(incarnation=2), code(note="\n"), code(note="x" * 600)) == (
            "WRONG_STATE",
            "COMMAND_INVALID",
            "TOO_LARGE",
        )
        for _ in range(SELECTIONS_MAX):
            begin(world, leader, names)
        world.until(lambda: len(leader.machine.cancelling) == SELECTIONS_MAX)
        assert code() == "BUSY"


# -- the requests ------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("count", "payload_bytes", "entries"), [(COMMANDS_PER_ENTRY + 2, 2, 2), (6, BYTES_PER_ENTRY // 3, 3)]
)
def test_commands_share_entries_of_a_limited_size(count, payload_bytes, entries):
    with World(voters=ONE) as world:
        names, leader = waiting(world, count, payload=b"1" * payload_bytes), world.leader()
        reply = world.reply(leader, "command.cancel_many", ids=[*names, names[0], "nobody"])
        assert answers(reply) == dict.fromkeys(names, "cancelled") | {"nobody": "NOT_FOUND"}
        assert len({each["entry_index"] for each in reply["decisions"]}) == entries
        assert world.error(leader, "command.cancel_many", ids=["a"] * (IDS_MAX + 1)).code == "COMMAND_INVALID"


def test_untouched_commands_are_cancelled_by_one_entry():
    with World(voters=ONE) as world:
        names = waiting(world, COMMANDS_PER_ENTRY + 2)
        reply = world.reply(leader := world.leader(), "command.cancel_many", ids=names, note="wrong file")
        assert answers(reply) == dict.fromkeys(names, "cancelled")
        assert {(each["definite"], each["error"]) for each in reply["decisions"]} == {(True, "wrong file")}
        [index] = {leader.machine.commands[name].rows[-1].index for name in names}
        assert {each.get("entry_index") for each in reply["decisions"]} == {index}


def test_a_command_whose_dispatch_is_just_ahead_of_its_cancellation_is_not_called_cancelled():
    with World(ResourceSpec(guarantee=Guarantee.KEYED)) as world:
        names, leader = waiting(world, 3, lane="k"), world.leader()
        token, first = FencingToken(1, leader.loop.raft.current_term), leader.record(names[0])
        propose(leader.loop, Dispatch("ledger", token, [DispatchRow(first.index, 1)]))
        reply = world.reply(leader, "command.cancel_many", ids=names)
        assert answers(reply) == {"p0": "requested", "p1": "cancelled", "p2": "cancelled"}


def test_long_ids_fit_into_small_entries():
    with World(voters=ONE, options=replace(OPTIONS, entry_bytes_max=3000)) as world:
        names = waiting(world, 30, "p" * 254)
        assert answers(world.reply(world.leader(), "command.cancel_many", ids=names)) == dict.fromkeys(
            names, "cancelled"
        )


def test_each_resource_goes_on_after_its_commands_were_resolved_in_one_request():
    specs = [ResourceSpec(name, guarantee=Guarantee.NAKED) for name in ("ledger", "mail")]
    with World(*specs) as world:
        leader = world.active_leader()
        for name in ("ledger", "mail"):
            resource = leader.effects.resources[name]
            resource.executes_fail = ConnectionError("no answer")
            world.submit(leader, f"{name}-1", lane="k", resource=name, wait=Wait.COMMITTED)
            world.until(lambda name=name: leader.record(f"{name}-1").state is CommandState.IN_DOUBT)
            resource.executes_fail = None
            world.submit(leader, f"{name}-2", lane="k", resource=name, wait=Wait.COMMITTED)
        world.advance(3)
        reply = world.reply(leader, "command.resolve_many", ids=["ledger-1", "mail-1"], note="seen", **{"as": "done"})
        assert set(answers(reply).values()) == {"resolved"}
        world.until(lambda: states(leader, ["ledger-2", "mail-2"]) == {CommandState.SUCCEEDED})


def test_a_command_that_may_have_been_applied_is_only_requested():
    with World(ResourceSpec(guarantee=Guarantee.KEYED)) as world:
        unanswered(world, leader := world.active_leader())
        reply = world.reply(leader, "command.cancel_many", ids=["a", *waiting(world, 1)])
        assert answers(reply) == {"a": "requested", "p0": "cancelled"}


def dead_letters(world, names):
    leader = world.active_leader()
    for name in names:
        world.submit(leader, name, lane="k", wait=Wait.COMMITTED)
        world.until(lambda name=name: leader.record(name).state is CommandState.DEAD, within_s=100)
    return leader


def test_redrives_get_ascending_positions_and_end_at_the_first_refusal():
    with World(ResourceSpec(effects=failing(dict.fromkeys("abcd", 1)), policy=ONCE, dispatch=GOES_ON)) as world:
        leader = dead_letters(world, "abcd")
        world.reply(leader, "command.discard", id="c")
        reply = world.reply(leader, "command.redrive_many", ids=list("bacd"))
        assert answers(reply) == {"b": "redriven", "a": "redriven", "c": "WRONG_STATE"}
        assert leader.record("b").lane_position < leader.record("a").lane_position
        world.until(lambda: executed(world) == ["b", "a"], within_s=100)
        assert leader.record("d").state is CommandState.DEAD


@pytest.mark.parametrize("can_tell", [True, False])
def test_a_redrive_waits_for_the_query_about_an_earlier_command(can_tell):
    effects = failing({"a": 1, "b": 1})
    spec = ResourceSpec(effects=effects, policy=ONCE, dispatch=GOES_ON, queryable=True, dedupes_by_position=True)
    with World(spec) as world:
        unanswered(world, leader := world.active_leader())
        world.reply(leader, "resource.resume", name="ledger")
        world.until(lambda: leader.record("a").state is CommandState.DEAD)
        dead_letters(world, "b")
        world.crash(leader.name)
        leader = world.active_leader(other_than=leader.name)
        leader.resource.query_fails = None if can_tell else ConnectionError("away")
        reply = world.reply(leader, "command.redrive_many", ids=["a", "b"])
        assert answers(reply) == ({"a": "redriven", "b": "redriven"} if can_tell else {"a": "WRONG_STATE"})
        world.advance(3)
        assert executed(world) == (["a", "b"] if can_tell else [])
        assert not can_tell or leader.record("a").lane_position < leader.record("b").lane_position


def test_a_slow_resource_gets_few_queries_at_once_and_the_reply_covers_those():
    with World(ResourceSpec(queryable=True)) as world:
        names, old = waiting(world, 2 * WAITING_MAX), world.leader()
        world.crash(old.name)
        new = world.active_leader(other_than=old.name)
        new.resource.hang_queries = True
        reply = world.reply(new, "command.cancel_many", ids=names, timeout_s=9)
        assert answers(reply) == dict.fromkeys(names[:WAITING_MAX], "requested")
        assert states(new, names[WAITING_MAX:]) == {CommandState.COMMITTED}


@pytest.mark.parametrize("heals", [True, False])
def test_a_deposed_leader_says_that_nothing_was_done_only_if_it_knows(heals):
    with World() as world:
        names, old = waiting(world, 2), world.leader()
        world.isolate(old.name)
        request = world.call(old, "command.cancel_many", ids=names)
        new = world.active_leader(other_than=old.name)
        if heals:
            world.heal()
        world.until(lambda: world.heard(request), within_s=40)
        if heals:
            assert world.connection.errors[request].code == "NOT_LEADER"
        else:
            assert answers(world.connection.replies[request]) == dict.fromkeys(names, "OUTCOME_UNKNOWN")
        assert states(new, names) == {CommandState.COMMITTED}


def test_the_leader_remembers_its_latest_requests_to_cancel_for_each_effect(monkeypatch):
    monkeypatch.setattr("fencepost.api.handlers.cancellations.REMEMBERED_MAX", 3)
    with World(ResourceSpec(), voters=ONE) as world:
        names, leader = waiting(world, 5), world.leader()

        def since(after, effect="credit"):
            return world.reply(leader, "command.cancellations", resource="ledger", effect=effect, after=after)

        start = since(None)["position"]
        world.reply(leader, "command.cancel_many", ids=names[:3])
        world.reply(leader, "command.cancel", id=names[3])
        assert [tuple(each) for each in since(start)["commands"]] == [("p3", False), ("p2", True), ("p1", True)]
        for reply in (since(None), since(start, "debit"), since(since(start)["position"])):
            assert not reply["commands"]
