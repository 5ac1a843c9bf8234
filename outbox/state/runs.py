"""When a command began to run, and when it was first attempted. Health judges a command's progress by these times.

They come from the command's history. A long history loses its oldest rows, so the state notes the times before that.
"""

from typing import NamedTuple

from .causes import Cause
from .command_state import CommandState
from .record import AT_REST, CommandRecord

ATTEMPTS_NOTED = 3


class Run(NamedTuple):
    """When a command was submitted, redriven or resolved, and the times of its first attempts since then."""

    opened_ns: int
    attempts: list[int]


def run_in_history(command: CommandRecord) -> Run:
    rows = command.history
    start = next((at + 1 for at in reversed(range(len(rows) - 1)) if rows[at].state in AT_REST), 0)
    attempts = {row.attempt: row.time_ns for row in reversed(rows[start:]) if row.state == CommandState.DISPATCHED}
    times = sorted(attempts.values())[:ATTEMPTS_NOTED]
    if len(times) == ATTEMPTS_NOTED and not start and min(attempts) > 1:
        # The first attempts are gone, and a snapshot of an earlier feature level has not noted them. They must not move
        # forward with the history, or a command that fails quickly would never stall. So assume the earliest time.
        times = [rows[0].time_ns] * ATTEMPTS_NOTED
    return Run(rows[start].time_ns, times)


def run_index(command: CommandRecord) -> int:
    """The log index at which the command was submitted, or last redriven or redone.

    It is above the lane position only after a redrive in place, and only while the history still has that row.
    """
    redrives = (row for row in command.rows if row.state == CommandState.COMMITTED and Cause.REDRIVEN in row.causes)
    return max([command.lane_position, *(row.index for row in redrives)])


def has_kept_its_place(command: CommandRecord) -> bool:
    return run_index(command) > command.lane_position


def has_expired(command: CommandRecord) -> bool:
    """Whether the command's deadline has ended its latest run. As a dead letter, it then holds up no lane."""
    start = run_index(command)
    return any(Cause.EXPIRED in row.causes for row in command.rows if row.index > start and row.state in AT_REST)


def note_run(runs: dict[int, Run], command: CommandRecord) -> None:
    """Call this at each change of a command whose history is full, before a row is removed."""
    if command.state in AT_REST:
        runs.pop(command.index, None)
    elif command.index not in runs and len((run := run_in_history(command)).attempts) == ATTEMPTS_NOTED:
        runs[command.index] = run
