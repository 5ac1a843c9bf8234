"""Selects the event loop that runs async handlers."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from contextlib import suppress
from typing import Any, Literal, cast

from ...base.errors import ConfigurationError, ResourceUnavailable
from ...outbox.dispatch.calls.runtime import Completion, EffectsRuntime, LocalRuntime, carry
from ..config.extensions import Last, own_thread

HandlerLoop = Literal["own", "node"] | asyncio.AbstractEventLoop
Runtime = Callable[[asyncio.AbstractEventLoop, Last], EffectsRuntime]
CLOSE_TIMEOUT_S = 2.0


class _Default(str):
    """A default that can be told from the same text passed explicitly."""


DEFAULT_LOOP = cast(HandlerLoop, _Default("own"))


def runtime_on(choice: HandlerLoop) -> Runtime:
    """Raises :class:`ConfigurationError` for an invalid choice."""
    if choice == "own":
        return own_thread
    if choice == "node":
        return lambda loop, last: LocalRuntime(loop)
    if isinstance(choice, asyncio.AbstractEventLoop):
        return lambda loop, last: LocalRuntime(loop) if choice is loop else LoopRuntime(loop, choice, last)
    raise ConfigurationError(f"invalid handlers_on={choice!r}", next_step='"own", "node", or a running event loop')


class LoopRuntime:
    """Runs effects on an application's event loop in another thread. Does not close that loop."""

    def __init__(
        self, node_loop: asyncio.AbstractEventLoop, loop: asyncio.AbstractEventLoop, last: Callable[[], Any]
    ) -> None:
        self._node_loop = node_loop
        self.loop = loop
        self._last = last
        self._running: set[Future[Any]] = set()
        self._closed = False

    def run(self, work: Callable[[], Coroutine[Any, Any, Any]], done: Completion) -> None:
        if self._closed or self.loop.is_closed():
            self._node_loop.call_soon(done, None, ResourceUnavailable("effects have ended on this node"))
            return
        future = asyncio.run_coroutine_threadsafe(carry(work, done, self._node_loop), self.loop)
        self._running.add(future)
        future.add_done_callback(self._running.discard)

    async def close(self) -> None:
        if self._closed:
            return
        self._closed = True
        running = [asyncio.wrap_future(future) for future in list(self._running)]
        for future in list(self._running):
            future.cancel()
        if running:
            await asyncio.wait(running, timeout=CLOSE_TIMEOUT_S)
        if not self.loop.is_running():
            return
        ending = asyncio.run_coroutine_threadsafe(self._last(), self.loop)
        with suppress(TimeoutError):  # A handler may be blocking the application's loop.
            async with asyncio.timeout(CLOSE_TIMEOUT_S):
                await asyncio.wrap_future(ending)
