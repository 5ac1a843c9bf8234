"""Makes one call of a user's function, and converts whatever it raises to an ordinary, printable exception."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Callable, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any

from ...base.errors import FenceError
from ...outbox.handlers import Permanent, Retryable
from .around import AroundHook, await_within, call_within


class HandlerCrashed(Exception):
    """The user's function raised an unexpected exception, so the effect may or may not have been applied.

    The original exception is in ``__cause__``.
    """


class Interrupted(Exception):
    """The call timed out, or its leader was deposed."""


class HandlerCall:
    """One call of a user's function. An async function runs on the current loop, and any other on a thread."""

    def __init__(self, function: Callable[..., Any], *arguments: Any, around: Sequence[AroundHook] = ()) -> None:
        self._around = around
        self._function = function
        self._arguments = arguments
        self._timeout: asyncio.Timeout | None = None
        self._revoked = False
        self.thread: Future[Any] | None = None
        """The future of a function that runs on a thread. The function may still be running after :meth:`run` ends.

        The future is cancelled if the function never started.
        """

    async def run(
        self, threads: ThreadPoolExecutor, timeout_s: float, track: Callable[[Future[Any]], None] | None = None
    ) -> Any:
        """Call the function and return its result. ``track`` is called with :attr:`thread` as soon as that is set.

        Raises :class:`Interrupted`, :class:`HandlerCrashed`, or the function's own Retryable, Permanent or FenceError.
        """
        try:
            async with asyncio.timeout(timeout_s) as self._timeout:
                if inspect.iscoroutinefunction(self._function):
                    result = self._enter(self._function, *self._arguments)
                else:
                    self.thread = threads.submit(
                        self._enter, call_within, self._around, self._function, *self._arguments
                    )
                    if track is not None:
                        track(self.thread)
                    result = await asyncio.wrap_future(self.thread)
                # A plain function may also return a coroutine (functools.partial, an object with __call__).
                if inspect.isawaitable(result):
                    return await _guarded(await_within(self._around, self._arguments[0], result))
                return result
        except TimeoutError:
            why = "its leader was deposed" if self._revoked else f"no answer within {timeout_s:g} s"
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

    @staticmethod
    def _enter(function: Callable[..., Any], *arguments: Any) -> Any:
        try:
            return function(*arguments)
        except BaseException as error:  # convert it here, since a future cannot carry StopIteration or CancelledError
            _reraise(error)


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
