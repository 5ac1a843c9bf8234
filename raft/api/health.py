"""The health of a resource or source."""

from __future__ import annotations

from enum import StrEnum

from msgspec import Struct

from .method import Int64


class HealthState(StrEnum):
    """Whether work gets through to a resource, or comes in from a source."""

    OK = "ok"
    DEGRADED = "degraded"
    """Some calls fail, or the target has asked for a pause."""
    FAILING = "failing"
    """Nothing gets through."""
    PAUSED = "paused"
    """An operator has paused the resource."""


class Health(Struct, kw_only=True):
    """The health as the leader sees it.

    `checked_ns` is the time of the last call, and `stale` means that this was over a minute ago. The two rates cover
    the last minute. `oldest_id` is the first unfinished command that is due, and it has been due since `oldest_ns`.
    `next_try_ns` is set while a breaker holds that command. A source counts rows as attempts.
    """

    state: HealthState
    since_ns: Int64
    checked_ns: Int64
    stale: bool = False
    last_error: str = ""
    last_error_ns: Int64 | None = None
    remedy: str = ""
    attempts_per_s: float = 0.0
    error_rate: float = 0.0
    oldest_id: str | None = None
    oldest_ns: Int64 | None = None
    next_try_ns: Int64 | None = None


class Pause(Struct, frozen=True):
    """Who paused a resource, when and why."""

    since_ns: Int64
    by: str
    note: str
