"""Takes snapshots less often while they are large (Raft thesis section 5.1.2).

Finished commands are written once, to the archive, but every snapshot writes all unfinished ones again. At the usual
interval, a million of them would keep the node busy with snapshots and slow down every other resource. The
same holds for a large state of an embedded machine.
"""

from collections.abc import Callable

from ...base.units import SECOND
from ...raft.core.events import SnapshotFloor
from ...raft.node.loop import RaftLoop
from ...raft.node.observers import LoopObserver
from ..state.state import OutboxState

UNFINISHED_MIN = 100_000
"""Below this many unfinished commands, only the settings decide when a snapshot is taken."""
EXPANSION = 3
"""With more unfinished commands than ``UNFINISHED_MIN``, a snapshot also waits for the log to grow.

The growth must be this many times the unfinished commands' number or total size.
"""
MACHINE_BYTES_MIN = 16 << 20
"""If an embedded machine's last snapshot had this size, the next one waits for the log to grow by half of that size."""
_COMMAND_BYTES = 256


class SnapshotPacer(LoopObserver):
    def __init__(self, loop: RaftLoop, state: OutboxState, machine_bytes: Callable[[], int] = int) -> None:
        """``machine_bytes()`` is the size of the embedded machine's last snapshot."""
        self._machine_bytes = machine_bytes
        self._paced_for = 0
        self._loop = loop
        self._floor = (0, 0)
        self._state = state
        self._next_at = 0

    def before_turn_ends(self, now: int) -> None:
        machine_bytes = self._machine_bytes()
        if now < self._next_at and machine_bytes == self._paced_for:
            return
        self._next_at, self._paced_for = now + SECOND // 2, machine_bytes
        commands = sum(map(len, self._state.pending.values()))
        size = sum([each.all_bytes for each in self._state.backlogs.values()])
        factor = EXPANSION if commands >= UNFINISHED_MIN else 0
        growth = machine_bytes // 2 if machine_bytes >= MACHINE_BYTES_MIN else 0
        floor = (
            factor * commands + growth // _COMMAND_BYTES,
            factor * (size + _COMMAND_BYTES * commands) + growth,
        )
        if floor != self._floor:
            self._floor = floor
            self._loop.feed(SnapshotFloor(now, *floor))
