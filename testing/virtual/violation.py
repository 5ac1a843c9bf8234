"""The error that fails a run."""

from __future__ import annotations


class Violation(AssertionError):
    """A failed check. The message includes the seed and the last events."""
