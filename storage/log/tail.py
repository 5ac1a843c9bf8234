"""The write end of the log: appends records, starts new segments and trims old ones."""

from collections.abc import Callable

from ...base.errors import StorageFull
from ...raft.ports import Erasure
from ..directory.disk_space import DiskSpace
from ..disk import Disk
from .chain import Manifest, roll, trim
from .entry_reader import EntryIndex
from .records import RecordType
from .segments import ActiveSegment
from .spare import Spare
from .state import LogStateTracker

ROLL_FRACTION = 8
"""A segment with compacted entries is ended early, once it reaches 1/``ROLL_FRACTION`` of its full size. Only whole
segments are deleted, so a log that fits in one segment could otherwise never be trimmed."""
PREALLOCATE_BELOW_BYTES = 128 << 10
"""For larger records, writing zeros first costs more than the metadata update that it saves each sync."""


class LogTail:
    """Used only by the writer. After any method raises StorageError, no further record may be written."""

    def __init__(
        self,
        disk: Disk,
        segment: ActiveSegment,
        tracker: LogStateTracker,
        index: EntryIndex,
        first_segment: int,
        *,
        segment_bytes: int,
        entropy: Callable[[int], bytes],
        spare: Spare,
        space: DiskSpace,
    ) -> None:
        self.segment = segment
        self.first_segment = first_segment
        self.space = space
        self._disk = disk
        self._tracker = tracker
        self._index = index
        self._segment_bytes = segment_bytes
        self._entropy = entropy
        self._spare = spare
        self._mean_bytes = 0
        """A moving average of the record size."""
        self._uncounted_bytes = 0
        """Bytes appended since they were last reported to ``space``."""
        self.erase_through = 0
        """No file should hold the entries up to this index. Set by any thread."""
        self.erasure = (0, Erasure(done=True))
        """The last ``erase_through`` that the writer handled, and the result. Read by any thread."""

    def append(self, kind: RecordType, *body: bytes) -> int:
        """Write and sync one record, and return its offset. On a full disk, free some space and retry."""
        segment = self.segment
        offset = segment.end
        while True:
            try:
                segment.append(kind, *body)
                self._uncounted_bytes += segment.end - offset
                return offset
            except StorageFull:
                # A write that hit a full disk was undone and can be retried. A failed sync may have lost data, so it
                # cannot.
                if not (segment.refused and self.space.free_some()):
                    raise

    def housekeep(self) -> None:
        """Trim, roll and preallocate. This runs after a write is acknowledged, so it does not delay that write.

        Compacted segments may be deleted here, because the write that recorded the compaction is durable.
        """
        tracker = self._tracker
        freed, tracker.freed = tracker.freed, False
        if freed:
            # Trim before rolling too, since the new segment may need the freed space.
            self._trim()
        if self.segment.end >= self._segment_bytes or (
            freed and tracker.holds_freed() and self.segment.end >= self._segment_bytes // ROLL_FRACTION
        ):
            self.roll()
            if freed:
                self._trim()
        if self.erasure != (index := self.erase_through, Erasure(done=True)):
            self.erasure = (index, self._erase(index))
        written, self._uncounted_bytes = self._uncounted_bytes, 0
        self._mean_bytes += (written - self._mean_bytes) // 32
        preallocate = self._mean_bytes < PREALLOCATE_BELOW_BYTES
        if preallocate:
            self.segment.write_ahead(self._segment_bytes)
        self.space.wrote(written)
        if preallocate:
            self._spare.prepare(self.segment.end)

    def _erase(self, index: int) -> Erasure:
        """Remove entries up to ``index`` from disk. Rolls first if the active segment holds any of them."""
        if self._tracker.last_index < index:
            return Erasure(done=False)  # The write that resets the log to a received snapshot is still to come.
        if self._tracker.start_after(index) is None:
            self.roll()
            self._trim()
        start = self._tracker.start_after(index)
        assert start is not None
        if start.number > self.first_segment:
            return Erasure(done=False, compact_to=start.last_index)
        self.segment.erase_old_records()
        if self._spare.recycled:
            self._spare.give_up()
        return Erasure(done=True)

    def roll(self) -> None:
        self.segment = segment = roll(
            self._disk, self.segment, self._spare, self._entropy, self._tracker.state, self.first_segment, self.space
        )
        self._tracker.begin_segment(segment.header.number)
        self._index.begin_segment(segment.header.number, segment.header.seed)

    def _trim(self) -> None:
        first = self._tracker.first_needed()
        if first <= self.first_segment:
            return
        header, directory = self.segment.header, self.segment.path.parent
        # Update the index first, so that a concurrent reader reports a deleted or recycled segment as compacted, not
        # corrupt.
        self._index.drop_before(first)
        trim(self._disk, directory, header.instance, Manifest(first, header.number), self._spare, self.space)
        self.first_segment = first

    def close(self) -> None:
        self.segment.close()
        self._spare.give_up()
