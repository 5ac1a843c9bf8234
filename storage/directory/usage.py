"""How much of its disk a node's data takes."""

from collections.abc import Callable, Mapping
from contextlib import suppress

from ...base.units import SECOND
from ..statefiles import TEMPORARY
from .identity import DataDirectory

MEASURE_EVERY_NS = 2 * SECOND
"""A measurement costs a system call for each file, so a client that polls gets the previous one."""


class DataSize:
    """The size of the log, the snapshots, the archive and ``other_files``, without spare and unfinished files."""

    def __init__(
        self, directory: DataDirectory, other_files: Callable[[], Mapping[str, int]], now: Callable[[], int]
    ) -> None:
        self._directory = directory
        self._other_files = other_files
        self._now = now
        self._measured_at: int | None = None
        self._bytes = 0

    def __call__(self) -> int:
        now = self._now()
        is_due = self._measured_at is None or now >= self._measured_at + MEASURE_EVERY_NS
        # If no file descriptor is free, return the previous size instead of waiting.
        if is_due and not self._directory.shortage.lacks(1):
            self._measured_at, self._bytes = now, self._own_bytes() + sum(self._other_files().values())
        return self._bytes

    def _own_bytes(self) -> int:
        disk, total = self._directory.disk, 0
        for folder in (self._directory.log_path, self._directory.snapshots_path):
            with suppress(OSError):  # A size is not worth failing a status for.
                for name in disk.list_directory(folder):
                    with suppress(FileNotFoundError):  # Another thread has just deleted it.
                        total += 0 if name.endswith(TEMPORARY) else disk.size(folder / name)
        return total
