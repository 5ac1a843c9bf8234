"""Logging in a simulation: warnings become lines of the trace, everything below costs next to nothing."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from ...raft.logs import Sink, redirect


@contextmanager
def logging_to(line: Sink) -> Iterator[None]:
    """Within it, ``line(level, event)`` gets what is logged as a warning or worse, and nothing is printed."""
    before = redirect(line, "warning")
    try:
        yield
    finally:
        redirect(*before)
