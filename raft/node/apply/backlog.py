"""Feeds committed entries to the state machines, from memory or from disk.

A restart may find millions of entries to replay. They are applied in pieces, so that the node keeps answering
heartbeats. Anything that waits for an index must therefore wait until it is applied, not just committed.
"""

from collections.abc import Callable

from ...core.entry import Entry, Snapshot
from ...core.events import SnapshotNotTaken
from ..budget import Budget
from ..handle import LoopHandle
from ..log_reader import LogReader
from .staging import StagingMachine

PIECE_ENTRIES = 1000
"""The most entries that are applied in one go. Fewer are applied if the time budget runs out."""

CHUNK_ENTRIES = 16_384
"""One disk read returns at most this many entries, and at most ``CHUNK_BYTES``."""
CHUNK_BYTES = 4 << 20


class ApplyBacklog:
    """Executes the core's ``apply_to`` and ``take_snapshot``, strictly in order."""

    def __init__(
        self,
        loop: LoopHandle,
        reader: Callable[[], LogReader],
        *,
        applied: Callable[[list[Entry], Budget], None],
        take: Callable[[Snapshot, bool], None],
    ) -> None:
        """``applied(entries, budget)`` applies as many entries as the time budget allows, at least one, and notifies
        the observers. ``take(label, whole)`` takes a snapshot of the current state."""
        self._reader = reader
        self._raft = loop.raft
        self._applier = loop.applier
        self._loop = loop
        self._applied = applied
        self._take = take
        self._apply_to = 0
        self._due: Snapshot | None = None
        """A requested snapshot. Applying pauses at its last index until the snapshot has been taken."""
        self._due_whole = False
        self._staging = loop.applier.staging
        self._awaiting_rest: list[Callable[[], None]] = []
        self._ready: list[Entry] = []
        """Entries that were read from disk and are not yet applied."""
        self._reading_from = 0
        """The first index of the read in progress, or 0."""
        self._last: Entry | None = None
        """The entry that was applied last. The log may no longer have it in memory."""
        self._scheduled = False
        self._budget = Budget(loop, self._continue)

    def up_to(self, index: int) -> None:
        """Apply the entries up to ``index``, which are committed and durable, now or in later turns."""
        if index > self._apply_to:
            self._apply_to = index
            if not self._scheduled:
                self._advance()

    def snapshot(self, label: Snapshot, whole: bool) -> None:
        """Take a snapshot when the applied index is exactly ``label.last_index``."""
        applied = self._applier.last_applied
        if not applied <= label.last_index <= max(self._apply_to, applied):
            raise AssertionError(f"snapshot of {label.last_index} requested, but {applied} is applied")
        self._due, self._due_whole = label, whole
        self._take_due()

    def when_at_rest(self, callback: Callable[[], None]) -> None:
        """Call back once all machines are at the applied index, so that their state can be captured."""
        self._awaiting_rest.append(callback)
        self._take_due()

    def resume(self) -> None:
        """Go on after the application's machine has finished its work."""
        self._take_due()
        self._continue()

    @property
    def is_too_long(self) -> bool:
        """Whether new proposals would wait for over an election timeout, or for ever, behind the committed ones."""
        if self._applier.stalled or self._staging is None:
            return bool(self._applier.stalled)
        waiting = self._apply_to - self._applier.last_applied
        return waiting * self._staging.entry_ns > self._raft.options.election_timeout

    def restored(self) -> None:
        """Note that a received snapshot has replaced the state."""
        if self._due is not None and self._due.last_index < self._applier.last_applied:
            self._due = None
            self._loop.feed(SnapshotNotTaken(self._loop.now()))

    # -- applying ----------------------------------------------------------------------------------

    def _advance(self) -> None:
        if self._budget.spent:
            return
        before, staging = self._progress(), self._staging
        with self._budget:
            if staging is None:
                entries = self._next(before[0] + 1, self._limit())
            elif not (entries := staging.cleared()):
                self._stage(staging)
                entries = staging.cleared()
            if entries:
                self._applied(entries, self._budget)
                self._last = entries[self._applier.last_applied - entries[0].index]
        self._take_due()
        has_more = self._progress() != before and self._has_work()
        if has_more and not self._loop.stopped and not self._budget.spent:
            self._scheduled = True
            self._loop.soon(self._advance_later)

    def _has_work(self) -> bool:
        """Whether entries wait to be applied or staged. A machine that is being rebuilt stages old entries again."""
        applied, staging = self._applier.last_applied, self._staging
        return (applied if staging is None else min(applied, staging.staged_index)) < self._limit()

    def _progress(self) -> tuple[int, int]:
        return self._applier.last_applied, self._staging.staged_index if self._staging else 0

    def _stage(self, staging: StagingMachine) -> None:
        """A batch ends at a point. If it ends at once, the next follows, so that callers get their answers together."""
        while not (staging.busy or (self._awaiting_rest and staging.staged_index > self._applier.last_applied)):
            first, last = staging.staged_index + 1, self._limit()
            if first > last or not (entries := self._next(first, min(last, staging.limit()))):
                return
            to_point = -first % self._applier.point_entries + 1
            staging.stage(entries[:to_point], ends_at_point=len(entries) >= to_point)
            if len(entries) <= to_point or not self._budget.has_time():
                return

    def _continue(self) -> None:
        if not self._scheduled and self._has_work():
            self._advance_later()

    def _advance_later(self) -> None:
        self._scheduled = False
        if not self._loop.stopped:
            self._advance()
            self._loop.wake()

    def _limit(self) -> int:
        return self._apply_to if self._due is None else min(self._apply_to, self._due.last_index)

    def _take_due(self) -> None:
        due, staging = self._due, self._staging
        if due is None and not self._awaiting_rest:
            return
        if staging is not None and (staging.busy or staging.staged_index != self._applier.last_applied):
            return
        if self._applier.unavailable:
            return  # The entry that could not be applied may have changed a part of the state.
        while self._awaiting_rest:
            self._awaiting_rest.pop(0)()
        if due is None:
            return
        if due.last_index == self._applier.last_applied:
            self._due = None
            self._take(due, self._due_whole)
        elif self._copy_is_blocked():
            self._due = None
            self._take(self._applied_label(), True)

    def _copy_is_blocked(self) -> bool:
        """Whether the due snapshot would deadlock.

        The snapshot waits for the next entry, that entry waits for a verdict, and the verdict cannot commit until a
        follower has the snapshot. The caller then takes the snapshot before that entry.
        """
        raft, staging = self._raft, self._staging
        if staging is None or not raft.commit_needs_copy:
            return False
        return raft.snapshot_only_index <= self._applier.last_applied and staging.limit() <= staging.staged_index

    def _applied_label(self) -> Snapshot:
        raft, last = self._raft, self._last
        if last is None or last.index != self._applier.last_applied:
            assert raft.snapshot is not None
            return raft.snapshot._replace(size_bytes=0, checksum=0)
        configuration_index, configuration = raft.configuration_at(last.index)
        return Snapshot(last.index, last.term, last.time_ns, configuration, configuration_index)

    # -- reading -----------------------------------------------------------------------------------

    def _next(self, first: int, last: int) -> list[Entry]:
        """Entries from ``first`` to at most ``last``, or an empty list while they are being read from disk."""
        log, ready, last = self._raft.log, self._ready, min(last, first + PIECE_ENTRIES - 1)
        if ready:
            del ready[: first - ready[0].index if first >= ready[0].index else len(ready)]
        if first > last:
            return []
        if not ready and first >= log.window_start:
            return log.slice(first, last)
        self._read(ready[-1].index + 1 if ready else first)
        return ready[: last - first + 1]

    def _read(self, first: int) -> None:
        """Prefetch entries from ``first`` on, if they are only on disk."""
        last = min(self._apply_to, self._raft.log.window_start - 1, first + CHUNK_ENTRIES - 1)
        if self._reading_from or len(self._ready) > CHUNK_ENTRIES // 2 or first > last:
            return
        if sum([len(entry.data) for entry in self._ready]) > CHUNK_BYTES:
            return
        self._reading_from = first
        self._reader().read(first, last, CHUNK_BYTES, self._was_read)

    def _was_read(self, entries: list[Entry] | None) -> None:
        first, self._reading_from = self._reading_from, 0
        if self._loop.stopped:
            return
        if not entries and first == self._applier.last_applied + 1:
            raise AssertionError(f"entry {first} is compacted, but the applied index is {self._applier.last_applied}")
        if entries and (not self._ready or first == self._ready[-1].index + 1):
            self._ready += entries  # If a snapshot has replaced the state during the read, ``_next`` drops them.
        if not self._scheduled:
            self._advance_later()
