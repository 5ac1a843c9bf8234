"""The records and cursors of a cluster whose state machine is a `Log`."""

from enum import IntEnum
from typing import Annotated, Any

from msgspec import Meta, Struct

from ..base.principal import OPERATE, READ, SUBMIT
from ..raft.reports import Consistency
from .method import Empty, Timed, method

APPEND_BYTES_MAX = 1_000_000
"""The most bytes of records in one append. This leaves room for the append's id within the size limit of a proposal."""
APPEND_RECORDS_MAX = 5000
PAGE_RECORDS = 1000
PAGE_BYTES = 256 << 10
"""A page ends with the record that reaches this size."""
WAIT_MAX_S = 30.0
OFFSET_MAX = 2**62

Offset = Annotated[int, Meta(ge=0, le=OFFSET_MAX)]
Name = Annotated[str, Meta(min_length=1, max_length=256)]


class Append(Struct, array_like=True, frozen=True, gc=False):
    """Records that are appended all or none.

    `streams` names the stream of all records, or that of each. A number in `expected` must equal the log's last offset.
    A map has the versions that streams must have. With `streams`, send a map even if it is empty: a node that does not
    know streams then refuses the append, and does not store it without them.
    """

    # The Raft log stores this struct, so its fields can never change.
    id: Name
    records: Annotated[list[bytes], Meta(min_length=1, max_length=APPEND_RECORDS_MAX)]
    expected: Offset | dict[Name, Offset] | None = None
    streams: Name | list[Name] | None = None


class AppendStatus(IntEnum):
    APPENDED = 0
    REPLAYED = 1
    CONFLICT = 2
    ID_REUSED = 3


class Appended(Struct, array_like=True, frozen=True, gc=False):
    """The result of one append.

    `status` is 0 if the records were appended, 1 if an earlier call had appended them, 2 if `expected` did not match,
    and 3 if the id was used for other records. `offset` is that of the last record that was appended under the id. With
    status 2, it is the log's last offset, or the version of `stream` if that is set.
    """

    status: AppendStatus
    offset: int
    stream: str = ""


class AppendResults(Struct):
    results: list[Appended]


@method("records.append", SUBMIT, writes=True, while_halted=False)
class AppendRecords(Timed[AppendResults]):
    """Make these appends in order. Each succeeds or fails by itself, and takes effect once under its id. If a record
    does not fit the log's type, the whole request is refused.
    """

    appends: list[Append]


class StoredRecord(Struct, array_like=True, frozen=True, gc=False):
    """The record's key is its offset, a dash, and `time_ns` XOR `salt` in 16 hexadecimal digits."""

    offset: int
    time_ns: int
    data: bytes
    salt: int = 0
    stream: str = ""
    version: int = 0

    @property
    def key(self) -> str:
        return f"{self.offset}-{self.time_ns ^ self.salt:016x}"


class RecordPage(Struct):
    """A page of the records from `start` on. For a stream, `first`, `last` and `start` are versions and not offsets.

    `first` and `last` are the first and last records that are left. The page is empty if `start` is outside that range.
    `previous_ns` is the time of the record before `start`, or 0 if that is not known. If `is_restored`, the cursor
    awaits `cursor.confirm`, and the page is empty.
    """

    first: int
    last: int
    start: int
    previous_ns: int
    records: list[StoredRecord]
    incarnation: int = 0
    is_restored: bool = False


@method("records.read", READ)
class ReadRecords(Timed[RecordPage]):
    """Read a page of the records from `start` to `end`, which are offsets, or versions of `stream`.

    Without `start`, the range begins after `cursor`, or else at the first record that is left. It leaves out the
    records before the time `since_ns`. With `backwards`, the page has the last records of the range, newest first.
    If the caller has read to the end, the node waits up to `wait_s` for a new record. After that wait the page is
    short, and may be empty.
    """

    start: Offset = 0
    cursor: str = ""
    limit: Annotated[int, Meta(ge=1)] = PAGE_RECORDS
    wait_s: Annotated[float, Meta(ge=0, le=WAIT_MAX_S)] = 0
    consistency: Consistency = Consistency.LINEARIZABLE
    stream: str = ""
    end: Offset = OFFSET_MAX
    since_ns: Offset = 0
    backwards: bool = False


class LogInfo(Struct, frozen=True):
    """The log has the offsets `first` to `last`, so it is empty if `first` is `last + 1`."""

    first: int
    last: int
    size_bytes: int
    """The size of the records' data."""
    cursors: dict[str, int]
    """For each cursor's name, the last offset that its consumer has handled."""
    restored_cursors: list[str] = []
    """The cursors that come from before a restore, and that nobody has confirmed yet."""
    deliveries: dict[str, int] = {}
    """For each delivery's name, the last offset that it is known to have passed."""


@method("records.info", READ)
class GetLogInfo(Timed[LogInfo]):
    """Show the log's offsets, size and cursors."""

    consistency: Consistency = Consistency.LINEARIZABLE


class Truncated(Struct):
    first: int


@method("records.truncate", OPERATE, audited=True, writes=True, while_halted=False)
class TruncateRecords(Timed[Truncated]):
    """Delete some of the records before an offset, oldest first. Repeat the call until `first` reaches `before`."""

    before: Offset


class CursorSaved(Struct):
    """`offset` is the cursor's new position, and `last` the log's last offset.

    `offset` is null if the log lacks the record, or with `is_restored` if the cursor awaits `cursor.confirm`.
    """

    offset: int | None
    last: int
    is_restored: bool = False


@method("cursor.save", SUBMIT, writes=True, while_halted=False)
class SaveCursor(Timed[CursorSaved]):
    """Move a cursor forward to `offset`, or with `rewind` also back.

    If `time_ns` is set, it must match the record. If `incarnation` is set, it must be the cluster's. `stream` says that
    the consumer follows only that stream, so that other records do not count as its lag.
    """

    name: Name
    offset: Offset
    time_ns: Offset = 0
    rewind: bool = False
    incarnation: Offset = 0
    stream: Annotated[str, Meta(max_length=256)] = ""


@method("cursor.confirm", SUBMIT, audited=True, writes=True, while_halted=False)
class ConfirmCursor(Timed[CursorSaved]):
    """Let a cursor be used again after a restore. In the reply, `offset` is null if there is no such cursor."""

    name: Name


@method("cursor.delete", SUBMIT, audited=True, writes=True, while_halted=False)
class DeleteCursor(Timed[Empty]):
    """Delete a cursor, if it exists."""

    name: Name


def is_stale(request: Timed[Any]) -> bool:
    """Whether any node may answer the request from its own state."""
    return isinstance(request, ReadRecords | GetLogInfo) and request.consistency is Consistency.STALE
