"""Writes a database anew, with the same rows and rowids, and without free pages or remains of deleted rows."""

import os
import shutil
import sqlite3
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

from ...base.errors import StorageCorrupt, StorageError, StorageFull
from ...base.fsync import fdatasync
from . import files
from .connection import Connection
from .database import Database
from .failures import storage_errors
from .preparing import OnConnect
from .space import NEW_FILE

SPARE_BYTES = 64 << 20
"""What a rewrite leaves free on its disk, which may also hold the node's log."""
LOOK_EVERY_STEPS = 10_000
"""After this many instructions of SQLite, the rewrite syncs its file and looks whether it may go on."""

_CATALOGUE = "SELECT rowid, type, name, tbl_name, sql FROM main.sqlite_master ORDER BY rowid -- internal"
_REWRITTEN_AT = "SELECT fingerprint FROM _fencepost_versions WHERE version = 0 -- internal"


def rewritten_at(db: Connection) -> int:
    """The index of the last shrink request that this file has fulfilled, or 0. A copy of the file inherits it."""
    return max((int.from_bytes(row[0]) for row in db.own(_REWRITTEN_AT).fetchall()), default=0)


def rewrite(live: Database, draft: Path, index: int, on_connect: OnConnect | None, ends: Callable[[], bool]) -> None:
    """Make ``draft`` a complete replacement. Raises :class:`StorageError`, and then ``live`` is as it was.

    Only damage of the live file is :class:`StateDamaged`. ``ends`` says whether the node is closing.
    """
    with storage_errors("rewriting", live.writer.path):
        needed, free = live.space.sizes()[1] + SPARE_BYTES, shutil.disk_usage(draft.parent).free
        if free < needed:
            raise StorageFull(f"it needs {needed >> 20:,} MiB in {draft.parent}, and {free >> 20:,} MiB are free")
        with live.copy() as chunks:  # Verify each page first, or the draft would give damage valid checksums.
            if any(ends() for _ in chunks):
                raise StorageError("the node is closing")
        _vacuum(live.writer, draft, ends)
        catalogue = live.writer.own(_CATALOGUE).fetchall()
    try:
        with storage_errors("rewriting", draft), closing(Database(draft, on_connect=on_connect)) as database:
            database.writer.begin()
            _restore_catalogue(database.writer, catalogue)
            database.writer.own("INSERT OR REPLACE INTO _fencepost_versions VALUES (0, ?)", (index.to_bytes(8),))
            database.writer.own("COMMIT")
            database.empty_wal()
    except StorageCorrupt as error:
        raise StorageError(error.message) from error


def _vacuum(db: Connection, draft: Path, ends: Callable[[], bool]) -> None:
    """Copy with VACUUM INTO, which unlike a plain VACUUM keeps the rowids of tables without INTEGER PRIMARY KEY."""
    files.write(draft, ())
    file, synced = files.descriptor(draft, os.O_RDWR), 0
    objection: StorageError | None = None

    def objects() -> bool:
        nonlocal synced, objection
        try:
            if (size := os.fstat(file).st_size) >= synced + files.SYNC_EVERY_BYTES:
                fdatasync(file)
                synced = size
            if shutil.disk_usage(draft.parent).free < SPARE_BYTES // 2:
                objection = StorageFull(f"{draft.parent} was about to fill up")
        except OSError as error:  # SQLite would swallow the error, so keep it.
            objection = StorageError(f"writing {draft} failed: {error}")
        return objection is not None or ends()

    sqlite3.Connection.set_progress_handler(db, objects, LOOK_EVERY_STEPS)
    try:
        db.own(NEW_FILE).fetchall()
        db.own("VACUUM main INTO ?", (os.fspath(draft),)).fetchall()
        fdatasync(file)
    except sqlite3.Error:
        if objection is not None:
            raise objection from None
        raise
    finally:
        sqlite3.Connection.set_progress_handler(db, None, 0)
        os.close(file)


def _restore_catalogue(db: Connection, catalogue: list[tuple[int, str, str, str, str]]) -> None:
    """Put the catalogue back as it was, because a command can read it and must see the same on every node.

    VACUUM sorts it by kind, and leaves out the table of sequences once no table uses it.
    """
    if any(row[2] == "sqlite_sequence" for row in catalogue):
        db.own("CREATE TABLE _fencepost_counted (id INTEGER PRIMARY KEY AUTOINCREMENT)")
        db.own("DROP TABLE _fencepost_counted")
    rowids = {(kind, name): rowid for rowid, kind, name, *_ in db.own(_CATALOGUE).fetchall()}
    db.own("PRAGMA writable_schema = ON")
    db.own("UPDATE main.sqlite_master SET rowid = -rowid")
    for rowid, kind, name, *_ in catalogue:
        db.own("UPDATE main.sqlite_master SET rowid = ? WHERE rowid = ?", (rowid, -rowids.get((kind, name), 0)))
    db.own("PRAGMA writable_schema = OFF")
    if db.own(_CATALOGUE).fetchall() != catalogue:
        raise StorageError("the new file would have another schema")
