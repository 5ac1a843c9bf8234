"""Tracks payload bytes along the log, to limit how much is retained (thesis section 5.1)."""

from collections import deque
from collections.abc import Sequence

from .entry import Entry

GROUPS = 16
"""Sizes are summed in groups of 1/``GROUPS`` of the byte limit, so compaction may remove one group too many."""


class LogSizes:
    """The payload sizes of applied entries, summed in groups, including entries that are no longer in memory."""

    __slots__ = ("_bytes_max", "_group_bytes", "_groups")

    def __init__(self, bytes_max: int) -> None:
        """``bytes_max`` is the retention limit for :meth:`cut`. With 0 there is no limit, and nothing is tracked."""
        self._bytes_max = bytes_max
        self._group_bytes = bytes_max // GROUPS
        self._groups: deque[tuple[int, int]] = deque()
        """(last index, payload bytes), oldest first."""

    def add(self, last_index: int, size: int) -> None:
        """Record that the next entries, up to ``last_index``, hold ``size`` payload bytes."""
        groups = self._groups
        if not self._bytes_max:
            return
        if groups and groups[-1][1] + size <= self._group_bytes:
            groups[-1] = (last_index, groups[-1][1] + size)
        else:
            groups.append((last_index, size))

    def add_entries(self, entries: Sequence[Entry]) -> int:
        """Record the sizes of these entries, and return their total."""
        size = sum([len(entry.data) for entry in entries])
        if self._bytes_max > 0 and self._group_bytes < size:
            for entry in entries:
                self.add(entry.index, len(entry.data))
        elif entries:
            self.add(entries[-1].index, size)
        return size

    def forget(self, index: int) -> None:
        """Drop the sizes of the entries up to ``index``, which have been compacted."""
        while self._groups and self._groups[0][0] <= index:
            self._groups.popleft()

    def cut(self, index: int) -> int:
        """How far to compact so that the remaining entries up to ``index`` fit in ``bytes_max``; 0 if
        they already fit.
        """
        total, end = 0, index
        for last_index, size in reversed(self._groups):
            if last_index >= index:
                total = size  # Start counting at the group that contains ``index``.
                continue
            if total > self._bytes_max:
                return end
            total, end = total + size, last_index
        return end if total > self._bytes_max else 0
