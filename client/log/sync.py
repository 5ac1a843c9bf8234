"""``SyncLog``: the methods of a log for :class:`SyncClient`."""

import asyncio
from collections.abc import Callable, Coroutine, Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import datetime
from functools import partial, wraps
from typing import Any, Concatenate
from uuid import UUID

from ...base.errors import TransportError
from ...base.times import Duration
from .client import LogClient
from .reading import Record, decoded


def _blocking[**P, R](
    method: Callable[Concatenate[LogClient[Any], P], Coroutine[Any, Any, R]],
) -> Callable[Concatenate[SyncLog[Any], P], R]:
    @wraps(method)
    def call(self: SyncLog[Any], /, *args: P.args, **kwargs: P.kwargs) -> R:
        result: R = self._wait_for(method(self._log, *args, **kwargs))
        return result

    return call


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

    version = _blocking(LogClient.version)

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

    save_cursor = _blocking(LogClient.save_cursor)
    confirm_cursor = _blocking(LogClient.confirm_cursor)
    delete_cursor = _blocking(LogClient.delete_cursor)
    rebuild_delivery = _blocking(LogClient.rebuild_delivery)
    skip_record = _blocking(LogClient.skip_record)
    confirm_delivery = _blocking(LogClient.confirm_delivery)
    delete_delivery = _blocking(LogClient.delete_delivery)
    truncate = _blocking(LogClient.truncate)
    info = _blocking(LogClient.info)
