"""Units of time. Times and durations are integers of nanoseconds."""

MILLISECOND = 1_000_000
SECOND = 1_000_000_000
