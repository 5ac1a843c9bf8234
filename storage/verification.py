"""Verifies a whole data directory without locking or changing it."""

import os
from pathlib import Path
from typing import NamedTuple

from ..base.errors import StorageCorrupt
from ..raft.core.entry import Snapshot
from .directory.formatting import INSTANCES, SNAPSHOTS, Identity, is_directory, refuse_unfinished
from .directory.identity import read_boot, read_identity
from .disk import Disk, RealDisk
from .failures import corrupt_file
from .log.recovery import Recovered
from .reader import ATTEMPTS, read_log
from .snapshots.store import check_log_follows, find_newest, verify
from .statefiles import read_state


class Checked(NamedTuple):
    """The contents of a verified data directory."""

    identity: Identity
    boot: int
    """How many times the directory has been opened."""
    log: Recovered
    snapshot: Snapshot | None
    """The newest snapshot, whose contents have been verified."""


def check_directory(path: str | os.PathLike[str], disk: Disk | None = None) -> Checked:
    """Read identity, state files, the whole log and the newest snapshot of the data directory ``path``.

    If a node is running on the directory, the result is a recent state. Raises StorageCorrupt (with file, offset and
    index), DirectoryMismatch if it is not a data directory, DirectoryUnfinished, StorageFormatUnknown or StorageError.
    """
    root = Path(path).absolute()
    disk = RealDisk() if disk is None else disk
    identity = read_identity(disk, root)
    refuse_unfinished(disk, root)
    boot = read_boot(disk, root)
    read_state(disk, root / INSTANCES, INSTANCES)
    log = read_log(root, disk)
    for _ in range(ATTEMPTS - 1):
        try:
            return Checked(identity, boot, log, _snapshot(disk, root, identity, log))
        except StorageCorrupt:
            # A running node may have replaced the snapshot while it was being read. Retry; real corruption persists.
            log = read_log(root, disk)
    return Checked(identity, boot, log, _snapshot(disk, root, identity, log))


def _snapshot(disk: Disk, root: Path, identity: Identity, log: Recovered) -> Snapshot | None:
    file = None
    if is_directory(disk, root / SNAPSHOTS):
        file = find_newest(disk, root / SNAPSHOTS, identity.owner)
    check_log_follows(root / SNAPSHOTS, None if file is None else file.label, log)
    if file is None:
        return None
    try:
        verify(disk, file)
    except StorageCorrupt:
        raise
    except Exception as error:
        raise corrupt_file(file.path, f"it cannot be read ({error})") from error
    return file.label
