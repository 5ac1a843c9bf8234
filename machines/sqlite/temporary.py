"""Gives SQLite a directory for its temporary files if the usual one cannot take them.

They hold sorts, and the pages with which a command can be undone, so they can be as large as the database. Its volume
is the last choice, because an update of every row already needs that much room there for the WAL. SQLite has one
directory for the whole process, so it is changed only while a database is open. The files have no names, so a crash
leaves none behind.
"""

import os
import sqlite3
import threading
from contextlib import closing, suppress
from pathlib import Path

from ...storage.disk import RealDisk

_USUAL = ("/var/tmp", "/usr/tmp", "/tmp", ".")
"""SQLite takes the first of these that it can write to, unless a variable names another."""
ROOM_FACTOR = 1.125
"""A directory needs this multiple of the database's size, because SQLite stores a header with each page."""


class _Directory:
    def __init__(self) -> None:
        self._lock = threading.RLock()
        self._wishes: dict[object, str] = {}
        """The directory that each open database needs, oldest first."""
        self._chosen = ""
        self.current = ""
        """The directory that is set for the process, as of the last call; empty for SQLite's own choice."""

    def claim(self, holder: object, folder: Path, size_bytes: int = 0) -> None:
        """Choose a directory for the database in ``folder``. Repeat as it grows; a choice stays until ``release``."""
        with self._lock:
            if holder not in self._wishes and (wish := _wish(folder, size_bytes)):
                self._wishes[holder] = wish
            self._choose()

    def release(self, holder: object) -> None:
        with self._lock:
            if self._wishes.pop(holder, ""):
                self._choose()

    def is_beside(self, database: Path) -> bool:
        """Whether the temporary files have had to move into this database's folder. Any thread may ask."""
        with suppress(OSError):
            return bool(self.current) and os.path.samefile(self.current, database.parent)
        return False

    def _choose(self) -> None:
        wish = next(iter(self._wishes.values()), "")
        with closing(sqlite3.connect(":memory:")) as db, suppress(sqlite3.OperationalError, UnicodeError):
            [(current,)] = db.execute("PRAGMA temp_store_directory").fetchall() or [("",)]
            if current != wish and current in ("", self._chosen):  # A directory that the application has chosen stays.
                db.execute("PRAGMA temp_store_directory = '" + wish.replace("'", "''") + "'")
                current = self._chosen = wish
            self.current = current


def _wish(folder: Path, size_bytes: int) -> str:
    """The directory for this database's temporary files. Empty if SQLite's own choice will do."""
    if _is_writable(named := os.environ.get("SQLITE_TMPDIR", "")):
        return os.path.abspath(named)
    if not (usual := _usual()) or _lacks_room(usual, folder, size_bytes):
        return str(folder)
    # If only TMPDIR is writable, name it, because it may have been set after SQLite read it.
    return "" if any(map(_is_writable, _USUAL)) else os.path.abspath(usual)


def _usual() -> str:
    return next(filter(_is_writable, (os.environ.get("TMPDIR", ""), *_USUAL)), "")


def _is_writable(directory: str) -> bool:
    return os.path.isdir(directory) and os.access(directory, os.W_OK | os.X_OK)


def _lacks_room(directory: str, folder: Path, size_bytes: int) -> bool:
    """Whether ``directory`` is too small, as a container's /tmp often is, and ``folder`` is on another volume."""
    with suppress(OSError):  # A file system may be unable to report its free space.
        is_small = RealDisk().free_bytes(Path(directory)) <= ROOM_FACTOR * size_bytes
        return is_small and os.stat(directory).st_dev != folder.stat().st_dev
    return False


TEMPORARY = _Directory()
