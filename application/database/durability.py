"""Makes a commit on the application's SQLite connection survive a power failure.

``PRAGMA synchronous`` cannot be raised inside a transaction, and many connections are in one when they are lent. So the
sync that SQLite leaves out is made after the commit. The database's own file is never opened for that, because closing
it would release all of this process's locks on it.
"""

import errno
import os
from pathlib import Path

from ...base.fsync import fsync
from ...sources.drivers import Steps

_OFF, _FULL, _EXTRA = 0, 2, 3


def never_syncs() -> Steps[bool]:
    """Whether SQLite never syncs. It then does not keep its writes in order, so our later sync cannot help."""
    return (yield "PRAGMA synchronous", ()) == [(_OFF,)]


def left_unsynced() -> Steps[str]:
    """The file or directory that we must sync to make the commit durable. Empty if none needs that."""
    [(level,)] = yield "PRAGMA synchronous", ()
    [(mode,)] = yield "PRAGMA journal_mode", ()
    if level == _OFF or level >= (_EXTRA if mode == "delete" else _FULL):
        return ""
    [(_, _, path), *_] = yield "PRAGMA database_list", ()
    changed = {"wal": f"{path}-wal", "truncate": f"{path}-journal", "delete": str(Path(path).parent)}
    return changed.get(mode, "") if path else ""


def sync(path: str) -> None:
    try:
        descriptor = os.open(path, os.O_RDONLY)
        try:
            fsync(descriptor)
        finally:
            os.close(descriptor)
    except OSError as error:
        # These errors are harmless. SQLite deletes its log only after it has synced the database, and it too accepts a
        # directory that cannot be read or synced.
        if error.errno not in (errno.ENOENT, errno.EACCES, errno.EINVAL):
            raise
