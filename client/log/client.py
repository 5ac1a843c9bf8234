"""``LogClient``: appending, reading, following, cursors and truncation."""

import asyncio
from collections.abc import AsyncGenerator, Mapping, Sequence
from datetime import datetime
from typing import Any
from uuid import UUID

from ...api.deliveries import ConfirmDelivery, DeleteDelivery, RebuildDelivery, SkipRecord
from ...api.proposals.codec import Codec, MsgpackCodec, checked
from ...api.records import (
    APPEND_BYTES_MAX,
    APPEND_RECORDS_MAX,
    OFFSET_MAX,
    AppendStatus,
    ConfirmCursor,
    DeleteCursor,
    GetLogInfo,
    LogInfo,
    ReadRecords,
    SaveCursor,
    TruncateRecords,
)
from ...base.errors import CommandInvalid, ConfigurationError, NotFound, OffsetConflict, OperationIdReused
from ...base.names import check_name
from ...base.times import Duration, moment_ns, seconds
from ...outbox.state.codec import OPERATION_ID_BYTES_MAX
from ...raft.reports import Consistency
from ..command import id_text
from .reading import Range, Record, Tail, decoded
from .saving import SAVE_PAUSE_S, SavingTail, save_cursor
from .sending import Sender, unmet

_STORED = AppendStatus.APPENDED, AppendStatus.REPLAYED
_NAME_BYTES = 12
"""The most bytes that msgpack adds to a stream's name, with an expected version."""
_NAMES_BYTES = 4096
"""So many bytes of the streams' names do not count towards the size of an append."""


class _Bytes:
    """Stores bytes as they are, so that every reader can use them without a codec."""

    def encode(self, value: object) -> bytes:
        if not isinstance(value, bytes | bytearray | memoryview):
            hint = "pass several records as append(*records)" if isinstance(value, list | tuple) else "encode it"
            raise TypeError(f"it is {type(value).__name__}, not bytes; {hint}, or give the log a type of record")
        return bytes(value)

    def decode(self, data: bytes) -> bytes:
        return data


BYTES: Codec[Any] = _Bytes()


class LogClient[T]:
    """The methods of a :class:`Log`. Outside the nodes, :meth:`Client.log` returns an object that has them too.

    Each retries through a failover until ``timeout_s``, which is 30 seconds or the client's by default. It then raises
    :class:`NoLeader`, :class:`NoEndpoint` or :class:`Busy` if nothing has changed, and otherwise
    :class:`OutcomeUnknown`.
    """

    def __init__(self, sender: Sender, record_type: Any, codec: Codec[T] | None) -> None:
        if codec is not None and record_type is not bytes:
            raise ConfigurationError("a log has both a type of record and a codec", next_step="give one of them")
        own: Codec[Any] = BYTES if record_type is bytes else MsgpackCodec(record_type)
        self._sender, self._codec = sender, own if codec is None else codec
        self._read_in = sender.read_in

    async def append(
        self,
        *records: T,
        stream: str | Sequence[str] | None = None,
        id: str | UUID | None = None,
        expected: int | Mapping[str, int] | None = None,
        timeout_s: Duration | None = None,
    ) -> int:
        """Append the records, all or none and with nothing between them. Returns the offset of the last one.

        ``stream`` names the stream of all records, or is a list with the stream of each. ``expected`` is the version
        that this stream must have, where 0 means that it must be new, or a dict of such versions by stream. Without a
        stream, it is the last offset that the log must have.

        A repeat with the same ``id`` appends nothing, and returns the same offset. Concurrent calls on one event loop
        keep their order.

        Raises :class:`OffsetConflict`, :class:`OperationIdReused` if other records have the id, :class:`LogFull`, or
        :class:`CommandInvalid`, as for more than 5,000 records or a million bytes.
        """
        codec, raw = self._codec, self._codec is BYTES
        encoded: list[Any] = [
            each if raw and type(each) is bytes else bytes(checked(codec, each, "record")) for each in records
        ]
        streams, wanted, names_size = _destination(stream, expected, len(encoded))
        size = sum(map(len, encoded))
        if size + max(names_size - _NAMES_BYTES, 0) > APPEND_BYTES_MAX or not 0 < len(encoded) <= APPEND_RECORDS_MAX:
            raise CommandInvalid(
                f"an append of {len(encoded)} records and {size + names_size} bytes; "
                f"it must have 1 to {APPEND_RECORDS_MAX} records, and at most {APPEND_BYTES_MAX} bytes"
            )
        name = "" if id is None else _name("operation id", id if type(id) is str else id_text(id))
        result = await self._sender.append(encoded, size + names_size, name, self._limit_s(timeout_s), wanted, streams)
        if result.status in _STORED:
            return result.offset
        if result.status == AppendStatus.CONFLICT:
            raise OffsetConflict._at(unmet(wanted, result), result.offset, result.stream)
        raise OperationIdReused(f"operation id {name!r} belongs to other records, up to offset {result.offset}")

    async def read(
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
        """The records from ``start`` to ``end``, which are offsets, or versions of ``stream``. Both are included.

        By default, those are the first that is left and the last. ``since`` leaves out the records from before that
        time. At most ``limit`` records are returned: the oldest, or with ``backwards`` the newest, in reverse order.

        ``consistency`` is as in :meth:`Node.read`. Raises :class:`RecordsTruncated`.
        """
        pages = self._range(start, limit, consistency, timeout_s, stream, end, since, backwards)
        records = list[Record[T]]()
        while page := await pages.next_page():
            records += decoded(page, self._codec)
        return records

    async def version(
        self, stream: str, *, consistency: str = "linearizable", timeout_s: Duration | None = None
    ) -> int:
        """How many records the stream has ever had, which is 0 for a new one. A truncation does not lower it."""
        request = ReadRecords(OFFSET_MAX, consistency=_consistency(consistency), stream=_name("stream", stream))
        return (await self._sender.ask(request, self._limit_s(timeout_s))).last

    async def follow(
        self,
        start: int | None = None,
        *,
        stream: str | None = None,
        cursor: str | None = None,
        save: bool = False,
        previous_ns: int = 0,
        timeout_s: Duration | None = None,
    ) -> AsyncGenerator[Record[T]]:
        """Yield each record once and in order, and wait for new ones, also through outages of any length.

        It begins at offset ``start``, or after ``cursor``. Without either, or with a cursor that was never saved, it
        begins with the first record that is left. With ``stream``, it yields only that stream's records, and ``start``
        is a version. ``timeout_s`` limits only the wait for the cluster's first answer.

        With ``save``, the cursor is saved in the background, up to ten times a second and once more when the loop ends.
        A record counts as finished only when the next one is asked for, so one whose body raises or breaks comes again.
        The error of a save that fails for good is raised here.

        Raises :class:`RecordsTruncated` if the next record is gone. Raises :class:`LogRewound` if a restore has lost a
        record that it has passed, or has taken the cursor back. If you store your position yourself, pass the
        ``time_ns`` of the record before ``start`` as ``previous_ns``, to notice a restore that happened while you were
        not following. Raises :class:`TooManyFollowers` if the leader has no room for a new follower.
        """
        if save:
            saving, now = (
                self._saving_tail(start, cursor, previous_ns, timeout_s, stream),
                asyncio.get_running_loop().time,
            )
            try:
                while page := await self._next_of(saving):
                    turn_at = now() + SAVE_PAUSE_S
                    for record in decoded(page, self._codec):
                        yield record
                        if not saving.finish(record):
                            break
                        if now() >= turn_at:  # A body that never awaits would hold up the saves for a whole page.
                            await asyncio.sleep(0)
                            turn_at = now() + SAVE_PAUSE_S
            finally:
                await saving.close()
            return
        pages = self._tail(start, cursor, previous_ns, timeout_s, stream)
        while page := await self._next_of(pages):
            for record in decoded(page, self._codec):
                yield record

    async def save_cursor(
        self, name: str, handled: Record[Any] | int, *, rewind: bool = False, timeout_s: Duration | None = None
    ) -> int:
        """Store that the consumer ``name`` has handled everything up to this record or offset.

        A cursor moves back only with ``rewind``. Returns where it now stands. Raises :class:`LogRewound` if the log
        does not have that record, or if the cursor is from before a restore and is not confirmed yet. Raises
        :class:`ProposalRejected` beyond 10,000 cursors.
        """
        request = SaveCursor(_name("cursor", name), 0, rewind=bool(rewind))
        request.stream = self._sender.followed.get(name, "")
        if isinstance(handled, Record):
            request.stream = request.stream if request.stream == handled.stream else ""
            request.offset, request.time_ns = _number("the offset", handled.offset), handled.time_ns
        else:
            request.offset, request.incarnation = _number("the offset", handled), self._read_in.get(name, 0)
        return await save_cursor(self._sender, request, self._limit_s(timeout_s))

    async def confirm_cursor(self, name: str, *, timeout_s: Duration | None = None) -> int:
        """After a restore, let the consumer ``name`` go on from where the backup has it. Returns that offset.

        Call it on an operator's word, and never at each start: the consumer may have handled records that are lost, and
        new records have their offsets. It is safe to repeat. Raises :class:`NotFound` if there is no such cursor.
        """
        saved = await self._sender.ask(ConfirmCursor(_name("cursor", name)), self._limit_s(timeout_s))
        self._read_in.pop(name, None)
        if saved.offset is None:
            raise NotFound(f"the log has no cursor {name!r}", next_step="fencepost cursor list")
        return saved.offset

    async def delete_cursor(self, name: str, *, timeout_s: Duration | None = None) -> None:
        """Delete a cursor, if it exists."""
        await self._sender.ask(DeleteCursor(_name("cursor", name)), self._limit_s(timeout_s))
        self._read_in.pop(name, None)

    async def rebuild_delivery(self, name: str, start: int = 1, *, timeout_s: Duration | None = None) -> int:
        """Deliver the records from offset ``start`` on again, under new ids. Pause the delivery's resource first.

        Returns how many of its unfinished commands were cancelled.
        """
        new_round = int.from_bytes(self._sender.entropy(6)) + 1
        request = RebuildDelivery(_name("delivery", name), start=_number("start", start, 1), round=new_round)
        return (await self._sender.ask(request, self._limit_s(timeout_s))).cancelled

    async def skip_record(self, name: str, offset: int, *, timeout_s: Duration | None = None) -> None:
        """Let a delivery pass the record at which it has stopped. That record is never delivered."""
        request = SkipRecord(_name("delivery", name), offset=_number("offset", offset, 1))
        await self._sender.ask(request, self._limit_s(timeout_s))

    async def confirm_delivery(self, name: str, *, timeout_s: Duration | None = None) -> int:
        """After a restore, let a delivery go on from where the backup has it. Returns that offset."""
        return (await self._sender.ask(ConfirmDelivery(_name("delivery", name)), self._limit_s(timeout_s))).offset

    async def delete_delivery(self, name: str, *, timeout_s: Duration | None = None) -> None:
        """Forget a delivery that the leader no longer declares, so that its records can be truncated."""
        await self._sender.ask(DeleteDelivery(_name("delivery", name)), self._limit_s(timeout_s))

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

    def _range(
        self,
        start: int | None,
        limit: int | None,
        consistency: str,
        timeout_s: Duration | None,
        stream: str | None = None,
        end: int | None = None,
        since: datetime | None = None,
        backwards: bool = False,
    ) -> Range:
        request = ReadRecords(_start(start), consistency=_consistency(consistency), backwards=bool(backwards))
        request.stream = "" if stream is None else _name("stream", stream)
        request.end = OFFSET_MAX if end is None else _number("end", end)
        if backwards and request.start > request.end + 1:
            raise CommandInvalid(
                f"start is {start} and end is {end}", next_step="start is the lower one, also backwards"
            )
        if not isinstance(since, datetime | None):
            raise CommandInvalid(f"since is {type(since).__name__}", next_step="give a datetime with a time zone")
        request.since_ns = min(moment_ns(since, 0), OFFSET_MAX)
        most = OFFSET_MAX if limit is None else _number("limit", limit)
        return Range(self._sender, request, self._limit_s(timeout_s), limit=most, previous_ns=0)

    def _tail(
        self,
        start: int | None,
        cursor: str | None,
        previous_ns: int,
        timeout_s: Duration | None,
        stream: str | None = None,
    ) -> Tail:
        if start is not None and cursor is not None:
            raise CommandInvalid("a start and a cursor were given", next_step="give one of them")
        if previous_ns and start is None:
            raise CommandInvalid("previous_ns was given without a start")
        request = ReadRecords(_start(start), "" if cursor is None else _name("cursor", cursor))
        request.stream = "" if stream is None else _name("stream", stream)
        # A look at one stream must not make the saves of the whole log's consumer claim its cursor for that stream.
        if self._sender.followed.get(request.cursor) != "":
            self._sender.followed[request.cursor] = request.stream
        return Tail(self._sender, request, self._limit_s(timeout_s), _number("previous_ns", previous_ns), self._read_in)

    def _saving_tail(
        self, start: int | None, cursor: str | None, previous_ns: int, timeout_s: Duration | None, stream: str | None
    ) -> SavingTail:
        if cursor is None:
            raise CommandInvalid("save was given without a cursor", next_step='follow(cursor="NAME", save=True)')
        return SavingTail(self._tail(start, cursor, previous_ns, timeout_s, stream))

    async def _next_of(self, tail: Tail) -> list[Any]:
        return await tail.next_page()

    def _limit_s(self, timeout_s: Duration | None) -> float:
        return self._sender.timeout_s if timeout_s is None else seconds(timeout_s)


def _destination(
    stream: str | Sequence[str] | None, expected: int | Mapping[str, int] | None, records: int
) -> tuple[str | list[str] | None, int | dict[str, int] | None, int]:
    """The fields ``streams`` and ``expected`` of an append, and the most bytes that their names take."""
    if expected is None or type(expected) is int or not isinstance(expected, Mapping):
        number = None if expected is None else _number("expected", expected)
        if stream is None:
            return None, number, 0
        if isinstance(stream, str):
            name = _name("stream", stream)
            return name, {} if number is None else {name: number}, 8 * len(name) + 2 * _NAME_BYTES
        if number is not None:
            raise CommandInvalid("expected is one number for several streams", next_step="give a dict, by stream")
        expected = {}
    versions = {_name("stream", name): _number("expected", version) for name, version in expected.items()}
    streams: str | list[str] | None
    if isinstance(stream, list | tuple):
        streams = names = [_name("stream", name) for name in stream]
        if len(names) != records:
            raise CommandInvalid(f"{len(names)} streams for {records} records", next_step="name the stream of each")
    else:
        streams = None if stream is None else _name("stream", stream)
        names = [streams] if streams else []
    return streams, versions, sum([len(name.encode()) + _NAME_BYTES for name in (*names, *versions)])


def _name(what: str, name: object) -> str:
    if not isinstance(name, str):
        raise CommandInvalid(f"the name of a {what} is a string, not {type(name).__name__}")
    check_name(what, name, OPERATION_ID_BYTES_MAX, required=True)
    return name if type(name) is str else str.__str__(name)  # A subclass, such as an enum's member, cannot be sent.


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
