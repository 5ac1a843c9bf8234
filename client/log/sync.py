"""``SyncLog``: the methods of a log for :class:`SyncClient`."""

import asyncio
from collections.abc import Callable, Coroutine, Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import datetime
from functools import partial
from typing import Any
from uuid import UUID

from ...api.records import LogInfo
from ...base.errors import TransportError
from ...base.times import Duration
from .client import LogClient
from .reading import Record, decoded


class SyncLog[T]:
    """:class:`LogClient` without ``await``. Threads may share it, and their appends then share requests."""

    def __init__(self, log: LogClient[T], wait_for: Callable[[Coroutine[Any, Any, Any]], Any]) -> None:
        self._log, self._wait_for = log, wait_for

    def append(
        self,
        *records: T,
        stream: str | Sequence[str] | None = None,
        id: str | UUID | None = None,
        expected: int | Mapping[str, int] | None = None,
        timeout_s: Duration | None = None,
    ) -> int:
        """As :meth:`LogClient.append`."""
        call = self._log.append(*records, stream=stream, id=id, expected=expected, timeout_s=timeout_s)
        return int(self._wait_for(call))

    def read(
        self,
        start: int | None = None,
        limit: int | None = None,
        *,
        stream: str | None = None,
        end: int | None = None,
        since: datetime | None = None,
        backwards: bool = False,
        consistency: str = "linearizable",
        timeout_s: Duration | None = None,
    ) -> list[Record[T]]:
        """As :meth:`LogClient.read`."""
        read = partial(self._log.read, stream=stream, end=end, since=since, backwards=backwards)
        return list(self._wait_for(read(start, limit, consistency=consistency, timeout_s=timeout_s)))

    def version(self, stream: str, *, consistency: str = "linearizable", timeout_s: Duration | None = None) -> int:
        """As :meth:`LogClient.version`."""
        return int(self._wait_for(self._log.version(stream, consistency=consistency, timeout_s=timeout_s)))

    def follow(
        self,
        start: int | None = None,
        *,
        stream: str | None = None,
        cursor: str | None = None,
        save: bool = False,
        previous_ns: int = 0,
        timeout_s: Duration | None = None,
    ) -> Iterator[Record[T]]:
        """As :meth:`LogClient.follow`."""
        if save:
            saving = self._log._saving_tail(start, cursor, previous_ns, timeout_s, stream)
            try:
                while page := self._wait_for(saving.next_page()):
                    for record in decoded(page, self._log._codec):
                        yield record
                        if not saving.finish(record):
                            break
            finally:
                # The garbage collector may close this generator on the client's own thread, which must not wait.
                if asyncio._get_running_loop() is not saving.loop:
                    with suppress(TransportError):  # Closing the client has made the last save.
                        self._wait_for(saving.close())
            return
        pages = self._log._tail(start, cursor, previous_ns, timeout_s, stream)
        while True:
            yield from decoded(self._wait_for(pages.next_page()), self._log._codec)

    def save_cursor(
        self, name: str, handled: Record[Any] | int, *, rewind: bool = False, timeout_s: Duration | None = None
    ) -> int:
        """As :meth:`LogClient.save_cursor`."""
        return int(self._wait_for(self._log.save_cursor(name, handled, rewind=rewind, timeout_s=timeout_s)))

    def confirm_cursor(self, name: str, *, timeout_s: Duration | None = None) -> int:
        """As :meth:`LogClient.confirm_cursor`."""
        return int(self._wait_for(self._log.confirm_cursor(name, timeout_s=timeout_s)))

    def delete_cursor(self, name: str, *, timeout_s: Duration | None = None) -> None:
        """As :meth:`LogClient.delete_cursor`."""
        self._wait_for(self._log.delete_cursor(name, timeout_s=timeout_s))

    def rebuild_delivery(self, name: str, start: int = 1, *, timeout_s: Duration | None = None) -> int:
        """As :meth:`LogClient.rebuild_delivery`."""
        return int(self._wait_for(self._log.rebuild_delivery(name, start, timeout_s=timeout_s)))

    def skip_record(self, name: str, offset: int, *, timeout_s: Duration | None = None) -> None:
        """As :meth:`LogClient.skip_record`."""
        self._wait_for(self._log.skip_record(name, offset, timeout_s=timeout_s))

    def confirm_delivery(self, name: str, *, timeout_s: Duration | None = None) -> int:
        """As :meth:`LogClient.confirm_delivery`."""
        return int(self._wait_for(self._log.confirm_delivery(name, timeout_s=timeout_s)))

    def delete_delivery(self, name: str, *, timeout_s: Duration | None = None) -> None:
        """As :meth:`LogClient.delete_delivery`."""
        self._wait_for(self._log.delete_delivery(name, timeout_s=timeout_s))

    def truncate(self, *, before: int, timeout_s: Duration | None = None) -> int:
        """As :meth:`LogClient.truncate`."""
        return int(self._wait_for(self._log.truncate(before=before, timeout_s=timeout_s)))

    def info(self, *, consistency: str = "linearizable", timeout_s: Duration | None = None) -> LogInfo:
        """As :meth:`LogClient.info`."""
        info: LogInfo = self._wait_for(self._log.info(consistency=consistency, timeout_s=timeout_s))
        return info
