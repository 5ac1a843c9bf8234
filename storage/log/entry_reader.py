"""Reads entries back from the segment files while the writer keeps appending.

A sparse index maps log indexes to file positions. Each index point covers the entries from its own first index up to
the next point's. Reading on from a point, the first copy found of each of those entries is the current one. To keep
this true, every truncation adds a point: the deleted entries are still in the file, before their replacements. Records
never move, so a point stays valid until its segment is deleted.

Callers may request only durable, committed entries, which only compaction can remove.
"""

import threading
from bisect import bisect_right
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

import msgpack

from ...base.errors import NotFound, StorageCorrupt
from ...raft.core.entry import Entry
from ...raft.core.events import Persist
from ..disk import Disk
from ..failures import corrupt, disk_failure
from .records import HEADER_BYTES, SECTOR_BYTES, Record, RecordType, UnknownRecord, header_at, record_at
from .segments import segment_name

STRIDE_BYTES = 64 << 10
"""The usual distance between index points, and so about the most that a read scans before its first entry."""

READ_BYTES = 256 << 10
"""The size of one read from a segment file."""


class IndexPoint(NamedTuple):
    first: int
    """The first log index that this point covers."""
    segment: int
    offset: int
    """The byte offset of the record in the segment."""
    skip: int
    """How many writes at the start of the record to skip."""


class IndexRange(NamedTuple):
    """An index point, the last log index that it covers (0: unbounded), and its segment's checksum seed."""

    point: IndexPoint
    last: int
    seed: int


class EntryIndex:
    """Maps log indexes to records. Updated by the writer or by recovery; any thread may read it."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._points: list[IndexPoint] = []
        self._seeds: dict[int, int] = {}

    def __len__(self) -> int:
        return len(self._points)

    # -- updates ------------------------------------------------------------------------------------

    def begin_segment(self, number: int, seed: int) -> None:
        with self._lock:
            self._seeds[number] = seed

    def written(self, segment: int, offset: int, writes: Sequence[Persist]) -> None:
        """Index a record with these writes that is now durable at ``offset`` of ``segment``."""
        with self._lock:
            for skip, (_, _, truncate_from, entries, _, reset, _) in enumerate(writes):
                if truncate_from or reset is not None or entries:
                    first = entries[0].index if entries else 0
                    reset_to = 0 if reset is None else reset.last_index
                    self.note(IndexPoint(first, segment, offset, skip), truncate_from, reset_to)

    def note(self, point: IndexPoint, truncate_from: int, reset_to: int) -> None:
        """Index one write.

        ``truncate_from``, ``reset_to`` and ``point.first`` are 0 if the write does not truncate, reset or append.
        """
        points = self._points
        if reset_to:
            points.clear()
        elif truncate_from:
            while points and points[-1].first >= truncate_from:
                points.pop()
        if truncate_from or reset_to:
            points.append(point._replace(first=reset_to + 1 if reset_to else truncate_from))
        elif point.first:
            last = points[-1] if points else None
            if last is None or last.segment != point.segment or point.offset - last.offset >= STRIDE_BYTES:
                points.append(point)

    def drop_before(self, segment: int) -> None:
        """Forget the segments before ``segment``, which are about to be deleted."""
        with self._lock:
            self._points = [point for point in self._points if point.segment >= segment]
            self._seeds = {number: seed for number, seed in self._seeds.items() if number >= segment}

    # -- lookups ------------------------------------------------------------------------------------

    def find(self, index: int) -> IndexRange | None:
        """The range that contains ``index``; None if the entry has been compacted."""
        with self._lock:
            points = self._points
            place = bisect_right(points, index, key=lambda point: point.first)
            if place == 0:
                return None
            point = points[place - 1]
            last = points[place].first - 1 if place < len(points) else 0
            return IndexRange(point, last, self._seeds[point.segment])

    def keeps(self, segment: int) -> bool:
        with self._lock:
            return segment in self._seeds


class EntryReader:
    """Reads entries from disk. Thread-safe, because each read has its own descriptors and buffers."""

    def __init__(self, disk: Disk, directory: Path, index: EntryIndex) -> None:
        self._disk = disk
        self._directory = directory
        self._index = index

    def read(self, start: int, end: int, bytes_max: int) -> list[Entry]:
        """Read entries from ``start`` to at most ``end``, up to ``bytes_max`` of payload but at least one entry.

        The entries must be durable and committed. Raises NotFound if ``start`` is compacted or about to be,
        StorageCorrupt if the files no longer hold what was written, or StorageError.
        """
        found: list[Entry] = []
        size = 0
        pages = _Pages(self._disk, self._directory)
        while start <= end:
            span = self._index.find(start)
            if span is None:  # Compacted, possibly during this read.
                raise NotFound(f"entry {start} is compacted")
            last = min(end, span.last or end)
            try:
                for entry in self._entries(pages, span, start, last):
                    size += len(entry.data)
                    if size > bytes_max and found:
                        return found
                    found.append(entry)
            except (FileNotFoundError, StorageCorrupt) as error:
                if not self._index.keeps(span.point.segment):
                    raise NotFound(f"entry {start} was compacted while it was read") from error
                if isinstance(error, StorageCorrupt):
                    raise
                raise corrupt(pages.path(span.point.segment), 0, start, "the segment is missing") from error
            except OSError as error:
                raise disk_failure(error, "reading", pages.path(span.point.segment)) from error
            start = last + 1
        return found

    def _entries(self, pages: _Pages, span: IndexRange, start: int, last: int) -> Iterator[Entry]:
        """Yield the entries ``start`` to ``last``, which must all be within ``span``."""
        point = span.point
        path = pages.path(point.segment)
        offset, skip = point.offset, point.skip
        index = start
        while True:
            record = pages.record(point.segment, offset, span.seed, index)
            if record.type == RecordType.WRITES:
                for row in _rows(path, record, skip, index):
                    if row[0] < index:
                        continue
                    if row[0] != index:
                        raise corrupt(path, offset, index, f"entry {row[0]} is there")
                    yield Entry(*row)
                    if index == last:
                        return
                    index += 1
            offset, skip = record.end, 0


def _rows(path: Path, record: Record, skip: int, index: int) -> Iterator[tuple[int, int, int, int, bytes]]:
    try:
        writes = msgpack.unpackb(record.body, use_list=False, strict_map_key=True, max_map_len=0, max_ext_len=0)
        for _, _, _, rows, *_ in writes[skip:]:
            yield from rows
    except (ValueError, TypeError, msgpack.UnpackException) as error:
        raise corrupt(path, record.offset, index, f"a malformed record ({error})") from error


class _Pages:
    """The read buffer of one :meth:`EntryReader.read` call."""

    def __init__(self, disk: Disk, directory: Path) -> None:
        self._disk = disk
        self._directory = directory
        self._segment = 0
        self._base = 0
        self._data = b""

    def path(self, segment: int) -> Path:
        return self._directory / segment_name(segment)

    def record(self, segment: int, offset: int, seed: int, index: int) -> Record:
        """The record at ``offset``. Raises StorageCorrupt if there is none, and OSError."""
        self._fetch(segment, offset, HEADER_BYTES)
        header = header_at(self._data, seed, offset, self._base)
        if header is not None:
            self._fetch(segment, offset, HEADER_BYTES + header.length + SECTOR_BYTES)
        try:
            record = record_at(self._data, seed, offset, self._base)
        except UnknownRecord as error:
            raise corrupt(self.path(segment), offset, index, str(error)) from error
        if record is None:
            raise corrupt(self.path(segment), offset, index, "the record is no longer intact")
        return record

    def _fetch(self, segment: int, offset: int, length: int) -> None:
        """Buffer ``length`` bytes from ``offset``, or up to the end of the file."""
        held = segment == self._segment and self._base <= offset
        if not held or offset + length > self._base + len(self._data):
            self._data = self._disk.read_at(self.path(segment), offset, max(length, READ_BYTES))
            self._segment, self._base = segment, offset
