"""Monitors free space on the log's disk, warns when it is low, and frees some when it runs out."""

from __future__ import annotations

import os
from collections.abc import Callable
from pathlib import Path
from typing import TypeVar

from ...base.errors import StorageFull
from ...base.logs import get_logger
from ..disk import Disk
from ..log.spare import Spare
from .reserve import Reserve

_log = get_logger("fencepost.storage")
_T = TypeVar("_T")

DEFAULT_LOW_BYTES = 512 << 20
MEASURE_EVERY_BYTES = 1 << 20
"""Free space is checked after this many log bytes, and when the log goes idle."""


class DiskSpace:
    """Used by the writer thread. Any thread may read the latest measurement."""

    def __init__(
        self, disk: Disk, directory: Path, reserve: Reserve, spare: Spare, *, low_bytes: int, spare_bytes: int
    ) -> None:
        """Space is low below ``low_bytes``. ``spare_bytes`` is the size of a spare segment."""
        self.free_bytes = 0
        """As of the last check."""
        self.low = False
        self._disk = disk
        self._directory = directory
        self._reserve = reserve
        self._spare = spare
        self._low_bytes = low_bytes
        self._spare_bytes = spare_bytes
        self._written = 0

    @property
    def reserve_held(self) -> bool:
        return self._reserve.held

    def wrote(self, size: int) -> None:
        """Count ``size`` bytes written to the log. Raises StorageError, but not StorageFull."""
        self._written += size
        if self._written >= MEASURE_EVERY_BYTES:
            self.measure()

    def measure(self) -> None:
        """Measure free space, log a change of state, and recreate the reserve if possible.

        Raises StorageError, but not StorageFull.
        """
        self._written = 0
        try:
            self.free_bytes = free = self._disk.free_bytes(self._directory)
        except OSError:
            # Keep writing even if the file system cannot report its free space.
            return
        # 25% hysteresis keeps a disk near the threshold from flooding the journal.
        low = free < self._low_bytes * (5 if self.low else 4) // 4
        if low != self.low:
            self.low = low
            self._log_change(free)
        self._spare.allowed = not low and free >= 2 * self._spare_bytes
        if self._reserve.make(free):
            _log.info("reserve_made", path=os.fspath(self._directory.parent))

    def _log_change(self, free: int) -> None:
        place = os.fspath(self._directory)
        if self.low:
            _log.warning(
                "disk_low",
                path=place,
                free_bytes=free,
                low_bytes=self._low_bytes,
                next_step="free space on this file system, or move the data directory to a larger one",
            )
        else:
            _log.info("disk_ample", path=place, free_bytes=free)

    def free_some(self) -> bool:
        """Release the spare segment, or else the reserve. Returns whether anything was freed."""
        return self._spare.give_up() or self._reserve.give_up()

    def retry_if_full(self, act: Callable[[], _T]) -> _T:
        """Call ``act``, which must be safe to repeat. Retries on StorageFull while space can be freed."""
        while True:
            try:
                return act()
            except StorageFull:
                if not self.free_some():
                    raise
