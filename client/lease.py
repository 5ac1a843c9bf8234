"""The client's side of one lease: its options, and what the holder may assume at a given time."""

import asyncio
import os
import socket
from collections.abc import Callable
from dataclasses import dataclass
from datetime import timedelta
from enum import StrEnum
from functools import lru_cache
from typing import NamedTuple

from ..base.errors import CommandInvalid, FencepostError
from ..base.times import Duration
from ..leases.state.protocol import TTL_MAX_S, TTL_MIN_S, checked_name

DRIFT = 0.01
"""The clock drift that the safety margin must cover between leader and holder, as a fraction of the TTL."""


class LeaseState(StrEnum):
    """What the holder of a scope may assume."""

    HELD = "held"
    JEOPARDY = "jeopardy"
    """Renewals are overdue: start no new work."""
    LOST = "lost"
    """The holder must stop working. A lost lease is never regained."""


class LeaseOptions(NamedTuple):
    scope: str
    holder: str
    ttl_ms: int
    margin_s: float
    timeout_s: float | None
    usable_ns: int
    """The TTL minus the safety margin.

    A renewal is due after a third of this time. The lease enters the state ``JEOPARDY`` after three quarters.
    """


def lease_options(
    scope: str, ttl_s: Duration, margin_s: Duration | None, holder: str, timeout_s: Duration | None
) -> LeaseOptions:
    """Validate the arguments of ``lead``. Raises :class:`CommandInvalid`."""
    ttl, margin, timeout = (s.total_seconds() if isinstance(s, timedelta) else s for s in (ttl_s, margin_s, timeout_s))
    try:
        return _options(scope, ttl, margin, holder, timeout, os.getpid())
    except TypeError as error:
        raise CommandInvalid(f"scope and holder are strings, and times are numbers: {error}") from error


@lru_cache(maxsize=1024)
def _options(
    scope: str, ttl_s: float, margin_s: float | None, holder: str, timeout_s: float | None, pid: int
) -> LeaseOptions:
    _check_seconds("ttl_s", ttl_s, TTL_MIN_S, TTL_MAX_S)
    margin_s = ttl_s / 5 if margin_s is None else margin_s
    _check_seconds("margin_s", margin_s, ttl_s * 2 * DRIFT, ttl_s / 2)
    if timeout_s is not None:
        _check_seconds("timeout_s", timeout_s, 0, float("inf"))
    scope = checked_name("scope", scope)
    holder = checked_name("holder", holder or f"{socket.gethostname()}:{pid}")
    return LeaseOptions(scope, holder, round(ttl_s * 1000), margin_s, timeout_s, int((ttl_s - margin_s) * 1e9))


def _check_seconds(name: str, value: object, low: float, high: float) -> None:
    if not isinstance(value, int | float) or not low <= value <= high:
        raise CommandInvalid(f"{name} must be between {low:g} and {high:g} seconds, not {value!r}")


@dataclass(slots=True, eq=False)
class Lease:
    options: LeaseOptions
    number: int
    owner: object = None
    """The task or thread that asked for the lease."""
    queued: bool = False
    """The leader has confirmed that the lease exists."""
    has_news: bool = False
    token: str = ""
    checkpoint: bytes = b""
    renewed_ns: int = 0
    """When the last confirmed renewal was sent.

    The leader counts the TTL from a later moment, so the holder considers the lease expired before the leader does.
    """
    lost: str = ""
    """Why the lease was lost; empty if it was not."""
    refusal: FencepostError | None = None
    on_lost: Callable[[], None] | None = None
    _waiting: tuple[asyncio.Future[None], ...] = ()

    @property
    def deadline_ns(self) -> int:
        return self.renewed_ns + self.options.usable_ns

    @property
    def jeopardy_ns(self) -> int:
        return self.renewed_ns + self.options.usable_ns * 3 // 4

    def state(self, now_ns: int) -> LeaseState:
        """Compute the state from the clock, because timers are late after a process pause. Thread-safe."""
        if not self.lost and now_ns >= self.deadline_ns:
            self.lost = f"no renewal was confirmed for {self.options.usable_ns / 1e9:g} s"
        if self.lost:
            return LeaseState.LOST
        return LeaseState.HELD if now_ns < self.jeopardy_ns else LeaseState.JEOPARDY

    def changed(self) -> asyncio.Future[None]:
        future = asyncio.get_running_loop().create_future()
        self._waiting += (future,)
        return future

    def notify(self) -> None:
        waiting, self._waiting = self._waiting, ()
        for future in waiting:
            if not future.done():
                future.set_result(None)
