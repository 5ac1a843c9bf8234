"""Makes one call of a user's function, and converts whatever it raises to an ordinary, printable exception."""

from __future__ import annotations

import asyncio
import inspect
import math
import threading
import time
from collections.abc import Callable, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from typing import Any

from ...base.errors import ConfigurationError, FenceError
from ...outbox.handlers import Permanent, Retryable
from .around import AroundHook, await_within, call_within

OVERDUE_S = 5.0
"""How long an async function may take to clean up after its timeout, before it counts as stuck."""


class HandlerCrashed(Exception):
    """The user's function raised an unexpected exception, so the effect may or may not have been applied.

    The original exception is in ``__cause__``.
    """


class Interrupted(Exception):
    """The call timed out, or its leader was deposed."""


class TooLate(Exception):
    """The function was not called, because the time for starting it had passed."""


class HandlerCall:
    """One call of a user's function. An async function runs on the current loop, and any other on a thread.

    The timeout runs from the creation of this object. The function does not start after ``start_by``, which is a value
    of ``time.monotonic()``.
    """

    def __init__(
        self,
        function: Callable[..., Any],
        *arguments: Any,
        timeout_s: float,
        around: Sequence[AroundHook] = (),
        start_by: float = math.inf,
    ) -> None:
        self._around = around
        self.function = function
        self._arguments = arguments
        self.context = arguments[0]
        self._timeout_s, self._start_by = timeout_s, start_by
        self._loop = asyncio.get_running_loop()
        self._ends = self._loop.time() + timeout_s
        self._timeout: asyncio.Timeout | None = None
        self._revoked = False
        self._submitting = threading.Lock()
        self.thread: Future[Any] | None = None
        """The future of a function that runs on a thread. The function may still be running after :meth:`run` ends.

        The future is cancelled if the function never started.
        """

    def submit(self, threads: ThreadPoolExecutor) -> None:
        """Hand a plain function to the threads. For any function, :meth:`run` must follow.

        Raises RuntimeError if no thread can be started. The function is then never called.
        """
        if not inspect.iscoroutinefunction(self.function):
            with self._submitting:
                self.thread = threads.submit(self._on_thread)

    @property
    def has_returned(self) -> bool:
        """Whether the function has returned its result on a thread, so that :meth:`run` need not wait."""
        thread = self.thread
        if thread is None or not thread.done() or thread.cancelled() or thread.exception() is not None:
            return False
        return not inspect.isawaitable(thread.result())

    @property
    def is_overdue(self) -> bool:
        """Whether the timeout should have ended :meth:`run` a while ago. Readable from any thread."""
        return self._loop.time() > self._ends + OVERDUE_S

    async def run(self) -> Any:
        """Return the function's result.

        Raises :class:`Interrupted`, :class:`TooLate`, :class:`HandlerCrashed`, or the function's own Retryable,
        Permanent or FenceError.
        """
        if self.thread is not None and self.has_returned:
            return self.thread.result()
        try:
            async with asyncio.timeout_at(self._ends) as self._timeout:
                result = self._on_loop() if self.thread is None else await asyncio.wrap_future(self.thread)
                # A plain function may also return a coroutine (functools.partial, an object with __call__).
                if inspect.isawaitable(result):
                    return await _guarded(await_within(self._around, self.context, result))
                return result
        except TimeoutError:
            why = "its leader was deposed" if self._revoked else f"no answer within {self._timeout_s:g} s"
            raise Interrupted(why) from None
        finally:
            self._timeout = None
            if self.thread is not None:
                self.thread.cancel()

    def revoke(self) -> None:
        """Cancel the call, unless it runs on a thread. A thread cannot be stopped, and its result is still used."""
        thread = self.thread
        if thread is not None and (thread.running() or thread.done()):
            returned = thread.done() and not thread.cancelled() and thread.exception() is None
            if not (returned and inspect.isawaitable(thread.result())):
                return
        if self._timeout is not None and not self._timeout.expired():
            self._revoked = True
            self._timeout.reschedule(0)

    def _start(self, *arguments: Any) -> Any:
        # This is the last step before the function, after the wait for a thread and after the around hooks.
        if time.monotonic() > self._start_by:
            raise TooLate
        return called(self.function, *arguments)

    async def _on_loop(self) -> Any:
        return await self._start(*self._arguments)

    def _on_thread(self) -> Any:
        with self._submitting:
            if self.thread is None:  # A pool that fails to start a thread raises, but leaves the work in its queue.
                return None
        try:
            return call_within(self._around, self._start, *self._arguments)
        except BaseException as error:  # convert it here, since a future cannot carry StopIteration or CancelledError
            _reraise(error)


def check_callable(handler: Callable[..., Any]) -> None:
    """Raise :class:`ConfigurationError` for a generator, whose command would succeed although none of its code ran."""
    if inspect.isgeneratorfunction(handler) or inspect.isasyncgenfunction(handler):
        raise ConfigurationError(f"the handler {handler!r} is a generator", next_step="use return instead of yield")


def called(function: Callable[..., Any], *arguments: Any) -> Any:
    """Call a handler. Only its result shows whether a decorator has run a generator, or has just passed it on."""
    result = function(*arguments)
    if inspect.isgenerator(result) or inspect.isasyncgen(result):
        check_callable(inspect.unwrap(function))
    return result


async def wait_for_threads(threads: Sequence[Future[Any]], timeout_s: float) -> None:
    """Wait until all are done, or for ``timeout_s``. The event loop is woken once, and not once for each thread."""
    loop, left, all_done = asyncio.get_running_loop(), set(threads), asyncio.Event()

    def done(thread: Future[Any]) -> None:
        left.discard(thread)
        if not left:
            with suppress(RuntimeError):  # The loop has closed.
                loop.call_soon_threadsafe(all_done.set)

    for thread in threads:
        thread.add_done_callback(done)
    if left:
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                await all_done.wait()


async def _guarded(work: Any) -> Any:
    task = asyncio.current_task()
    assert task is not None
    try:
        return await work
    except BaseException as error:
        cancelled = isinstance(error, asyncio.CancelledError) and task.cancelling()
        if cancelled or asyncio.current_task(task.get_loop()) is not task:
            raise  # this task is being cancelled or garbage-collected
        _reraise(error)


def _reraise(error: BaseException) -> None:
    if isinstance(error, TooLate):
        raise error
    if isinstance(error, Retryable | Permanent | FenceError):
        # The message may be an exception, as in `raise Permanent(caught)`.
        error.message = printable(getattr(error, "message", error))
        raise error
    raise HandlerCrashed(f"{type(error).__name__}: {printable(error)}") from error


def printable(value: object) -> str:
    """``str(value)``, even if that raises."""
    try:
        return str(value)
    except BaseException:
        return f"<unprintable {type(value).__name__}>"
