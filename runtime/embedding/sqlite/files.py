"""The files of a database that is not open: whose they are, and how they are replaced atomically."""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path

from ....base.errors import DirectoryLocked, StateMismatch
from ....base.fsync import fdatasync
from ....storage.disk import Lock, RealDisk
from ....storage.failures import format_unknown
from .failures import damaged

APPLICATION_ID = int.from_bytes(b"fpsm")
FORMAT = 1
"""The layout of fencepost's own tables. It is the file's ``user_version``."""
SYNC_EVERY_BYTES = 8 << 20
"""One sync of a whole large file would hold up the syncs of the node's log."""

_DISK = RealDisk()
sync_directory = _DISK.sync_directory


def lock(path: Path) -> Lock:
    """The lock has a file of its own, because a restore replaces the database."""
    for directory in reversed(path.parents):
        if not directory.exists():
            directory.mkdir(exist_ok=True)
            sync_directory(directory.parent)
    try:
        return _DISK.lock(Path(f"{path}-lock"), f"{os.getpid()}\n")
    except BlockingIOError:
        raise DirectoryLocked(
            f"another SqliteMachine has {path} open", next_step="stop that node, or give each node its own path"
        ) from None


def check_header(path: Path) -> None:
    """Refuse a foreign file before SQLite opens it, which could already change it."""
    header = _DISK.read_at(path, 0, 100)
    if len(header) < 100 or not header.startswith(b"SQLite format 3\0"):
        raise damaged(path, "it is not an SQLite database")
    if int.from_bytes(header[68:72]) != APPLICATION_ID:
        raise StateMismatch(
            f"{path} is a database that no SqliteMachine has made; nothing was changed",
            next_step="give the machine a new path, and bring existing rows in by proposing commands",
        )
    if (found := int.from_bytes(header[60:64])) != FORMAT:
        raise format_unknown(path, f"it has format {found}")


@contextmanager
def draft_of(path: Path) -> Iterator[Path]:
    """Give the path at which to build a replacement. What a crash or an error has left there is deleted."""
    draft = Path(f"{path}-new")
    _delete(draft, "", "-wal", "-shm", "-journal")
    try:
        yield draft
    finally:
        _delete(draft, "", "-wal", "-shm", "-journal")


def write(draft: Path, chunks: Iterable[bytes]) -> None:
    with open(os.open(draft, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o640), "wb") as file:
        _DISK.set_owner(file.fileno(), draft)
        unsynced = 0
        for chunk in chunks:
            unsynced += file.write(chunk)
            if unsynced >= SYNC_EVERY_BYTES:
                fdatasync(file.fileno())
                unsynced = 0
        file.flush()
        fdatasync(file.fileno())


def replace(path: Path, draft: Path) -> None:
    """SQLite would apply an old WAL to the new file, so the WAL must be durably gone before the rename."""
    _delete(path, "-wal", "-shm", "-journal")
    sync_directory(path.parent)
    draft.replace(path)
    sync_directory(path.parent)


def _delete(path: Path, *suffixes: str) -> None:
    for suffix in suffixes:
        Path(f"{path}{suffix}").unlink(missing_ok=True)
