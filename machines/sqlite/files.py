"""The files of a database: whose they are, what lies beside them, and how they are replaced atomically."""

import os
from collections.abc import Iterable, Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path

from ...base.errors import DirectoryLocked, StateMismatch, StorageCorrupt
from ...base.fsync import fdatasync
from ...base.private_files import FOLDER_MODE
from ...storage.disk import Lock, RealDisk
from ...storage.failures import format_unknown
from ..hosts.disk.bookmarks import MOVE_AWAY
from .failures import damaged

APPLICATION_ID = int.from_bytes(b"fpsm")
FORMAT = 1
"""The layout of fencepost's own tables. It is the file's ``user_version``."""
SYNC_EVERY_BYTES = 8 << 20
"""A large file is synced in steps of this size, because one long sync would hold up those of the node's log."""

_SIDE_FILES = ("-wal", "-shm", "-journal", "-sums")
_DISK = RealDisk()
descriptor, read, sync_directory = _DISK.descriptor, _DISK.read, _DISK.sync_directory


def lock(path: Path) -> Lock:
    """Lock the database through a separate file, because a restore replaces the database's own."""
    for directory in reversed(path.parents):
        if not directory.exists():
            directory.mkdir(FOLDER_MODE, exist_ok=True)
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
        if sums_of(path).exists() or mark_of(path).exists():
            raise damaged(path, "it is not an SQLite database")
        # This is not ``StateDamaged``, because the path may be wrong, and a copy would overwrite a foreign file.
        raise StorageCorrupt(f"{path} is damaged: it is not an SQLite database", next_step=MOVE_AWAY)
    if int.from_bytes(header[68:72]) != APPLICATION_ID:
        raise StateMismatch(
            f"{path} is a database that no SqliteMachine has made; nothing was changed",
            next_step="give the machine a new path, and bring these rows in with  fencepost machine import",
        )
    if (found := int.from_bytes(header[60:64])) != FORMAT:
        raise format_unknown(path, f"it has format {found}")


@contextmanager
def draft_of(path: Path) -> Iterator[Path]:
    """Give the path at which to build a replacement. What a crash or an error has left there is deleted."""
    draft = Path(f"{path}-new")
    discard(draft)
    try:
        yield draft
    finally:
        discard(draft)


def discard(draft: Path) -> None:
    _delete(draft, "", *_SIDE_FILES)


class Draft:
    """A new file that is being written."""

    def __init__(self, path: Path) -> None:
        self._file = os.fdopen(descriptor(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL), "wb")
        self._unsynced = 0
        _DISK.set_owner(self._file.fileno(), path)

    def write(self, chunk: bytes) -> None:
        self._unsynced += self._file.write(chunk)
        if self._unsynced >= SYNC_EVERY_BYTES:
            self.sync()

    def sync(self) -> None:
        self._file.flush()
        fdatasync(self._file.fileno())
        self._unsynced = 0

    def close(self) -> None:
        self._file.close()


def write(draft: Path, chunks: Iterable[bytes]) -> None:
    with closing(Draft(draft)) as file:
        for chunk in chunks:
            file.write(chunk)
        file.sync()


def replace(path: Path, draft: Path) -> None:
    """Replace the database by the draft. The old WAL goes first, or SQLite would apply it to the new file."""
    # A damaged file keeps its checksums until it is replaced, or it could pass the next start after a crash.
    _delete(path, *(each for each in _SIDE_FILES if each != "-sums" or not mark_of(path).exists()))
    sync_directory(path.parent)
    draft.replace(path)
    sums_of(path).unlink(missing_ok=True)
    sync_directory(path.parent)
    with suppress(FileNotFoundError):
        sums_of(draft).replace(sums_of(path))
    mark_of(path).unlink(missing_ok=True)


def sums_of(path: Path) -> Path:
    return Path(f"{path}-sums")


def mark_of(path: Path) -> Path:
    """An empty file that says that damage was found. Only a check of the whole database, or a copy, removes it."""
    return Path(f"{path}-damaged")


def mark_damaged(path: Path) -> None:
    with suppress(OSError):
        overwrite_or_delete(mark_of(path), b"")
        sync_directory(path.parent)


def overwrite_or_delete(path: Path, data: bytes) -> None:
    """Overwrite a file, or delete it if that fails. It must have its own checksum, and be dispensable."""
    try:
        with open(descriptor(path, os.O_WRONLY | os.O_CREAT), "wb") as file:
            _DISK.set_owner(file.fileno(), path)
            file.write(data)
            file.truncate()
            file.flush()
            fdatasync(file.fileno())
    except OSError:
        path.unlink(missing_ok=True)
        sync_directory(path.parent)


def _delete(path: Path, *suffixes: str) -> None:
    for suffix in suffixes:
        Path(f"{path}{suffix}").unlink(missing_ok=True)
