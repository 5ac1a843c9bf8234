"""Reads a log page by page, and checks that each page continues the one before."""

from collections.abc import Iterator
from datetime import UTC, datetime, timedelta

from msgspec import Struct

from ...api.proposals.codec import Codec
from ...api.records import PAGE_RECORDS, ReadRecords, RecordPage, StoredRecord, is_stale
from ...base.errors import ConfigurationError, LogRewound, RecordsTruncated
from .sending import PASSING, Sender

WAIT_S = 5.0
"""How long a request of ``follow`` waits on the node for a new record."""
_EPOCH = datetime.fromtimestamp(0, UTC)


class Record[T](Struct, frozen=True):
    """One record of a :class:`Log`."""

    offset: int
    time_ns: int
    """The cluster time of its append, in nanoseconds since the Unix epoch."""
    data: T

    @property
    def time(self) -> datetime:
        """The same time, in UTC."""
        return _EPOCH + timedelta(microseconds=self.time_ns // 1000)


class Range:
    """The records from a start on, up to a limit, and up to the end that the log has at the first request."""

    def __init__(self, sender: Sender, request: ReadRecords, timeout_s: float, *, limit: int, previous_ns: int) -> None:
        self._sender, self._request, self._timeout_s = sender, request, timeout_s
        self._left, self._previous_ns = limit, previous_ns

    async def next_page(self) -> list[StoredRecord]:
        """The next records, or none at the end."""
        if self._left <= 0:
            return []
        self._request.limit = min(self._left, PAGE_RECORDS)
        page = await self._sender.ask(self._request, self._timeout_s)
        # The next page of a stale read can come from a node that is further behind.
        if page.start > page.last + 1 and (not self._previous_ns or is_stale(self._request)):
            return []
        self._left = min(self._left, page.last + 1 - page.start) - len(page.records)
        return self._continue_with(page)

    def _continue_with(self, page: RecordPage) -> list[StoredRecord]:
        if page.start < page.first:
            error = RecordsTruncated._at(page.start, page.first)
            if cursor := self._request.cursor:
                error.next_step = f"to go on without the deleted records:  save_cursor({cursor!r}, {page.first - 1})"
            raise error
        # A restored log gives its lost offsets to new records. Those have later times, which is how they are noticed.
        if page.start > page.last + 1 or self._previous_ns not in (0, page.previous_ns):
            raise LogRewound._at(page.start - 1, page.last)
        self._request.start = page.start + len(page.records)
        self._previous_ns = page.records[-1].time_ns if page.records else page.previous_ns
        return page.records


class Tail(Range):
    """The records from a start on, without an end. Once it has had an answer, it waits through any outage."""

    async def next_page(self) -> list[StoredRecord]:
        request = self._request
        while True:
            try:
                page = await self._sender.ask(request, self._timeout_s + request.wait_s)
            except PASSING:
                if not request.wait_s:
                    raise
                continue
            request.wait_s = WAIT_S
            if records := self._continue_with(page):
                return records


def decoded[T](records: list[StoredRecord], codec: Codec[T]) -> Iterator[Record[T]]:
    for each in records:
        try:
            data = codec.decode(each.data)
        except Exception as error:  # A custom codec may raise anything.
            raise ConfigurationError(
                f"record {each.offset} does not fit this program's type of record: {error}",
                next_step=f"upgrade the program, or go on from offset {each.offset + 1}",
            ) from error
        yield Record(each.offset, each.time_ns, data)
