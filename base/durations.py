"""Optional durations in the embedding API."""

from __future__ import annotations

from .times import Duration, seconds


def optional_seconds(timeout_s: Duration | None, timeout: Duration | None = None) -> float | None:
    """The timeout in seconds, from ``timeout_s`` or its older name ``timeout``. None if neither is given."""
    if timeout is None:
        return None if timeout_s is None else seconds(timeout_s)
    if timeout_s is not None:
        raise TypeError("give timeout_s or timeout, not both")
    return seconds(timeout)
