"""Reads a data directory without locking, writing or repairing it.

Used by checks and ``log`` commands. If the node is running, the result is a recent state of the log, whose end may not
be synced yet.
"""

import os
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

import aiofiles

from ..base.errors import StorageCorrupt
from ..raft.core.entry import Snapshot
from .directory.formatting import IDENTITY, LOG, SNAPSHOTS, Identity, decode_identity, is_directory
from .directory.identity import read_identity
from .disk import Disk, RealDisk
from .log.recovery import Recovered, load_log
from .snapshots.store import find_newest

ATTEMPTS = 3
"""A running node's files can look corrupt: a read may see a later record before an earlier one, or a snapshot may be
replaced meanwhile. Real corruption persists."""


def _retrying[T](read: Callable[[], T]) -> T:
    for _ in range(ATTEMPTS - 1):
        with suppress(StorageCorrupt):
            return read()
    return read()


def read_log(path: str | os.PathLike[str], disk: Disk | None = None) -> Recovered:
    """Read the log of the data directory ``path``. A torn tail is reported in ``torn_bytes``, not removed.

    Raises StorageCorrupt (with file, offset and index), StorageFormatUnknown, or DirectoryMismatch if ``path`` is not a
    data directory.
    """
    root = Path(path).absolute()
    disk = RealDisk() if disk is None else disk
    instance = bytes.fromhex(read_identity(disk, root).instance_id)
    return _retrying(lambda: load_log(disk, root / LOG, instance).recovered)


def read_snapshot(path: str | os.PathLike[str], disk: Disk | None = None) -> Snapshot | None:
    """The label of the newest snapshot, without checking its contents. Raises as :func:`read_log`."""
    root = Path(path).absolute()
    disk = RealDisk() if disk is None else disk
    identity = read_identity(disk, root)
    if not is_directory(disk, root / SNAPSHOTS):
        return None
    file = _retrying(lambda: find_newest(disk, root / SNAPSHOTS, identity.owner))
    return None if file is None else file.label


async def load_identity(path: str | os.PathLike[str]) -> Identity:
    """Read a data directory's identity asynchronously. Raises as :func:`read_log`.

    Uses its own thread, because the application may saturate the loop's default executor.
    """
    target = Path(path) / IDENTITY
    with ThreadPoolExecutor(1, thread_name_prefix="fencepost-read") as executor:
        try:
            async with aiofiles.open(target, "rb", executor=executor) as file:
                data = await file.read()
        except FileNotFoundError:
            data = None
    return decode_identity(target, data)
