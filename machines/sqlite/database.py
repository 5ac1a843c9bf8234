"""An open database: its writer, its readers, its write-ahead log (WAL) and its checksums."""

import os
import shutil
import sqlite3
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any

from ...base.errors import StorageCorrupt, StorageError
from ...base.fsync import fdatasync
from ...storage.shortage import patiently
from ..hosts.disk.bookmarks import StateDamaged
from . import files
from .connection import LOCK_WAIT_S, Connection
from .failures import code_of, damaged, in_use, storage_errors
from .inspector import Inspector, Suspicions
from .pragmas import LIKE
from .preparing import OnConnect
from .scan import Scanner
from .space import NEW_FILE, Space
from .sums import CHUNK_BYTES, FRAME_HEADER_BYTES, WAL_HEADER_BYTES, PageSums
from .temporary import TEMPORARY
from .writer import Writer

WAL_BYTES = 16 << 20
"""A WAL of this size is copied into the database, and then used again from its start."""
READER_WAIT_S = 0.1
"""How long writes then wait for older views to end, for each ``WAL_BYTES`` that the WAL has."""
TIDY_WAL_BYTES = 4 << 20
"""While the file shrinks, a WAL of this size is emptied, so that shrinking needs hardly any room."""
TIDY_WAIT_S = 0.02
"""How long emptying that WAL waits for older views to end. If they outlast this, it is tried again later."""
CHECKED_COPIES = 5
"""The file's structure is checked once in this many copies, since a receiver cannot report that one was damaged."""


class Database:
    def __init__(
        self,
        path: Path,
        *,
        compare: bool = False,
        on_connect: OnConnect | None = None,
        suspicions: Suspicions | None = None,
        is_ours: bool = False,
    ) -> None:
        """Raises :class:`StateDamaged`. A file without checksums is first checked as a whole."""
        self._path, self._on_connect = path, on_connect
        self._idle: list[Connection] = []
        self._view_ended = threading.Event()
        self._copies = self._finished_copies = 0
        self._wait_above = 0
        with ExitStack() as stack:
            # Closing any descriptor of a file drops all of the process's POSIX locks on it, and so SQLite's. This one
            # therefore outlives the connections.
            self._file = os.open(path, os.O_RDONLY)
            stack.callback(os.close, self._file)
            self.writer = Writer(path, "rw", compare=compare, on_connect=on_connect, is_ours=is_ours)
            stack.callback(self.writer.dispose)
            self.scanner = Scanner(self.writer)
            self.space, self._is_untidy = Space(self.writer), False
            if not os.fstat(self._file).st_size:
                self.writer.own(NEW_FILE)
            self.writer.own("PRAGMA journal_mode = WAL").fetchall()
            self.writer.own(f"PRAGMA journal_size_limit = {WAL_BYTES}").fetchall()
            self.writer.own("PRAGMA schema_version").fetchall()  # The first read creates the WAL.
            self._require_writable()
            self._wal = os.open(f"{path}-wal", os.O_RDWR)
            stack.callback(os.close, self._wal)
            [(page_bytes,)] = self.writer.own("PRAGMA page_size").fetchall()
            self.place_temporary_files()
            self._sums = PageSums(path, self._file, self._wal, page_bytes)
            self.inspector = Inspector(path, self._sums, on_connect, suspicions or Suspicions())
            has_sums = self._sums.indexed_by is not None
            self.inspector.open(self.writer, self._checkpoint)
            self._data_version = self._read_data_version() if has_sums else None
            stack.callback(self._last_checkpoint)
            self._opened = stack.pop_all()

    @classmethod
    def open(cls, path: Path, **options: Any) -> Database:
        """Takes the constructor's arguments, and waits if there are no file descriptors."""
        return patiently(lambda: cls(path, **options))

    def _require_writable(self) -> None:
        """Fail now if SQLite has silently opened the file read-only, as it does after briefly lacking a descriptor."""
        own = self.writer.own
        own("PRAGMA busy_timeout = 0").fetchall()
        own("BEGIN")
        try:
            own(f"PRAGMA user_version = {files.FORMAT}")
        except sqlite3.Error as error:
            if code_of(error) != sqlite3.SQLITE_BUSY:
                raise
        finally:
            sqlite3.Connection.rollback(self.writer)
        own(f"PRAGMA busy_timeout = {LOCK_WAIT_S * 1000:.0f}").fetchall()

    def _last_checkpoint(self) -> None:
        """Make the last checkpoint ourselves. SQLite's own, at the close, would invalidate the checksums."""
        with suppress(sqlite3.Error, StorageError, OSError):
            sqlite3.Connection.rollback(self.writer)
            try:
                self._checkpoint("PASSIVE")
            except StateDamaged:
                files.mark_damaged(self._path)
            else:
                self._pass_on_edit()

    def _pass_on_edit(self) -> None:
        """Make the next start notice an edit that no batch has reported yet. A leader would otherwise trust it."""
        if self.writer.compares and self._data_version not in (None, self._read_data_version()):
            self._sums.delete()

    def close(self) -> None:
        with self._opened:
            while self._idle:
                self._idle.pop().dispose()

    def sync(self) -> None:
        """Make all commits durable by syncing the WAL. A checkpoint would skip those newer than an open view."""
        if not (os.fstat(self._file).st_nlink and os.fstat(self._wal).st_nlink):
            raise damaged(self._path, "it or its -wal file was deleted while the node ran")
        fdatasync(self._wal)

    def place_temporary_files(self) -> None:
        """Choose the directory for SQLite's temporary files. Call this regularly, because the database grows."""
        TEMPORARY.claim(self.writer, self._path.parent, self.space.sizes()[0])

    def notice_edit(self) -> bool:
        """Whether another program may have written to the file since the last call, or its checksums were unusable."""
        before, self._data_version = self._data_version, self._read_data_version()
        return before != self._data_version

    def _read_data_version(self) -> int:
        """SQLite changes this number when another connection has committed or has emptied the WAL."""
        [(version,)] = self.writer.own("PRAGMA data_version -- internal").fetchall()
        return int(version)

    @contextmanager
    def view(self) -> Iterator[Connection]:
        with storage_errors("reading", self._path):
            try:
                db, is_new = self._idle.pop(), False
            except IndexError:
                db, is_new = Connection(self._path, "ro", on_connect=self._on_connect), True
            try:
                if is_new and self.writer.pragmas[LIKE]:
                    db.own(f"PRAGMA {LIKE} = ON")
                # An unread row pins the view's state, and takes fewer calls than a transaction would.
                holder = db.own("SELECT 1 FROM sqlite_master LIMIT 1")
            except BaseException:
                db.dispose()
                raise
        db.is_lent = True
        try:
            yield db
        finally:
            failure, db.failure = db.failure, None
            if db.is_interrupted:
                db.dispose()
            else:
                db.take_back()
                holder.fetchall()
                self._idle.append(db)
            if not self._view_ended.is_set():
                self._view_ended.set()
            if isinstance(failure, StorageCorrupt):  # Check the file even if the query has caught the error.
                self.inspector.suspect()

    # -- checkpoints --------------------------------------------------------------------------------

    def bound_wal(self) -> None:
        """Restart a large WAL after a commit. SQLite's automatic checkpoints never do so while readers overlap."""
        size = os.fstat(self._wal).st_size
        if size <= WAL_BYTES or self._copies:
            return
        # Once a view has outlasted the wait, writes wait again only when the WAL has doubled.
        waits = size > self._wait_above
        deadline = time.monotonic() + waits * READER_WAIT_S * size / WAL_BYTES
        self._view_ended.clear()
        while is_held := self._checkpoint("RESTART")[0]:
            if (left_s := deadline - time.monotonic()) <= 0 or not self._view_ended.wait(left_s):
                break
            self._view_ended.clear()
        if not is_held:
            self._wait_above = 0
        elif waits:
            self._wait_above = 2 * size

    @property
    def is_idle(self) -> bool:
        """Whether neither a batch nor a copy is open."""
        return not (self._copies or self.writer.in_transaction or self.writer.failure)

    def tidy(self, *, erases: bool) -> bool:
        """Take a step towards a file without free pages. Returns whether another can follow at once.

        Only a checkpoint makes the main file shorter, and overwrites deleted rows in it. ``erases`` asks for one.
        """
        wal_bytes = os.fstat(self._wal).st_size
        self._is_untidy |= erases and wal_bytes > 0
        if not self.is_idle:
            return False
        self._pass_on_edit()
        is_loose = self.space.is_loose()
        if is_loose and wal_bytes <= TIDY_WAL_BYTES and self.space.give_back():
            self._is_untidy = True
            return True
        if not (self._is_untidy or (is_loose and wal_bytes)):
            return False
        growth = self.space.sizes()[0] - os.fstat(self._file).st_size
        if growth > 0 and shutil.disk_usage(self._path).free < growth + TIDY_WAL_BYTES:
            return False  # Put the checkpoint off, because it could fill the disk and so stop the node.
        self._is_untidy = bool(self._checkpoint("TRUNCATE", TIDY_WAIT_S)[0])
        return is_loose and not self._is_untidy

    def empty_wal(self) -> None:
        """Make the main file complete and durable by itself."""
        if self._checkpoint("TRUNCATE", LOCK_WAIT_S)[0]:
            raise in_use(self._path)

    def _checkpoint(self, mode: str, wait_s: float = 0, through: Connection | None = None) -> list[int]:
        """Returns whether it was held up, the frames in the WAL, and how many of them the main file has."""
        own = (through or self.writer).own
        self.inspector.before_checkpoint()
        own(f"PRAGMA busy_timeout = {wait_s * 1000:.0f}").fetchall()
        try:
            # Truncate only in a second step, because the checksums must first be taken from the frames.
            [result] = own(f"PRAGMA main.wal_checkpoint({'RESTART' if mode == 'TRUNCATE' else mode})").fetchall()
            self._sums.follow(*result[1:])
            if mode == "TRUNCATE" and not result[0]:
                [result] = own("PRAGMA main.wal_checkpoint(TRUNCATE)").fetchall()
            return list(result)
        finally:
            own(f"PRAGMA busy_timeout = {LOCK_WAIT_S * 1000:.0f}").fetchall()

    # -- copying ------------------------------------------------------------------------------------

    @contextmanager
    def copy(self) -> Iterator[Iterator[bytes]]:
        """Give the bytes of a database file with the committed state, read straight from the live files.

        While a view is open, no later commit reaches the main file, and the frames that the main file lacks stay in
        the WAL. So the view's state is the main file with those frames laid over it. Reading a page without
        its checksum raises :class:`StateDamaged`.
        """
        with self.view() as db:
            pages, page_bytes = db.execute("SELECT * FROM pragma_page_count, pragma_page_size").fetchone()
            with storage_errors("copying", self._path):
                # Use a second connection, because the writer cannot make a checkpoint while it is in a batch.
                helper = Writer(self._path, "rw", on_connect=self._on_connect)
                try:
                    is_held, frames, copied = self._checkpoint("PASSIVE", through=helper)
                finally:
                    helper.dispose()
            if is_held:
                raise in_use(self._path)
            self._copies += 1
            try:
                yield self._chunks(pages * page_bytes, page_bytes, range(copied, frames), self._sums.verifier())
            finally:
                self._copies -= 1

    def _chunks(
        self, size: int, page_bytes: int, frames: range, verify: Callable[[int, bytes], None]
    ) -> Iterator[bytes]:
        in_wal = {}
        for frame in frames:  # A frame starts with the number of its page, counted from 1.
            at = WAL_HEADER_BYTES + frame * (FRAME_HEADER_BYTES + page_bytes)
            in_wal[(int.from_bytes(os.pread(self._wal, 4, at)) - 1) * page_bytes] = at + FRAME_HEADER_BYTES
        for start in range(0, size, CHUNK_BYTES):
            length = min(CHUNK_BYTES, size - start)
            chunk = os.pread(self._file, length, start)
            verify(start, chunk)
            if in_wal:
                patched = bytearray(chunk.ljust(length, b"\0"))
                for offset in range(0, length, page_bytes):
                    if start + offset in in_wal:
                        patched[offset : offset + page_bytes] = os.pread(self._wal, page_bytes, in_wal[start + offset])
                chunk = bytes(patched)
            if len(chunk) != length:
                raise damaged(self._path, "it is shorter than its header says")
            yield chunk
        self._finished_copies += 1
        if self._finished_copies % CHECKED_COPIES == 0:
            self.inspector.check_structure()
