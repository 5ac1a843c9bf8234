"""Recognises the commands that may be killing the process that runs them.

When a node or a worker dies, nobody knows which of its running commands was the cause. If they were always retried
together, they would all end as the guilty one does. So the commands that were interrupted twice *run apart*: each gets
a call of its own, and a leader makes only one such call at a time. That holds across resources, because they may share
a process.

Other commands do not wait for these calls. If they are interrupted twice as well, they run apart too.

A command that goes on being interrupted is given up. Only its history is searched, which has about its last 60
attempts. So the failovers and restarts of a whole day do not add up against a command that fails for other reasons.
"""

from ...resource import WORKER_LOST, WORKER_SLOW
from ...state.lifecycle import TOOK_OVER
from ...state.record import CommandRecord
from ...state.runs import run_index

APART_FROM = 2
"""One interruption is no evidence, because every failover causes one."""
WORKERS_LOST_MAX = 10


def runs_apart(command: CommandRecord) -> bool:
    """Whether the command has lost its leader or its worker too often since its submission or its last redrive."""
    if command.attempt < APART_FROM:
        return False
    return command.lost_attempts + sum(WORKER_LOST in note for note in _notes(command)) >= APART_FROM


def leaders_lost(command: CommandRecord) -> int:
    return sum(TOOK_OVER in note for note in _notes(command))


def workers_lost(command: CommandRecord, error: str = "") -> int:
    """How many calls have broken off, including one that has just ended in ``error``.

    A call that has only timed out does not count, because a slow target causes that too.
    """
    lost = (note for note in (*_notes(command), error) if WORKER_LOST in note)
    return sum(not any(words in note for words in WORKER_SLOW) for note in lost)


def _notes(command: CommandRecord) -> list[str]:
    start = run_index(command)
    return [row.note for row in command.rows if row.index > start]
