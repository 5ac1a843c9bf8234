"""The error that fails a run."""


class Violation(AssertionError):
    """A failed check. The message includes the seed and the last events."""
