"""The file operations that storage uses, as a protocol and a real implementation.

All of storage goes through them, so that a simulated disk can lose unsynced data. The set is small because each
operation needs defined behavior under power loss.

Methods raise :class:`OSError` unchanged and never repeat a write or a sync: after a failed sync the kernel may mark the
lost pages clean, and a second sync would falsely succeed. Only opening a file is tried again (see ``shortage``).
"""

import contextlib
import fcntl
import math
import os
import stat
import time
from collections.abc import Callable, Sequence
from errno import ECANCELED, EIO, ESTALE
from functools import partial
from pathlib import Path
from typing import Protocol

from ..base.forks import withhold
from ..base.fsync import fdatasync, fsync
from ..base.private_files import FOLDER_MODE, private
from .shortage import Retry, patiently

Buffer = bytes | memoryview

DELETION_CHECK_S = 0.005
"""A file is checked for deletion at most this often. Each system call makes a busy node's writer wait for the GIL."""


class File(Protocol):
    """An open regular file. Offsets and sizes are bytes."""

    def write_at(self, offset: int, buffers: Sequence[Buffer]) -> int:
        """Write the buffers in order. Returns the bytes written, which may be fewer."""

    def sync_data(self) -> None:
        """Make the bytes durable, and the size if it grew (``fdatasync``). Fails if the file has been deleted."""

    def sync(self) -> None:
        """Make data and all metadata durable, including a truncation (``fsync``)."""

    def truncate(self, size: int) -> None: ...

    def drop_cache(self) -> None:
        """Ask the kernel to drop clean cached pages, so that the next read comes from the disk."""

    def close(self) -> None: ...


class Lock(Protocol):
    """An exclusive lock, held until released or until the process ends."""

    def release(self) -> None: ...


class Disk(Protocol):
    def list_directory(self, path: Path) -> list[str]:
        """Names in a directory, in no order. FileNotFoundError if there is no such directory."""

    def make_directory(self, path: Path) -> None:
        """Make one directory. Its name is durable only after a sync of its parent."""

    def sync_directory(self, path: Path) -> None:
        """Make created, renamed and removed names in ``path`` durable."""

    def read(self, path: Path) -> bytes: ...

    def read_at(self, path: Path, offset: int, length: int) -> bytes:
        """Read ``length`` bytes at ``offset``, or fewer if the file ends first."""

    def size(self, path: Path) -> int:
        """The file's size in bytes."""

    def free_bytes(self, path: Path) -> int:
        """The space available on the file system of ``path``."""

    def open(self, path: Path, *, create: bool) -> File:
        """Open a file for writing. It must not exist if ``create`` is true, and must exist otherwise."""

    def rename(self, source: Path, target: Path) -> None:
        """Atomically replace ``target`` by ``source``."""

    def unlink(self, path: Path) -> None: ...

    def lock(self, path: Path, note: str) -> Lock:
        """Lock the file, creating it if needed, and write ``note`` to it. Raises BlockingIOError if already locked."""


def write_fully(file: File, offset: int, buffers: Sequence[Buffer]) -> int:
    """Write all buffers despite short writes, and return the total. A write without progress is an error."""
    total = sum(map(len, buffers))
    written = file.write_at(offset, buffers)
    while written < total:
        step = file.write_at(offset + written, _remaining(buffers, written))
        if step <= 0:
            raise OSError(EIO, "a write made no progress")
        written += step
    return written


def _remaining(buffers: Sequence[Buffer], written: int) -> list[Buffer]:
    """The buffers after their first ``written`` bytes, without copying."""
    for number, buffer in enumerate(buffers):
        if written < len(buffer):
            return [memoryview(buffer)[written:], *buffers[number + 1 :]]
        written -= len(buffer)
    return []


class RealFile:
    """An unbuffered :class:`File` over a descriptor."""

    __slots__ = ("_check_at", "_descriptor")

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        # Some file systems do not count a file's names. There, a deletion cannot be noticed.
        self._check_at = 0.0 if os.fstat(descriptor).st_nlink else math.inf

    def write_at(self, offset: int, buffers: Sequence[Buffer]) -> int:
        return os.pwritev(self._descriptor, buffers, offset)

    def sync_data(self) -> None:
        fdatasync(self._descriptor)
        # Writing and syncing a deleted file succeeds, but its bytes are lost as soon as it is closed.
        if (now := time.monotonic()) >= self._check_at:
            if not os.fstat(self._descriptor).st_nlink:
                raise OSError(ESTALE, "the file has been deleted")
            self._check_at = now + DELETION_CHECK_S

    def sync(self) -> None:
        fsync(self._descriptor)

    def truncate(self, size: int) -> None:
        os.ftruncate(self._descriptor, size)

    def drop_cache(self) -> None:
        if hasattr(os, "posix_fadvise"):
            os.posix_fadvise(self._descriptor, 0, 0, os.POSIX_FADV_DONTNEED)

    def close(self) -> None:
        # Close only once, because the number may then belong to another file.
        if self._descriptor >= 0:
            descriptor, self._descriptor = self._descriptor, -1
            os.close(descriptor)


class RealLock:
    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        withhold(self)

    def fileno(self) -> int:
        return self._descriptor

    def release(self) -> None:
        # Keep the file. Otherwise one process could lock the unlinked file while another locks a new one.
        if self._descriptor >= 0:
            descriptor, self._descriptor = self._descriptor, -1
            os.close(descriptor)


class RealDisk:
    """:class:`Disk` of the operating system."""

    revoked = False
    """Set when a node gives up its directory. A thread that outlives the node must not touch the successor's files."""

    def __init__(self, retry: Retry = patiently) -> None:
        """Each call that needs a new file descriptor is run through ``retry``."""
        self._retry = retry

    def descriptor(self, path: Path, flags: int) -> int:
        return self._retry(partial(private, path, flags))

    def _with_file[T](self, path: Path, flags: int, use: Callable[[int], T]) -> T:
        """The file is closed within the call, so that ``retry`` can take back a descriptor that it has lent."""

        def call() -> T:
            descriptor = os.open(path, flags)
            try:
                return use(descriptor)
            finally:
                os.close(descriptor)

        return self._retry(call)

    def _check(self) -> None:
        if self.revoked:
            raise OSError(ECANCELED, "the node has been closed")

    def list_directory(self, path: Path) -> list[str]:
        return self._retry(lambda: os.listdir(path))

    def make_directory(self, path: Path) -> None:
        os.mkdir(path, FOLDER_MODE)
        self._with_file(path, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW, partial(self.set_owner, path=path))

    def set_owner(self, descriptor: int, path: Path) -> None:
        """When running as root, give a new file to the owner of its directory, unless that is world-writable.

        Otherwise one command that root runs on a service's data directory would leave files that the service cannot
        open. The change is made through the descriptor, because that owner could replace the name by a link.
        """
        if os.geteuid() == 0:
            with contextlib.suppress(OSError):  # The file system or the container may not allow it.
                parent = path.parent.stat()
                if parent.st_uid and not parent.st_mode & stat.S_IWOTH:
                    os.fchown(descriptor, parent.st_uid, parent.st_gid)

    def sync_directory(self, path: Path) -> None:
        self._with_file(path, os.O_RDONLY | os.O_DIRECTORY, fsync)

    def read(self, path: Path) -> bytes:
        return self._retry(path.read_bytes)

    def read_at(self, path: Path, offset: int, length: int) -> bytes:
        def read(descriptor: int) -> bytes:
            data = os.pread(descriptor, length, offset)
            while len(data) < length and (more := os.pread(descriptor, length - len(data), offset + len(data))):
                data += more
            return data

        return self._with_file(path, os.O_RDONLY, read)

    def size(self, path: Path) -> int:
        return os.stat(path).st_size

    def free_bytes(self, path: Path) -> int:
        found = os.statvfs(path)
        return found.f_bavail * found.f_frsize

    def open(self, path: Path, *, create: bool) -> File:
        self._check()
        return RealFile(self._create(path) if create else self.descriptor(path, os.O_RDWR))

    def _create(self, path: Path) -> int:
        descriptor = self.descriptor(path, os.O_RDWR | os.O_CREAT | os.O_EXCL)
        self.set_owner(descriptor, path)
        return descriptor

    def rename(self, source: Path, target: Path) -> None:
        self._check()
        os.rename(source, target)

    def unlink(self, path: Path) -> None:
        self._check()
        os.unlink(path)

    def lock(self, path: Path, note: str) -> Lock:
        try:
            descriptor = self._create(path)
        except FileExistsError:
            descriptor = self.descriptor(path, os.O_RDWR | os.O_CREAT)
        try:
            # Use flock, not fcntl record locks. Those are released when the process closes any descriptor of the file,
            # and they do not stop the same process from locking it twice.
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
            # The note is informational, so a full disk must not prevent locking.
            with contextlib.suppress(OSError):
                os.ftruncate(descriptor, 0)
                os.pwrite(descriptor, note.encode(), 0)
        except BaseException:
            os.close(descriptor)
            raise
        return RealLock(descriptor)
