"""The running totals of a resource's unfinished commands."""

from random import Random

import pytest

from fencepost.base.units import SECOND
from fencepost.outbox.dispatch.explanations import SCANNED_MAX, oldest_due
from fencepost.outbox.state.backlog import COMMAND_BYTES, Backlog, load_of
from fencepost.outbox.state.record import CommandRecord
from fencepost.outbox.state.state import OutboxState

HOUR = 3600 * SECOND


def command(index, not_before_ns=0, lane="", size=0):
    fields = str(index), "r", "e", lane, b" " * size, b"", index, 1, 1
    return CommandRecord(*fields, lane_position=index, not_before_ns=not_before_ns)


def test_a_command_is_scheduled_until_its_time_and_leaves_nothing_behind():
    backlog = Backlog()
    commands = [command(1, time) for time in (9 * HOUR, 20, HOUR, 10, 20)]
    commands += [command(2, lane="a", size=COMMAND_BYTES), command(3, lane="a"), command(4)]
    for each in commands:
        backlog.count(each, 1)
    found = [backlog.not_yet_due(now) for now in (9, 10, 20, 2 * HOUR, 9 * HOUR)]
    assert found == [(5, 10), (4, 20), (2, HOUR), (1, 9 * HOUR), (0, None)]
    assert backlog.lanes == {"a": 3, "": 1}
    for each in commands:
        backlog.count(each, -1)
    assert backlog == Backlog()


def test_the_oldest_due_command_is_found_after_any_number_of_scheduled_ones():
    state = OutboxState()
    for index in range(1, SCANNED_MAX + 2):
        state.place_record(command(index, HOUR))
    assert oldest_due(state, "r", SECOND) is None
    state.place_record(due := command(SCANNED_MAX + 2))
    assert oldest_due(state, "r", SECOND) is due


def test_a_command_behind_one_for_later_is_not_the_oldest_due_one():
    state = OutboxState()
    for each in (command(1, 10, "a"), command(2, HOUR, "b"), command(3, lane="b")):
        state.place_record(each)
    assert oldest_due(state, "r", 5) is None
    assert oldest_due(state, "r", SECOND).index == 1


@pytest.mark.parametrize("seed", range(20))
def test_commands_are_behind_exactly_while_a_scheduled_one_is_ahead_in_their_lane(seed):
    random, backlog, pending = Random(seed), Backlog(), []
    for index in range(1, 200):
        if pending and random.random() < 0.45:
            backlog.count(pending.pop(random.randrange(len(pending))), -1)
        else:
            size = random.choice((0, 7, 2 * COMMAND_BYTES))
            pending.append(command(index, random.choice((0, 0, HOUR)), random.choice(("", "a", "b")), size))
            backlog.count(pending[-1], 1)
        behind = [
            each
            for at, each in enumerate(pending)
            if each.lane and not each.not_before_ns
            if any(ahead.not_before_ns and ahead.lane == each.lane for ahead in pending[:at])
        ]
        due = [each for each in pending if not each.not_before_ns and each not in behind]
        assert (backlog.behind, backlog.behind_bytes) == (len(behind), sum(len(each.payload) for each in behind))
        assert backlog.payload_bytes == sum(len(each.payload) for each in due)
        assert sum(backlog.lanes.values()) == sum(load_of(len(each.payload)) for each in due)
        assert backlog == Backlog.of(pending)
