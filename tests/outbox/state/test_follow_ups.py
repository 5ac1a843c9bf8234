"""The state machine's rules for follow-up commands."""

import json

import pytest

from fencepost import CommandInvalid, OnEnd
from fencepost.base.values import DEPTH_MAX, parse
from fencepost.machines.applying.endings import _origin_of
from fencepost.outbox.dispatch.calls.batch import attempt_of
from fencepost.outbox.state import codec, follow_ups
from fencepost.outbox.state.bookkeeping import HISTORY_ROWS_MAX
from fencepost.outbox.state.codec import Cancel, Command, Definitions, Discard, Enqueue, Outcome, OutcomeRow, Resolve
from fencepost.outbox.state.follow_up_ids import is_stable_id
from fencepost.outbox.state.follow_ups import find_command, follow_ups_of, origin_of
from fencepost.outbox.state.machine import OutboxMachine
from fencepost.outbox.state.on_end import ENDINGS, MACHINE, OnEndInLane
from fencepost.outbox.state.rounds import Rounds
from fencepost.outbox.state.transitions import AttemptVerdict, Ruling
from fencepost.sources.agreement.cluster_ids import dev_incarnation

from .script import RESOURCE, Script


def script_with(states=ENDINGS, incarnation=1, level=3):
    script = Script()
    script.machine.level_raised(level, 0)
    script.write(Definitions(incarnation, [(RESOURCE, "credit", OnEnd("shop", "settle", states))]))
    script.activate(1, guarantee="naked")
    return script


def end(script, name="a", verdict=AttemptVerdict.SUCCEEDED, payload=b"{}", **outcome):
    command = script.submit(name, payload)
    script.dispatch((command, 1))
    script.outcome(command, 1, verdict, **outcome)
    return command


def enqueue(script):
    return [script.write(Enqueue()).record for _ in range(len(script.machine.index_queue))]


def test_follow_up_is_created_by_the_entry_that_ends_its_command():
    script = script_with()
    command = end(script, payload=b'{"cents":0.10000000000000000001}', result=b'{"id":7}')
    [(_, waiting)] = follow_ups_of(script.machine, command)
    assert (waiting.index, waiting.resource, waiting.effect, waiting.lane) == (0, "shop", "settle", "")
    assert waiting.payload == (
        b'{"command_id":"a","effect":"credit","error":null,"request":{"cents":0.10000000000000000001},'
        b'"resource":"ledger","result":{"id":7},"state":"succeeded"}'
    )
    [placed] = enqueue(script)
    assert (placed.operation_id, placed.index, origin_of(placed)) == (waiting.operation_id, script.index, "a")
    assert script.write(Enqueue()) is None


def test_follow_ups_created_by_one_entry_get_distinct_indexes():
    script = script_with()
    commands = [script.submit(name) for name in ("é" * 128, "b", "c")]
    script.dispatch(*[(each, 1) for each in commands])
    script.write(Outcome(RESOURCE, script.token, [OutcomeRow(each.index, 1, 0, b"1", "", 0) for each in commands]))
    ended = script.index
    placed = [(origin_of(each), each.index - ended) for each in enqueue(script)]
    assert placed == [("é" * 128, 1), ("b", 2), ("c", 3)]


def test_follow_ups_of_one_command_share_a_lane():
    script = script_with()
    command = end(script, verdict=AttemptVerdict.IN_DOUBT, error="no answer")
    script.write(Resolve("a", Ruling.NOT_DONE, 0, None, b"", "checked"))
    # This entry leaves the command a dead letter, so it creates no follow-up.
    script.write(codec.Uncertain(RESOURCE, script.token, [command.index], True))
    script.write(Resolve("a", Ruling.DONE, 0, None, b"7", "checked again"))
    placed = enqueue(script)
    assert [json.loads(each.payload)["state"] for each in placed] == ["in-doubt", "dead", "succeeded"]
    assert {each.lane for each in placed} == {"on-end-a"}
    assert [each for _, each in follow_ups_of(script.machine, command)] == placed


def test_follow_up_is_created_only_for_the_configured_end_states():
    script = script_with(("failed", "cancelled"))
    end(script, "succeeds")
    end(script, "dies", AttemptVerdict.DEAD, error="503")
    script.write(Discard("dies", ""))
    script.submit("unwanted")
    script.write(Cancel("unwanted", script.token, False, ""))
    assert [(each.command_id, each.state) for each in script.machine.index_queue.values()] == [
        ("dies", "failed"),
        ("unwanted", "cancelled"),
    ]


def test_follow_up_created_again_after_a_restore_has_another_id():
    ids = set()
    for incarnation in (1, 2):
        script = script_with(incarnation=incarnation)
        command = end(script)
        ids |= set(script.machine.index_queue)
        script.write(Definitions(3, []))
        assert len(list(follow_ups_of(script.machine, command))) == 1
    assert len(ids) == 2


def test_a_client_cannot_take_the_id_of_a_follow_up():
    script = script_with()
    end(script)
    [taken] = script.machine.index_queue
    command = Command(taken, "shop", "settle", "", b"{}")
    with pytest.raises(CommandInvalid, match="reserved"):
        codec.decode_submission(codec.encode(command))
    codec.check_command(command._replace(operation_id=f"{taken}-receipt"))
    script.write(command)  # A leader of an earlier version would have accepted this id.
    assert json.loads(enqueue(script)[0].payload)["command_id"] == "a"


LARGE = b'"%b"' % (b"x" * (codec.PAYLOAD_BYTES_MAX - 2))
DEEP = b"[" * DEPTH_MAX + b"]" * DEPTH_MAX


@pytest.mark.parametrize(
    ("payload", "result", "expected"),
    [
        (LARGE, b"1", (None, 1, ["request"])),
        (b"1", LARGE, (1, None, ["result"])),
        (LARGE, LARGE, (None, None, ["request", "result"])),
        (b"1,2", b"", ("1,2", None, None)),
        (b"\xff", b"null", ("\\xff", None, None)),
        (DEEP, b"1", (DEEP.decode(), 1, None)),
    ],
    ids=["large request", "large result", "both large", "text", "bytes", "deep"],
)
@pytest.mark.parametrize("level", [3, 4])
def test_any_request_and_result_give_a_valid_payload(payload, result, expected, level, monkeypatch):
    script = script_with(level=level)
    end(script, payload=payload, result=result)
    entry = Enqueue()
    if level == 4:
        [entry] = map(follow_ups.enqueue_entry, script.machine.index_queue.values())
        monkeypatch.delattr(follow_ups, "parse")  # Applying the entry must not need it.
    follow_up = script.write(entry).record
    fields = parse(follow_up.payload)
    assert (fields["request"], fields["result"], fields.get("omitted")) == expected
    assert len(follow_up.payload) <= codec.PAYLOAD_BYTES_MAX


def test_a_follow_up_inherits_the_metadata():
    script = script_with()
    script.write(codec.with_metadata(Command("a", RESOURCE, "credit", "", b"{}"), {"tenant": "7", "by": "web"}))
    script.write(Cancel("a", script.token, False, ""))
    restored = OutboxMachine()
    restored.restore(script.machine.snapshot())
    [follow_up] = enqueue(script)
    restored.apply(script.entries[-1])
    assert (follow_up.metadata, restored.state_hash()) == ({"tenant": "7", "by": "web"}, script.machine.state_hash())


def test_snapshot_keeps_follow_up_definitions_and_follow_ups_not_yet_enqueued():
    script = script_with()
    end(script, "a")
    end(script, "b")
    before, snapshot = script.machine.state_digest(), script.machine.snapshot()
    ids = [each.operation_id for each in enqueue(script)]
    copy = OutboxMachine()
    copy.restore(snapshot)
    assert (copy.state_digest(), origin_of(find_command(copy, ids[1]))) == (before, "b")
    end(script, "c")
    copy.apply_batch([each for each in script.entries if each.index > copy.last_applied])
    assert copy.state_hash() == script.machine.state_hash()


def test_late_entry_does_not_enqueue_another_follow_up():
    script = script_with(level=4)
    end(script, "a")
    end(script, "b", payload=b"text")
    first, _ = map(follow_ups.enqueue_entry, script.machine.index_queue.values())
    assert origin_of(script.write(first).record) == "a"
    assert script.write(first) is None


def three_endings():
    script = script_with(level=4)
    end(script, verdict=AttemptVerdict.IN_DOUBT, error="no answer")
    script.write(Resolve("a", Ruling.NOT_DONE, 0, None, b"", "checked"))
    script.write(Resolve("a", Ruling.DONE, 0, None, b"7", "checked again"))
    return script, enqueue(script)


def deliver(script, follow_up, verdict):
    attempt = follow_up.attempt + 1
    script.write(codec.Dispatch("shop", script.token, [codec.DispatchRow(follow_up.index, attempt)]))
    script.write(Outcome("shop", script.token, [OutcomeRow(follow_up.index, attempt, verdict, b"", "503", 0)]))


def redrive(script, follow_up):
    return bool(script.write(codec.Redrive(follow_up.operation_id, "")))


def test_dead_follow_ups_can_be_redriven_in_order_but_not_behind_a_newer_one():
    script, (first, second, third) = three_endings()
    deliver(script, first, AttemptVerdict.DEAD)
    assert not redrive(script, first), "the newer ones wait in the lane"
    deliver(script, second, AttemptVerdict.FAILED)
    deliver(script, third, AttemptVerdict.DEAD)
    assert [redrive(script, each) for each in (first, third, second)] == [True, True, False]


def test_follow_up_stays_outdated_after_its_command_and_the_newer_follow_up_are_forgotten():
    script, (first, *newer) = three_endings()
    deliver(script, first, AttemptVerdict.DEAD)
    for each in newer:
        deliver(script, each, AttemptVerdict.SUCCEEDED)
    script.write(codec.Retention(1000, 0))
    script.time_ns += 2000
    script.write(codec.Tick())
    restored = OutboxMachine()
    restored.restore(script.machine.snapshot())
    assert (restored.level, restored.state_digest()) == (4, script.machine.state_digest())
    script.machine = restored
    assert list(restored.commands) == [first.operation_id]
    assert not redrive(script, first)


def test_follow_up_is_outdated_although_many_attempts_have_pushed_its_ending_out_of_the_history():
    script = script_with(level=4)
    command = end(script, verdict=AttemptVerdict.DEAD, error="503")
    [first] = enqueue(script)
    deliver(script, first, AttemptVerdict.DEAD)
    assert redrive(script, command)
    for attempt in range(2, HISTORY_ROWS_MAX):
        script.dispatch((command, attempt))
        script.outcome(command, attempt, AttemptVerdict.NOT_ATTEMPTED)
    for name in "bc":  # Other endings make the state machine drop the links that it no longer needs.
        end(script, name, AttemptVerdict.FAILED, error="declined")
    script.dispatch((command, HISTORY_ROWS_MAX))
    script.outcome(command, HISTORY_ROWS_MAX, AttemptVerdict.SUCCEEDED)
    deliver(script, enqueue(script)[-1], AttemptVerdict.SUCCEEDED)
    assert not redrive(script, first)


def test_links_between_delivered_follow_ups_do_not_pile_up():
    script = script_with(level=4)
    for name in "abcdef":
        end(script, name, AttemptVerdict.IN_DOUBT, error="no answer")
        script.write(Resolve(name, Ruling.DONE, 0, None, b"7", "checked"))
        for each in enqueue(script):
            deliver(script, each, AttemptVerdict.SUCCEEDED)
    assert len(script.machine.newer_endings) == 1


def test_stable_ids_never_change():
    script = script_with(level=8)
    end(script, verdict=AttemptVerdict.DEAD, error="503")
    assert list(script.machine.index_queue) == ["on-end-0feb0c7cb99d57ab1e1d4f4df87ba87b"]


def test_stable_id_depends_on_the_command_and_its_ending_and_not_on_the_log():
    def id_of(*, later=False, **ending):
        script = script_with(incarnation=1 + later, level=8)
        for _ in range(later):
            script.submit("other")
        end(script, **ending)
        return enqueue(script)[0].operation_id

    assert id_of() == id_of(later=True, result=b"2")
    assert len({id_of(), id_of(name="b"), id_of(payload=b"1"), id_of(verdict=AttemptVerdict.FAILED, error="no")}) == 4


def test_ending_for_the_state_machine_has_a_positional_id():
    """The machine goes back with the log, so a kept success of its ending must not count after a restore."""
    script = script_with(level=8)
    script.write(Definitions(1, [(RESOURCE, "credit", OnEnd(MACHINE, "settle"))]))
    end(script)
    assert [is_stable_id(name) for name in script.machine.index_queue] == [False]


def test_endings_find_their_follow_ups_while_earlier_ones_leave_the_history():
    script = script_with(level=8)
    command = end(script, verdict=AttemptVerdict.DEAD, error="503")
    for attempts in (1, HISTORY_ROWS_MAX // 2 - 4, 1):
        assert redrive(script, command)
        for verdict in [AttemptVerdict.NOT_ATTEMPTED] * (attempts - 1) + [AttemptVerdict.DEAD]:
            script.dispatch((command, command.attempt + 1))
            script.outcome(command, command.attempt, verdict, error="503")
    placed = enqueue(script)
    assert len({each.operation_id for each in placed}) == 4
    assert [each for _, each in follow_ups_of(script.machine, command)] == placed[1:]


def test_identical_command_gets_another_stable_id_each_time_that_it_returns():
    script, ids = script_with(level=8), []
    script.write(codec.Retention(1000, 0))
    oldest = end(script, "oldest", AttemptVerdict.DEAD, error="503")
    (first,) = enqueue(script)
    for _ in range(4):
        end(script)
        ids += [each.operation_id for each in enqueue(script)]
        for _ in range(2):
            script.time_ns += 600
            end(script, f"other-{script.index}")
            enqueue(script)
        assert "a" not in script.machine.commands
        (restored := OutboxMachine()).restore(script.machine.snapshot())
        assert restored.state_digest() == script.machine.state_digest()
        script.machine = restored
    assert len(set(filter(is_stable_id, ids))) == 4
    assert [each.operation_id for _, each in follow_ups_of(script.machine, oldest)] == [first.operation_id]


@pytest.mark.parametrize(("level", "rounds"), [(7, 0), (8, 9)])
def test_rounds_begin_at_level_8_last_a_retention_period_and_do_not_pile_up(level, rounds):
    script = script_with(("failed",), level=level)
    script.write(codec.Retention(1000, 0))
    for number in range(100):
        script.time_ns += 100
        end(script, f"command-{number}")
    assert (script.machine.rounds.current, len(script.machine.rounds.began_after) <= 2) == (rounds, True)


@pytest.mark.parametrize(("name", "is_same"), [("charge-1", False), ("018f0000-0000-7000-8000-000000000000", True)])
def test_only_an_id_that_can_be_used_again_depends_on_its_round_and_on_the_run_of_dev(name, is_same):
    def id_of(*, incarnation=1, rounds=0):
        script = script_with(incarnation=incarnation, level=8)
        script.machine.rounds = Rounds(rounds)
        end(script, name)
        return enqueue(script)[0].operation_id

    assert (
        len({id_of(), id_of(rounds=1), id_of(incarnation=dev_incarnation(2 * 10**18, kept=False))}) == 3 - 2 * is_same
    )


def test_positional_id_is_kept_for_an_ending_from_before_the_upgrade():
    script = script_with(level=7)
    command = end(script, verdict=AttemptVerdict.IN_DOUBT, error="no answer")
    script.machine.level_raised(8, script.index)
    script.write(Resolve("a", Ruling.DONE, 0, None, b"7", "checked"))
    placed = enqueue(script)
    assert [is_stable_id(each.operation_id) for each in placed] == [False, True]
    assert [each for _, each in follow_ups_of(script.machine, command)] == placed


IN_LANE = Definitions(1, [], [(RESOURCE, "credit", OnEndInLane("shop", "settle"))])


def test_follow_ups_of_one_lane_share_a_lane_also_after_a_snapshot():
    script = script_with(level=5)
    script.write(IN_LANE)
    script.machine.restore(script.machine.snapshot())
    for number, lane in enumerate(("ada", "ada", "bob", "", "x" * codec.LANE_BYTES_MAX)):
        script.succeed(script.submit(f"c{number}", lane=lane), 1)
    *lanes, hashed = [each.lane for each in enqueue(script)]
    assert (lanes, len(hashed)) == (["on-end-ledger:ada", "on-end-ledger:ada", "on-end-ledger:bob", ""], 39)


def test_endings_of_one_command_stay_in_one_lane_if_the_setting_changes():
    script = script_with(level=5)
    script.dispatch((command := script.submit("a", lane="ada"), 1))
    script.outcome(command, 1, AttemptVerdict.IN_DOUBT)
    script.write(IN_LANE)
    script.succeed(command, 1)
    assert [each.lane for each in enqueue(script)] == ["on-end-a", "on-end-a"]


@pytest.mark.parametrize(
    ("level", "result", "omitted"),
    [(5, codec.OMITTED_RESULT, ["result"]), (5, b"null", None), (4, codec.OMITTED_RESULT, None)],
)
def test_result_that_was_not_kept_is_named_from_level_5(level, result, omitted):
    script = script_with(level=level)
    end(script, result=result)
    payload = json.loads(enqueue(script)[0].payload)
    assert (payload["request"], payload["result"], payload.get("omitted")) == ({}, None, omitted)


def die_after(script, command, attempts):
    """Returns the text from which a machine makes the ids of what it enqueues for that ending."""
    for verdict in [AttemptVerdict.RETRY] * (attempts - 1) + [AttemptVerdict.DEAD]:
        script.dispatch((command, command.attempt + 1))
        script.outcome(command, command.attempt, verdict, error="503")
    return _origin_of(script.machine, attempt_of(enqueue(script)[-1], 1))


@pytest.mark.slow
def test_first_ending_gives_a_machine_the_same_ids_after_any_number_of_attempts_and_later_ones_give_others():
    first, later = set(), []
    for attempts in (1, HISTORY_ROWS_MAX // 2, HISTORY_ROWS_MAX):
        script = script_with(level=9)
        script.write(Definitions(1, [(RESOURCE, "credit", OnEnd(MACHINE, "settle"))]))
        first.add(die_after(script, command := script.submit("a"), attempts))
        for _ in range(2):
            script.amend(codec.Redrive("a", "", in_place=True))
            later.append(die_after(script, command, HISTORY_ROWS_MAX))
    assert (len(first), len(first | set(later))) == (1, 1 + len(later))
