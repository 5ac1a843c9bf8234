"""Measures how long the log takes to make a write durable. Every command waits for that at least twice."""

from collections import deque
from collections.abc import Callable

from ...base.logs import get_logger
from ...base.measures import EFFECT_BOUNDS_S, Seconds

_log = get_logger("fencepost.storage")

SLOW_SYNC_S = 0.1
"""A disk is slow once its typical sync takes this long, and until that falls to half."""
RECENT_SYNCS = 5
"""The typical time is the median of this many syncs, so that a single stall is no reason for a warning."""


class SyncTimes:
    """Used by the writer thread. Any thread may read the attributes."""

    def __init__(self, now_ns: Callable[[], int]) -> None:
        self.histogram = Seconds(EFFECT_BOUNDS_S)
        self.typical_s = 0.0
        self.slow = False
        self._now_ns = now_ns
        self._began_ns = 0
        self._recent: deque[float] = deque(maxlen=RECENT_SYNCS)

    def begin(self) -> None:
        self._began_ns = self._now_ns()

    def end(self) -> None:
        seconds = (self._now_ns() - self._began_ns) / 1e9
        self.histogram.observe(seconds)
        self._recent.append(seconds)
        self.typical_s = sorted(self._recent)[(len(self._recent) - 1) // 2]
        slow = len(self._recent) > 1 and self.typical_s >= (SLOW_SYNC_S / 2 if self.slow else SLOW_SYNC_S)
        if slow and not self.slow:
            next_step = "move the data directory to a faster disk, or other work off this one"
            _log.warning("disk_slow", sync_ms=round(self.typical_s * 1000), next_step=next_step)
        self.slow = slow
