"""Reads entries that are no longer in memory, for slow followers and for replay after a restart."""

from collections.abc import Callable
from functools import partial

from ...base.errors import NotFound, StorageError
from ..core.entry import Entry
from ..core.events import EntriesRead, ReadEntries
from ..ports import LogStore
from .handle import LoopHandle
from .runner import BlockingRunner


class LogReader:
    """Reads on a worker thread, in order.

    These entries are committed and durable, so only compaction can remove them. Any other disk error is fatal.
    """

    def __init__(self, *, store: LogStore, runner: BlockingRunner, loop: LoopHandle) -> None:
        self._store = store
        self._runner = runner
        self._loop = loop
        self.readings = 0
        """The number of disk reads made for followers so far."""

    def for_follower(self, wanted: ReadEntries) -> None:
        """Execute ``Actions.read_entries``, and answer the core with :class:`EntriesRead`."""
        self.readings += 1
        self.read(wanted.start, wanted.end, wanted.bytes_max, partial(self._feed, wanted))

    def _feed(self, wanted: ReadEntries, entries: list[Entry] | None) -> None:
        self._loop.feed(EntriesRead(self._loop.now(), wanted.to, wanted.term, wanted.start, entries or []))

    def read(self, start: int, end: int, bytes_max: int, done: Callable[[list[Entry] | None], None]) -> None:
        """``done`` is called on the node's loop, with None if ``start`` is compacted."""
        work = partial(self._store.read, start, end, bytes_max)
        self._runner.run(work, self._loop.guarded(partial(self._was_read, done)))

    def _was_read(
        self, done: Callable[[list[Entry] | None], None], entries: list[Entry] | None, error: BaseException | None
    ) -> None:
        if error is None or isinstance(error, NotFound):
            done(entries)
        elif isinstance(error, StorageError):
            self._loop.storage_failed(error)
        else:
            self._loop.fail(error)

    async def close(self) -> None:
        """Wait a bounded time for the current read."""
        await self._runner.close()
