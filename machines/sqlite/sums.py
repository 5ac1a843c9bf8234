"""A checksum for each page of the main file, kept in the file ``PATH-sums``.

SQLite has none, and its own checks miss most flipped bits. A comparison between nodes finds those that change a row,
but only in time, and two nodes cannot tell which of them is right. With checksums, a node knows that by itself.

Only a checkpoint changes the main file, so the checksums are taken from the frames of the WAL that it has copied.
Another program can make a checkpoint too, and a crash can come between a checkpoint and storing its checksums. They
therefore have a *label*, which says for which state of the main file they are. With another label they are discarded.
"""

import os
import sqlite3
import struct
import sys
from array import array
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from functools import partial
from pathlib import Path

import msgspec
from google_crc32c import extend as extend_crc
from google_crc32c import value as crc32c

from ...storage.shortage import patiently
from . import files
from .failures import damaged

CHUNK_BYTES = 1 << 20
"""The size of one read. Each gives up the GIL, so pages are never read one by one."""
WAL_HEADER_BYTES, FRAME_HEADER_BYTES = 32, 24

_FRAME = struct.Struct(">II8s")
_HEAD = b"fpps\x01"
_UNKNOWN = 0
_CHANGING_HEADER = 20, 24
"""The length and offset of the counters of changes, pages, free pages and schemas."""
_GAP_PAGES = 16
"""Pages that lie this close are read together."""
_NEWEST_BOOKMARK = """SELECT CAST(log_index || substr(bookmark, 1, 100) AS BLOB) FROM _fencepost_bookmarks
    ORDER BY log_index DESC LIMIT 1"""
"""Reads the newest bookmark's start, which names its node. Damage in the label goes unnoticed, so it is short."""


class _Stored(msgspec.Struct, array_like=True):
    label: int
    indexed_by: str
    byte_order: str
    sums: bytes


class PageSums:
    """Only the machine's thread may call this, but any thread may use what ``verifier`` returns."""

    def __init__(self, path: Path, file: int, wal: int, page_bytes: int) -> None:
        self._path, self._file, self._wal, self._page_bytes = path, file, wal, page_bytes
        self._sums = array("I")
        self._in_wal: dict[int, int] = {}
        """The new checksums of the pages that a checkpoint may or may not have written yet."""
        self._followed = b"", 0
        """The salt of the WAL, and how many of its frames have been read."""
        self._label = self._read_label()
        self.indexed_by: str | None = None
        """The SQLite and hook that built the indexes. It is None until the file is checked, and nothing is stored."""
        self.are_foreign = False
        """Whether the stored checksums were for another state of the file, and so were not loaded."""
        self._load()

    # -- following the main file --------------------------------------------------------------------

    def fit(self) -> bool:
        """Whether the checksums are those of the main file as it is now. Otherwise they are discarded."""
        label, self._label = self._label, self._read_label()
        if label != self._label:
            self._sums, self._in_wal, self._followed = array("I"), {}, (b"", 0)
        return label == self._label

    def follow(self, frames: int, copied: int) -> None:
        """Update the checksums after a checkpoint. The WAL must still hold the frames that it has copied."""
        for page, crc, _ in self._new_frames(frames):
            self._in_wal[page] = crc
            if page < len(self._sums):
                self._sums[page] = _UNKNOWN
        if frames > 0:
            self._followed = self._salt(), frames
        if not self._in_wal:
            return
        label, self._label = self._label, self._read_label()
        if copied == frames >= 0:
            self._resize()
            for page, crc in self._in_wal.items():
                if page < len(self._sums):
                    self._sums[page] = crc
            self._in_wal = {}
        # A partial checkpoint is stored only if the label has changed. The next process finds the rest in the WAL.
        if not self._in_wal or label != self._label:
            self.store()

    def _salt(self) -> bytes:
        return os.pread(self._wal, 8, 16)

    def _new_frames(self, frames: int) -> Iterator[tuple[int, int, int]]:
        """For each of the first ``frames`` that was not followed yet: its page, counted from 0, and its checksum.

        The third number is the file's size in pages after a commit, and 0 for other frames.
        """
        salt, size = self._salt(), FRAME_HEADER_BYTES + self._page_bytes
        at_once = max(CHUNK_BYTES // size, 1)
        for first in range(self._followed[1] if self._followed[0] == salt else 0, frames, at_once):
            wanted = min(at_once, frames - first) * size
            chunk = os.pread(self._wal, wanted, WAL_HEADER_BYTES + first * size)
            for at in range(0, len(chunk) - size + 1, size):
                page, pages_after, its_salt = _FRAME.unpack_from(chunk, at)
                if its_salt != salt:  # The frames from here on are left over from an earlier use of the WAL.
                    return
                yield page - 1, crc32c(chunk[at + FRAME_HEADER_BYTES : at + size]), pages_after
            if len(chunk) < wanted:
                return

    def _resize(self) -> None:
        pages = os.fstat(self._file).st_size // self._page_bytes
        del self._sums[pages:]
        self._sums.frombytes(bytes(self._sums.itemsize * (pages - len(self._sums))))

    def _read_label(self) -> int:
        """Hash the header and the newest bookmark. Any batch, and any change of schema or size, alters one."""
        label: int = crc32c(os.pread(self._file, *_CHANGING_HEADER))
        # Open it as immutable to bypass the WAL. That can fail in the middle of a checkpoint, so errors are ignored.
        db = patiently(partial(sqlite3.connect, f"{self._path.as_uri()}?immutable=1", uri=True))
        with suppress(sqlite3.Error, UnicodeError), closing(db):
            for (bookmark,) in db.execute(_NEWEST_BOOKMARK):
                label = extend_crc(label, bookmark or b"")
        return label

    # -- verifying ----------------------------------------------------------------------------------

    def verifier(self) -> Callable[[int, bytes], None]:
        """A function of an offset and the main file's bytes from there, which raises if they are damaged.

        It holds from the last checkpoint on, and for as long as a view keeps later commits out of the main file.
        """
        return partial(self._verify, self._sums[:])

    def scrub(self, start: int, length: int) -> int:
        """Verify a part of the file, and compute the checksums that it lacks. Returns where to go on, or 0."""
        if len(self._sums) * self._page_bytes < os.fstat(self._file).st_size:
            self._resize()
        size = len(self._sums) * self._page_bytes
        for offset in range(start, min(start + length, size), CHUNK_BYTES):
            wanted = min(CHUNK_BYTES, size - offset)
            self._verify(self._sums, offset, os.pread(self._file, wanted, offset).ljust(wanted, b"\0"))
        return start + length if start + length < size else 0

    def verify_outgoing(self) -> None:
        """Verify the pages that the next checkpoint overwrites or cuts off.

        A command or a shrinking step may have carried their damage into the WAL, where it would get a checksum. A page
        that equals one of its frames is sound, because another program's checkpoint has copied it.
        """
        sums, size, frames, kept = self._sums, self._page_bytes, defaultdict(list), len(self._sums)
        for page, crc, pages_after in self._new_frames(sys.maxsize):
            frames[page].append(crc)
            kept = min(kept, pages_after or kept)
        pages = [page for page in (*sorted(filter(kept.__gt__, frames)), *range(kept, len(sums))) if sums[page]]
        for run in _runs(pages, max(CHUNK_BYTES // size, 1)):
            chunk = os.pread(self._file, (run[-1] + 1 - run[0]) * size, run[0] * size)
            for page in run:
                at = (page - run[0]) * size
                if (crc := crc32c(chunk[at : at + size])) != sums[page] and crc not in frames.get(page, ()):
                    raise self._damaged(page)
                sums[page] = crc

    def _damaged(self, page: int) -> Exception:
        return damaged(self._path, f"page {page + 1} does not have its checksum")

    def _verify(self, sums: array[int], offset: int, chunk: bytes) -> None:
        size = self._page_bytes
        for page, at in zip(range(offset // size, len(sums)), range(0, len(chunk), size), strict=False):
            if (crc := crc32c(chunk[at : at + size])) != sums[page]:
                if sums[page] != _UNKNOWN:
                    raise self._damaged(page)
                if page not in self._in_wal:
                    sums[page] = crc

    # -- the file -----------------------------------------------------------------------------------

    def _load(self) -> None:
        with suppress(FileNotFoundError, msgspec.DecodeError):
            data = files.read(files.sums_of(self._path))
            if data.startswith(_HEAD) and crc32c(data[:-4]) == int.from_bytes(data[-4:]):
                stored = msgspec.msgpack.decode(data[len(_HEAD) : -4], type=_Stored)
                self.are_foreign = (stored.label, stored.byte_order) != (self._label, sys.byteorder)
                if not self.are_foreign:
                    self._sums.frombytes(stored.sums)
                    self.indexed_by = stored.indexed_by

    def delete(self) -> None:
        """Delete the stored checksums, and store none until the file has been checked again."""
        if self.indexed_by is not None:
            self.indexed_by = None
            files.sums_of(self._path).unlink(missing_ok=True)
            files.sync_directory(self._path.parent)

    def store(self, indexed_by: str | None = None) -> None:
        """Store the checksums durably. Do so before the WAL is reused, since the label misses some changes."""
        if indexed_by is not None:
            self.indexed_by = indexed_by
        if self.indexed_by is not None:
            stored = _Stored(self._label, self.indexed_by, sys.byteorder, self._sums.tobytes())
            data = _HEAD + msgspec.msgpack.encode(stored)
            files.overwrite_or_delete(files.sums_of(self._path), data + crc32c(data).to_bytes(4))


def _runs(pages: list[int], length: int) -> Iterator[list[int]]:
    run: list[int] = []
    for page in pages:
        if run and (page > run[-1] + _GAP_PAGES or page >= run[0] + length):
            yield run
            run = []
        run.append(page)
    if run:
        yield run
