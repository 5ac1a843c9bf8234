"""Tracks a log's state, as recorded in seals and segment headers, and which segments it needs.

The writer and recovery share this class, so that they agree.

A segment's header holds the log's state when the segment was created. Recovery can start at a segment if

* all earlier entries are compacted, and
* no later record truncates entries from before it, which recovery would not have.

Only uncommitted entries are truncated, and only committed ones compacted. So a segment whose start was crossed by a
truncation is not a valid starting point, but the next one is.
"""

from typing import NamedTuple

from ...raft.core.entry import Entry, HardState
from ...raft.core.events import Persist


class LogState(NamedTuple):
    """The state of the log at one point, as stored in a segment's header."""

    hard_state: HardState
    last_index: int
    last_term: int
    """The term of the entry or snapshot at ``last_index``."""
    commit_index: int


EMPTY = LogState(HardState(0, ""), 0, 0, 0)


class Start(NamedTuple):
    """A segment from which the log can be read."""

    number: int
    last_index: int
    """The log's last index when the segment was started."""


class LogStateTracker:
    """The state of a log after its latest write. The caller validates writes."""

    __slots__ = (
        "_starts",
        "_terms",
        "commit_index",
        "compact_to",
        "freed",
        "hard_state",
        "last_index",
        "number",
        "previous_index",
        "previous_term",
    )

    def __init__(self, state: LogState, number: int) -> None:
        self.hard_state = state.hard_state
        self.commit_index = state.commit_index
        self.last_index = state.last_index
        self.previous_index = state.last_index
        """The index before the first entry; 0 for a complete log."""
        self.previous_term = state.last_term
        self.compact_to = 0
        """Entries up to this index are no longer needed."""
        self.freed = False
        """Set by a compaction or reset. The writer clears it when it trims segments."""
        self.number = number
        """The number of the active segment."""
        # (first index, term) of each run of entries with the same term. It gives the last term after a truncation
        # without reading entries.
        self._terms: list[tuple[int, int]] = []
        self._starts = [Start(number, state.last_index)]

    @property
    def last_term(self) -> int:
        return self._terms[-1][1] if self._terms else self.previous_term

    @property
    def state(self) -> LogState:
        return LogState(self.hard_state, self.last_index, self.last_term, self.commit_index)

    def first_needed(self) -> int:
        """The number of the oldest segment that recovery needs; 0 if unknown."""
        return max((start.number for start in self._starts if start.last_index <= self.compact_to), default=0)

    def start_after(self, index: int) -> Start | None:
        """The first segment that begins after ``index`` and at which recovery can start."""
        return next((start for start in self._starts if start.last_index >= index), None)

    def holds_freed(self) -> bool:
        """Whether the segment in use holds entries that are no longer needed."""
        return (
            not self._starts or self._starts[-1].number < self.number or self._starts[-1].last_index < self.compact_to
        )

    # -- updates ------------------------------------------------------------------------------------

    def take(self, write: Persist) -> None:
        """Apply one write, in the order truncation, reset, hard state, entries."""
        _, hard_state, truncate_from, entries, commit_index, reset, compact_to = write
        if truncate_from:
            self.truncate(truncate_from)
        if reset is not None:
            self.reset(reset.last_index, reset.last_term)
        if hard_state is not None:
            self.hard_state = hard_state
        if entries:
            self.append(entries)
        if commit_index > self.commit_index:
            self.commit_index = commit_index
        if compact_to:
            self.compact(compact_to)

    def truncate(self, truncate_from: int) -> None:
        self.last_index = truncate_from - 1
        while self._terms and self._terms[-1][0] >= truncate_from:
            self._terms.pop()
        while self._starts and self._starts[-1].last_index > self.last_index:
            self._starts.pop()

    def reset(self, last_index: int, last_term: int) -> None:
        """Delete all entries and continue after this committed index."""
        self.previous_index, self.previous_term = last_index, last_term
        self.last_index = last_index
        self.commit_index = max(self.commit_index, last_index)
        self._terms.clear()
        # ``_starts`` lists the segments at which recovery can begin to read. A reset deletes all earlier entries, so
        # keep only the active segment, if it is listed. Its last index is set to 0, so that no later truncation removes
        # it from the list.
        here = self._starts[-1:]
        self._starts = [Start(self.number, 0)] if here and here[0].number == self.number else []
        self.compact(last_index)

    def append(self, entries: list[Entry]) -> None:
        """Record one or more entries that follow ``last_index``."""
        term = self.last_term
        if entries[-1].term != term:
            for entry in entries:
                if entry.term != term:
                    term = entry.term
                    self._terms.append((entry.index, term))
        self.last_index = entries[-1].index

    def compact(self, compact_to: int) -> None:
        self.compact_to = max(self.compact_to, compact_to)
        self.freed = True

    def begin_segment(self, number: int, *, can_start: bool = True) -> None:
        """Start a new segment. ``can_start`` is true if its header holds the log's state."""
        self.number = number
        if can_start:
            self._starts.append(Start(number, self.last_index))
