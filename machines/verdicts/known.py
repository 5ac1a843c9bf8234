"""The cluster's outcomes for the entries that this node's machine has yet to pass.

They come from the leader's announcements and from the log's records. A machine can hang while the log goes on, so only
a bounded number is kept in memory. The later records are read from the log again once the machine comes near them.
"""

from collections import deque
from collections.abc import Callable
from functools import partial

from ...raft.core.entry import Entry
from ...raft.node.apply.backlog import CHUNK_BYTES
from ...raft.node.apply.verdicts import Scan, Settled, Verdict
from ...raft.node.loop import RaftLoop
from ..applying.marks import ENQUEUES, unpack
from .lookahead import Lookahead, verdicts_in
from .messages import Outcomes

KEPT_MAX = 256
"""How many announcements and records are kept. It is fewer if the log keeps fewer entries in memory."""
READ_FACTOR = 8
"""One read of the log takes this many entries for each record that can be kept."""


class KnownOutcomes:
    """Ranges of outcomes, in log order and without gaps. The object is true while it holds any."""

    def __init__(self, loop: RaftLoop, lookahead: Lookahead, has_learned: Callable[[], None]) -> None:
        """``has_learned`` is called after records were read from the log again."""
        self._loop, self._lookahead, self._has_learned = loop, lookahead, has_learned
        self._kept_max = min(loop.raft.options.window_entries or KEPT_MAX, KEPT_MAX)
        self._kept: deque[Outcomes | Settled] = deque()
        """The log's records stay packed until they are needed."""
        self._early: deque[Outcomes] = deque(maxlen=KEPT_MAX)
        """Announcements that cannot be used yet, because an earlier one is missing. The log's record fills the gap."""
        self._hints = [unpacked(each) for each in lookahead.hints]
        self.through = lookahead.record.settled
        """The last entry whose outcome has been taken in."""
        self._unread_from = 0
        """The log index of the first record for which there was no room, or 0.

        It is above ``through``, so every scan among the entries that may be staged has been read.
        """
        self._is_reading = False

    # -- taking in ----------------------------------------------------------------------------------

    def announced(self, outcomes: Outcomes) -> None:
        if not self._unread_from and len(self._kept) < self._kept_max:
            self._early.append(outcomes)
            self._join_early()

    def read(self, index: int, verdict: Verdict) -> None:
        """The lookahead has read this verdict, which is at ``index`` in the log."""
        if self._unread_from:
            return
        if isinstance(verdict, Scan):
            self._lookahead.scans[index] = verdict
        elif isinstance(verdict, Settled):
            if verdict.through > self.through and len(self._kept) >= self._kept_max:
                self._unread_from = index
                self._early.clear()
            else:
                self._keep(verdict)
                self._join_early()

    def _keep(self, outcomes: Outcomes | Settled) -> None:
        if outcomes.through > self.through:
            self._kept.append(outcomes)
            self.through = outcomes.through

    def _join_early(self) -> None:
        early = self._early
        while early and early[0].after <= max(self.through, self._loop.applier.last_applied):
            self._keep(early.popleft())

    def drop_early(self) -> None:
        self._early.clear()

    def continue_from_lookahead(self) -> None:
        """Go on from the lookahead, after a snapshot has replaced all of the log that it had read."""
        self.through, self._unread_from = max(self.through, self._lookahead.record.settled), 0

    # -- using --------------------------------------------------------------------------------------

    def __bool__(self) -> bool:
        return bool(self._kept)

    def first(self) -> Outcomes:
        return self._at(0)

    def drop_first(self) -> None:
        self._kept.popleft()
        self._refill()

    def _at(self, place: int) -> Outcomes:
        if isinstance(each := self._kept[place], Settled):
            each = self._kept[place] = unpacked(each)
        return each

    def silence_up_to(self, index: int) -> Callable[[int], bool]:
        """A function for any thread, which tells whether the cluster has settled that an entry enqueues nothing."""
        known = []
        for place in range(len(self._kept)):
            known.append(self._at(place))
            if known[-1].through >= index:
                break
        return partial(_is_silent, (*known, *self._hints))

    # -- reading the log again ----------------------------------------------------------------------

    def limit(self, index: int) -> int:
        """Lower ``index``, so that no entry is staged before its record is read again."""
        return min(index, self.through) if self._unread_from else index

    def _refill(self) -> None:
        if self._unread_from and len(self._kept) <= self._kept_max // 2 and not self._is_reading:
            self._is_reading = True
            self._loop.soon(self._read_again)

    def _read_again(self) -> None:
        loop, log = self._loop, self._loop.raft.log
        # A record is about earlier entries, so those in the applied part of the log need not be read again.
        first = max(self._unread_from, loop.applier.last_applied + 1)
        last = min(self._lookahead.read_index, first + READ_FACTOR * self._kept_max - 1)
        if first >= log.window_start:
            self._was_read(log.slice(first, last))
        else:
            assert loop.entries is not None
            loop.entries.read(first, min(last, log.window_start - 1), CHUNK_BYTES, self._was_read)

    def _was_read(self, entries: list[Entry] | None) -> None:
        self._is_reading = False
        if self._loop.stopped or not self._unread_from:
            return
        first = max(self._unread_from, self._loop.applier.last_applied + 1)
        # If a snapshot was installed during the read, some or all of these entries are obsolete.
        entries = [each for each in entries if each.index >= first] if entries and entries[0].index <= first else []
        self._unread_from = 0
        for entry, verdict in verdicts_in(entries):
            self.read(entry.index, verdict)
            if self._unread_from:
                break
        if not self._unread_from and first + len(entries) <= self._lookahead.read_index:
            self._unread_from = first + len(entries)
        self._has_learned()
        self._refill()


def unpacked(record: Settled) -> Outcomes:
    marks = unpack(record.after, record.marks)
    return Outcomes(0, record.after, record.through, marks, record.build, record.firm, 0)


def _is_silent(known: tuple[Outcomes, ...], index: int) -> bool:
    return any(each.known_after < index <= each.through and not each.marks.get(index, 0) & ENQUEUES for each in known)
