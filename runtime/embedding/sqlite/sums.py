"""A checksum for each page of the main file, kept in the file ``PATH-sums``.

SQLite has none, and its own checks miss most flipped bits. A comparison between nodes finds those that change a row,
but only in time, and two nodes cannot tell which of them is right. With checksums, a node knows that by itself.

Only a checkpoint changes the main file, so the checksums are taken from the frames of the WAL that it has copied.
Another program can make a checkpoint too, and a crash can come between a checkpoint and storing its checksums. They
therefore have a *label*, which says for which state of the main file they are. With another label they are discarded.
"""

from __future__ import annotations

import os
import sqlite3
import sys
from array import array
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from functools import partial
from pathlib import Path

import msgspec
from google_crc32c import extend as extend_crc
from google_crc32c import value as crc32c

from . import files
from .failures import damaged

CHUNK_BYTES = 1 << 20
"""The size of one read. Each gives up the GIL, so pages are never read one by one."""
WAL_HEADER_BYTES, FRAME_HEADER_BYTES = 32, 24

_HEAD = b"fpps\x01"
_UNKNOWN = 0
_NEWEST_BOOKMARK = """SELECT CAST(log_index || substr(bookmark, 1, 100) AS BLOB) FROM _fencepost_bookmarks
    ORDER BY log_index DESC LIMIT 1"""
"""A bookmark begins with its node. The rest is left out, because damage to the label goes unnoticed."""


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
        """What has computed the keys of the indexes. None, and nothing is stored, until the file has been checked."""
        self._load()

    # -- following the main file --------------------------------------------------------------------

    def fit(self) -> bool:
        """Whether the checksums are those of the main file as it is now. Otherwise they are discarded."""
        label, self._label = self._label, self._read_label()
        if label != self._label:
            self._sums, self._in_wal, self._followed = array("I"), {}, (b"", 0)
        return label == self._label

    def follow(self, frames: int, copied: int) -> None:
        """A checkpoint has copied some of the WAL's frames, which must still be in place."""
        for page, crc in self._new_frames(frames):
            self._in_wal[page] = crc
            if page < len(self._sums):
                self._sums[page] = _UNKNOWN
        if not self._in_wal:
            return
        label, self._label = self._label, self._read_label()
        if copied == frames >= 0:
            self._resize()
            for page, crc in self._in_wal.items():
                if page < len(self._sums):
                    self._sums[page] = crc
            self._in_wal = {}
        # Until the checkpoint is complete, the WAL tells the next process which of the stored checksums are outdated.
        if not self._in_wal or label != self._label:
            self.store()

    def _new_frames(self, frames: int) -> Iterator[tuple[int, int]]:
        """The page, counted from 0, and the checksum of each frame that has not been read yet."""
        if frames <= 0:
            return
        salt, size = os.pread(self._wal, 8, 16), FRAME_HEADER_BYTES + self._page_bytes
        at_once = max(CHUNK_BYTES // size, 1)
        for first in range(self._followed[1] if self._followed[0] == salt else 0, frames, at_once):
            chunk = os.pread(self._wal, min(at_once, frames - first) * size, WAL_HEADER_BYTES + first * size)
            for at in range(0, len(chunk), size):
                yield int.from_bytes(chunk[at : at + 4]) - 1, crc32c(chunk[at + FRAME_HEADER_BYTES : at + size])
        self._followed = salt, frames

    def _resize(self) -> None:
        pages = os.fstat(self._file).st_size // self._page_bytes
        del self._sums[pages:]
        self._sums.frombytes(bytes(self._sums.itemsize * (pages - len(self._sums))))

    def _read_label(self) -> int:
        """Each batch adds a bookmark, and a change of the schema or of the size changes the header."""
        label: int = crc32c(os.pread(self._file, 100, 0))
        # An immutable file is read without its WAL. In the middle of a checkpoint, it may not be readable like that.
        uri = f"{self._path.as_uri()}?immutable=1"
        with suppress(sqlite3.Error, UnicodeError), closing(sqlite3.connect(uri, uri=True)) as db:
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

    def _verify(self, sums: array[int], offset: int, chunk: bytes) -> None:
        size = self._page_bytes
        for page, at in zip(range(offset // size, len(sums)), range(0, len(chunk), size), strict=False):
            if (crc := crc32c(chunk[at : at + size])) != sums[page]:
                if sums[page] != _UNKNOWN:
                    raise damaged(self._path, f"page {page + 1} does not have its checksum")
                if page not in self._in_wal:
                    sums[page] = crc

    # -- the file -----------------------------------------------------------------------------------

    def _load(self) -> None:
        with suppress(FileNotFoundError, msgspec.DecodeError):
            data = files.sums_of(self._path).read_bytes()
            if data.startswith(_HEAD) and crc32c(data[:-4]) == int.from_bytes(data[-4:]):
                stored = msgspec.msgpack.decode(data[len(_HEAD) : -4], type=_Stored)
                if (stored.label, stored.byte_order) == (self._label, sys.byteorder):
                    self._sums.frombytes(stored.sums)
                    self.indexed_by = stored.indexed_by

    def store(self, indexed_by: str | None = None) -> None:
        """This is durable before the WAL is used again, because not every change of a page changes the label."""
        if indexed_by is not None:
            self.indexed_by = indexed_by
        if self.indexed_by is not None:
            stored = _Stored(self._label, self.indexed_by, sys.byteorder, self._sums.tobytes())
            data = _HEAD + msgspec.msgpack.encode(stored)
            files.overwrite_or_delete(files.sums_of(self._path), data + crc32c(data).to_bytes(4))
