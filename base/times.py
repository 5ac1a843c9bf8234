"""Times and durations as programs give them, converted to nanoseconds."""

import math
from datetime import UTC, datetime, timedelta

from .errors import CommandInvalid, ConfigurationError
from .units import SECOND

Duration = float | timedelta
"""A number of seconds, or a ``timedelta``."""

FOREVER_NS = 36_500 * 86_400 * SECOND
"""Longer durations are capped at a hundred years, so that a time plus a duration always fits in 64 bits."""

_FOREVER_S = FOREVER_NS / SECOND
_EPOCH = datetime.fromtimestamp(0, UTC)
_MICROSECOND = timedelta(microseconds=1)


def seconds(duration: Duration) -> float:
    """Convert a duration to seconds. Raises :class:`ConfigurationError` unless it is a number or a ``timedelta``."""
    # A fast path, since every request's timeout is converted.
    if type(duration) is float and 0 <= duration <= _FOREVER_S:
        return duration
    try:
        value = duration.total_seconds() if isinstance(duration, timedelta) else duration
        limited = min(max(value, -_FOREVER_S), _FOREVER_S)
    except TypeError:
        limited = math.nan
    if math.isnan(limited):
        raise ConfigurationError(f"{duration!r} is not a duration", next_step="give seconds or a timedelta")
    return limited


def optional_seconds(duration: Duration | None) -> float | None:
    return None if duration is None else seconds(duration)


def duration_ns(duration: Duration) -> int:
    return int(seconds(duration) * SECOND)


def moment_ns(moment: datetime | timedelta | None, now_ns: int) -> int:
    """Nanoseconds since the Unix epoch; 0 for None. A ``timedelta`` counts from now. Raises :class:`CommandInvalid`."""
    if moment is None:
        return 0
    if isinstance(moment, timedelta):
        return max(now_ns + moment // _MICROSECOND * 1000, 1)
    if not isinstance(moment, datetime):
        raise CommandInvalid(f"{moment!r} is not a time", next_step="give a datetime, or a timedelta from now")
    if moment.utcoffset() is None:
        raise CommandInvalid(f"{moment} has no time zone", next_step="set its tzinfo, or call astimezone()")
    return max((moment - _EPOCH) // _MICROSECOND * 1000, 1)  # Return at least 1, because 0 stands for None.
