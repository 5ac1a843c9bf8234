"""Limits the share of the node's time that expensive requests take, so that Raft keeps running."""

import asyncio
import time
from collections.abc import Callable

_BURST_S = 0.005
INLINE_BYTES = 1 << 10
ON_LOOP_BYTES = 64 << 10
"""More JSON is handled on a thread, since parsing a megabyte of numbers would delay Raft's heartbeats."""


class Pacer:
    """Runs functions in order of arrival, pausing so that they take at most the fraction ``share`` of the time."""

    def __init__(self, share: float) -> None:
        self._share = share
        self._lock = asyncio.Lock()
        self._free_at = 0.0

    async def run[T](self, work: Callable[[], T], *, on_thread: bool = False) -> T:
        async with self._lock:
            if (pause_s := self._free_at - time.monotonic()) > _BURST_S:
                await asyncio.sleep(pause_s)
            return await asyncio.to_thread(self._timed, work) if on_thread else self._timed(work)

    def _timed[T](self, work: Callable[[], T]) -> T:
        """Measure elapsed time, not CPU time: on a busy machine the node may get only a fraction of a CPU."""
        start = time.monotonic()
        try:
            return work()
        finally:
            self._free_at = max(self._free_at, start) + (time.monotonic() - start) / self._share
