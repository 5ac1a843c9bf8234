"""The system clock and random source. All other code takes them as arguments."""

from __future__ import annotations

import random
import time

_BOOT_TIME = getattr(time, "CLOCK_BOOTTIME", None)


class SystemClock:
    """A ``ports.Clock`` that counts suspended time where possible, so that a lease cannot outlive a suspend."""

    def monotonic_ns(self) -> int:
        return time.monotonic_ns() if _BOOT_TIME is None else time.clock_gettime_ns(_BOOT_TIME)

    def time_ns(self) -> int:
        return time.time_ns()


class SystemRandomness:
    """``ports.Randomness`` seeded by the operating system."""

    def __init__(self) -> None:
        # Randomness is needed only for timeout jitter, and on every message, so a fast generator is used.
        self._random = random.Random()

    def between(self, low: int, high: int) -> int:
        return self._random.randint(low, high)
