"""Detects a callback that never returns, which the limit on events cannot catch."""

import signal
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from types import FrameType

from ...testing.virtual.agenda import Endless

STUCK_S = 30.0
"""After this many CPU seconds without a single event, a run counts as stuck."""


@contextmanager
def watchdog(progress: Callable[[], int], stuck_s: float = STUCK_S) -> Iterator[None]:
    """Raise :class:`Endless` in the block when ``progress()`` stops changing. Main thread only."""
    seen = progress()

    def check(number: int, frame: FrameType | None) -> None:
        nonlocal seen
        if seen == (seen := progress()):
            raise Endless(f"no event in {stuck_s:g} s of processor time")

    before = signal.signal(signal.SIGVTALRM, check)
    signal.setitimer(signal.ITIMER_VIRTUAL, stuck_s, stuck_s)
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_VIRTUAL, 0)
        signal.signal(signal.SIGVTALRM, before)
