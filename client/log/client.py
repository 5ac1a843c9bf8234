"""``LogClient``: appending, reading, following, cursors and truncation."""

from collections.abc import AsyncGenerator
from typing import Any
from uuid import UUID

from ...api.proposals.codec import Codec, MsgpackCodec, checked
from ...api.records import (
    APPEND_BYTES_MAX,
    APPEND_RECORDS_MAX,
    OFFSET_MAX,
    AppendStatus,
    DeleteCursor,
    GetLogInfo,
    LogInfo,
    ReadRecords,
    SaveCursor,
    TruncateRecords,
)
from ...base.errors import CommandInvalid, ConfigurationError, LogRewound, OffsetConflict, OperationIdReused
from ...base.names import check_name
from ...base.times import Duration, seconds
from ...outbox.state.codec import OPERATION_ID_BYTES_MAX
from ...raft.reports import Consistency
from ..command import id_text
from .reading import Range, Record, Tail, decoded
from .sending import Sender

_STORED = AppendStatus.APPENDED, AppendStatus.REPLAYED


class _Bytes:
    """Stores bytes as they are, so that every reader can use them without a codec."""

    def encode(self, value: object) -> bytes:
        if not isinstance(value, bytes | bytearray | memoryview):
            hint = "pass several records as append(*records)" if isinstance(value, list | tuple) else "encode it"
            raise TypeError(f"it is {type(value).__name__}, not bytes; {hint}, or give the log a type of record")
        return bytes(value)

    def decode(self, data: bytes) -> bytes:
        return data


_BYTES: Codec[Any] = _Bytes()


class LogClient[T]:
    """The methods of a :class:`Log`. Outside the nodes, :meth:`Client.log` returns an object that has them too.

    Each retries through a failover until ``timeout_s``, which is 30 seconds or the client's by default. It then raises
    :class:`NoLeader`, :class:`NoEndpoint` or :class:`Busy` if nothing has changed, and otherwise
    :class:`OutcomeUnknown`.
    """

    def __init__(self, sender: Sender, record_type: Any, codec: Codec[T] | None) -> None:
        if codec is not None and record_type is not bytes:
            raise ConfigurationError("a log has both a type of record and a codec", next_step="give one of them")
        own: Codec[Any] = _BYTES if record_type is bytes else MsgpackCodec(record_type)
        self._sender, self._codec = sender, own if codec is None else codec

    async def append(
        self, *records: T, id: str | UUID | None = None, expected: int | None = None, timeout_s: Duration | None = None
    ) -> int:
        """Append the records, all or none and with nothing between them. Returns the offset of the last one.

        A repeat with the same ``id`` appends nothing, and returns the same offset. With ``expected``, the log's last
        offset must be that one, or 0 before the first record. Concurrent calls on one event loop keep their order.

        Raises :class:`OffsetConflict`, :class:`OperationIdReused` if other records have the id, or
        :class:`CommandInvalid`, as for more than 5,000 records or a million bytes.
        """
        codec, raw = self._codec, self._codec is _BYTES
        encoded: list[Any] = [
            each if raw and type(each) is bytes else bytes(checked(codec, each, "record")) for each in records
        ]
        if (size := sum(map(len, encoded))) > APPEND_BYTES_MAX or not 0 < len(encoded) <= APPEND_RECORDS_MAX:
            raise CommandInvalid(
                f"an append of {len(encoded)} records and {size} bytes; "
                f"it must have 1 to {APPEND_RECORDS_MAX} records, and at most {APPEND_BYTES_MAX} bytes"
            )
        name = "" if id is None else _name("operation id", id if type(id) is str else id_text(id))
        expected = None if expected is None else _number("expected", expected)
        result = await self._sender.append(encoded, size, name, expected, self._limit_s(timeout_s))
        if result.status in _STORED:
            return result.offset
        if result.status == AppendStatus.CONFLICT:
            raise OffsetConflict._at(expected or 0, result.offset)
        raise OperationIdReused(f"operation id {name!r} belongs to other records, up to offset {result.offset}")

    async def read(
        self,
        start: int | None = None,
        limit: int | None = None,
        *,
        consistency: str = "linearizable",
        timeout_s: Duration | None = None,
    ) -> list[Record[T]]:
        """The records from offset ``start`` on, or from the first that is left; at most ``limit`` of them.

        ``consistency`` is as in :meth:`Node.read`. Raises :class:`RecordsTruncated`.
        """
        pages, records = self._range(start, limit, consistency, timeout_s), list[Record[T]]()
        while page := await pages.next_page():
            records += decoded(page, self._codec)
        return records

    async def follow(
        self,
        start: int | None = None,
        *,
        cursor: str | None = None,
        previous_ns: int = 0,
        timeout_s: Duration | None = None,
    ) -> AsyncGenerator[Record[T]]:
        """Yield each record once and in order, and wait for new ones, also through outages of any length.

        It begins at offset ``start``, or after ``cursor``. Without either, or with a cursor that was never saved, it
        begins with the first record that is left. ``timeout_s`` limits only the wait for the cluster's first answer.

        Raises :class:`RecordsTruncated` if the next record is gone, and :class:`LogRewound` if a restore has lost a
        record that it has passed. If you store your position yourself, pass the ``time_ns`` of the record before
        ``start`` as ``previous_ns``, to notice a restore that happened while you were not following.
        """
        pages = self._tail(start, cursor, previous_ns, timeout_s)
        while page := await self._next_of(pages):
            for record in decoded(page, self._codec):
                yield record

    async def save_cursor(
        self, name: str, handled: Record[Any] | int, *, rewind: bool = False, timeout_s: Duration | None = None
    ) -> int:
        """Store that the consumer ``name`` has handled everything up to this record or offset.

        A cursor moves back only with ``rewind``. Returns where it now stands. Raises :class:`LogRewound` if the log
        does not have that record, and :class:`ProposalRejected` beyond 10,000 cursors. Pass the record if you have it,
        because a bare offset does not show that a restore has given it to another record.
        """
        offset, time_ns = (handled.offset, handled.time_ns) if isinstance(handled, Record) else (handled, 0)
        request = SaveCursor(_name("cursor", name), _number("the offset", offset), time_ns, bool(rewind))
        saved = await self._sender.ask(request, self._limit_s(timeout_s))
        if saved.offset is None:
            raise LogRewound._at(offset, saved.last)
        return saved.offset

    async def delete_cursor(self, name: str, *, timeout_s: Duration | None = None) -> None:
        """Delete a cursor, if it exists."""
        await self._sender.ask(DeleteCursor(_name("cursor", name)), self._limit_s(timeout_s))

    async def truncate(self, *, before: int, timeout_s: Duration | None = None) -> int:
        """Delete the records before this offset, whether or not they have been read. Returns the first that is left.

        They go in steps, oldest first, while appends continue. ``timeout_s`` applies to each step. Raises
        :class:`ProposalRejected` if ``before`` is beyond the next offset.
        """
        request, limit_s = TruncateRecords(_number("before", before)), self._limit_s(timeout_s)
        while (first := (await self._sender.ask(request, limit_s)).first) < before:
            pass
        return first

    async def info(self, *, consistency: str = "linearizable", timeout_s: Duration | None = None) -> LogInfo:
        """The first and last offsets, the size and the cursors."""
        return await self._sender.ask(GetLogInfo(_consistency(consistency)), self._limit_s(timeout_s))

    def _range(self, start: int | None, limit: int | None, consistency: str, timeout_s: Duration | None) -> Range:
        request = ReadRecords(_start(start), consistency=_consistency(consistency))
        most = OFFSET_MAX if limit is None else _number("limit", limit)
        return Range(self._sender, request, self._limit_s(timeout_s), limit=most, previous_ns=0)

    def _tail(self, start: int | None, cursor: str | None, previous_ns: int, timeout_s: Duration | None) -> Tail:
        if start is not None and cursor is not None:
            raise CommandInvalid("a start and a cursor were given", next_step="give one of them")
        if previous_ns and start is None:
            raise CommandInvalid("previous_ns was given without a start")
        request = ReadRecords(_start(start), "" if cursor is None else _name("cursor", cursor))
        previous_ns = _number("previous_ns", previous_ns)
        return Tail(self._sender, request, self._limit_s(timeout_s), limit=0, previous_ns=previous_ns)

    async def _next_of(self, tail: Tail) -> list[Any]:
        return await tail.next_page()

    def _limit_s(self, timeout_s: Duration | None) -> float:
        return self._sender.timeout_s if timeout_s is None else seconds(timeout_s)


def _name(what: str, name: str) -> str:
    if not isinstance(name, str):
        raise CommandInvalid(f"the name of a {what} is a string, not {type(name).__name__}")
    check_name(what, name, OPERATION_ID_BYTES_MAX, required=True)
    return name


def _number(what: str, number: int, least: int = 0) -> int:
    if type(number) is not int or not least <= number <= OFFSET_MAX:
        raise CommandInvalid(f"{what} must be a whole number from {least} on, not {number!r}")
    return number


def _start(start: int | None) -> int:
    return 0 if start is None else _number("start", start, 1)


def _consistency(name: str) -> Consistency:
    try:
        return Consistency(name)
    except ValueError:
        remedy = "one of: " + ", ".join(Consistency)
        raise ConfigurationError(f"unknown consistency {name!r}", next_step=remedy) from None
