"""The streams of a ``Log``.

Each record of a stream has a *link*: its stream, its version, and the offset of the stream's previous record. The
*tip* is a stream's newest link. Every ``MILESTONE``-th version also has a row, from which a read can walk back.

An append changes a tip only in memory, because a row for each would rewrite a page each time. From time to time those
tips are *frozen*, and the next appends store them in ``streams``, in sorted slices. A start reads the tips that are not
stored yet from their links again. All nodes do this at the same entries, because scans compare the tables.
"""

from bisect import bisect_left
from collections.abc import Iterable, Iterator
from sqlite3 import Connection
from typing import NamedTuple

from . import tables
from .tables import Unreadable

MILESTONE = 32
LINKS_IN_A_ROW = 128
FREEZE_STREAMS, FREEZE_RECORDS = 1 << 17, 1 << 19
"""The tips are frozen once there are so many, or after so many records. That bounds the memory, and a start's work."""
SLICE_TIPS = 512

_OFFSET_BITS = 63
_OFFSET = (1 << _OFFSET_BITS) - 1
"""In memory, a tip is one number, with the version above the offset. A tuple would take three times the space."""
_LINKS_FROM = "SELECT * FROM links WHERE last_offset >= ? ORDER BY last_offset"


class Tip(NamedTuple):
    version: int
    offset: int


class Glimpse(NamedTuple):
    """What the memory has of a stream. A view can use it only if it has the records up to ``needs``."""

    tip: Tip
    needs: int


class Tips:
    """Only the machine's thread changes it. Its methods raise :class:`Unreadable`."""

    def __init__(self, db: Connection) -> None:
        self._db = db
        self._stored_to, frozen_to, self._stored = db.execute(
            "SELECT stored_to, frozen_to, frozen_stored FROM progress"
        ).fetchone()
        recent: dict[str, int] = {}
        frozen: dict[str, int] = {}
        for last, blob in db.execute(_LINKS_FROM, (self._stored_to + 1,)):
            names, versions, _ = tables.unpacked(blob)
            tips = [version << _OFFSET_BITS | offset for offset, version in enumerate(versions, last + 1 - len(names))]
            (frozen if last <= frozen_to else recent).update(zip(names, tips, strict=True))
        recent.pop("", None)
        frozen.pop("", None)
        self._memory = recent, frozen, frozen_to
        """It is replaced as a whole, because other threads read it. Frozen tips stay after they are stored."""
        self._unstored = sorted(frozen, reverse=True)[: len(frozen) - self._stored]
        self._known: dict[str, int] = {}
        self._names: list[str] = []
        self._versions: list[int] = []
        self._previous: list[int] = []
        self._milestones: list[tuple[str, int, int]] = []

    def glimpse(self, name: str) -> Glimpse:
        """Any thread may call this. The tip is 0 if the table has it, and may be one that is not committed yet."""
        recent, frozen, frozen_to = self._memory
        tip = recent.get(name) or frozen.get(name, 0)
        return Glimpse(Tip(tip >> _OFFSET_BITS, tip & _OFFSET), max(tip & _OFFSET, frozen_to))

    # -- one proposal -------------------------------------------------------------------------------

    def begin(self, names: Iterable[str]) -> None:
        """Fetch the tips of the streams that a proposal names."""
        recent, frozen, _ = self._memory
        known = self._known = {name: recent.get(name) or frozen.get(name, 0) for name in names}
        if self._stored_to:
            missing = [(name,) for name, tip in known.items() if not tip]
            for rows in tables.in_groups(self._db, "SELECT * FROM streams WHERE name IN ({})", missing):
                for name, version, offset in rows.fetchall():
                    known[name] = version << _OFFSET_BITS | offset

    def version_of(self, name: str) -> int:
        return self._known[name] >> _OFFSET_BITS

    def versions_among(self, names: dict[str, int]) -> dict[str, int]:
        """The versions of those of these streams that the latest proposal with streams has named."""
        return {name: self.version_of(name) for name in self._known.keys() & names.keys()}

    def add(self, name: str, offset: int) -> None:
        """Call this for each record of the proposal, in order, with an empty name if it has no stream."""
        version = previous = 0
        if name:
            tip = self._known[name]
            version, previous = (tip >> _OFFSET_BITS) + 1, tip & _OFFSET
            self._known[name] = self._memory[0][name] = version << _OFFSET_BITS | offset
            if not version % MILESTONE:
                self._milestones.append((name, version, offset))
        self._names.append(name)
        self._versions.append(version)
        self._previous.append(previous)

    def end(self, last: int) -> None:
        """Write the links that were added, of which the last has this offset."""
        names, versions, previous, milestones = self._names, self._versions, self._previous, self._milestones
        self._names, self._versions, self._previous, self._milestones = [], [], [], []
        for start in range(0, len(names), LINKS_IN_A_ROW):
            part = slice(start, end := min(start + LINKS_IN_A_ROW, len(names)))
            blob = tables.packed((names[part], versions[part], previous[part]))
            self._db.execute("INSERT INTO links VALUES (?, ?)", (last - len(names) + end, blob))
        list(tables.in_groups(self._db, "INSERT INTO milestones VALUES {}", milestones))
        self._store(last)

    def _store(self, last: int) -> None:
        """Store two frozen tips for each new record, so that all are stored long before the next ones are frozen."""
        recent, frozen, frozen_to = self._memory
        unstored, before = self._unstored, (self._stored, frozen_to)
        while unstored and self._stored < 2 * (last - frozen_to):
            names, unstored[-SLICE_TIPS:] = unstored[-SLICE_TIPS:], ()
            rows = [(name, frozen[name] >> _OFFSET_BITS, frozen[name] & _OFFSET) for name in reversed(names)]
            list(tables.in_groups(self._db, "INSERT OR REPLACE INTO streams VALUES {}", rows))
            self._stored += len(names)
        if not unstored:
            self._stored_to = frozen_to
            if len(recent) >= FREEZE_STREAMS or (recent and last - frozen_to >= FREEZE_RECORDS):
                self._memory, self._unstored, self._stored = ({}, recent, last), sorted(recent, reverse=True), 0
        if before != (self._stored, self._memory[2]):
            progress = self._stored_to, self._memory[2], self._stored
            self._db.execute("UPDATE progress SET stored_to = ?, frozen_to = ?, frozen_stored = ?", progress)

    def forget(self, gone: range) -> None:
        """Follow a truncation. Links stay for as long as a start would read them."""
        db = self._db
        milestones = [(name, version) for _, name, version in links_in(db, gone) if name and not version % MILESTONE]
        db.executemany("DELETE FROM milestones WHERE stream = ? AND version = ?", milestones)
        rows = "SELECT last_offset FROM links WHERE last_offset <= ? ORDER BY last_offset LIMIT ?"
        limits = min(gone.stop - 1, self._stored_to), 2 * tables.STEP_RECORDS
        db.execute(f"DELETE FROM links WHERE last_offset IN ({rows})", limits)


def links_in(db: Connection, offsets: range) -> Iterator[tuple[int, str, int]]:
    """The offset, stream and version of each of these records, in order. One without a stream may be left out."""
    for last, blob in db.execute(_LINKS_FROM, (offsets.start,)):
        names, versions, _ = tables.unpacked(blob)
        first = last + 1 - len(names)
        part = slice(max(offsets.start - first, 0), max(offsets.stop - first, 0))
        yield from zip(range(first, last + 1)[part], names[part], versions[part], strict=True)
        if last + 1 >= offsets.stop:
            return


class Stream:
    """Reads one stream in one view. ``first`` is the log's first offset. Its methods raise :class:`Unreadable`."""

    def __init__(self, db: Connection, name: str, first: int, tip: Tip) -> None:
        """``tip`` comes from a glimpse that the view can use."""
        self._db, self._name, self._first = db, name, first
        stored = db.execute("SELECT version, offset FROM streams WHERE name = ?", (name,)).fetchall()
        self.tip = max([tip, *map(Tip._make, stored)])
        self._row: tuple[range, list[str], list[int], list[int]] = (range(0), [], [], [])

    def back_from(self, version: int) -> Iterator[Tip]:
        """The versions and offsets from this version down. Only the last one can be that of a truncated record."""
        at = self._milestone(-(-version // MILESTONE))
        while at.version:
            if at.version <= version:
                yield at
            if at.offset < self._first:
                return
            at = Tip(at.version - 1, self._previous_of(at))

    def last_before(self, offset: int) -> Tip:
        """The stream's newest record before an offset that is not truncated, or zeros."""
        if self.tip.offset < offset:
            return self.tip
        if offset <= 1:
            return Tip(0, 0)
        numbers = range(1, self.tip.version // MILESTONE + 1)
        number = 1 + bisect_left(numbers, offset, key=lambda each: self._milestone(each).offset)
        return next((each for each in self.back_from(number * MILESTONE) if each.offset < offset), Tip(0, 0))

    def _milestone(self, number: int) -> Tip:
        """The tip stands for all milestones beyond it. A truncated milestone has the offset 0."""
        if (version := number * MILESTONE) >= self.tip.version:
            return self.tip
        query = "SELECT offset FROM milestones WHERE stream = ? AND version = ?"
        found = self._db.execute(query, (self._name, version)).fetchall()
        return Tip(version, found[0][0] if found else 0)

    def _previous_of(self, at: Tip) -> int:
        if at.offset not in self._row[0]:
            for last, blob in self._db.execute(f"{_LINKS_FROM} LIMIT 1", (at.offset,)).fetchall():
                names, versions, previous = tables.unpacked(blob)
                self._row = range(last + 1 - len(names), last + 1), names, versions, previous
        offsets, names, versions, previous = self._row
        place = at.offset - offsets.start
        if at.offset not in offsets or (names[place], versions[place]) != (self._name, at.version):
            raise Unreadable(f"record {at.offset} lacks its link")
        return previous[place]
