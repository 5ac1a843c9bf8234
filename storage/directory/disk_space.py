"""Monitors free space on the log's disk, warns when it is low, and frees some when it runs out."""

import os
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from ...base.errors import StorageFull
from ...base.logs import get_logger
from ..disk import Disk
from ..log.spare import Spare
from .reserve import Reserve

_log = get_logger("fencepost.storage")

DEFAULT_LOW_BYTES = 512 << 20
MEASURE_EVERY_BYTES = 1 << 20
"""Free space is checked after this many log bytes, and when the log goes idle."""
MEASURE_STATE_EVERY_WRITES = 64
"""With a machine on disk, it is also checked after this many writes. A small command can add much to the state."""


class StateSpace(NamedTuple):
    """The files of a machine on disk, which may lie on another file system than the log."""

    size_bytes: int
    free_bytes: int
    temporary_bytes: int = 0
    """How much space the machine's temporary files may need on the same file system."""


MeasureState = Callable[[], StateSpace | None]
"""It returns None until the machine is started, and may raise :class:`OSError`."""


class DiskSpace:
    """Used by the writer thread. Any thread may read the latest measurement."""

    def __init__(
        self,
        disk: Disk,
        directory: Path,
        reserve: Reserve,
        spare: Spare,
        *,
        low_bytes: int,
        spare_bytes: int,
        state_space: MeasureState | None,
    ) -> None:
        """Space is low below ``low_bytes``. ``spare_bytes`` is the size of a spare segment.

        Space is also low if a copy of a machine on disk and its temporary files would leave less than ``low_bytes``.
        """
        self._state_space = state_space
        self.shortage = ""
        """What the machine's files lack, while the log's own space is not low."""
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
        self._written += max(size, MEASURE_EVERY_BYTES // MEASURE_STATE_EVERY_WRITES) if self._state_space else size
        if self._written >= MEASURE_EVERY_BYTES:
            self.measure()

    def measure(self) -> None:
        """Measure free space, log a change of state, and recreate the reserve if possible.

        Raises StorageError, but not StorageFull.
        """
        self._written = 0
        try:
            self.free_bytes = free = self._disk.free_bytes(self._directory)
            state = self._state_space() if self._state_space and self._low_bytes else None
        except OSError:
            # Keep writing even if the file system cannot report its free space.
            return
        # 25% hysteresis keeps a disk near the threshold from flooding the journal.
        limit = self._low_bytes * (5 if self.low else 4) // 4
        low, self.shortage = free < limit, ""
        if state is not None and not low and state.free_bytes < limit + state.size_bytes + state.temporary_bytes:
            self.shortage = f"{state.free_bytes >> 20} MiB left beside its state of {state.size_bytes >> 20} MiB"
            if state.free_bytes >= limit + state.size_bytes:
                self.shortage += ", which is too little for a change of every row and its temporary files"
        if (low or bool(self.shortage)) != self.low:
            self.low = not self.low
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
                **({"reason": self.shortage} if self.shortage else {}),
                next_step="free space on this file system, or move the data directory to a larger one",
            )
        else:
            _log.info("disk_ample", path=place, free_bytes=free)

    def free_some(self) -> bool:
        """Release the spare segment, or else the reserve. Returns whether anything was freed."""
        return self._spare.give_up() or self._reserve.give_up()

    def retry_if_full[T](self, act: Callable[[], T]) -> T:
        """Call ``act``, which must be safe to repeat. Retries on StorageFull while space can be freed."""
        while True:
            try:
                return act()
            except StorageFull:
                if not self.free_some():
                    raise
