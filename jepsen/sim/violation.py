"""The error that fails a run."""

from __future__ import annotations


class Violation(AssertionError):
    """Its message has the seed and the last events."""
