"""The space that deleted rows leave: how it is given back, and how it is kept out of copies.

None of this changes a row or a rowid, so each node does it when it likes.
"""

import sqlite3
import struct
from collections.abc import Iterable, Iterator
from contextlib import closing

from .connection import Connection
from .failures import code_of

NEW_FILE = "PRAGMA auto_vacuum = INCREMENTAL"
"""It takes effect only before a file's first page is written, or in a later VACUUM."""
FREE_BYTES_MIN = 4 << 20
FREE_SHARE_MIN = 0.1
"""A file begins to shrink once its free pages exceed both of these. New rows soon fill a smaller amount."""
STEP_BYTES = 1 << 20
"""How much one step gives back. It is small, because commands wait for the step."""

_INCREMENTAL = 2
_PAGES = "SELECT * FROM pragma_page_size, pragma_page_count, pragma_freelist_count, pragma_auto_vacuum -- internal"
_TREE_HEADER_BYTES = {2: 12, 5: 12, 10: 8, 13: 8}
"""The size of the header of a table's or an index's page, by the page's first byte."""
_CELLS = struct.Struct(">3xHH")
_LOCK_BYTE = 1 << 30


class Space:
    def __init__(self, db: Connection) -> None:
        self._db = db
        self._is_shrinking = False

    def sizes(self) -> tuple[int, int]:
        """The bytes of all pages, and of those that are in use."""
        [(page_bytes, pages, free, _)] = self._db.own(_PAGES).fetchall()
        return pages * page_bytes, (pages - free) * page_bytes

    def shrink_now(self) -> None:
        """Give back the free pages, however few they are."""
        self._is_shrinking = True

    def is_loose(self) -> bool:
        """Whether to give pages back. Once that has begun, it goes on until none is free."""
        [(page_bytes, pages, free, mode)] = self._db.own(_PAGES).fetchall()
        begins = free * page_bytes > FREE_BYTES_MIN and free > pages * FREE_SHARE_MIN
        self._is_shrinking = mode == _INCREMENTAL and free > 0 and (begins or self._is_shrinking)
        return self._is_shrinking

    def give_back(self) -> bool:
        """Move the last pages into free ones, in a transaction of its own. False if room or a file was lacking."""
        [(page_bytes, *_)] = self._db.own(_PAGES).fetchall()
        # The pragma frees a page each time that it is stepped, and only a script steps it to its end.
        with closing(sqlite3.Connection.cursor(self._db)) as cursor:
            try:
                cursor.executescript(f"PRAGMA main.incremental_vacuum({STEP_BYTES // page_bytes})")
            except sqlite3.Error as error:
                if code_of(error) not in (sqlite3.SQLITE_FULL, sqlite3.SQLITE_CANTOPEN):
                    raise
                return False
        return True


def blanked(chunks: Iterable[bytes]) -> Iterator[bytes]:
    """A database file, in chunks of whole pages, with zeros in the gap between each page's pointers and its rows.

    ``secure_delete`` erases a row where it is. But SQLite also moves rows between pages, and leaves their old bytes
    in that gap.
    """
    number, header = 0, b""
    for chunk in chunks:
        header = header or chunk[:100]
        size = int.from_bytes(header[16:18]) if header[16:18] != b"\0\1" else 1 << 16
        # Other pages begin with a page number. In a huge file that can look like a kind, so skip such kinds.
        kinds = {kind: length for kind, length in _TREE_HEADER_BYTES.items() if kind > header[28]}
        map_every = (size - header[20]) // 5 + 1 if any(header[52:56]) else 0
        data = bytearray(chunk)
        for at in range(0, len(data), size):
            number += 1
            if data[at] in kinds and not (map_every and _is_pointer_map(number, map_every, size)):
                cells, rows_at = _CELLS.unpack_from(data, at)
                start, end = kinds[data[at]] + 2 * cells, rows_at or 1 << 16
                if start < end <= size:
                    data[at + start : at + end] = bytes(end - start)
        yield bytes(data)


def _is_pointer_map(number: int, every: int, page_bytes: int) -> bool:
    """Whether this page is a pointer map. A map that would fall on the lock byte's page takes the next one."""
    follows_lock = number == _LOCK_BYTE // page_bytes + 2
    return (number - 2) % every == 0 or (follows_lock and (number - 3) % every == 0)
