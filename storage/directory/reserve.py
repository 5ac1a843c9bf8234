"""A reserve file that is deleted to allow a few more writes on a full disk.

Recovering from a full disk needs space too: a restart updates the boot count, truncation and compaction rewrite the
manifest, and shutdown seals the log. The reserve is created at the first start, and again once there is ample space.
"""

import contextlib
import os
import threading
from collections.abc import Callable
from pathlib import Path

from ...base.errors import StorageFull
from ...base.logs import get_logger
from ..disk import Disk, write_fully
from ..failures import disk_errors, disk_failure, is_full
from ..log.segments import zeros_ahead
from ..snapshots.files import parse_snapshot_name
from ..statefiles import create_anew

_log = get_logger("fencepost.storage")

RESERVE = "reserve"
RESERVE_BYTES = 4 << 20
FREE_SPACE_FACTOR = 4
"""The reserve is created only if this multiple of its size is free."""


class Reserve:
    """The file ``reserve`` of a data directory. Used by any thread."""

    def __init__(self, disk: Disk, root: Path, size: int, snapshots: Path) -> None:
        """``size`` is in bytes, and 0 disables the reserve. The file is created later, by :meth:`make`."""
        self._disk = disk
        self._path = root / RESERVE
        self._size = size
        self._snapshots = snapshots
        self._lock = threading.Lock()
        self.held = False
        with disk_errors("looking at", self._path), contextlib.suppress(FileNotFoundError):
            self.held = size > 0 and disk.size(self._path) >= size

    def make(self, free_bytes: int) -> bool:
        """Create the file if it is missing and there is space. Returns whether it was created.

        Raises StorageError, but not StorageFull.
        """
        with self._lock:
            if self.held or not self._size or free_bytes < FREE_SPACE_FACTOR * self._size:
                return False
            try:
                self._write()
            except OSError as error:
                if is_full(error):
                    with contextlib.suppress(OSError):
                        self._disk.unlink(self._path)
                    return False
                raise disk_failure(error, "reserving", self._path) from error
            self.held = True
            return True

    def _write(self) -> None:
        with contextlib.closing(create_anew(self._disk, self._path)) as file:
            written = 0
            while written < self._size:
                written += write_fully(file, written, [zeros_ahead(self._size - written)])
            file.sync()
        self._disk.sync_directory(self._path.parent)

    def give_up(self) -> bool:
        """Free space on a full disk: superseded snapshots, or else the file. Returns whether anything was deleted."""
        if self._size and delete_superseded(self._disk, self._snapshots):
            return True
        with self._lock:
            if not self.held:
                return False
            self.held = False
            try:
                self._disk.unlink(self._path)
                self._disk.sync_directory(self._path.parent)
            except OSError:
                return False
        _log.error(
            "reserve_given_up",
            file=os.fspath(self._path),
            bytes=self._size,
            next_step="free space now, or the node will stop (STORAGE_FULL)",
        )
        return True

    def retry_if_full[T](self, act: Callable[[], T]) -> T:
        """Call ``act``, which must be safe to repeat. On StorageFull, retry as long as space can be freed."""
        while True:
            try:
                return act()
            except StorageFull:
                if not self.give_up():
                    raise


def delete_superseded(disk: Disk, folder: Path) -> bool:
    """Delete every snapshot but the newest. A transfer of one starts over. Returns whether any was deleted."""
    try:
        found = sorted((place, name) for name in disk.list_directory(folder) if (place := parse_snapshot_name(name)))
        if len(found) < 2:
            return False
        disk.sync_directory(folder)  # Another thread may have renamed the newest one into place just now.
        for _, name in found[:-1]:
            disk.unlink(folder / name)
        disk.sync_directory(folder)
    except OSError:
        return False
    _log.warning("older_snapshots_deleted", count=len(found) - 1, reason="the disk is full")
    return True
