"""The running totals of a resource's unfinished commands."""

from fencepost.base.units import SECOND
from fencepost.outbox.dispatch.explanations import SCANNED_MAX, oldest_due
from fencepost.outbox.state.backlog import COMMAND_BYTES, Backlog
from fencepost.outbox.state.record import CommandRecord
from fencepost.outbox.state.state import OutboxState

HOUR = 3600 * SECOND


def command(index, not_before_ns=0, lane="", size=0):
    return CommandRecord(str(index), "r", "e", lane, b" " * size, b"", index, 1, 1, not_before_ns=not_before_ns)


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
