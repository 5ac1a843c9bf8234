"""Converts OS errors and corruption to fencepost errors. Every message names the file."""

from collections.abc import Iterator
from contextlib import contextmanager
from errno import EDQUOT, EIO, ENOSPC, EROFS, ESTALE
from pathlib import Path

from ..base.errors import StorageCorrupt, StorageError, StorageFormatUnknown, StorageFull
from .shortage import REMEDY, describe, is_exhausted

_FULL = frozenset({ENOSPC, EDQUOT})

_NEXT_STEP = {
    EIO: "the device reports errors: check it (dmesg, smartctl) before this node is started again",
    EROFS: "the file system is mounted read-only: check why (dmesg), then remount it and start the node",
    ESTALE: "the data directory was deleted while the node ran: replace this node; fencepost explain STORAGE_CORRUPT",
}


def is_full(error: OSError) -> bool:
    """Whether space or quota ran out."""
    return error.errno in _FULL


def disk_failure(error: OSError, doing: str, path: Path) -> StorageError:
    """Convert an OSError to a :class:`StorageError`, whose outcome is unknown."""
    tried = (f"{doing} {path}: {error.strerror or error}",)
    if is_exhausted(error):
        return out_of_descriptors(error, f"{doing} {path}")
    if is_full(error):
        return StorageFull(
            f"no space left while {doing} {path}",
            tried=tried,
            next_step=f"free space on the file system of {path.parent}, then start the node again",
        )
    return StorageError(
        f"{doing} {path} failed: {error.strerror or error}",
        tried=tried,
        next_step=_NEXT_STEP.get(error.errno or 0, f"check the permissions and the device of {path.parent}"),
    )


def out_of_descriptors(error: OSError, doing: str) -> StorageError:
    """The error for work that cannot wait for a free file descriptor, such as starting the node."""
    return StorageError(f"{doing} failed: {describe(error)}", next_step=REMEDY)


@contextmanager
def disk_errors(doing: str, path: Path) -> Iterator[None]:
    """Raise an OSError from the block as a :func:`disk_failure`."""
    try:
        yield
    except OSError as error:
        raise disk_failure(error, doing, path) from error


LOST_NODE = (
    "do not edit or delete files; restore the intact directory if you have it. Otherwise replace this node: "
    "the cluster continues while a majority is up; fencepost explain STORAGE_CORRUPT"
)
"""Manual repair is unsafe: a wiped member must not vote under its old id."""


def corrupt(path: Path, offset: int, index: int, what: str) -> StorageCorrupt:
    """The error for corruption in the log, at byte ``offset``. ``index`` is the next log index expected there."""
    return StorageCorrupt(
        f"{path} is damaged at offset {offset}, log index {index}: {what}",
        next_step=LOST_NODE,
    )


def corrupt_file(path: Path, what: str) -> StorageCorrupt:
    """The error for corruption in a file that holds no log entries."""
    return StorageCorrupt(
        f"{path} is damaged at offset 0: {what}",
        next_step=LOST_NODE,
    )


def format_unknown(path: Path, what: str) -> StorageFormatUnknown:
    return StorageFormatUnknown(
        f"{path}: {what}; nothing was changed",
        next_step="start the version of fencepost that wrote this directory, or a newer one",
    )
