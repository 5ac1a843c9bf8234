"""Lets a follower apply in larger batches while nothing waits for it.

A batch has a fixed cost, such as calling the observers or the commit of a machine on disk. Where nodes share
processors, that work also delays the nodes on which the callers wait.
"""

from operator import attrgetter

from ...core.entry import EntryKind
from ...core.log import RaftLog

LAZY_NS = 50_000_000
"""The longest time for which committed entries are collected."""
BUSY_ENTRIES = 8
"""An application's machine collects only if this many entries are committed together, because its ``apply`` may be what
the program waits for."""
READER_NS = 1_000_000_000
"""A node collects nothing for this long after a read, because the next read would have to wait for all of it."""
_PROMPT = frozenset({EntryKind.NO_OP, EntryKind.CONFIGURATION, EntryKind.CLUSTER})
_OVERDUE = 1
"""Unlike 0, this keeps later entries of the same turn from starting a new wait."""
_kind = attrgetter("kind")


class LazyApply:
    def __init__(self, *, has_machine: bool) -> None:
        self.until = 0
        """When the collected entries are due; 0 if there are none."""
        self.is_spare = not has_machine
        """Whether the leader can settle outcomes without this node."""
        self.subscribers = 0
        """How many of the program's tasks wait for the next entries."""
        self._has_machine = has_machine
        self._read_until, self._busy_entries = 0, BUSY_ENTRIES

    def expect_batches(self) -> None:
        """Start collecting even if only one entry is committed at a time.

        This is for a ``Log``, whose entries each hold many appends, so that even a heavy load commits few entries.
        """
        self._busy_entries = 1

    def note_read(self, now: int) -> None:
        self._read_until = now + READER_NS

    def is_watched(self, now: int) -> bool:
        return now < self._read_until or self.subscribers > 0

    def committed(self, log: RaftLog, first: int, last: int, now: int) -> None:
        if self._has_machine:
            if not self.until and self.is_spare and last - first + 1 >= self._busy_entries:
                self.until = now + LAZY_NS
        # A change to the cluster, such as a new or revoked credential, must hold on every node at once.
        elif first < log.window_start or not _PROMPT.isdisjoint(map(_kind, log.slice(first, last))):
            self.until = _OVERDUE
        elif not self.until:
            self.until = now + LAZY_NS

    def collects(self, now: int) -> bool:
        """Whether the committed entries may wait. After False, the caller must apply them."""
        if self.until and (now >= self.until or not self.is_spare or self.is_watched(now)):
            self.until = 0
        return self.until > 0
