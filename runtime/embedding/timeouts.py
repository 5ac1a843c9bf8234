"""Optional durations in the embedding API."""

from __future__ import annotations

from ...raft.times import Duration, seconds


def optional_seconds(timeout_s: Duration | None, timeout: Duration | None = None) -> float | None:
    """The seconds given under the argument's current or older name, if any."""
    if timeout is None:
        return None if timeout_s is None else seconds(timeout_s)
    if timeout_s is not None:
        raise TypeError("give timeout_s or timeout, not both")
    return seconds(timeout)
