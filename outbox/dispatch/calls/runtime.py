"""Where effects run. By default on their own loop, so that a blocking handler cannot cost the node its leadership."""

import asyncio
import contextvars
import time
from collections.abc import Callable, Coroutine
from contextlib import suppress
from operator import call
from typing import Any, Protocol

from ....base.errors import ResourceUnavailable
from ....base.loop_thread import LoopThread
from ....base.mailbox import Mailbox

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
        self._on_node_loop = runtime.on_node_loop() if isinstance(runtime, LoopRuntime) else runtime
        self._guarded = guarded
        self._asked_at: float | None = None

    def blocked_s(self) -> float:
        """For how long the effects loop has not answered an earlier call of this method."""
        loop, asked_at = getattr(self._runtime, "loop", None), self._asked_at
        if asked_at is not None:
            return time.monotonic() - asked_at
        if loop is not None:
            self._asked_at = time.monotonic()
            with suppress(RuntimeError):  # The loop has closed.
                loop.call_soon_threadsafe(setattr, self, "_asked_at", None)
        return 0

    def run(self, work: Callable[[], Coroutine[Any, Any, Any]], done: Completion, *, only_waits: bool = False) -> None:
        """Work that ``only_waits`` for another thread stays on the node's loop, which saves two changes of thread."""
        (self._on_node_loop if only_waits else self._runtime).run(work, self._guarded(done))

    async def close(self) -> None:
        if self._on_node_loop is not self._runtime:
            await self._on_node_loop.close()  # This comes first, because the other runtime closes the resources.
        await self._runtime.close()


class LoopRuntime:
    """Runs effects on ``loop``, which it borrows and leaves running, or else on a loop and thread of its own.

    The borrowed loop may be the node's. ``last`` is run on the effects loop during close, because a connection must be
    closed on the loop that opened it.
    """

    def __init__(
        self,
        node_loop: asyncio.AbstractEventLoop,
        loop: asyncio.AbstractEventLoop | None = None,
        *,
        last: Callable[[], Coroutine[Any, Any, None]] | None = None,
        new_loop: Callable[[], asyncio.AbstractEventLoop] = asyncio.new_event_loop,
    ) -> None:
        self._node_loop = node_loop
        self._last = last
        self._thread = LoopThread("fencepost-effects", new_loop=new_loop)
        self.loop = loop or self._thread.start()
        self._to_effects: Callable[..., None] = call if loop is node_loop else Mailbox(self.loop).post
        self._to_node: Callable[..., None] = call if loop is node_loop else Mailbox(node_loop).post
        # A handler that submits a command wakes the node with its own context variables. No later call may get those.
        self._context = contextvars.copy_context()
        self._tasks: set[asyncio.Task[None]] = set()
        self._closed = False
        self._ended = asyncio.Event()

    def on_node_loop(self) -> LoopRuntime:
        """This runtime if it uses the node's loop, or else a new one that does."""
        return self if self.loop is self._node_loop else LoopRuntime(self._node_loop, self._node_loop)

    def run(self, work: Callable[[], Coroutine[Any, Any, Any]], done: Completion) -> None:
        if self._closed or self.loop.is_closed():
            # Report the error through ``done``, because raising it would turn a clean stop into a failure.
            self._node_loop.call_soon(done, None, ResourceUnavailable("this node has stopped running effects"))
        else:
            self._to_effects(self._start, work, done)

    async def close(self) -> None:
        if not self._closed:
            self._closed = True
            self._to_effects(self._start, self._wind_up, lambda *_: self._ended.set())
        # If a handler blocks the loop or is slow to clean up, the winding up goes on. Our own thread is a daemon.
        with suppress(TimeoutError):
            async with asyncio.timeout(0 if self.loop.is_closed() else CLOSE_TIMEOUT_S):
                await self._ended.wait()

    # -- on the effects loop ------------------------------------------------------------------------

    def _start(self, work: Callable[[], Coroutine[Any, Any, Any]], done: Completion) -> None:
        task = self._context.copy().run(self.loop.create_task, self._carry(work, done))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _carry(self, work: Callable[[], Coroutine[Any, Any, Any]], done: Completion) -> None:
        try:
            result = await work()
        except BaseException as error:  # Including cancellation: the caller must always get a completion.
            self._to_node(done, None, error)
        else:
            self._to_node(done, result, None)

    async def _wind_up(self) -> None:
        if others := self._tasks - {asyncio.current_task()}:
            for task in others:
                task.cancel()
            await asyncio.wait(others)
        if self._last is not None:
            await self._last()
        self._thread.stop()
