"""A :class:`DiskStateMachine` on the simulated disk, which keeps no more than the protocol demands.

Its file has one line for each batch or restore. Only ``sync`` syncs it, so a power loss can take all lines since then.
"""

from collections.abc import Iterable
from contextlib import AbstractContextManager, nullcontext
from pathlib import Path
from typing import Any, NamedTuple
from zlib import crc32

import msgspec

from ....machines.protocols import DiskStateMachine
from ....testing.virtual.files.disk import SimDisk
from ....testing.virtual.files.inodes import Inode
from .rows import Row, Rows, decode_rows, encode_rows

FILE = Path("/state.rows")
LOST_FILE = Path("/lost.rows")
"""What the file held before a fault took it. Only the checker reads this copy."""


class _Line(NamedTuple):
    rows_kept: int
    rows: list[Row]
    keep_from: int
    bookmarks: dict[int, bytes]


class Stored:
    """What the intact lines at the start of a file hold."""

    def __init__(self, content: bytes) -> None:
        self.rows: list[Row] = []
        self.bookmarks: dict[int, bytes] = {}
        self.size = self._checksum = 0
        for text in content.splitlines(keepends=True):
            if text != self._framed(text[8:-1]):
                break
            self.add(msgspec.json.decode(text[8:], type=_Line))

    def _framed(self, body: bytes) -> bytes:
        return b"%08x%s\n" % (crc32(body, self._checksum), body)

    def add(self, line: _Line) -> bytes:
        """Returns the bytes to append to the file."""
        text = self._framed(msgspec.json.encode(line))
        self.rows[line.rows_kept :] = line.rows
        self.bookmarks = {at: each for at, each in self.bookmarks.items() if at >= line.keep_from} | line.bookmarks
        self.size, self._checksum = self.size + len(text), int(text[:8], 16)
        return text


class Store(Rows, DiskStateMachine[str, str]):
    def __init__(self, disk: SimDisk, version: int) -> None:
        super().__init__(version)
        self._disk = disk
        self.committed = Stored(b"")
        self.synced_rows = 0
        """How many rows this process has made durable."""
        self.keep_from = 0
        """That of this process's latest batch."""

    def open(self) -> Iterable[bytes]:
        self._file = self._disk.open(FILE, create=FILE.name not in self._disk.top.seen)
        self._file.drop_cache()  # After a failed sync, the cache has lines that the disk will never get.
        self.committed = Stored(self._disk.read(FILE))
        self._file.truncate(self.committed.size)
        self.replace(self.committed.rows)
        self._view = dict(self.registers.values)
        return self.committed.bookmarks.values()

    def commit(self, index: int, bookmark: bytes, keep_from: int) -> None:
        kept, self.keep_from = len(self.committed.rows), keep_from
        self._append(_Line(kept, self.rows[kept:], keep_from, {index: bookmark}))

    def restore(self, chunks: Iterable[bytes], index: int, bookmark: bytes) -> None:
        self.replace(decode_rows(chunks))
        self._append(_Line(0, self.rows, index, {index: bookmark}))

    def _append(self, line: _Line) -> None:
        text = self.committed.add(line)
        while text:
            text = text[self._file.write_at(self.committed.size - len(text), [text]) :]
        self._view = dict(self.registers.values)

    def sync(self) -> None:
        self._file.sync()
        self._disk.sync_directory(FILE.parent)
        self.synced_rows = len(self.committed.rows)

    def view(self) -> AbstractContextManager[dict[str, Any]]:
        return nullcontext(self._view)

    def snapshot(self) -> AbstractContextManager[Iterable[bytes]]:
        return nullcontext(encode_rows(self.committed.rows))

    def close(self) -> None:
        self._file.close()


def _content(disk: SimDisk, path: Path) -> bytes:
    """Read a file from outside the node, which uses up none of the disk's faults."""
    inode = disk.top.seen.get(path.name)
    return bytes(inode.cache) if isinstance(inode, Inode) else b""


def newest_content(disk: SimDisk) -> bytes:
    """The file as it would be if no fault had taken it."""
    return max(_content(disk, FILE), _content(disk, LOST_FILE), key=lambda content: len(Stored(content).rows))


def set_back(disk: SimDisk, share: float) -> None:
    """Replace the file with an older copy, which has this share of its length."""
    content = _content(disk, FILE)
    files = SimDisk({str(LOST_FILE): newest_content(disk), str(FILE): content[: int(share * len(content))]}).top.seen
    disk.top.seen |= files
    disk.top.synced |= files
