"""A copy of the state arrives in ``PATH-arriving``, and waits as ``PATH-copy`` to replace the database (``Inbox``)."""

import threading
from collections.abc import Callable
from contextlib import closing, suppress
from pathlib import Path

from ...base.errors import FencepostError, StorageCorrupt
from ...storage.directory.disk_space import StateSpace
from ...storage.disk import RealDisk
from . import files
from .failures import storage_errors
from .temporary import TEMPORARY

_DISK = RealDisk()


class FileInbox:
    def __init__(
        self,
        database: Path,
        *,
        prepare: Callable[[Path, int, bytes], None],
        bookmarks_in: Callable[[Path], list[bytes]],
        replace: Callable[[Path], None],
    ) -> None:
        self.sealed_index = 0
        self._database = database
        self._arriving, self._sealed = Path(f"{database}-arriving"), Path(f"{database}-copy")
        self._prepare = prepare
        self._bookmarks_in = bookmarks_in
        self._replace = replace
        self._lock = threading.RLock()
        self._draft: files.Draft | None = None
        """The open file, from when a copy begins to arrive until it is sealed."""
        self._is_closed = False

    def space(self) -> StateSpace:
        size = 0
        with suppress(FileNotFoundError):
            size = _DISK.size(self._database)
        temporary_bytes = size if TEMPORARY.is_beside(self._database) else 0
        return StateSpace(size, _DISK.free_bytes(self._database.parent), temporary_bytes)

    def begin(self) -> None:
        with self._lock, storage_errors("creating", self._arriving):
            self.discard()
            if not self._is_closed:
                self._draft = files.Draft(self._arriving)

    def write(self, chunk: bytes) -> None:
        with self._lock, storage_errors("writing", self._arriving):
            if self._draft is not None:
                self._draft.write(chunk)

    def seal(self, index: int, bookmark: bytes) -> None:
        with self._lock, storage_errors("writing", self._arriving):
            if self._draft is None:
                raise StorageCorrupt("the node was closed while the copy arrived")
            with closing(self._draft):
                self._draft.sync()
            self._prepare(self._arriving, index, bookmark)
            files.replace(self._sealed, self._arriving)
            self._draft, self.sealed_index = None, index

    def holds(self, bookmark: bytes) -> bool:
        with suppress(FencepostError), storage_errors("reading", self._sealed):
            return self._sealed.exists() and self._bookmarks_in(self._sealed) == [bookmark]
        return False  # An unreadable copy counts as none, so the node asks for another.

    def install(self) -> None:
        with self._lock:
            self._replace(self._sealed)
            self.discard()

    def discard(self) -> None:
        with self._lock:
            draft, self._draft, self.sealed_index = self._draft, None, 0
            if draft is not None:
                with suppress(OSError):  # Closing flushes, and the disk may be full.
                    draft.close()
            for path in () if self._is_closed else (self._arriving, self._sealed):
                with suppress(OSError):
                    files.discard(path)

    def discard_up_to(self, index: int) -> None:
        # Skip this if the lock is taken. Checking a copy holds it for long, and batches must not wait.
        if self._lock.acquire(blocking=False):
            try:
                if self._draft is None and self.sealed_index <= index:
                    self.discard()
            finally:
                self._lock.release()

    def close(self) -> None:
        with self._lock:
            if self._draft is not None:
                self.discard()
            self._is_closed = True
