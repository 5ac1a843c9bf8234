"""The checker's model of a node's log. It is built only from the node's writes, so it is independent of the Raft core's
own view of the log.
"""

from copy import copy

from ...raft.core.configuration import Configuration, decode_configuration
from ...raft.core.entry import Entry, EntryKind, HardState, Snapshot
from ...raft.core.events import Persist

NOTHING_SAVED = HardState(0, "")


class LogImage:
    """Entries, hard state, configurations and the newest durable snapshot."""

    def __init__(
        self,
        configuration: Configuration,
        hard_state: HardState = NOTHING_SAVED,
        entries: list[Entry] | None = None,
        previous_index: int = 0,
        previous_term: int = 0,
        snapshot: Snapshot | None = None,
        commit_index: int = 0,
    ) -> None:
        """``configuration`` is the cluster's initial configuration."""
        self.hard_state = hard_state
        self.entries: list[Entry] = list(entries or ())
        self.previous_index = previous_index
        self.previous_term = previous_term
        self.snapshot = snapshot
        self.commit_index = commit_index
        """The highest commit index that any write recorded."""
        base = (0, configuration) if snapshot is None else (snapshot.configuration_index, snapshot.configuration)
        self.configurations = [base]
        """(index, configuration) pairs in log order. The first is the configuration in force before the first entry."""
        self._note(self.entries)

    def copy(self) -> LogImage:
        made = copy(self)
        made.entries = self.entries.copy()
        made.configurations = self.configurations.copy()
        return made

    @property
    def last_index(self) -> int:
        return self.previous_index + len(self.entries)

    @property
    def last_term(self) -> int:
        return self.entries[-1].term if self.entries else self.previous_term

    def term_at(self, index: int) -> int:
        """The term of the entry at ``index``, or -1 if there is none."""
        place = index - self.previous_index - 1
        if 0 <= place < len(self.entries):
            return self.entries[place].term
        if place == -1:
            return self.previous_term
        return 0 if index == 0 else -1

    def slice(self, first: int, last: int) -> list[Entry]:
        """The entries in this log with ``first <= index <= last``."""
        return self.entries[max(first - self.previous_index - 1, 0) : max(last - self.previous_index, 0)]

    def holds(self, index: int, term: int) -> bool:
        """Whether the entry with this index and term would survive a crash, in the log or in a snapshot."""
        if self.term_at(index) == term:
            return True
        return self.snapshot is not None and index <= self.snapshot.last_index

    # -- what changes it ----------------------------------------------------------------------------

    def take(self, write: Persist) -> None:
        """Apply a write in the store's order: truncation, reset, term and vote, entries, compaction."""
        if write.truncate_from:
            self._truncate(write.truncate_from)
        if write.reset is not None:
            self._reset(write.reset)
        if write.hard_state is not None:
            self.hard_state = write.hard_state
        if write.entries:
            self.entries += write.entries
            self._note(write.entries)
        self.commit_index = max(self.commit_index, write.commit_index)
        if write.compact_to > self.previous_index:
            self._compact(write.compact_to)

    def _note(self, entries: list[Entry]) -> None:
        for entry in entries:
            if entry.kind == EntryKind.CONFIGURATION and entry.index > self.configurations[-1][0]:
                self.configurations.append((entry.index, decode_configuration(entry.data)))

    def _truncate(self, index: int) -> None:
        del self.entries[max(index - self.previous_index - 1, 0) :]
        while len(self.configurations) > 1 and self.configurations[-1][0] >= index:
            self.configurations.pop()

    def _reset(self, snapshot: Snapshot) -> None:
        self.entries.clear()
        self.previous_index, self.previous_term = snapshot.last_index, snapshot.last_term
        self.snapshot = snapshot
        self.commit_index = max(self.commit_index, snapshot.last_index)
        self.configurations = [(snapshot.configuration_index, snapshot.configuration)]

    def _compact(self, index: int) -> None:
        term = self.term_at(index)
        del self.entries[: index - self.previous_index]
        self.previous_index, self.previous_term = index, term
        while len(self.configurations) > 1 and self.configurations[1][0] <= index:
            self.configurations.pop(0)
