"""The system calls of a file resource, as methods so that tests can interrupt it between any two."""

import fcntl
import os
from functools import partial

from ...base.fsync import fsync
from ...base.private_files import FILE_MODE, FOLDER_MODE, private

DIRECTORY = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC


class Calls:
    """The file system operations. All raise OSError. ``at`` is the descriptor of the folder that a path starts from."""

    def mkdir(self, path: str, at: int | None = None, mode: int = FOLDER_MODE) -> None:
        os.mkdir(path, mode, dir_fd=at)

    def rmdir(self, path: str) -> None:
        os.rmdir(path)

    def unlink(self, path: str) -> None:
        os.unlink(path)

    def rename(self, old: str, new: str, at: int | None = None) -> None:
        """Rename ``old`` to ``new``. Only ``new`` is relative to the folder ``at``."""
        os.rename(old, new, dst_dir_fd=at)

    def names(self, path: str) -> list[str]:
        return sorted(os.listdir(path))

    def read(self, path: str) -> bytes:
        with open(path, "rb") as file:
            return file.read()

    def write(self, path: str, data: bytes, mode: int = FILE_MODE) -> None:
        """Create or replace an internal file, and sync it."""
        with open(path, "wb", buffering=0, opener=partial(os.open, mode=mode)) as file:
            _write_all(file.fileno(), data, 0)
            fsync(file.fileno())

    def append(self, path: str, data: bytes) -> None:
        descriptor = private(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC)
        try:
            os.write(descriptor, data)
        finally:
            os.close(descriptor)

    def write_at(self, name: str, offset: int, data: bytes, at: int, mode: int = FILE_MODE) -> None:
        """Write ``data`` at ``offset`` and sync, creating the file if necessary.

        Raises OSError if the file is shorter than ``offset``.
        """
        flags = os.O_WRONLY | os.O_CREAT | os.O_NOFOLLOW | os.O_CLOEXEC
        descriptor = os.open(name, flags, mode, dir_fd=at)
        try:
            size = os.fstat(descriptor).st_size
            if size < offset:
                raise OSError(f"it holds {size} bytes and should hold {offset}")
            _write_all(descriptor, data, offset)
            fsync(descriptor)
        finally:
            os.close(descriptor)

    def sync_folder(self, path: str) -> None:
        descriptor = self.open_folder(path)
        try:
            fsync(descriptor)
        finally:
            os.close(descriptor)

    def open_folder(self, path: str, at: int | None = None) -> int:
        """Open a folder without following a symbolic link, and return its descriptor."""
        return os.open(path, DIRECTORY, dir_fd=at)

    def sync(self, descriptor: int) -> None:
        fsync(descriptor)

    def lock(self, path: str) -> int:
        """Take an advisory lock, which lasts until the returned descriptor is closed.

        Raises BlockingIOError instead of waiting if the lock is taken.
        """
        descriptor = private(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC)
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BaseException:
            os.close(descriptor)
            raise
        return descriptor


def _write_all(descriptor: int, data: bytes, offset: int) -> None:
    view = memoryview(data)
    while view:
        written = os.pwrite(descriptor, view, offset)
        view = view[written:]
        offset += written
