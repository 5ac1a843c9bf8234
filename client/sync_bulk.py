"""``SyncClient.submit_many``: hands commands from the calling thread to the client's loop, without a task for each."""

import asyncio
import contextvars
import queue
import threading
from collections.abc import Iterable, Iterator
from contextlib import suppress

from ..base.errors import FencepostError, TransportError
from ..outbox.requests import Answer
from ..outbox.state.codec import Command
from .bulk import Start
from .sync_holder import Submit


class _Handover[C: Command]:
    """The coroutines run on the loop. Commands that arrive while it is busy share one wake-up."""

    def __init__(self, start: Start, submit: Submit) -> None:
        self._start, self._submit = start, submit
        self._lock = threading.Lock()
        self._arrived: list[tuple[C, contextvars.Context]] = []
        self._started: dict[asyncio.Future[Answer], C] = {}
        self.ended: queue.SimpleQueue[tuple[C, Answer | BaseException]] = queue.SimpleQueue()

    def add(self, command: C) -> None:
        with self._lock:
            if not self._arrived:
                self._submit(self._start_arrived())
            self._arrived.append((command, contextvars.copy_context()))  # The context has the caller's trace.

    async def _start_arrived(self) -> None:
        with self._lock:
            arrived, self._arrived = self._arrived, []
        for command, context in arrived:
            try:
                future = context.run(self._start, command)
            except Exception as error:  # The calling thread would otherwise wait for this command for ever.
                self.ended.put((command, error))
            else:
                self._started[future] = command
                future.add_done_callback(self._done)

    def _done(self, future: asyncio.Future[Answer]) -> None:
        if not future.cancelled():
            self.ended.put((self._started.pop(future), future.exception() or future.result()))

    async def cancel(self) -> None:
        for future in self._started:
            future.cancel()


def submit_blocking[C: Command](
    start: Start, submit: Submit, commands: Iterable[C], window: int
) -> Iterator[tuple[C, Answer | FencepostError]]:
    """Yield results in completion order. An exception from ``commands`` is raised after all earlier results."""
    handover, pending = _Handover[C](start, submit), 0

    def drain(keep: int) -> Iterator[tuple[C, Answer | FencepostError]]:
        nonlocal pending
        while pending > keep or not handover.ended.empty():
            command, result = handover.ended.get()
            pending -= 1
            if isinstance(result, BaseException) and not isinstance(result, FencepostError):
                raise result
            yield command, result

    try:
        for command in commands:
            handover.add(command)
            pending += 1
            yield from drain(max(window, 1) - 1)
    except Exception:  # The commands that were sent may take effect, so the caller gets their results first.
        yield from drain(0)
        raise
    else:
        yield from drain(0)
    finally:
        if pending:
            with suppress(TransportError):  # Closing the client has ended them.
                submit(handover.cancel())
