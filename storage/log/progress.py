"""Logs the progress of a long recovery."""

import os
import time
from pathlib import Path

from ...base.logs import get_logger

_log = get_logger("fencepost.storage")

PROGRESS_EVERY_S = 2.0
"""The interval between log lines."""


class ReadingProgress:
    """Progress through the ``segments`` segments in ``directory``."""

    def __init__(self, directory: Path, segments: int) -> None:
        self._directory = directory
        self._segments = segments
        self._read = 0
        self._logged_at = time.monotonic()

    def segment_read(self) -> None:
        self._read += 1

    def at(self, part: float, index: int) -> None:
        """Report that the fraction ``part`` of the current segment has been read, up to log index ``index``."""
        now = time.monotonic()
        if now - self._logged_at >= PROGRESS_EVERY_S:
            self._logged_at = now
            percent = int(100 * (self._read + part) / self._segments)
            _log.info("log_recovering", path=os.fspath(self._directory), percent=percent, last_index=index)
