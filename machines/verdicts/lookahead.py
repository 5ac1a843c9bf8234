"""Reads the verdicts in a node's log ahead of applying, because a verdict follows the entry that it is about."""

from bisect import bisect_left
from collections.abc import Iterable, Iterator

from ...raft.core.entry import Entry, EntryKind
from ...raft.core.step import NEVER, Raft
from ...raft.node.apply.cluster import decode_change
from ...raft.node.apply.verdicts import Abandoned, Admitted, MachineRecord, Scan, Settled, Verdict, record_after

_CLUSTER = int(EntryKind.CLUSTER)


class Lookahead:
    """Every node has a lookahead, which keeps reading while the node's machine is stalled."""

    def __init__(self, raft: Raft, record: MachineRecord) -> None:
        """``record`` is that of the node's snapshot."""
        self._raft = raft
        self.abandoned: dict[int, Abandoned] = {}
        """The records of abandonment, by the index of the abandoned entry."""
        self.last_abandonment = (0, 0)
        """The highest entry that is abandoned, and the index of that record."""
        self.abandoned_at = 0
        """The index of the latest such record, whichever entry it is about."""
        self.scans: dict[int, Scan] = {}
        """The scans, by index. ``KnownOutcomes`` adds them, and limits their number while the machine hangs."""
        self.continue_from(raft.apply_reported, record)
        self._safe = self._safe_later = self._needed = 0
        """``_safe`` is the last answer of ``safe_index``. It rises to ``_safe_later`` once ``_needed`` is read."""
        unconfirmed = self.unconfirmed()
        self.hints = [each for _, each in unconfirmed if isinstance(each, Settled)]
        """The last records before this node stopped. They say what entries have enqueued, even if they never commit."""
        self._doubts = [(each.index, entry) for entry, each in unconfirmed if isinstance(each, Abandoned)]
        """The entries whose abandonment may have been committed just before this node stopped, each with its record."""

    def unconfirmed(self) -> list[tuple[Entry, Verdict]]:
        """The verdicts in this node's log that are not known to be committed."""
        raft, log = self._raft, self._raft.log
        return list(verdicts_in(log.slice(max(raft.commit_index + 1, log.window_start), log.last_index)))

    def continue_from(self, index: int, record: MachineRecord) -> None:
        self.read_index = index
        """The committed log has been read up to here."""
        self.record = record
        """The record at ``read_index``."""
        self._programs: list[Admitted | None] = [record.admitted]
        self._changes: list[int] = []
        """The index at which each of ``_programs`` but the first was admitted."""

    def read(self, index: int, older: Iterable[Entry] = ()) -> list[tuple[int, Verdict]]:
        """Read up to the committed ``index``. ``older`` has the cluster's entries that are no longer in memory."""
        log = self._raft.log
        found: list[tuple[int, Verdict]] = []
        entries = [
            each for each in log.slice(max(self.read_index + 1, log.window_start), index) if each.kind == _CLUSTER
        ]
        for entry, verdict in verdicts_in([*older, *entries]) if older or entries else ():
            if entry.index <= self.read_index:
                continue
            self.record = record_after(self.record, verdict, entry)
            found.append((entry.index, verdict))
            if isinstance(verdict, Abandoned):
                self.abandoned[verdict.index], self.abandoned_at = verdict, entry.index
                self.last_abandonment = max(self.last_abandonment, (verdict.index, entry.index))
            elif isinstance(verdict, Admitted):
                self._programs.append(verdict)
                self._changes.append(entry.index)
        self.read_index = max(self.read_index, index)
        return found

    def program_at(self, index: int) -> tuple[Admitted | None, int]:
        """The program under which an entry is applied, and the last index to which that is known to apply."""
        at = bisect_left(self._changes, index)
        return self._programs[at], self._changes[at] if at < len(self._changes) else NEVER

    def abandoned_from(self, index: int) -> dict[int, Abandoned]:
        """The abandonments from ``index`` on. It is a copy, so it still shows later which ones a batch knew."""
        if self.last_abandonment[0] < index:
            return {}
        return {at: each for at, each in self.abandoned.items() if at >= index}

    def safe_index(self) -> int:
        """The last index that is safe to stage, because this node has read the verdicts that were committed with it.

        A member that catches up therefore does not execute a command that the cluster has long abandoned.
        """
        raft, read = self._raft, self.read_index
        if read >= raft.told_commit_index:
            self._safe = read
        elif read >= self._needed:
            self._safe, self._safe_later, self._needed = max(self._safe, self._safe_later), read, raft.told_commit_index
        safe = max(self._safe, self.record.settled)
        if self._doubts:
            self._doubts = [
                (index, entry)
                for index, entry in self._doubts
                if entry.index > read and raft.log.term_at(entry.index) == entry.term
            ]
            safe = min([safe, *(index - 1 for index, _ in self._doubts)])
        return safe

    def forget(self, index: int) -> None:
        """Drop what concerns only the entries up to ``index``. The machine's thread may be reading ``scans``."""
        for kept in (self.abandoned, self.scans):
            for each in [each for each in kept if each <= index]:
                del kept[each]
        at = bisect_left(self._changes, index)
        del self._programs[:at], self._changes[:at]


def verdicts_in(entries: list[Entry]) -> Iterator[tuple[Entry, Verdict]]:
    for entry in [entry for entry in entries if entry.kind == _CLUSTER]:
        if isinstance(change := decode_change(entry), Verdict):
            yield entry, change
