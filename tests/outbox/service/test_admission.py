"""The limits on a resource's unfinished commands."""

import pytest

from fencepost.outbox.dispatch.policy import DispatchPolicy
from fencepost.outbox.requests import AnswerStatus, SubmitRequest, Wait
from fencepost.outbox.service import admission
from fencepost.outbox.state.backlog_limits import Limits
from fencepost.outbox.state.codec import Command, encode
from fencepost.outbox.state.on_end import OnEnd

from ...world import ResourceSpec, World

NEXT_CENTURY_NS = 4 * 10**18


@pytest.fixture
def world():
    limited = ResourceSpec(dispatch=DispatchPolicy(limits=Limits(4, 1000)))
    with World(limited, ResourceSpec("other")) as world:
        world.reply(world.active_leader(), "resource.pause", name="ledger")
        yield world


def codes(world, *frames):
    """Send the frames in one loop iteration. Return each answer's error code, or "" for an accepted command."""
    leader, numbers = world.leader(), []
    for frame in frames:
        first = 1000 + len(world.connection.answers) + len(numbers)
        requests = [SubmitRequest(at, Wait.COMMITTED, encode(each)) for at, each in enumerate(frame, first)]
        numbers += [each.request_id for each in requests]
        leader.process.loop.call_soon(leader.service.submit, world.connection, requests)
    return [world.answer(number).code for number in numbers]


def commands(ids, resource="ledger", lane="", payload=b"{}", not_before_ns=0):
    return [Command(each, resource, "credit", lane, payload, not_before_ns) for each in ids]


def test_resource_at_its_limit_refuses_only_its_own_new_commands(world):
    assert codes(world, commands("abc"), commands("de") + commands("x", "other")) == ["", "", "", "", "BUSY", ""]
    leader = world.leader()
    answer = world.answer(world.submit(leader, "e")[0])
    assert (answer.status, answer.code) == (AnswerStatus.RETRY, "BUSY")
    assert "'ledger'" in answer.detail
    assert "4 (max_pending)" in answer.detail
    assert codes(world, commands("a")) == [""]
    world.reply(leader, "command.cancel", id="a")
    assert codes(world, commands("ef")) == ["", "BUSY"]


def test_total_payload_size_of_unfinished_commands_is_limited(world):
    assert codes(world, commands("abc", payload=b'"%b"' % (b"x" * 600))) == ["", "", "BUSY"]
    assert "max_pending_size" in world.answer(world.submit(world.leader(), "c")[0]).detail


def test_scheduled_commands_have_their_own_limit(world):
    assert codes(world, commands("abcde", not_before_ns=NEXT_CENTURY_NS)) == ["", "", "", "", "BUSY"]
    assert codes(world, commands("vwxyz")) == ["", "", "", "", "BUSY"]


def test_refusing_a_command_also_refuses_later_commands_of_its_lane_in_the_same_request(world):
    later = commands("abcde", lane="one", not_before_ns=NEXT_CENTURY_NS)
    assert codes(world, later + commands("x", lane="one") + commands("y", lane="two"))[4:] == ["BUSY", "BUSY", ""]


def test_new_leader_counts_only_commands_in_its_log_toward_the_backlog_limit(world):
    assert codes(world, commands("abc")) == ["", "", ""]
    old = world.leader()
    world.isolate(old.name)
    (lost,) = world.submit(old, "lost")
    world.active_leader(other_than=old.name)
    world.heal()
    assert world.answer(lost).status != AnswerStatus.DONE
    world.settle_log()
    world.lead(old.name)
    world.active_leader()
    assert codes(world, commands("de")) == ["", "BUSY"]


def test_commands_for_undefined_resources_share_one_backlog_limit(world, monkeypatch):
    monkeypatch.setattr(admission, "Limits", lambda: Limits(3, 1000))
    assert codes(world, commands("ab", "typo"), commands("cd", "tpyo")) == ["", "", "", "BUSY"]
    assert codes(world, commands("e", "third") + commands("f")) == ["BUSY", ""]


def test_number_of_undefined_resource_names_is_limited(world, monkeypatch):
    monkeypatch.setattr(admission, "UNDEFINED_NAMES_MAX", 2)
    frame = [Command(f"op-{at}", name, "credit", "", b"{}") for at, name in enumerate("abca")]
    assert codes(world, frame) == ["", "", "BUSY", ""]


def test_backlog_is_reported_before_it_reaches_the_limit(world):
    leader = world.leader()
    codes(world, commands("ab"))
    world.advance(1)
    assert not world.logged("backlog_near_limit")
    codes(world, commands("c"))
    world.advance(2)
    backlog = world.reply(leader, "status")["resources"]["ledger"]["backlog"]
    assert (backlog["commands"], backlog["payload_bytes"], backlog["used"], backlog["warning"]) == (3, 6, 0.75, True)
    assert [line["percent"] for line in world.logged("backlog_near_limit")] == [75]
    world.reply(leader, "resource.resume", name="ledger")
    world.until(lambda: world.logged("backlog_shrunk"))


def test_commands_are_refused_while_their_follow_up_resource_is_at_its_limit(world):
    leader = world.leader()
    world.on_end = {("other", "credit"): OnEnd("ledger", "credit", ("succeeded",))}
    leader.reload("other")
    world.advance(0.1)
    assert codes(world, commands("abc"), commands("x", "other")) == ["", "", "", ""]
    world.until(lambda: len(leader.machine.pending["ledger"]) == 4)
    answer = world.answer(world.submit(leader, "y", resource="other")[0])
    assert answer.code == "BUSY"
    assert "'ledger'" in answer.detail


@pytest.mark.parametrize("together", [True, False], ids=["one frame", "frames of one turn"])
def test_commands_behind_a_scheduled_one_take_no_room_from_due_ones(world, together):
    first, behind = commands("s", lane="k", not_before_ns=NEXT_CENTURY_NS), commands("abcde", lane="k")
    assert codes(world, *([first + behind] if together else [first, behind])) == [""] * 5 + ["BUSY"]
    assert "commands behind the scheduled ones" in world.answer(world.submit(world.leader(), "e", lane="k")[0]).detail
    assert codes(world, commands("wxyz")) == ["", "", "", "BUSY"]  # All together have twice the limit.
    backlog = world.reply(world.leader(), "status")["resources"]["ledger"]["backlog"]
    assert (backlog["commands"], backlog["scheduled"], backlog["used"]) == (3, 5, 1)


def test_commands_count_as_due_once_the_scheduled_one_ahead_of_them_has_ended(world):
    assert codes(world, commands("s", lane="k", not_before_ns=NEXT_CENTURY_NS), commands("abc", lane="k")) == [""] * 4
    world.reply(world.leader(), "command.cancel", id="s")
    assert codes(world, commands("xy")) == ["", "BUSY"]


def test_a_resource_waits_for_a_person_while_it_refuses_commands(world):
    def is_full():
        return "full" in [each.cause for each in world.leader().health.findings()]

    assert (codes(world, commands("abc")), is_full()) == ([""] * 3, False)
    assert (codes(world, commands("d")), is_full()) == ([""], True)
    assert codes(world, commands("e")) == ["BUSY"]
    world.reply(world.leader(), "command.cancel", id="a")
    assert is_full()  # Under load, a resource at its limit has room for one more command most of the time.
    world.reply(world.leader(), "command.cancel", id="b")
    assert not is_full()


def test_a_due_command_has_room_even_if_work_for_later_has_used_up_the_sum(world):
    later = commands("stuv", lane="k", not_before_ns=NEXT_CENTURY_NS) + commands("abcd", lane="k")
    assert codes(world, later) == [""] * 8
    assert codes(world, commands("xy")) == ["", "BUSY"]
