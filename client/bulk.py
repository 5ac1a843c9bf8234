"""Submits many commands with a limit on how many are in flight, without creating a task per command."""

import asyncio
from collections import deque
from collections.abc import AsyncIterable, AsyncIterator, Callable, Iterable, Iterator
from typing import Any

from ..base.errors import FencepostError
from ..outbox.requests import Answer
from ..outbox.state.codec import Command

Start = Callable[[Command], "asyncio.Future[Answer]"]


class _Window:
    def __init__(self, start: Start, size: int) -> None:
        self._start = start
        self._size = max(1, size)
        # A request counts as in flight until the caller reads its result, so a slow caller slows down submission.
        self.pending: dict[asyncio.Future[Answer], Any] = {}
        self.ended: deque[asyncio.Future[Answer]] = deque()
        self.exhausted = False
        self.source_error: Exception | None = None
        self.changed = asyncio.Event()
        self.room = asyncio.Event()

    def fill(self, source: Iterator[Command]) -> None:
        try:
            while len(self.pending) < self._size and not self.exhausted:
                self._add(next(source))
        except Exception as error:
            self.source_error = None if isinstance(error, StopIteration) else error
            self.exhausted = True

    async def feed(self, source: AsyncIterable[Command]) -> None:
        try:
            async for command in source:
                while len(self.pending) >= self._size:
                    self.room.clear()
                    await self.room.wait()
                self._add(command)
        except Exception as error:
            self.source_error = error
        finally:
            self.exhausted = True
            self.changed.set()

    def _add(self, command: Command) -> None:
        try:
            future = self._start(command)
        except FencepostError as error:
            future = asyncio.Future()
            future.set_exception(error)
        self.pending[future] = command
        future.add_done_callback(self._done)

    def _done(self, future: asyncio.Future[Answer]) -> None:
        self.ended.append(future)
        self.changed.set()


async def submit_window[C: Command](
    start: Start, commands: Iterable[C] | AsyncIterable[C], *, window: int
) -> AsyncIterator[tuple[C, Answer | FencepostError]]:
    """Yield results in completion order. An exception from ``commands`` is raised after all earlier results."""
    state = _Window(start, window)
    source = iter(commands) if isinstance(commands, Iterable) else asyncio.create_task(state.feed(commands))
    try:
        while state.pending or not state.exhausted:
            if not isinstance(source, asyncio.Task):
                state.fill(source)
            if state.pending or not state.exhausted:
                state.changed.clear()
                await state.changed.wait()
            while state.ended:
                future = state.ended.popleft()
                error = future.exception()
                yield state.pending.pop(future), error if isinstance(error, FencepostError) else future.result()
                state.room.set()
        if state.source_error is not None:
            raise state.source_error
    finally:
        for future in state.pending:
            future.cancel()
        if isinstance(source, asyncio.Task):
            source.cancel()
            await asyncio.wait({source})
