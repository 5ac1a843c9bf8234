"""Creates the files and folders that hold payloads, results or rows, so that only their owner can read them.

The mode is given at creation, because whoever opens a file before a later ``chmod`` can go on reading it. What already
exists keeps its mode, which is how a user lets others in.
"""

import os
from contextlib import suppress

FILE_MODE, FOLDER_MODE = 0o600, 0o700


def private(path: str | os.PathLike[str], flags: int) -> int:
    """Like :func:`os.open`, and fit to be the ``opener`` of :func:`open`."""
    return os.open(path, flags, FILE_MODE)


def create_database(path: str | os.PathLike[str]) -> None:
    """Create an empty file for SQLite, which would let everyone read it. Its journals get the same mode.

    A file that exists is not opened, because closing it would drop this process's locks on it. Errors are left for
    SQLite to meet and report.
    """
    with suppress(OSError):
        os.close(private(os.path.realpath(path), os.O_WRONLY | os.O_CREAT | os.O_EXCL))


def modes_within(folder: str) -> tuple[int, int]:
    """The modes of a file and of a subfolder that are open to those to whom ``folder`` is. Raises OSError."""
    mode = os.stat(folder).st_mode
    return FILE_MODE | mode & 0o066, FOLDER_MODE | mode & 0o077
