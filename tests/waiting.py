"""Polls in real time for a condition that offers no event to wait for."""

import asyncio
import inspect
import time
from collections.abc import Awaitable, Callable

INTERVAL_S = 0.02


def eventually[T](look: Callable[[], T | None], *, within_s: float, what: str) -> T:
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


async def eventually_async[T](
    look: Callable[[], Awaitable[T | None] | T | None],
    *,
    within_s: float = 30,
    what: str = "the condition",
    interval_s: float = INTERVAL_S,
) -> T:
    """Like `eventually`, but the event loop runs meanwhile. `look` may be a plain or an async function."""
    deadline = time.monotonic() + within_s
    while True:
        seen = look()
        if inspect.isawaitable(seen):
            seen = await seen
        if seen:
            return seen
        if time.monotonic() >= deadline:
            raise AssertionError(f"{what}: not within {within_s} s; last seen: {seen!r}")
        await asyncio.sleep(interval_s)
