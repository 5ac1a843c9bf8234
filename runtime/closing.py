"""Stops a node once, however many callers ask for that, and even if they are cancelled."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from typing import Any

from ..base.logs import get_logger

CLOSE_TIMEOUT_S = 2.0

Step = Callable[[], Coroutine[Any, Any, None]]

_LOG = get_logger("fencepost")


class Closing:
    """Runs ``drain`` if the stop is a planned one, and then ``close``.

    The work has a task of its own, because the caller may be a handler, which closing cancels.
    """

    def __init__(self, drain: Step, close: Step) -> None:
        self._drain = drain
        self._close = close
        self._task: asyncio.Task[None] | None = None
        self._draining: asyncio.Task[None] | None = None

    @property
    def begun(self) -> bool:
        return self._task is not None

    async def run(self, *, drain: bool) -> None:
        """Return once the node is closed. Cancelling a call ends the drain early, but everything is still closed."""
        if self._task is None or self._task.cancelled():
            self._task = asyncio.create_task(self._steps(drain), name="fencepost-close")
        try:
            await asyncio.shield(self._task)
        except asyncio.CancelledError:
            if self._draining is not None:
                self._draining.cancel()
            await asyncio.wait([self._task])
            if self._task.cancelled():  # The program has cancelled all tasks of the loop.
                await self.run(drain=False)
            raise

    async def _steps(self, drain: bool) -> None:
        try:
            if drain:
                self._draining = asyncio.create_task(self._drain())
                with suppress(asyncio.CancelledError):
                    await self._draining
        finally:
            await self._close()


async def close_part(name: str, closing: Awaitable[None]) -> None:
    """Wait a bounded time for one part of a node to close."""
    try:
        async with asyncio.timeout(CLOSE_TIMEOUT_S):
            await closing
    except TimeoutError:
        _LOG.warning("close_timed_out", part=name, seconds=CLOSE_TIMEOUT_S)
    except Exception:  # One part that cannot close must not keep the others from closing.
        _LOG.exception("close_failed", part=name)
