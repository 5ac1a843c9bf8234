"""The event queue. Virtual time jumps from one event to the next."""

import asyncio
import heapq
from collections import deque
from collections.abc import Callable
from typing import Any

from .violation import Violation
lazy from .loop import SimLoop

SPINS_MAX = 1_000_000
"""If more callbacks than this run at one instant of virtual time, the run fails as a busy loop."""


class Handle(asyncio.TimerHandle):
    """A scheduled callback. Skips the base class's constructor, which is slow because it copies the context."""

    __slots__ = ("arguments", "callback", "loop")

    def __init__(self, loop: SimLoop, callback: Callable[..., object], arguments: tuple[Any, ...]) -> None:
        self.loop = loop
        self.callback: Callable[..., object] | None = callback
        self.arguments = arguments

    def cancel(self) -> None:
        self.callback = None
        self.arguments = ()

    def cancelled(self) -> bool:
        return self.callback is None

    def __repr__(self) -> str:
        return f"<Handle {self.callback}>"


class Agenda:
    """The queue of scheduled events. Events with the same time run in the order in which they were scheduled."""

    def __init__(self) -> None:
        self.now_ns = 0
        self.ready: deque[Handle] = deque()
        """Callbacks that run before time advances."""
        self.heap: list[tuple[int, int, Handle]] = []
        """(time, order, callback) of future events."""
        self.last_order = 0
        """How many events were scheduled so far."""
        self.events_max = 1 << 62
        """A run with more events counts as endless."""

    def put(self, when_ns: int, handle: Handle) -> None:
        """Schedule ``handle`` for ``when_ns``, or for now if that has passed."""
        self.last_order += 1
        if self.last_order > self.events_max:
            raise Endless(f"more than {self.events_max:,} events")
        heapq.heappush(self.heap, (when_ns, self.last_order, handle))

    def run_to(self, end_ns: int, holds: Callable[[], object] | None = None) -> bool:
        """Run events up to and including ``end_ns``. Stop early and return True as soon as ``holds()`` is true. Errors
        raised by callbacks propagate.
        """
        previous = asyncio._get_running_loop()
        try:
            while True:
                try:
                    return self._run_on(end_ns, holds)
                except ProcessEnded:
                    pass  # The callback's process was killed. The other processes continue.
        finally:
            asyncio._set_running_loop(previous)

    def _run_on(self, end_ns: int, holds: Callable[[], object] | None) -> bool:
        """The hot loop of the simulation."""
        heap, ready = self.heap, self.ready
        popleft, heappop, set_running_loop = ready.popleft, heapq.heappop, asyncio._set_running_loop
        running: SimLoop | None = None
        spins = 0
        while True:
            while ready:
                handle = popleft()
                callback = handle.callback
                if callback is None:
                    continue
                loop = handle.loop
                if loop.hindered:
                    loop.defer(handle)
                    continue
                if loop is not running:
                    set_running_loop(loop)
                    running = loop
                spins += 1
                if spins > SPINS_MAX:
                    raise Violation(f"a busy loop: {handle} and {list(ready)[:5]}")
                callback(*handle.arguments)
            if holds is not None and holds():
                return True
            if not heap or heap[0][0] > end_ns:
                self.now_ns = max(self.now_ns, end_ns)
                return False
            first = heappop(heap)
            if first[0] > self.now_ns:
                self.now_ns = first[0]
                spins = 0
            ready.append(first[2])


class Endless(BaseException):
    """Raised when a run would never end. It derives from BaseException, so that the code under test does not catch it
    and continue.
    """


class ProcessEnded(BaseException):
    """Unwinds the stack of a process that is killed during a callback. It derives from BaseException, because a process
    cannot catch SIGKILL.
    """
