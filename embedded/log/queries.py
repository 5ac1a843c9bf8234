"""The queries of a ``Log``. Each runs on one view of its tables."""

from itertools import islice
from sqlite3 import Connection
from typing import NamedTuple

from ...api.records import PAGE_BYTES, PAGE_RECORDS, LogInfo, ReadRecords, RecordPage, StoredRecord
from ...base.errors import StorageCorrupt
from .tables import STEP_BYTES, STEP_RECORDS, head_of, records_from, time_of

_RECORD_BYTES = 25
"""The size of a record in a reply, without its data."""


class Limits(NamedTuple):
    age_ns: int | None
    size_bytes: int | None


def empty_page_of(request: ReadRecords, db: Connection) -> RecordPage:
    head, start = head_of(db), request.start
    if not start:
        saved = db.execute("SELECT offset FROM cursors WHERE name = ?", (request.cursor,)).fetchone()
        start = saved[0] + 1 if saved else head.first
    return RecordPage(head.first, head.last, start, time_of(db, head, start - 1), [])


def records_of(page: RecordPage, limit: int, size_max: int | None, db: Connection) -> list[StoredRecord] | None:
    """Read the records of the range that ``page`` names. Returns None if a truncation has removed them meanwhile."""
    head, records, size = head_of(db), list[StoredRecord](), 0
    if page.start < head.first or head.last < page.last:
        return None
    stored = records_from(db, page.start)
    for offset in range(page.start, min(page.last + 1, page.start + min(limit, PAGE_RECORDS))):
        if (record := next(stored, None)) is None or record.offset != offset:
            raise StorageCorrupt(f"this node's log lacks record {offset}", next_step="read on another node")
        size += len(record.data)
        if size_max is not None and size + _RECORD_BYTES * len(records) > size_max:
            break
        records.append(record)
        if size >= PAGE_BYTES:
            break
    return records


def info_of(db: Connection) -> LogInfo:
    head = head_of(db)
    return LogInfo(*head[:3], dict(db.execute("SELECT name, offset FROM cursors ORDER BY name").fetchall()))


def first_to_keep(limits: Limits, now_ns: int, db: Connection) -> int | None:
    """The offset before which to truncate next, or None if the log is within its limits."""
    head, before = head_of(db), None
    size = head.size_bytes
    for record in islice(records_from(db, head.first), STEP_RECORDS):
        is_old = limits.age_ns is not None and record.time_ns < now_ns - limits.age_ns
        if not (is_old or (limits.size_bytes is not None and size > limits.size_bytes)):
            break
        size, before = size - len(record.data), record.offset + 1
        if head.size_bytes - size >= STEP_BYTES:
            break
    return before
