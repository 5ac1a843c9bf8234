"""Saves and opens backups at the paths that users give: files, symbolic links, pipes and devices.

Only a regular file is replaced by a rename, and its owner and permissions are kept. Anything else is written in place
or refused.
"""

import io
import os
import re
import shutil
import stat
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import IO

from ...base.errors import SnapshotExists
from ...base.fsync import fsync
from ..disk import Disk, RealDisk
from ..failures import disk_errors
from .files import BackupDraft, BackupFile, BackupLabel, BackupStream, read_backup, refuse_existing

Target = str | os.PathLike[str] | IO[bytes]
"""A path, or an open binary file."""

STREAM = Path("-")
"""The name of a backup that was given as an open file."""

_DESCRIPTORS = re.compile(r"/dev/fd|/proc/\d+(/task/\d+)?/fd")
_LINKS_MAX = 40


def is_stream(path: Path) -> bool:
    """Whether the path leads to a pipe, a character device, or a descriptor such as ``/dev/stdout``."""
    return path.is_fifo() or path.is_char_device() or _is_descriptor(path)


def _is_descriptor(path: Path) -> bool:
    """A descriptor may look like a link to a regular file. But its holder would not see a new file of that name."""
    for _ in range(_LINKS_MAX):
        if _DESCRIPTORS.fullmatch(os.path.realpath(path.parent)):
            return True
        if not path.is_symlink():
            break
        path = path.parent / path.readlink()
    return False


def open_stream(path: Path, *, overwrite: bool) -> IO[bytes]:
    """Open a path for which :func:`is_stream` holds. Raises SnapshotExists and OSError."""
    if path.is_file() and path.stat().st_size and not overwrite:
        raise SnapshotExists(f"{path} leads to a file that is not empty; nothing was written", next_step="add --force")
    return open(path, "wb", buffering=0)


def sync_if_regular(stream: IO[bytes]) -> None:
    """Make what was written durable, if the stream is a regular file. Raises OSError."""
    with suppress(io.UnsupportedOperation):  # The stream has no descriptor.
        if stat.S_ISREG(os.fstat(stream.fileno()).st_mode):
            fsync(stream.fileno())


class BackupWriter:
    """Writes one backup: ``begin``, ``append``, ``publish``, and always ``close``. Every method blocks.

    The constructor checks the target, so that a wrong path is refused before any state is read. Raises SnapshotExists,
    StorageFull and StorageError.
    """

    def __init__(self, target: Target, *, overwrite: bool) -> None:
        self._overwrite = overwrite
        self._cleanup = ExitStack()
        self._stream: IO[bytes] | None = None
        self._draft: BackupDraft | BackupStream
        if not isinstance(target, str | os.PathLike):
            self._path, self._stream = STREAM, target
            return
        path = self._path = Path(target).absolute()
        with disk_errors("opening", path):
            if is_stream(path):
                self._stream = self._cleanup.enter_context(open_stream(path, overwrite=overwrite))
                return
            if path.exists() and not path.is_file():
                raise SnapshotExists(
                    f"{path} is not a regular file or a pipe; nothing was written", next_step="name a file"
                )
            if path.is_symlink():
                self._path = Path(os.path.realpath(path))
        refuse_existing(RealDisk(), self._path, overwrite=overwrite)

    def begin(self, label: BackupLabel) -> None:
        if self._stream is not None:
            self._draft = BackupStream(self._stream, self._path, label)
        else:
            self._draft = BackupDraft(_ReplacingDisk(self._path), self._path, label, overwrite=self._overwrite)
            self._cleanup.callback(self._draft.discard)

    def append(self, data: bytes) -> None:
        self._draft.append(data)

    def publish(self) -> BackupFile:
        made = self._draft.publish()
        if self._stream is None:
            self._cleanup.pop_all()
        elif self._path != STREAM:
            with disk_errors("syncing", self._path):
                sync_if_regular(self._stream)
        return made

    def close(self) -> None:
        """Remove an unfinished file, or close a pipe that this writer opened."""
        self._cleanup.close()


class _ReplacingDisk(RealDisk):
    """New files get the owner and permissions of the file that they will replace, if there is one."""

    def __init__(self, replaced: Path) -> None:
        super().__init__()
        self._replaced = replaced

    def set_owner(self, descriptor: int, path: Path) -> None:
        with suppress(FileNotFoundError, PermissionError):
            before = self._replaced.stat()
            os.fchmod(descriptor, stat.S_IMODE(before.st_mode))
            os.fchown(descriptor, before.st_uid, before.st_gid)


@contextmanager
def open_backup(source: Path | IO[bytes]) -> Iterator[tuple[Disk, BackupFile]]:
    """A backup, and the disk through which it must be read. Raises what :func:`read_backup` raises.

    A backup is read several times and not in order, so a stream is first copied to a temporary file that has no name.
    """
    path = source.absolute() if isinstance(source, Path) else STREAM
    with ExitStack() as stack:
        disk = RealDisk()
        with disk_errors("reading", path):
            if isinstance(source, Path) and is_stream(source) and not source.is_file():
                source = stack.enter_context(open(source, "rb"))
        if not isinstance(source, Path):
            with disk_errors("copying the backup into", Path(os.environ.get("TMPDIR", "/tmp"), "backup")):
                copy = stack.enter_context(tempfile.TemporaryFile())
                shutil.copyfileobj(source, copy)
                copy.flush()
            disk = _DiskWithCopy(path, copy.fileno())
        yield disk, read_backup(disk, path)


class _DiskWithCopy(RealDisk):
    """A disk that serves reads of ``path`` from an open temporary file, which holds a copy of a piped backup."""

    def __init__(self, path: Path, descriptor: int) -> None:
        super().__init__()
        self._path = path
        self._descriptor = descriptor

    def read_at(self, path: Path, offset: int, length: int) -> bytes:
        if path == self._path:
            return os.pread(self._descriptor, length, offset)
        return super().read_at(path, offset, length)

    def size(self, path: Path) -> int:
        return os.fstat(self._descriptor).st_size if path == self._path else super().size(path)
