"""Runs blocking work off the node's loop, one job at a time, in order."""

import asyncio
import queue
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Protocol

Completion = Callable[[Any, BaseException | None], None]
"""Called on the node's loop with a result or an error."""

_Job = tuple[Callable[[], Any], Completion]


class BlockingRunner(Protocol):
    def run(self, work: Callable[[], Any], done: Completion) -> None:
        """Queue ``work``, and call ``done`` on the node's loop when it has finished."""

    def stop(self) -> None:
        """End the thread after the queued jobs, without waiting for that."""

    async def close(self) -> None:
        """Drop queued jobs, and wait a bounded time for the running one."""


async def run_on[T](runner: BlockingRunner, work: Callable[[], T]) -> T:
    """Return the result of ``work``. Cancelling this call does not stop the work."""
    # The error is part of the result, because a future cannot fail with StopIteration.
    answer: asyncio.Future[tuple[T, BaseException | None]] = asyncio.get_running_loop().create_future()
    runner.run(work, lambda result, error: None if answer.done() else answer.set_result((result, error)))
    result, error = await answer
    if error is not None:
        raise error
    return result


class ThreadRunner:
    """Uses a dedicated thread, so that it never competes with handlers or name resolution for a pool."""

    def __init__(self, node_loop: asyncio.AbstractEventLoop, name: str, *, close_timeout_s: float = 2.0) -> None:
        self._node_loop = node_loop
        self._close_timeout_s = close_timeout_s
        self._jobs: queue.SimpleQueue[_Job | None] = queue.SimpleQueue()
        self._closed = False
        # Use a daemon thread, so that work that hangs cannot keep the process from exiting.
        self._thread = threading.Thread(target=self._main, name=name, daemon=True)
        self._thread.start()

    def run(self, work: Callable[[], Any], done: Completion) -> None:
        self._jobs.put((work, done))

    def _main(self) -> None:
        while (job := self._jobs.get()) is not None:
            if not self._closed:
                self._do(*job)
            del job  # An idle thread must not keep its last job alive, which may refer to a whole state.

    def _do(self, work: Callable[[], Any], done: Completion) -> None:
        result: Any = None
        error: BaseException | None = None
        try:
            result = work()
        except BaseException as raised:  # The caller must always get a completion.
            error = raised
        with suppress(RuntimeError):  # The node's loop has closed.
            self._node_loop.call_soon_threadsafe(done, result, error)

    def stop(self) -> None:
        self._jobs.put(None)

    async def close(self) -> None:
        self._closed = True
        self.stop()
        deadline = self._node_loop.time() + self._close_timeout_s
        while self._thread.is_alive() and self._node_loop.time() < deadline:  # noqa: ASYNC110 - a thread sets no event
            await asyncio.sleep(0.005)
