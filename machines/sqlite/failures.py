"""Tells the failures of this node's disk from errors that every node has."""

import sqlite3
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from ...base.errors import StorageCorrupt, StorageError, StorageFull
from ...storage.failures import disk_errors, out_of_descriptors
from ...storage.shortage import shortage_behind
from ..hosts.disk.bookmarks import MOVE_AWAY, StateDamaged

_CAUSED_BY_NODE = {
    sqlite3.SQLITE_BUSY,
    sqlite3.SQLITE_CANTOPEN,
    sqlite3.SQLITE_CORRUPT,
    sqlite3.SQLITE_FULL,
    sqlite3.SQLITE_IOERR,
    sqlite3.SQLITE_NOLFS,
    sqlite3.SQLITE_NOMEM,
    sqlite3.SQLITE_NOTADB,
    sqlite3.SQLITE_PERM,
    sqlite3.SQLITE_PROTOCOL,
    sqlite3.SQLITE_READONLY,
}
"""Only these codes can stop a node. Any other fails just the statement, or one mistake could stop them all."""


def code_of(error: BaseException) -> int:
    """The primary result code. An error that Python raised by itself counts as SQLITE_ERROR."""
    return getattr(error, "sqlite_errorcode", sqlite3.SQLITE_ERROR) & 0xFF


def is_local(error: BaseException) -> bool:
    return isinstance(error, MemoryError) or code_of(error) in _CAUSED_BY_NODE


def damaged(path: Path, what: object) -> StateDamaged:
    remedy = "restore a backup, unless another voter has the state. "
    remedy += f"If you changed the file, delete {path}-sums"
    return StateDamaged(f"{path} is damaged: {what}", next_step=remedy)


def suspected(path: Path, error: object) -> StorageCorrupt:
    remedy = "the node checks its file; if it stays ready, an index is stale, such as a full-text index: rebuild it"
    return StorageCorrupt(f"SQLite cannot read {path}: {error}", next_step=remedy)


def in_use(path: Path) -> StorageError:
    return StorageError(f"another program has locked {path}", next_step="end it, then start the node again")


def storage_failure(error: BaseException, path: Path) -> StorageError:
    code = code_of(error)
    if shortage := shortage_behind(error):
        # Keep the shortage as the cause, because SQLite's error does not name it, and it may soon be over.
        failure = out_of_descriptors(shortage, f"using {path}")
        failure.__cause__ = shortage
        return failure
    if code == sqlite3.SQLITE_FULL:
        remedy = f"free space in {path.parent} and in the directory for temporary files, then start the node again"
        return StorageFull(f"no space left while writing {path}", next_step=remedy)
    if getattr(error, "sqlite_errorcode", 0) == sqlite3.SQLITE_CORRUPT_VTAB:
        # SQLite reports a damaged index in the same way as one that the application has not kept up to date.
        remedy = (
            "if every node stops here, rebuild the full-text index in a migration, and give each node skip_entries for "
            f"an entry that is named; otherwise {MOVE_AWAY}"
        )
        return StorageCorrupt(f"a virtual table in {path} does not match its rows", next_step=remedy)
    if code in (sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB):
        return damaged(path, error)
    if code == sqlite3.SQLITE_BUSY:
        return in_use(path)
    return StorageError(
        f"SQLite failed on {path}: {error} ({getattr(error, 'sqlite_errorname', type(error).__name__)})",
        next_step=f"check the free space, the permissions and the device of {path.parent}, then start the node again",
    )


@contextmanager
def storage_errors(doing: str, path: Path) -> Iterator[None]:
    """For fencepost's own statements and file operations, whose errors are never the application's fault."""
    try:
        with disk_errors(doing, path):
            yield
    except sqlite3.Error as error:
        failure = storage_failure(error, path)
        raise failure from failure.__cause__ or error
