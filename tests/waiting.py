"""Polling helpers, for waiting on another process that offers no event."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable
from typing import TypeVar

T = TypeVar("T")

INTERVAL_S = 0.02


def eventually(look: Callable[[], T | None], *, within_s: float, what: str) -> T:
    """Poll `look` until it returns a true value, and return that value.

    `within_s` only limits how long a failing test takes. On timeout, raises AssertionError with `what` and the last
    value seen.
    """
    deadline = time.monotonic() + within_s
    while True:
        seen = look()
        if seen:
            return seen
        if time.monotonic() >= deadline:
            raise AssertionError(f"{what}: not within {within_s} s; last seen: {seen!r}")
        time.sleep(INTERVAL_S)


async def eventually_async(look: Callable[[], Awaitable[T | None]], *, within_s: float, what: str) -> T:
    """Like `eventually`, for an async `look`."""
    deadline = time.monotonic() + within_s
    while True:
        seen = await look()
        if seen:
            return seen
        if time.monotonic() >= deadline:
            raise AssertionError(f"{what}: not within {within_s} s; last seen: {seen!r}")
        await asyncio.sleep(INTERVAL_S)
