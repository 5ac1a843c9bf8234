"""Log capture for simulations."""

from collections.abc import Iterator
from contextlib import contextmanager

from ...base.logs import Sink, redirect


@contextmanager
def logging_to(line: Sink) -> Iterator[None]:
    """Send warnings and errors to ``line(level, event)`` and print nothing."""
    before = redirect(line, "warning")
    try:
        yield
    finally:
        redirect(*before)
