"""Reads a user's database without changing it or its side files.

Even a read-only connection creates or writes ``-shm``, and only a writing one can roll a journal back. So SQLite reads
the file as immutable, or recovers a copy. That is right only if nobody writes meanwhile, which is checked.
"""

import fcntl
import hashlib
import os
import shutil
import sqlite3
import struct
import sys
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

from ....base.errors import ConfigurationError, DirectoryLocked, NotFound, StorageCorrupt
from ....storage.backup.files import MAGIC as BACKUP_MAGIC
from ..failures import code_of
from ..files import APPLICATION_ID
from .integrity import HEADER_BYTES, MAGIC
from .room import working

SIDE_FILES = ("-wal", "-journal")
"""These can hold a part of a database's state."""
_LOCKS_AT, _LOCK_BYTES = 0x40000000, 512


class Original:
    def __init__(self, path: Path) -> None:
        """Raises NotFound, ConfigurationError, DirectoryLocked and StorageError."""
        self.name, self._path = path, path.resolve()  # SQLite keeps the side files beside the target of a link.
        with working(f"reading {path}", path.absolute().parent):
            if not path.exists():
                raise NotFound(f"there is no file {path}", next_step="check the path")
            self._check_kind(header_of(path) if path.is_file() else b"")
            self._stamp = self._look()

    def _check_kind(self, header: bytes) -> None:
        if header.startswith(BACKUP_MAGIC):
            what, remedy = "a saved snapshot", "use  fencepost snapshot restore"
        elif not header.startswith(MAGIC):
            what, remedy = "not an SQLite database", "name the database's file; decrypt it first if it is encrypted"
        elif int.from_bytes(header[68:72]) == APPLICATION_ID:
            what, remedy = "the file of a SqliteMachine", "import a copy from  fencepost machine export OUT"
        else:
            return
        raise ConfigurationError(f"{self.name} is {what}; nothing was written", next_step=remedy)

    def _look(self) -> object:
        files = [path.stat() for suffix in ("", *SIDE_FILES) if (path := Path(f"{self._path}{suffix}")).exists()]
        if is_locked(self._path):
            raise self._in_use("is in use")
        return header_of(self._path), [(each.st_ino, each.st_size, each.st_mtime_ns) for each in files]

    def check_unchanged(self) -> None:
        with working(f"reading {self.name}", self._path.parent):
            if self._look() != self._stamp:
                raise self._in_use("has changed while it was read")

    def _in_use(self, how: str) -> DirectoryLocked:
        return DirectoryLocked(
            f"{self.name} {how}, and the cluster would lack its later changes; nothing was written",
            next_step="stop the program that uses it; for a trial, import a copy made with VACUUM INTO",
        )

    def committed(self, folder_for: Callable[[int], Path]) -> Path:
        """A file that holds the committed state by itself. ``folder_for(bytes)`` gives room, if a copy is needed."""
        sides = {suffix: side for suffix in SIDE_FILES if any(header_of(side := Path(f"{self._path}{suffix}")))}
        if not sides:
            return self._path
        copy = folder_for(sum(each.stat().st_size for each in (self._path, *sides.values()))) / "recovered"
        with working(f"copying {self.name}", copy.parent.parent):
            for suffix, path in {"": self._path, **sides}.items():
                shutil.copyfile(path, f"{copy}{suffix}")
            self.check_unchanged()
            try:
                with closing(sqlite3.connect(copy)) as db:
                    db.execute("PRAGMA journal_mode = DELETE").fetchall()
            except sqlite3.Error as error:
                if code_of(error) not in (sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB):
                    raise
                raise self.damaged([str(error)]) from error
        return copy

    def digest(self) -> str:
        """The SHA-256 of the file, followed by those side files that count."""
        digest = hashlib.sha256()
        for path in (Path(f"{self._path}{suffix}") for suffix in ("", *SIDE_FILES)):
            if any(header_of(path)):
                with path.open("rb") as file:
                    hashlib.file_digest(file, lambda: digest)
        return digest.hexdigest()

    def damaged(self, lines: list[str]) -> StorageCorrupt:
        return StorageCorrupt(
            f"{self.name} is damaged; nothing was written",
            tried=lines,
            next_step="import an intact copy, or save what is left with .recover in the sqlite3 shell",
        )


def header_of(path: Path) -> bytes:
    """The file's first bytes, or none if it is missing. A committed journal may be left with only zeros there."""
    try:
        with path.open("rb") as file:
            return file.read(HEADER_BYTES)
    except FileNotFoundError:
        return b""


def is_locked(path: Path) -> bool:
    """Whether another process is in a transaction or, in WAL mode, has the database open."""
    is_linux = sys.platform.startswith("linux")
    if is_linux:
        asked = struct.pack("hhqqi4x", fcntl.F_WRLCK, os.SEEK_SET, _LOCKS_AT, _LOCK_BYTES, 0)
    else:
        asked = struct.pack("qqihh8x", _LOCKS_AT, _LOCK_BYTES, 0, fcntl.F_WRLCK, os.SEEK_SET)
    with path.open("rb") as file:
        try:
            answer = fcntl.fcntl(file, fcntl.F_GETLK, asked)
        except OSError:  # The file system has no locks.
            return False
    return bool(struct.unpack_from("h", answer, 0 if is_linux else 20)[0] != fcntl.F_UNLCK)
