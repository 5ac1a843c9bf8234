"""Puts SQLite's temporary files on the volume of the database, which is the only one that a node can count on.

They hold sorts, and the pages with which a command can be undone, so they can be as large as a table. SQLite has one
directory for the whole process. It is therefore changed only if the usual one is on another volume, and only while a
database is open. The files have no names, so a crash leaves none behind.
"""

from __future__ import annotations

import os
import sqlite3
import threading
from contextlib import closing, suppress
from pathlib import Path

_USUAL = ("/var/tmp", "/usr/tmp", "/tmp", ".")
"""SQLite takes the first of these that it can write to, unless a variable names another."""


class _Directory:
    def __init__(self) -> None:
        self._lock = threading.RLock()
        self._wishes: dict[object, str] = {}
        """The directory that each open database needs, oldest first."""
        self._chosen = ""

    def claim(self, holder: object, folder: Path) -> None:
        if wish := _wish(folder):
            with self._lock:
                self._wishes[holder] = wish
                self._choose()

    def release(self, holder: object) -> None:
        with self._lock:
            if self._wishes.pop(holder, ""):
                self._choose()

    def _choose(self) -> None:
        if (wish := next(iter(self._wishes.values()), "")) == self._chosen:
            return
        with closing(sqlite3.connect(":memory:")) as db, suppress(sqlite3.OperationalError, UnicodeError):
            # A directory that the application has chosen stays.
            if db.execute("PRAGMA temp_store_directory").fetchall() in ([], [(self._chosen,)]):
                db.execute("PRAGMA temp_store_directory = '" + wish.replace("'", "''") + "'")
                self._chosen = wish


def _wish(folder: Path) -> str:
    """Empty if SQLite would use the folder's volume anyway."""
    if _is_writable(named := os.environ.get("SQLITE_TMPDIR", "")):
        return os.path.abspath(named)
    # SQLite has read TMPDIR when it was loaded, and the variable may have been set since.
    usual = [next(filter(_is_writable, each), "") for each in (_USUAL, (os.environ.get("TMPDIR", ""), *_USUAL))]
    return "" if all(each and os.stat(each).st_dev == folder.stat().st_dev for each in usual) else str(folder)


def _is_writable(directory: str) -> bool:
    return os.path.isdir(directory) and os.access(directory, os.W_OK | os.X_OK)


TEMPORARY = _Directory()
