"""The states of a command, which the outbox and its clients share."""

from enum import StrEnum


class CommandState(StrEnum):
    """Where a command is in its lifecycle (docs/lifecycle.md). Each member equals its value as a string."""

    COMMITTED = "committed"
    DISPATCHED = "dispatched"
    RETRY_WAIT = "retry-wait"
    IN_DOUBT = "in-doubt"
    SUCCEEDED = "succeeded"
    FAILED = "failed"
    DEAD = "dead"
    """A dead letter: abandoned and definitely not applied. Kept until it is redriven or discarded."""
    CANCELLED = "cancelled"
