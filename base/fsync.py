"""Flushing a file to stable storage. On macOS `fsync` stops at the drive's cache, and `fdatasync` does not exist."""

import errno
import fcntl
import os

_UNSUPPORTED = frozenset({errno.ENOTSUP, errno.EOPNOTSUPP, errno.ENOTTY, errno.EINVAL})


def fsync(descriptor: int) -> None:
    """Make the data and metadata of a file or directory durable."""
    if hasattr(fcntl, "F_FULLFSYNC"):
        try:
            fcntl.fcntl(descriptor, fcntl.F_FULLFSYNC)
            return
        except OSError as error:
            # Fall back to plain fsync only if the file system does not support the full flush. After a real I/O error,
            # a second sync could falsely report success.
            if error.errno not in _UNSUPPORTED:
                raise
    os.fsync(descriptor)


def fdatasync(descriptor: int) -> None:
    """Make the data of a file durable, and its size if it grew."""
    if hasattr(os, "fdatasync") and not hasattr(fcntl, "F_FULLFSYNC"):
        os.fdatasync(descriptor)
    else:
        fsync(descriptor)
