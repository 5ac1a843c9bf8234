"""Calls into a node from other event loops, such as the one its handlers run on."""

import asyncio
import functools
import os
from collections.abc import AsyncGenerator, Callable, Coroutine
from typing import Any, cast

from .errors import ConfigurationError


async def on_loop[T](loop: asyncio.AbstractEventLoop, work: Coroutine[Any, Any, T]) -> T:
    """Execute ``work`` on ``loop`` and await it from the current loop. Cancelling the caller cancels ``work``."""
    # A stopped loop would never run the work. Run the work on the current loop instead, so that it can raise the error
    # that says that the node is closed.
    if loop is asyncio.get_running_loop() or not loop.is_running():
        return await work
    return await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(work, loop))


class OwnerLoop:
    """The loop and process that a node was started on."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._pid = os.getpid()

    def is_elsewhere(self) -> bool:
        """Whether a call must go through :meth:`run`. Frequent calls ask this, to save the decorator's time."""
        return self._pid != os.getpid() or (self._loop is not asyncio.get_running_loop() and self._loop.is_running())

    def run[T](self, work: Coroutine[Any, Any, T]) -> Coroutine[Any, Any, T]:
        if self._pid != os.getpid():
            work.close()
            raise ConfigurationError(
                "the node belongs to the process that this one was forked from",
                next_step="reach it with a Client or SyncClient",
            )
        return work if self._loop is asyncio.get_running_loop() else on_loop(self._loop, work)


def on_owner_loop[F: Callable[..., Any]](method: F) -> F:
    """Execute an async method on the loop ``self._owner_loop``, or on the current loop if that is None."""

    @functools.wraps(method)
    async def call(self: Any, /, *args: Any, **kwargs: Any) -> Any:
        work = method(self, *args, **kwargs)
        return await (work if self._owner_loop is None else self._owner_loop.run(work))

    return cast(F, call)


def iterates_on_owner_loop[F: Callable[..., Any]](method: F) -> F:
    """:func:`on_owner_loop` for each step of an async generator."""

    @on_owner_loop
    async def step(self: Any, source: AsyncGenerator[Any]) -> Any:
        return await anext(source, None)

    @functools.wraps(method)
    async def iterate(self: Any, /, *args: Any, **kwargs: Any) -> AsyncGenerator[Any]:
        source = method(self, *args, **kwargs)
        while (item := await step(self, source)) is not None:
            try:
                yield item
            except GeneratorExit:
                # Otherwise asyncio would close the source later, in a task of its own. The sources only return when
                # they are closed, so that can happen on this loop.
                await source.aclose()
                raise

    return cast(F, iterate)
