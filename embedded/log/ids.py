"""The ids of a ``Log``'s appends.

A row of ``appends`` has the ids of one proposal, with their offsets and digests. Its ``number`` counts all ids so far.
The index leads from an id's hash to that number, and keeps its volumes in ``shards``. A volume has its ids up to
the row ``through``. The later ones wait in memory, and a start reads them from their rows again.
"""

from collections.abc import Callable
from itertools import groupby
from operator import itemgetter
from sqlite3 import Connection

from google_crc32c import value as crc_of

from ...api.records import Append
from ...base.errors import StorageCorrupt
from ...raft.core.contents import Volume, VolumeName
from ...raft.core.id_index import IdIndex, StoredIndex, StoredShard
from . import first_version, tables
from .tables import Unreadable

CONVERTED_AT_ONCE = 500
"""One proposal converts so many ids of version 1. Each of them rewrites a page."""

RECENT_FACTOR = 16
"""So many times more ids may wait in memory than in other indexes, because each rewrite goes to the disk at once."""
_FIRST_BITS = 58
"""The index begins with 64 shards, which keeps the sorted lists of waiting ids short."""

Earlier = tuple[int, int | bytes]
"""An append's last offset, and its digest. That has the type ``bytes`` if version 1 has made it."""


class AppendIds(IdIndex):
    """Its methods raise :class:`Unreadable`."""

    def __init__(self, db: Connection, read_blob: Callable[[int, int, int], bytes]) -> None:
        super().__init__("Q", 0)
        self._db, self._read_blob = db, read_blob
        self._number: int = db.execute("SELECT coalesce(max(number), 0) FROM appends").fetchone()[0]
        self.has_old = bool(db.execute("SELECT 1 FROM ids LIMIT 1").fetchall())
        """Whether the table of version 1 still has ids."""
        self._recent_min *= RECENT_FACTOR
        shards = {low: StoredShard(low, _FIRST_BITS, None, b"") for low in range(0, 1 << 64, 1 << _FIRST_BITS)}
        self._throughs, volumes = dict.fromkeys(shards, 0), []
        for half, bits, through, checksum, size in db.execute(
            "SELECT half_low, bits, through, checksum, length(volume) FROM shards"
        ).fetchall():
            self._throughs[2 * half] = through
            volumes.append(_Blob(VolumeName(half, size, checksum), read_blob))
            shards[2 * half] = StoredShard(2 * half, bits, volumes[-1].name if size else None, b"")
        floor, self._converted_to = db.execute("SELECT ids_floor, converted_to FROM progress").fetchone()
        self.restore(StoredIndex(floor, 0, sorted(shards.values())), volumes)
        rows = db.execute("SELECT number, ids FROM appends WHERE number > ?", (min(self._throughs.values()),))
        self.add_again(((tables.unpacked(ids), number) for number, ids in rows), self._throughs)

    def known(self, appends: list[Append]) -> dict[str, Earlier]:
        """The earlier appends with these ids. An id that merely shares a hash gets a digest that no append has."""
        known: dict[str, Earlier] = {**first_version.known_ids(self._db, appends)} if self.has_old else {}
        try:
            numbers = sorted([(number, each.id) for each in appends if (number := self.get(each.id)) is not None])
        except StorageCorrupt as error:
            raise Unreadable("a page of the index of ids does not match its checksum") from error
        for number, found in groupby(numbers, itemgetter(0)):
            if not (row := self._db.execute("SELECT * FROM appends WHERE number = ?", (number,)).fetchone()):
                raise Unreadable("the index of ids leads to a row that is missing")
            ids = tables.unpacked(row[2])
            for _, name in found:
                known.setdefault(name, ids.get(name, (row[1], -1)))
        return known

    def keep(self, ids: dict[str, Earlier], last_offset: int) -> None:
        self._number += len(ids)
        self._db.execute("INSERT INTO appends VALUES (?, ?, ?)", (self._number, last_offset, tables.packed(ids)))
        self.add(ids, self._number)
        self.settle()

    def convert(self) -> None:
        rows = self._db.execute("SELECT * FROM ids ORDER BY number LIMIT ?", (CONVERTED_AT_ONCE + 1,)).fetchall()
        self.has_old, rows = len(rows) > CONVERTED_AT_ONCE, rows[:CONVERTED_AT_ONCE]
        if rows:
            self.keep({name: (offset, digest) for _, name, offset, digest in rows}, rows[-1][2])
            self._db.execute("DELETE FROM ids WHERE number <= ?", (rows[-1][0],))
            self._converted_to = self._number
            self._db.execute("UPDATE progress SET converted_to = ?", (self._number,))

    def forget(self, first_offset: int) -> None:
        """Drop some of the oldest ids whose records are gone. A row stays for as long as a start would read it."""
        # Old ids are converted among newer ones, so the numbers up to then do not say which ids are the newest.
        if self.has_old or self._number - self._converted_to < tables.IDS_KEPT:
            return
        newest = min(self._number - tables.IDS_KEPT, *self._throughs.values())
        floor = self.floor
        for number, last in self._db.execute("SELECT number, last_offset FROM appends WHERE number <= ?", (newest,)):
            if last >= first_offset or floor > self.floor + 2 * tables.STEP_RECORDS:
                break
            floor = number + 1
        if floor > self.floor:
            self.floor = floor
            self._db.execute("DELETE FROM appends WHERE number < ?", (floor,))
            self._db.execute("UPDATE progress SET ids_floor = ?", (floor,))

    def _volume_for(self, low: int, bits: int, data: bytes) -> Volume | None:
        name, self._throughs[low] = VolumeName(low // 2, len(data), crc_of(data)), self._number
        row = name.number, bits, self._number, name.checksum, data
        self._db.execute("INSERT OR REPLACE INTO shards VALUES (?, ?, ?, ?, ?)", row)
        return _Blob(name, self._read_blob) if data else None


class _Blob(Volume):
    """A volume whose number is its row in ``shards``."""

    def __init__(self, name: VolumeName, read_blob: Callable[[int, int, int], bytes]) -> None:
        def read(offset: int, length: int) -> bytes:
            # The index itself verifies a single page, with the checksums that it has taken from a whole read.
            data = read_blob(name.number, offset, length)
            if length == name.size and crc_of(data) != name.checksum:
                raise Unreadable("a volume of the index of ids does not match its checksum")
            return data

        super().__init__(name)
        self.read = read
