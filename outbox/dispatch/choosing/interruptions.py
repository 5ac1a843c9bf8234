"""Recognises the commands that may be killing the process that runs them.

When a node or a worker dies, nobody knows which of its running commands was the cause. If they were always retried
together, they would all end as the guilty one does. So the commands that were interrupted twice *run apart*: each gets
a call of its own, and a leader makes only one such call at a time. That holds across resources, because they may share
a process.

Other commands do not wait for these calls. If they are interrupted twice as well, they run apart too.
"""

from __future__ import annotations

from ...resource import WORKER_LOST
from ...state.record import CommandRecord

APART_FROM = 2
"""One interruption is no evidence, because every failover causes one."""


def runs_apart(command: CommandRecord) -> bool:
    """Whether the command has lost its leader or its worker too often since its submission or its last redrive."""
    if command.attempt < APART_FROM:
        return False
    lost_workers = sum(WORKER_LOST in row.note for row in command.rows if row.index > command.lane_position)
    return command.lost_attempts + lost_workers >= APART_FROM
