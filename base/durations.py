"""Optional durations in the embedding API."""

from .times import Duration, seconds


def optional_seconds(duration: Duration | None) -> float | None:
    return None if duration is None else seconds(duration)
