"""Where effects run. By default on their own loop, so that a blocking handler cannot cost the node its leadership."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Coroutine
from contextlib import suppress
from typing import Any, Protocol

from ....base.errors import ResourceUnavailable
from ....base.loop_thread import LoopThread

CLOSE_TIMEOUT_S = 2.0

Completion = Callable[[Any, BaseException | None], None]
"""Called on the node's loop with a result or an error."""


class EffectsRuntime(Protocol):
    def run(self, work: Callable[[], Coroutine[Any, Any, Any]], done: Completion) -> None:
        """Run ``work()`` on the effects loop; call ``done`` on the node's loop when it has ended."""

    async def close(self) -> None:
        """Cancel running work, and wait a bounded time for it."""


class GuardedRuntime:
    """Stops the node if a completion callback raises. asyncio would only log the exception."""

    def __init__(self, runtime: EffectsRuntime, guarded: Callable[[Completion], Completion]) -> None:
        self._runtime = runtime
        self._guarded = guarded
        self._asked_at: float | None = None

    def blocked_s(self) -> float:
        """For how long the effects loop has not answered an earlier call of this method. 0 if it is the node's loop."""
        loop, asked_at = getattr(self._runtime, "loop", None), self._asked_at
        if asked_at is not None:
            return time.monotonic() - asked_at
        if loop is not None:
            self._asked_at = time.monotonic()
            with suppress(RuntimeError):  # The loop has closed.
                loop.call_soon_threadsafe(setattr, self, "_asked_at", None)
        return 0

    def run(self, work: Callable[[], Coroutine[Any, Any, Any]], done: Completion) -> None:
        self._runtime.run(work, self._guarded(done))

    async def close(self) -> None:
        await self._runtime.close()


async def carry(
    work: Callable[[], Coroutine[Any, Any, Any]], done: Completion, node_loop: asyncio.AbstractEventLoop
) -> None:
    """Run ``work`` on the current loop, and call ``done`` on the node's."""
    result: Any = None
    error: BaseException | None = None
    try:
        result = await work()
    except BaseException as raised:  # Including cancellation: the caller must always get a completion.
        error = raised
    with suppress(RuntimeError):  # The node's loop has closed.
        node_loop.call_soon_threadsafe(done, result, error)


class ThreadRuntime:
    """Runs effects on a dedicated thread and event loop, with one round trip per batch.

    ``last`` is run on that loop during close, because a connection must be closed on the loop that opened it.
    """

    def __init__(
        self,
        node_loop: asyncio.AbstractEventLoop,
        *,
        last: Callable[[], Coroutine[Any, Any, None]] | None = None,
        new_loop: Callable[[], asyncio.AbstractEventLoop] = asyncio.new_event_loop,
    ) -> None:
        self._node_loop = node_loop
        self._last = last
        self._thread = LoopThread("fencepost-effects", new_loop=new_loop)
        self.loop = self._thread.start()
        self._tasks: set[asyncio.Task[None]] = set()
        self._closed = False

    def run(self, work: Callable[[], Coroutine[Any, Any, Any]], done: Completion) -> None:
        if self._closed:
            # The node is stopping. Report the error through ``done``, because raising it would turn a clean stop into a
            # failure.
            self._node_loop.call_soon(done, None, ResourceUnavailable("this node has stopped running effects"))
            return
        self.loop.call_soon_threadsafe(self._start, work, done)

    def _start(self, work: Callable[[], Coroutine[Any, Any, Any]], done: Completion) -> None:
        task = self.loop.create_task(carry(work, done, self._node_loop))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def close(self) -> None:
        async def cancel() -> None:
            # Only the effects loop knows all tasks: it may not have started the latest ones when this is submitted.
            for task in self._tasks:
                task.cancel()
            if self._tasks:
                await asyncio.wait(self._tasks)

        if not self._closed:  # Use the flag, because the thread could end right after a check that it is alive.
            self._closed = True
            for step in filter(None, (cancel, self._last)):
                ending = self._thread.submit(step())
                with suppress(TimeoutError):  # A handler is blocking the loop. The thread is a daemon.
                    async with asyncio.timeout(CLOSE_TIMEOUT_S):
                        await asyncio.wrap_future(ending)
            self._thread.stop()


class LocalRuntime:
    """Runs effects on the node's own loop. For tests, and for applications whose handlers never block."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._tasks: set[asyncio.Task[None]] = set()

    def run(self, work: Callable[[], Coroutine[Any, Any, Any]], done: Completion) -> None:
        task = self._loop.create_task(self._carry(work, done))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _carry(self, work: Callable[[], Coroutine[Any, Any, Any]], done: Completion) -> None:
        try:
            result = await work()
        except BaseException as raised:
            done(None, raised)
            return
        done(result, None)

    async def close(self) -> None:
        for task in list(self._tasks):
            task.cancel()
        if self._tasks:
            await asyncio.wait(self._tasks, timeout=CLOSE_TIMEOUT_S)
