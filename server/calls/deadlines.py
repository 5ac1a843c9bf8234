"""Exact timeouts for many calls with one timer. ``asyncio.timeout`` costs more than all the rest of a read."""

import asyncio
import heapq
import math
from typing import Any

ENDED_MAX = 256
"""The deadlines of ended calls are dropped once they outnumber the others by this many."""


class Deadlines:
    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._waiting: dict[int, asyncio.Future[Any]] = {}
        self._heap: list[tuple[float, int]] = []
        self._last_key = 0
        self._timer: asyncio.TimerHandle | None = None
        self._timer_at = math.inf

    def add(self, future: asyncio.Future[Any], deadline: float) -> int:
        """Fail ``future`` with TimeoutError at this loop time. Returns a key that must be passed to ``remove``."""
        if len(self._heap) > 2 * len(self._waiting) + ENDED_MAX:
            self._heap = sorted([each for each in self._heap if each[1] in self._waiting])
        key = self._last_key = self._last_key + 1
        self._waiting[key] = future
        heapq.heappush(self._heap, (deadline, key))
        if deadline < self._timer_at:
            self._arm(deadline)
        return key

    def remove(self, key: int) -> None:
        del self._waiting[key]
        if not self._waiting:  # Cancel the timer, so that a closed node leaves none behind.
            self._heap.clear()
            self._arm(math.inf)

    def _arm(self, at: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer_at, self._timer = at, None if at == math.inf else self._loop.call_at(at, self._expire)

    def _expire(self) -> None:
        heap, now = self._heap, max(self._loop.time(), self._timer_at)
        while heap and (heap[0][0] <= now or heap[0][1] not in self._waiting):
            future = self._waiting.get(heapq.heappop(heap)[1])
            if future is not None and not future.done():
                future.set_exception(TimeoutError())
        self._arm(heap[0][0] if heap else math.inf)
