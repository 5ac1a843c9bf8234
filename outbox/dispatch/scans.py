"""Visits many commands over several turns of the node's loop, because a new leader may inherit millions."""

import heapq
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from typing import Any

from ..state.record import CommandRecord

SLICE = 1000
VISITED_PER_TURN = 10_000
_PRIME = 2_654_435_761

Scan = Iterator[int]
"""A generator that yields, after each step, how many commands it has visited."""


def in_slices(commands: Iterable[CommandRecord]) -> Iterator[list[CommandRecord]]:
    """Yield the commands that exist at the first step, in slices and in order.

    Only references are copied, which is a hundred times cheaper than visiting the commands. The commands themselves may
    change between steps.
    """
    left = list(commands)
    left.reverse()
    while left:
        part = left[: -SLICE - 1 : -1]
        del left[-SLICE:]
        yield part


class Scans:
    """Advances several scans in turn, so that a short scan never waits for a long one to finish."""

    def __init__(self) -> None:
        self._running: deque[Scan] = deque()

    def add(self, scan: Scan) -> None:
        self._running.append(scan)

    def advance(self) -> bool:
        """Do as much scanning as fits in one turn of the node's loop. Returns whether work is left."""
        allowance = VISITED_PER_TURN
        while self._running and allowance > 0:
            scan = self._running.popleft()
            if (visited := next(scan, None)) is not None:
                allowance -= visited
                self._running.append(scan)
        return bool(self._running)


def drop_outdated(heap: list[Any], number: int, is_outdated: Callable[[Any], bool]) -> None:
    """Remove the outdated ones among three items of a heap. Call this for each new item, with a new ``number``.

    About a third of a large heap is then outdated at most, and no call has to scan it.
    """
    for sample in range(3 * number, 3 * number + 3) if len(heap) > SLICE else ():
        if is_outdated(heap[at := sample * _PRIME % len(heap)]):
            # Move each ancestor down by one level. That overwrites the item, and leaves the root there twice.
            while at:
                heap[at], at = heap[(at - 1) // 2], (at - 1) // 2
            heapq.heappop(heap)
