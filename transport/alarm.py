"""One timer for the earliest of many deadlines."""

import asyncio
from collections.abc import Callable

NEVER = 1 << 63
_S = 1_000_000_000
_SLACK_S = 0.002
"""uvloop rounds timers to milliseconds. Without slack, a callback could fire early and re-arm in a busy loop."""


class Alarm:
    """A timer that calls its callback once, at the earliest time requested. The callback may set the timer again."""

    __slots__ = ("_callback", "_now", "_timer", "at_ns")

    def __init__(self, now_ns: Callable[[], int], callback: Callable[[], None]) -> None:
        self._now = now_ns
        self._callback = callback
        self._timer: asyncio.TimerHandle | None = None
        self.at_ns = NEVER

    def set(self, at_ns: int) -> None:
        """Fire at ``at_ns``, unless already set to an earlier time."""
        if at_ns >= self.at_ns:
            return
        if self._timer is not None:
            self._timer.cancel()
        self.at_ns = at_ns
        delay_s = max(0, at_ns - self._now()) / _S
        self._timer = asyncio.get_running_loop().call_later(delay_s and delay_s + _SLACK_S, self._fire)

    def close(self) -> None:
        """Cancel the timer and ignore further calls to ``set``."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        self.at_ns = -1

    def _fire(self) -> None:
        self._timer = None
        self.at_ns = NEVER
        self._callback()
