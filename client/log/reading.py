"""Reads a log page by page, and checks that each page continues the one before."""

import asyncio
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta

from msgspec import Struct

from ...api.proposals.codec import Codec
from ...api.records import PAGE_RECORDS, ReadRecords, RecordPage, StoredRecord, is_stale
from ...base.errors import Busy, ConfigurationError, LogRewound, RecordsTruncated, TooManyFollowers
from ...base.values import suggested
from .sending import PASSING, Sender

WAIT_S = 5.0
"""How long a request of ``follow`` waits on the node for a new record."""
FIRST_WAIT_S = 0.001
"""The wait of a follower's first request. It is not 0, so that a node without room refuses the follower at once."""
POLL_S = 1.0
"""How often a follower that has lost its place on the node asks for new records, and for a place."""
_EPOCH = datetime.fromtimestamp(0, UTC)


class Record[T](Struct, frozen=True):
    """One record of a :class:`Log`."""

    offset: int
    time_ns: int
    """The cluster time of its append, in nanoseconds since the Unix epoch."""
    data: T
    key: str = ""
    """No other record ever has this key, even after a restore or in another log. Use it as the idempotency key."""
    stream: str | None = None
    version: int = 0
    """Its place in its stream, counted from 1. It is 0 without a stream."""

    @property
    def time(self) -> datetime:
        """The same time, in UTC."""
        return _EPOCH + timedelta(microseconds=self.time_ns // 1000)


class Range:
    """The records that a request names, up to a limit, and up to the end that they have at the first request."""

    def __init__(self, sender: Sender, request: ReadRecords, timeout_s: float, *, limit: int, previous_ns: int) -> None:
        self._sender, self._request, self._timeout_s = sender, request, timeout_s
        self._left, self._previous_ns = limit, previous_ns
        self._incarnation = 0

    async def next_page(self) -> list[StoredRecord]:
        """The next records, or none at the end."""
        if self._left <= 0:
            return []
        request = self._request
        request.limit = min(self._left, PAGE_RECORDS)
        page = await self._sender.ask(request, self._timeout_s)
        end = min(page.last, request.end)
        self._left = min(self._left, end + 1 - page.start)
        page.records = page.records[: max(self._left, 0)]
        self._left -= len(page.records)
        if request.backwards:
            return self._go_back_with(page, end)
        # The next page of a stale read can come from a node that is further behind.
        if page.start > page.last + 1 and (not self._previous_ns or is_stale(request)):
            return []
        return self._continue_with(page)

    def _check_start(self, page: RecordPage) -> None:
        request = self._request
        if page.is_restored:
            raise cursor_restored(request.cursor, page.last)
        if page.start < page.first:
            error = RecordsTruncated._at(page.start, page.first, request.stream)
            if cursor := request.cursor:
                offset = "(await log.info()).first - 1" if request.stream else page.first - 1
                error.next_step = f"to go on without the deleted records:  save_cursor({cursor!r}, {offset})"
            raise error

    def _continue_with(self, page: RecordPage) -> list[StoredRecord]:
        request = self._request
        self._check_start(page)
        # A restored log gives its lost offsets to new records. Those have later times, which is how they are noticed.
        is_known = self._previous_ns and (page.previous_ns or not request.stream)
        if page.start > page.last + 1 or (is_known and self._previous_ns != page.previous_ns):
            raise LogRewound._at(page.start - 1, page.last, request.stream)
        request.start, request.since_ns = page.start + len(page.records), 0
        self._previous_ns = page.records[-1].time_ns if page.records else page.previous_ns
        return page.records

    def _go_back_with(self, page: RecordPage, end: int) -> list[StoredRecord]:
        request = self._request
        self._check_start(page)
        if self._incarnation and page.incarnation != self._incarnation:
            raise LogRewound._at(request.end + 1, page.last, request.stream)
        if self._incarnation and end < request.end:
            raise Busy("a stale read has gone on at a node that is further behind", next_step="retry")
        request.end, self._incarnation = end - len(page.records), page.incarnation
        return page.records


class Tail(Range):
    """The records from a start on, without an end. Once it has had an answer, it waits through any outage.

    A node refuses a request that may wait if it has too many. That ends a new follower. One that has waited before
    holds no place between two requests, so others can take it, as at a failover. It then polls until one is free.
    """

    def __init__(
        self, sender: Sender, request: ReadRecords, timeout_s: float, previous_ns: int, read_in: dict[str, int]
    ) -> None:
        """``read_in`` is told, under the cursor's name, the incarnation from which the latest records have come."""
        super().__init__(sender, request, timeout_s, limit=0, previous_ns=previous_ns)
        self._read_in, request.wait_s = read_in, FIRST_WAIT_S
        self._last: int | None = None
        """Where the log or the stream ended at the latest answer."""
        self._has_waited = False

    async def next_page(self) -> list[StoredRecord]:
        request = self._request
        while True:
            try:
                page = await self._sender.ask(request, self._timeout_s + request.wait_s)
            except TooManyFollowers:
                if not self._has_waited:
                    raise
                await asyncio.sleep(POLL_S)
                request.wait_s = 0
                continue
            except PASSING:
                if self._last is None:
                    raise
                continue
            self._has_waited = self._has_waited or (self._last is not None and page.start > self._last)
            self._last = page.last
            if request.wait_s or page.start + len(page.records) > page.last:  # One that polls catches up first.
                request.wait_s = WAIT_S
            if records := self._continue_with(page):
                self._read_in[request.cursor] = page.incarnation
                return records


def cursor_restored(name: str, last: int) -> LogRewound:
    error = LogRewound(
        f"cursor {name!r} is from before a restore, so its consumer may have handled records that are lost",
        next_step=f"after fencepost explain {LogRewound.code}:  {suggested('cursor confirm', name)}",
    )
    error.last, error.cursor = last, name
    return error


def decoded[T](records: list[StoredRecord], codec: Codec[T]) -> Iterator[Record[T]]:
    for each in records:
        try:
            data = codec.decode(each.data)
        except Exception as error:  # A custom codec may raise anything.
            version = f", or version {each.version + 1} of its stream" if each.stream else ""
            raise ConfigurationError(
                f"record {each.offset} does not fit this program's type of record: {error}",
                next_step=f"upgrade the program, or go on from offset {each.offset + 1}{version}",
            ) from error
        yield Record(each.offset, each.time_ns, data, each.key, each.stream or None, each.version)
