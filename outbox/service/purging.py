"""Removes forgotten commands from this node's disk.

The outbox records each purge in its replicated state (``outbox.retention``). From that record a node knows which of its
files can still hold forgotten commands: snapshots from before the purge, and log segments with entries up to
``Purge.log_index``. It works towards a disk without them in small steps, and derives each step from what is on disk.
So nothing has to be remembered over a restart, and a step that could not be taken is simply tried again.
"""

from functools import partial

from ...base.logs import get_logger
from ...base.units import SECOND
from ...raft.core.events import CompactLog, TakeSnapshot
from ...raft.core.snapshot import is_sending_older_snapshot
from ...raft.node.loop import RaftLoop
from ...raft.node.observers import LoopObserver
from ...raft.node.snapshots import SnapshotKeeper
from ...raft.ports import ErasableLog
from ..state.machine import OutboxMachine

_LOG = get_logger("fencepost.node")

STEP_NS = SECOND // 4
SLOW_STEP_NS = 30 * SECOND
"""The interval between steps once ``QUICK_STEPS`` steps have not finished the purge.

Something is then blocking the purge, such as a full disk or a running backup.
"""
QUICK_STEPS = 40


class DiskPurger(LoopObserver):
    def __init__(self, loop: RaftLoop, machine: OutboxMachine, log: ErasableLog, snapshots: SnapshotKeeper) -> None:
        self._loop = loop
        self._machine = machine
        self._log = log
        self._snapshots = snapshots
        options = loop.raft.options
        self._enabled = bool(options.snapshot_entries or options.snapshot_bytes)
        self._completed = 0
        """The index of the last purge that this process has carried out on disk."""
        self._steps = 0
        self._step_at = 0
        self._deleting = False

    def before_turn_ends(self, now: int) -> None:
        if self._machine.purge.index > self._completed and now >= self._step_at and self._enabled:
            self._steps += 1
            self._step_at = now + (STEP_NS if self._steps < QUICK_STEPS else SLOW_STEP_NS)
            if not self._deleting:
                self._step(now)

    def _step(self, now: int) -> None:
        purge, raft = self._machine.purge, self._loop.raft
        newest = 0 if raft.snapshot is None else raft.snapshot.last_index
        erasure = self._log.erase_through(purge.log_index)
        if not erasure.done and not erasure.compact_to:
            # The log store erases entries only after its next write. Force a write, since an idle node makes none.
            self._loop.feed(CompactLog(now, 0))
        elif newest < max(purge.index, erasure.compact_to):
            self._loop.feed(TakeSnapshot(now))
        elif not erasure.done:
            self._loop.feed(CompactLog(now, erasure.compact_to))
        elif not is_sending_older_snapshot(raft):
            self._deleting = True
            self._snapshots.delete_before(purge.index, partial(self._deleted, purge.index))

    def _deleted(self, index: int, everything: bool) -> None:
        self._deleting = False
        if everything:
            self._completed, self._steps, self._step_at = index, 0, 0
            _LOG.info("forgotten_commands_purged", index=index)
