"""Saves a follower's cursor in the background, never beyond the records that its consumer has finished."""

import asyncio
from contextlib import suppress

from ...api.records import SaveCursor, StoredRecord
from ...base.errors import FencepostError, LogRewound
from ...base.logs import get_logger
from .reading import Record, Tail, cursor_restored
from .sending import PASSING, Sender

SAVE_PAUSE_S = 0.1
"""The least time between two saves of one follower."""
LAST_SAVE_S = 2.0
"""How long a follower that ends waits for its last save."""

_LOG = get_logger("fencepost.client")


async def save_cursor(sender: Sender, request: SaveCursor, timeout_s: float) -> int:
    saved = await sender.ask(request, timeout_s)
    if saved.is_restored:
        raise cursor_restored(request.name, saved.last)
    if saved.offset is None:
        raise LogRewound._at(request.offset, saved.last)
    return saved.offset


class SavingTail(Tail):
    """A :class:`Tail` that saves its cursor. Only :meth:`finish` may be called outside the loop that reads the pages.

    Its task runs only while there is something to save, so an idle follower costs no more than one that never saves.
    """

    def __init__(self, tail: Tail) -> None:
        super().__init__(tail._sender, tail._request, tail._timeout_s, tail._previous_ns, tail._read_in)
        self._cursor = self._request.cursor
        self.loop: asyncio.AbstractEventLoop | None = None
        self._finished: Record[object] | None = None
        self._saved: Record[object] | None = None
        self._is_woken = False
        self._task: asyncio.Task[None] | None = None
        self._reading: asyncio.Timeout | None = None
        self._ending = asyncio.Event()
        self._error: Exception | None = None

    async def next_page(self) -> list[StoredRecord]:
        """The next records, or none after :meth:`close`. Raises the error of a save that has failed for good."""
        if not self._ending.is_set():
            self.loop, self._sender.savers[self] = asyncio.get_running_loop(), self.close
            try:
                async with asyncio.timeout(None) as self._reading:
                    return await super().next_page()
            except TimeoutError:
                if not self._ending.is_set():
                    raise
            finally:
                self._reading = None
        if (error := self._error) is not None:
            self._error = None
            raise error
        return []

    def finish(self, record: Record[object]) -> bool:
        """Note that the consumer has finished this record. Returns whether it may go on with its page."""
        self._finished = record
        # The task clears the flag before it looks at the record, so it either sees this one or is woken again.
        if not (self._is_woken or self._ending.is_set()) and self.loop is not None:
            self._is_woken = True
            with suppress(RuntimeError):  # The loop of a blocking client has been closed.
                self.loop.call_soon_threadsafe(self._wake)
        return not self._ending.is_set()

    async def close(self, reason: FencepostError | None = None) -> None:
        """Save what is finished, and end. ``reason`` is for a consumer that goes on asking for records."""
        if self.loop is not asyncio.get_running_loop():
            return
        self._wake()
        self._end(reason)
        try:
            if (task := self._task) is not None:
                try:
                    await asyncio.wait([task], timeout=LAST_SAVE_S)
                finally:
                    task.cancel()
                await asyncio.wait([task])
        finally:
            self._sender.savers.pop(self, None)

    def _end(self, error: Exception | None) -> None:
        if not self._ending.is_set():
            self._error = error
            self._ending.set()
            if self._reading is not None:
                self._reading.reschedule(0)

    def _wake(self) -> None:
        if (self._task is None or self._task.done()) and not self._ending.is_set():
            self._task = asyncio.create_task(self._keep_saving(), name="fencepost-cursor")

    async def _keep_saving(self) -> None:
        try:
            while True:
                self._is_woken = False
                if (record := self._finished) is None or record is self._saved:
                    return
                with suppress(*PASSING):
                    request = SaveCursor(self._cursor, record.offset, record.time_ns, stream=self._request.stream)
                    await save_cursor(self._sender, request, self._sender.timeout_s)
                    self._saved = record
                if self._ending.is_set() and self._saved is not record:
                    await asyncio.sleep(SAVE_PAUSE_S)
                with suppress(TimeoutError):
                    async with asyncio.timeout(SAVE_PAUSE_S):
                        await self._ending.wait()
        except Exception as error:  # Every failure is for the consumer. A cancellation is not an Exception, and passes.
            # A consumer that has left its loop cannot be told in any other way.
            _LOG.warning("cursor_not_saved", cursor=self._cursor, error=str(error))
            self._end(error)
        except asyncio.CancelledError:
            if self._ending.is_set():
                _LOG.warning("cursor_not_saved", cursor=self._cursor, error="the cluster has not answered in time")
            raise
