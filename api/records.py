"""The records and cursors of a cluster whose state machine is a `Log`."""

from __future__ import annotations

from enum import IntEnum
from typing import Annotated, Any

from msgspec import Meta, Struct

from ..base.principal import OPERATE, READ, SUBMIT
from ..raft.reports import Consistency
from .method import Empty, Timed, method

APPEND_BYTES_MAX = 1_000_000
"""The size of the records of one append. With its id, an append then fits into a proposal."""
APPEND_RECORDS_MAX = 5000
PAGE_RECORDS = 1000
PAGE_BYTES = 256 << 10
"""A page ends with the record that reaches this size."""
WAIT_MAX_S = 30.0
OFFSET_MAX = 2**62

Offset = Annotated[int, Meta(ge=0, le=OFFSET_MAX)]
Name = Annotated[str, Meta(min_length=1, max_length=256)]


class Append(Struct, array_like=True, frozen=True, gc=False):
    """Records that stay together. With `expected`, they are appended only if that is the log's last offset."""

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
    """`status` is 0 if the records were appended, 1 if they had been, 2 for a conflict, and 3 if other records have the
    id. `offset` is that of the last record with the id or, after a conflict, of the log.
    """

    status: AppendStatus
    offset: int


class AppendResults(Struct):
    results: list[Appended]


@method("records.append", SUBMIT, writes=True, while_halted=False)
class AppendRecords(Timed[AppendResults]):
    """Make these appends in order. Each succeeds or fails by itself, and takes effect once under its id. If a
    record does not fit the log's type, none is made.
    """

    appends: list[Append]


class StoredRecord(Struct, array_like=True, frozen=True, gc=False):
    offset: int
    time_ns: int
    data: bytes


class RecordPage(Struct):
    """The records from `start` on, of a log that has the offsets `first` to `last`. It is empty if `start` is not one
    of them. `previous_ns` is the time of the record before `start`, or 0 if that is not known.
    """

    first: int
    last: int
    start: int
    previous_ns: int
    records: list[StoredRecord]


@method("records.read", READ)
class ReadRecords(Timed[RecordPage]):
    """Read a page from `start`. Without one, it begins after `cursor`, or else with the first record that is left. If
    the page would begin just after the last record, the node waits up to `wait_s` for another. After such
    a wait, the page is short, and may be empty.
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
    """By name, the last offset that a consumer has handled."""


@method("records.info", READ)
class GetLogInfo(Timed[LogInfo]):
    """Show the log's offsets, size and cursors."""

    consistency: Consistency = Consistency.LINEARIZABLE


class Truncated(Struct):
    first: int


@method("records.truncate", OPERATE, audited=True, writes=True, while_halted=False)
class TruncateRecords(Timed[Truncated]):
    """Delete some of the records before an offset, oldest first. Repeat the call until `first` has reached it."""

    before: Offset


class CursorSaved(Struct):
    """`offset` is where the cursor now stands, or null if the log does not have the record. `last` is the log's."""

    offset: int | None
    last: int


@method("cursor.save", SUBMIT, writes=True, while_halted=False)
class SaveCursor(Timed[CursorSaved]):
    """Move a cursor forward to `offset`, or with `rewind` also back. A `time_ns` must be that of the record."""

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
