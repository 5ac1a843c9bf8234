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
    """Records that are appended all or none. If `expected` is set, it must equal the log's last offset."""

    # The Raft log stores this struct, so its fields can never change.
    id: Name
    records: Annotated[list[bytes], Meta(min_length=1, max_length=APPEND_RECORDS_MAX)]
    expected: Offset | None = None


class AppendStatus(IntEnum):
    APPENDED = 0
    REPLAYED = 1
    CONFLICT = 2
    ID_REUSED = 3


class Appended(Struct, array_like=True, frozen=True, gc=False):
    """The result of one append.

    `status` is 0 if the records were appended, 1 if an earlier call had appended them, 2 if `expected` did not match,
    and 3 if the id was used for other records. `offset` is that of the last record that was appended under the id. With
    status 2, it is the log's last offset.
    """

    status: AppendStatus
    offset: int


class AppendResults(Struct):
    results: list[Appended]


@method("records.append", SUBMIT, writes=True, while_halted=False)
class AppendRecords(Timed[AppendResults]):
    """Make these appends in order. Each succeeds or fails by itself, and takes effect once under its id. If a record
    does not fit the log's type, the whole request is refused.
    """

    appends: list[Append]


class StoredRecord(Struct, array_like=True, frozen=True, gc=False):
    offset: int
    time_ns: int
    data: bytes


class RecordPage(Struct):
    """A page of records that begins at the offset `start`.

    `first` and `last` are the log's first and last offsets. The page is empty if `start` is outside that range.
    `previous_ns` is the time of the record before `start`, or 0 if that is not known.
    """

    first: int
    last: int
    start: int
    previous_ns: int
    records: list[StoredRecord]


@method("records.read", READ)
class ReadRecords(Timed[RecordPage]):
    """Read a page of records from the offset `start`.

    Without `start`, the page begins after `cursor`, or else at the log's first record. If the caller has read to the
    end of the log, the node waits up to `wait_s` for a new record. After that wait the page is short, and may be empty.
    """

    start: Offset = 0
    cursor: str = ""
    limit: Annotated[int, Meta(ge=1)] = PAGE_RECORDS
    wait_s: Annotated[float, Meta(ge=0, le=WAIT_MAX_S)] = 0
    consistency: Consistency = Consistency.LINEARIZABLE


class LogInfo(Struct, frozen=True):
    """The log has the offsets `first` to `last`, so it is empty if `first` is `last + 1`."""

    first: int
    last: int
    size_bytes: int
    """The size of the records' data."""
    cursors: dict[str, int]
    """For each cursor's name, the last offset that its consumer has handled."""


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
    """`offset` is the cursor's new position, or null if the log lacks the record. `last` is the log's last offset."""

    offset: int | None
    last: int


@method("cursor.save", SUBMIT, writes=True, while_halted=False)
class SaveCursor(Timed[CursorSaved]):
    """Move a cursor forward to `offset`, or with `rewind` also back. If `time_ns` is set, it must match the record."""

    name: Name
    offset: Offset
    time_ns: Offset = 0
    rewind: bool = False


@method("cursor.delete", SUBMIT, audited=True, writes=True, while_halted=False)
class DeleteCursor(Timed[Empty]):
    """Delete a cursor, if it exists."""

    name: Name


def is_stale(request: Timed[Any]) -> bool:
    """Whether any node may answer the request from its own state."""
    return isinstance(request, ReadRecords | GetLogInfo) and request.consistency is Consistency.STALE
