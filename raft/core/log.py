"""The core's view of the log: entries by index, the newest of them in memory.

Index 0, of term 0, precedes the first entry. After compaction the log starts after a *previous* entry, of which only
the index and term are known (thesis section 5.1).

Entries from ``window_start`` on are in memory. Earlier ones, down to ``first_index``, are only on disk, and their terms
are kept as runs. An entry leaves the window only once it is durable, committed and reported for applying. It never
changes after that, so it is safe to read back, and no truncation reaches past the window.
"""

from collections.abc import Sequence
from typing import NamedTuple

from .entry import Entry, EntryKind

ENTRIES_PER_MESSAGE_MAX = 1 << 14
"""The most entries in one AppendEntries. Empty entries never reach the byte limit, but could overflow a frame."""

WINDOW_SLACK = 8
"""The entries in memory may exceed their limits by 1/``WINDOW_SLACK``, so that entries are evicted in batches."""


class OlderEntries(NamedTuple):
    """A summary of the entries that recovery left on disk."""

    last_index: int
    last_time_ns: int
    terms: list[tuple[int, int]]
    """(first index, term) of every run of entries of one term, oldest first."""
    configurations: list[Entry]
    """The configuration entries among the entries left on disk."""
    sizes: list[tuple[int, int]]
    """(last index, payload bytes) for consecutive groups of entries, oldest first."""
    cluster_entries: Sequence[Entry] = ()
    """The entries of the kind ``CLUSTER`` among those left on disk."""

    def bytes_after(self, index: int) -> int:
        """The payload bytes after ``index``, rounded up to whole groups."""
        return sum([size for last, size in self.sizes if last > index])


class RaftLog:
    __slots__ = ("_bytes", "_entries", "_previous_index", "_runs", "_shed_index", "_shed_time_ns")

    def __init__(
        self,
        entries: list[Entry],
        previous_index: int = 0,
        previous_term: int = 0,
        previous_time_ns: int = 0,
        older: OlderEntries | None = None,
    ) -> None:
        """``entries`` follow ``older`` if it is given, and ``previous_index`` otherwise."""
        self._entries = entries
        self._bytes = sum([len(entry.data) for entry in entries])
        """Payload bytes in memory."""
        self._previous_index = previous_index
        self._runs = [(previous_index, previous_term)]
        """(first index, term) of each run of equal terms before the window, starting at ``previous_index``."""
        self._shed_index = previous_index
        """The last index before the in-memory window. ``_shed_time_ns`` is that entry's time."""
        self._shed_time_ns = previous_time_ns
        if older is not None and older.last_index > previous_index:
            self._runs += [(index, term) for index, term in older.terms if term > previous_term]
            self._shed_index, self._shed_time_ns = older.last_index, older.last_time_ns

    @property
    def previous_index(self) -> int:
        """The index before ``first_index``. The log knows the term at this index, but no longer has the entry."""
        return self._previous_index

    @property
    def previous_term(self) -> int:
        return self._runs[0][1]

    @property
    def first_index(self) -> int:
        return self._previous_index + 1

    @property
    def window_start(self) -> int:
        """The index of the first entry in memory, or of the next one that is appended."""
        return self._shed_index + 1

    @property
    def last_index(self) -> int:
        return self._shed_index + len(self._entries)

    @property
    def last_term(self) -> int:
        return self._entries[-1].term if self._entries else self._runs[-1][1]

    @property
    def last_time_ns(self) -> int:
        return self._entries[-1].time_ns if self._entries else self._shed_time_ns

    def term_at(self, index: int) -> int:
        """The term of the entry at ``index``, or -1 if this log does not hold it."""
        offset = index - self._shed_index - 1
        if 0 <= offset < len(self._entries):
            return self._entries[offset].term
        if self._previous_index <= index <= self._shed_index:
            return self._shed_term(index)
        return 0 if index == 0 else -1

    def _shed_term(self, index: int) -> int:
        runs = self._runs
        low, high = 0, len(runs) - 1
        while low < high:
            middle = (low + high + 1) // 2
            if runs[middle][0] > index:
                high = middle - 1
            else:
                low = middle
        return runs[low][1]

    def time_at(self, index: int) -> int:
        """The cluster time of the entry at ``index``, which must be in memory or be the last entry before those that
        are.
        """
        return self._shed_time_ns if index == self._shed_index else self.entry(index).time_ns

    def matches(self, index: int, term: int) -> bool:
        """Whether the log holds an entry of ``term`` at ``index`` (the consistency check, section 3.5)."""
        return self.term_at(index) == term

    def entry(self, index: int) -> Entry:
        """The entry at ``index``, which must be in memory."""
        if index <= self._shed_index:
            raise AssertionError(f"entry {index} of a log that is in memory from {self.window_start} on")
        return self._entries[index - self._shed_index - 1]

    def slice(self, start: int, end: int) -> list[Entry]:
        """The entries with ``start <= index <= end``, which must all be in memory; none if ``end`` is
        before ``start``.
        """
        if start <= self._shed_index:
            raise AssertionError(f"entries from {start} on of a log that is in memory from {self.window_start} on")
        return self._entries[start - self._shed_index - 1 : max(end - self._shed_index, 0)]

    def slice_bytes(self, start: int, bytes_max: int) -> tuple[list[Entry], int]:
        """The entries from ``start``, which must be in memory, and the total size of their payloads.

        The result is limited by ``bytes_max`` and :data:`ENTRIES_PER_MESSAGE_MAX`, but includes the first entry even if
        that is too large.
        """
        offset = start - self._shed_index - 1
        entries = self._entries
        total = 0
        end = offset
        for end in range(offset, min(len(entries), offset + ENTRIES_PER_MESSAGE_MAX)):
            size = len(entries[end].data)
            if total + size > bytes_max and end > offset:
                return entries[offset:end], total
            total += size
        return entries[offset : end + 1], total

    def older(self, noted: list[Entry], sizes: list[tuple[int, int]]) -> OlderEntries | None:
        """Summarize the entries that are only on disk; None if there are none.

        The caller supplies the sizes, and has ``noted`` the configurations and the cluster's entries.
        """
        if self._shed_index == self._previous_index:
            return None
        configurations = [entry for entry in noted if entry.kind == EntryKind.CONFIGURATION]
        others = [entry for entry in noted if entry.kind == EntryKind.CLUSTER]
        return OlderEntries(self._shed_index, self._shed_time_ns, self._runs[1:], configurations, sizes, others)

    def append(self, entries: list[Entry]) -> None:
        self._entries.extend(entries)
        self._bytes += sum([len(entry.data) for entry in entries])

    def truncate_from(self, index: int) -> None:
        """Delete the entry at ``index``, which must be in memory, and everything after it."""
        if index <= self._shed_index:
            raise AssertionError(f"truncation at {index} of a log that is in memory from {self.window_start} on")
        offset = index - self._shed_index - 1
        self._bytes -= sum([len(entry.data) for entry in self._entries[offset:]])
        del self._entries[offset:]

    def shed(self, index: int, entries_max: int, bytes_max: int) -> list[Entry]:
        """Evict the oldest entries from memory until the rest fit the limits (0 for no limit), and return them.

        Nothing is evicted while the limits are exceeded by less than ``WINDOW_SLACK`` allows. Only entries up to
        ``index`` are evicted, and those must be durable, committed and reported for applying.
        """
        entries = self._entries
        count, size = len(entries), self._bytes
        over = entries_max and count > entries_max + entries_max // WINDOW_SLACK
        if not over and not (bytes_max and size > bytes_max + bytes_max // WINDOW_SLACK):
            return []
        most = min(count, index - self._shed_index)
        end = max(min(most, count - entries_max), 0) if entries_max else 0
        size -= sum([len(entry.data) for entry in entries[:end]])
        while bytes_max and size > bytes_max and end < most:
            size -= len(entries[end].data)
            end += 1
        return self._leave(end, size) if end > 0 else []

    def _leave(self, count: int, bytes_left: int) -> list[Entry]:
        gone = self._entries[:count]
        del self._entries[:count]
        self._bytes = bytes_left
        # Terms never decrease, so the evicted entries include a new term only if the last of them has one.
        if gone[-1].term != self._runs[-1][1]:
            term = self._runs[-1][1]
            for entry in gone:
                if entry.term != term:
                    term = entry.term
                    self._runs.append((entry.index, term))
        self._shed_index, self._shed_time_ns = gone[-1].index, gone[-1].time_ns
        return gone

    def compact_to(self, index: int) -> None:
        """Delete the entries up to ``index``, which becomes ``previous_index`` (section 5.1)."""
        if index <= self._previous_index:
            return
        inside = index - self._shed_index
        if inside > 0:
            self._leave(inside, self._bytes - sum([len(entry.data) for entry in self._entries[:inside]]))
        runs = self._runs
        self._runs = [(index, self._shed_term(index)), *[run for run in runs if run[0] > index]]
        self._previous_index = index

    def reset(self, index: int, term: int, time_ns: int) -> None:
        """Delete all entries and continue after ``index``, which a snapshot covers."""
        self._entries.clear()
        self._bytes = 0
        self._runs = [(index, term)]
        self._previous_index = self._shed_index = index
        self._shed_time_ns = time_ns

    def is_up_to_date(self, last_log_index: int, last_log_term: int) -> bool:
        """Whether a candidate's log is at least as up to date as this one (thesis section 3.6.1)."""
        return (last_log_term, last_log_index) >= (self.last_term, self.last_index)

    def last_index_with_term_at_most(self, index: int, term: int) -> int:
        """The largest index ``<= index`` whose term is ``<= term`` (term-aware back-up, section 3.5.3).

        Two logs can only agree at an index where neither has the larger term, so everything above
        may be skipped without asking.
        """
        low, high = self._previous_index, min(index, self.last_index)
        while low < high:  # Binary search, since terms never decrease along a log.
            middle = (low + high + 1) // 2
            if self.term_at(middle) > term:
                high = middle - 1
            else:
                low = middle
        return high
