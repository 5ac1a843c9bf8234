"""The system clock. All other code takes it as an argument."""

import time
from functools import partial

_BOOT_TIME = getattr(time, "CLOCK_BOOTTIME", None)


class SystemClock:
    """A ``ports.Clock`` that counts suspended time where possible, so that a lease cannot outlive a suspend."""

    # The clock is read very often, and this way no Python function is called.
    monotonic_ns = staticmethod(time.monotonic_ns if _BOOT_TIME is None else partial(time.clock_gettime_ns, _BOOT_TIME))

    def time_ns(self) -> int:
        return time.time_ns()
