"""A node's monotonic clock and wall clock."""

from .agenda import Agenda

WALL_CLOCK_NS = 1_700_000_000_000_000_000
"""Unix time at the start of a run."""

_MILLION = 1_000_000


class SimClock:
    """``ports.Clock``. Both clocks run fast by ``rate_ppm`` parts per million; ``skew_ns`` shifts the wall clock."""

    def __init__(self, agenda: Agenda, *, offset_ns: int = 0, rate_ppm: int = 0, skew_ns: int = 0) -> None:
        self._agenda = agenda
        self._offset_ns = offset_ns
        self._since_ns = agenda.now_ns
        self.rate_ppm = rate_ppm
        self.skew_ns = skew_ns
        self._drift_ns = 0
        """The drift accumulated up to ``_since_ns``."""

    def monotonic_ns(self) -> int:
        now_ns = self._agenda.now_ns
        return self._offset_ns + now_ns + self._drift_ns + (now_ns - self._since_ns) * self.rate_ppm // _MILLION

    def time_ns(self) -> int:
        return WALL_CLOCK_NS + self.monotonic_ns() - self._offset_ns + self.skew_ns

    def true_ns(self, interval_ns: int) -> int:
        """The true time this clock needs to advance by ``interval_ns``."""
        if interval_ns <= 0:
            return 0
        if not self.rate_ppm:
            return interval_ns
        # Round up, because a timer that fired a nanosecond early would find nothing to do and be set again.
        return interval_ns * _MILLION // (_MILLION + self.rate_ppm) + 1

    def set_rate(self, rate_ppm: int) -> None:
        """Change the rate without making either clock jump."""
        now_ns = self._agenda.now_ns
        self._drift_ns += (now_ns - self._since_ns) * self.rate_ppm // _MILLION
        self._since_ns = now_ns
        self.rate_ppm = rate_ppm

    def jump(self, by_ns: int) -> None:
        """Make the wall clock jump. The monotonic clock is not affected."""
        self.skew_ns += by_ns
