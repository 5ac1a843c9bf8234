"""A disk in memory that keeps only what was synced and fails on request. The real stores run on it.

The simulation, the crash explorer and the storage tests all use it; :mod:`.inodes` has its durability rules.
"""

import errno
import os
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from random import Random
from threading import RLock
from typing import NamedTuple

from ....storage.disk import Buffer
from ..agenda import ProcessEnded
from .inodes import Change, Content, Directory, Inode, NameChange, patched

NO_LIMIT = 1 << 60
OPERATIONS = frozenset(
    {"make_directory", "sync_directory", "create", "rename", "unlink", "read", "write", "truncate", "sync", "sync_data"}
)

Image = dict[str, bytes | None]
"""A whole disk by path: the content of a file, None for a directory. A directory comes before its contents."""


class LastWrite(NamedTuple):
    inode: Inode
    before: Content
    change: Change


def _error(code: int, *path: Path) -> OSError:
    return OSError(code, os.strerror(code), *map(str, path))


class SimDisk:
    """One node's disk, which outlives the node's processes. Implements :class:`fencepost.storage.disk.Disk`, and is
    thread-safe.
    """

    def __init__(self, image: Image | None = None) -> None:
        self.top = Directory()
        self.calls: Counter[str] = Counter()
        self.capacity_bytes = NO_LIMIT
        """The limit on the total size of all files. A write that exceeds it is cut short."""
        self.write_bytes_max = NO_LIMIT
        """The most bytes that one write stores. A longer write is cut short."""
        self.broken: dict[str, int] = {}
        """Operations that always fail, with their errno."""
        self.after_step: Callable[[str], None] = lambda operation: None
        """Called after every operation that changes something."""
        self.last_write: LastWrite | None = None
        """The disk's last change if that was a write, otherwise None."""
        self.locked: set[Path] = set()
        self.process = 0
        """Incremented when a process ends, which invalidates its open files."""
        self.mutex = RLock()
        self._faults: dict[tuple[str, int], int] = {}
        self._end_in = 0
        self._on_end: Callable[[], None] = lambda: None
        directories = {"": self.top}
        for path, content in (image or {}).items():
            above, _, name = path.rpartition("/")
            node = directories.setdefault(path, Directory()) if content is None else Inode(Content.of(content))
            directories[above].seen[name] = directories[above].synced[name] = node

    # -- faults -------------------------------------------------------------------------------------

    def fail(self, operation: str, nth: int = 1, code: int = errno.EIO) -> None:
        """Let the nth call of ``operation`` from now (1: the next) fail with an errno."""
        assert operation in OPERATIONS, operation
        self._faults[operation, self.calls[operation] + nth] = code

    def end_at(self, nth: int, on_end: Callable[[], None]) -> None:
        """Before the nth operation from now, call ``on_end`` and raise :class:`ProcessEnded`."""
        self._end_in, self._on_end = nth, on_end

    def cancel_end(self) -> None:
        """Cancel a pending :meth:`end_at`."""
        self._end_in = 0

    def kill(self) -> None:
        """End the process and release its locks. Unsynced writes stay in the page cache, so a later power loss can
        still drop them.
        """
        self.process += 1
        self.locked = set()
        self._end_in = 0

    def lose_power(self, chance: Random | None) -> None:
        """Keep only synced data and, if ``chance`` is given, a random part of the unsynced changes."""
        self.kill()
        self.top = self.top.after_power_loss(chance)

    def restore(self, backup: SimDisk) -> None:
        self.kill()
        self.top = backup.top.clone()

    def wipe(self) -> None:
        self.restore(SimDisk())

    def poke(self, path: Path, content: bytes) -> None:
        """Damage a file by replacing its content, both in the page cache and on the durable medium."""
        inode = self._inode(path)
        inode.cache = inode.medium = Content.of(content)
        inode.pending.clear()

    def rot(self, path: Path, offset: int, mask: int = 0x40) -> None:
        """Damage a file by flipping bits of one byte, both in the page cache and on the durable medium."""
        inode = self._inode(path)
        inode.cache, inode.medium = (
            patched(content, Change(offset, bytes([bytes(content)[offset] ^ mask])))
            if offset < content.size
            else content
            for content in (inode.cache, inode.medium)
        )

    # -- copies and inspection ----------------------------------------------------------------------

    def after_kill(self) -> SimDisk:
        """A copy of this disk as :meth:`kill` would leave it."""
        disk = SimDisk()
        with self.mutex:
            disk.restore(self)
        return disk

    def after_power_loss(self, chance: Random | None = None) -> SimDisk:
        """A copy of this disk as :meth:`lose_power` would leave it."""
        disk = SimDisk()
        with self.mutex:
            disk.top = self.top.after_power_loss(chance)
        return disk

    def copy(self) -> SimDisk:
        """A backup: the files as they read now, all durable."""
        return SimDisk(self.image())

    def image(self) -> Image:
        with self.mutex:
            return {path: bytes(node.cache) if isinstance(node, Inode) else None for path, node in self.top.walk()}

    def files(self) -> list[Path]:
        return sorted(Path(path) for path, content in self.image().items() if content is not None)

    @property
    def used_bytes(self) -> int:
        with self.mutex:
            return sum(node.cache.size for _, node in self.top.walk() if isinstance(node, Inode))

    @property
    def capacity_left(self) -> int:
        return NO_LIMIT if self.capacity_bytes == NO_LIMIT else max(0, self.capacity_bytes - self.used_bytes)

    def node(self, path: Path) -> Inode | Directory:
        node: Inode | Directory = self.top
        for part in path.parts[1:]:
            if not isinstance(node, Directory):
                raise _error(errno.ENOTDIR, path)
            if (child := node.seen.get(part)) is None:
                raise _error(errno.ENOENT, path)
            node = child
        return node

    def _directory(self, path: Path) -> Directory:
        if not isinstance(node := self.node(path), Directory):
            raise _error(errno.ENOTDIR, path)
        return node

    def _inode(self, path: Path) -> Inode:
        if not isinstance(node := self.node(path), Inode):
            raise _error(errno.EISDIR, path)
        return node

    # -- the Disk protocol --------------------------------------------------------------------------

    @contextmanager
    def step(self, operation: str, on_failure: Callable[[], None] = lambda: None) -> Iterator[None]:
        """Wrap one disk operation: inject faults before it, and call ``after_step`` after it."""
        with self.mutex:
            self._end_in -= 1
            if not self._end_in:
                self._on_end()
                raise ProcessEnded
            self.calls[operation] += 1
            if code := self._faults.pop((operation, self.calls[operation]), 0) or self.broken.get(operation):
                on_failure()
                raise _error(code)
            self.last_write = None
            yield
            if operation != "read":
                self.after_step(operation)

    def _create(self, operation: str, path: Path, node: Inode | Directory) -> None:
        with self.step(operation):
            parent = self._directory(path.parent)
            if path.name in parent.seen:
                raise _error(errno.EEXIST, path)
            parent.change(NameChange(path.name, node))

    def list_directory(self, path: Path) -> list[str]:
        with self.mutex:
            return list(self._directory(path).seen)

    def make_directory(self, path: Path) -> None:
        self._create("make_directory", path, Directory())

    def sync_directory(self, path: Path) -> None:
        directory = self._directory(path)
        with self.step("sync_directory", directory.pending.clear):
            directory.synced = dict(directory.seen)
            directory.pending.clear()

    def read(self, path: Path) -> bytes:
        with self.step("read"):
            return bytes(self._inode(path).cache)

    def read_at(self, path: Path, offset: int, length: int) -> bytes:
        return self.read(path)[offset : offset + length]

    def size(self, path: Path) -> int:
        return self._inode(path).cache.size

    def free_bytes(self, path: Path) -> int:
        self.node(path)
        return self.capacity_left

    def open(self, path: Path, *, create: bool) -> SimFile:
        if create:
            self._create("create", path, Inode())
        return SimFile(self, self._inode(path))

    def rename(self, source: Path, target: Path) -> None:
        assert source.parent == target.parent, "only renames within one directory are modelled"
        with self.step("rename"):
            self._directory(source.parent).change(NameChange(target.name, self.node(source), gone=source.name))

    def unlink(self, path: Path) -> None:
        with self.step("unlink"):
            self._inode(path)
            self._directory(path.parent).change(NameChange(path.name, None))

    def lock(self, path: Path, note: str) -> SimLock:
        """Take a file lock. ``note`` is not stored, because it names a real process and would make runs of one seed
        differ.
        """
        with self.step("lock"):
            locked, parent = self.locked, self._directory(path.parent)
            if path in locked:
                raise _error(errno.EWOULDBLOCK, path)
            if path.name not in parent.seen:
                parent.change(NameChange(path.name, Inode()))
            locked.add(path)
        return SimLock(locked, path)


class SimLock(NamedTuple):
    locked: set[Path]
    path: Path

    def release(self) -> None:
        self.locked.discard(self.path)


class SimFile:
    """A file that one process has open on the simulated disk. Implements :class:`fencepost.storage.disk.File`."""

    def __init__(self, disk: SimDisk, inode: Inode) -> None:
        self._disk = disk
        self._opened: Inode | None = inode
        self._process = disk.process

    @property
    def _inode(self) -> Inode:
        assert self._process == self._disk.process, "a process that has ended uses the disk"
        assert self._opened is not None, "the file is closed"
        return self._opened

    def write_at(self, offset: int, buffers: Sequence[Buffer]) -> int:
        disk, inode, data = self._disk, self._inode, b"".join(buffers)
        with disk.step("write"):
            taken = min(len(data), disk.write_bytes_max, max(0, inode.cache.size - offset) + disk.capacity_left)
            if data and not taken:
                raise _error(errno.ENOSPC)
            disk.last_write = LastWrite(inode, inode.cache, Change(offset, data[:taken]))
            inode.change(disk.last_write.change)
        return taken

    def truncate(self, size: int) -> None:
        with self._disk.step("truncate"):
            self._inode.change(Change(size, None))

    def sync_data(self) -> None:
        self._sync("sync_data", metadata=False)

    def sync(self) -> None:
        self._sync("sync", metadata=True)

    def _sync(self, operation: str, *, metadata: bool) -> None:
        inode = self._inode
        with self._disk.step(operation, lambda: inode.sync(metadata=metadata, fails=True)):
            inode.sync(metadata=metadata)

    def drop_cache(self) -> None:
        with self._disk.mutex:
            self._inode.cache = self._inode.medium_with(self._inode.pending)

    def close(self) -> None:
        self._opened = None
