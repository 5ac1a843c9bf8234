"""Group commit for the fence file: calls that arrive during one transaction share the next transaction."""

import asyncio
from collections.abc import Callable
from typing import Any

from ...resources.common.adapter import ResourceThread
from .store import ProxyStore

BATCH_MAX = 256


class Writer:
    """Calls methods of ``store`` in order on its own thread, and returns their results in order once durable."""

    def __init__(self, store: ProxyStore) -> None:
        self._store = store
        self._thread = ResourceThread("proxy")
        self._thread.start()
        self._waiting: list[tuple[Callable[[], Any], asyncio.Future[Any]]] = []
        self._task: asyncio.Task[None] | None = None

    async def __call__[T](self, work: Callable[[], T]) -> T:
        """Raises what ``work`` raises, and ``sqlite3.Error``."""
        loop = asyncio.get_running_loop()
        answer: asyncio.Future[T] = loop.create_future()
        self._waiting.append((work, answer))
        if self._task is None:
            self._task = loop.create_task(self._write())
        return await answer

    async def _write(self) -> None:
        while self._waiting:
            batch, self._waiting = self._waiting[:BATCH_MAX], self._waiting[BATCH_MAX:]
            works = [work for work, _ in batch]
            try:
                results = await self._thread.call(self._store.run_batch, works)
            except Exception as error:
                results = [(None, error)] * len(batch)
            for (_, answer), (result, failure) in zip(batch, results, strict=True):
                if answer.done():
                    continue  # The caller was cancelled.
                if failure is None:
                    answer.set_result(result)
                else:
                    answer.set_exception(failure)
        self._task = None

    async def close(self) -> None:
        """Finish the queued calls, then close the file."""
        if self._task is not None:
            await self._task
        await self._thread.stop(self._store.close)
