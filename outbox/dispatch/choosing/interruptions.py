"""Recognises the commands that may be killing the process that runs them.

When a node or a worker dies, nobody knows which of its running commands was the cause. If they were always retried
together, they would all end as the guilty one does. So the commands that were interrupted twice *run apart*: each gets
a call of its own, and a leader makes only one such call at a time. That holds across resources, because they may share
a process.

Other commands do not wait for these calls. If they are interrupted twice as well, they run apart too.

A command that goes on being interrupted is given up. Only its history is searched, which has about its last 60
attempts. So the failovers and restarts of a whole day do not add up against a command that fails for other reasons.
"""

from ...state.causes import Cause
from ...state.record import CommandRecord
from ...state.runs import run_index

APART_FROM = 2
"""One interruption is no evidence, because every failover causes one."""
WORKERS_LOST_MAX = 10


def runs_apart(command: CommandRecord) -> bool:
    """Whether the command has lost its leader or its worker too often since its submission or its last redrive."""
    if command.attempt < APART_FROM:
        return False
    return command.lost_attempts + _count(command, Cause.WORKER_LOST, Cause.WORKER_SLOW) >= APART_FROM


def leaders_lost(command: CommandRecord) -> int:
    return _count(command, Cause.LEADER_LOST)


def workers_lost(command: CommandRecord) -> int:
    """How many calls have broken off. One that has only timed out does not count, since a slow target causes that."""
    return _count(command, Cause.WORKER_LOST)


def _count(command: CommandRecord, *causes: Cause) -> int:
    start = run_index(command)
    return sum(each in causes for row in command.rows if row.index > start for each in row.causes)
