"""The queries of a ``Log``. Each runs on one view of its tables."""

from __future__ import annotations

from itertools import islice
from sqlite3 import Connection
from typing import NamedTuple

from ....api.records import PAGE_BYTES, PAGE_RECORDS, LogInfo, ReadRecords, RecordPage
from ....base.errors import StorageCorrupt
from .tables import STEP_BYTES, STEP_RECORDS, head_of, records_from, time_of


class Limits(NamedTuple):
    age_ns: int | None
    size_bytes: int | None


def page_of(request: ReadRecords, db: Connection) -> RecordPage:
    head, start = head_of(db), request.start
    if not start:
        saved = db.execute("SELECT offset FROM cursors WHERE name = ?", (request.cursor,)).fetchone()
        start = saved[0] + 1 if saved else head.first
    page, size = RecordPage(head.first, head.last, start, time_of(db, head, start - 1), []), 0
    if start < head.first:
        return page
    records = records_from(db, start)
    for offset in range(start, min(head.last + 1, start + min(request.limit, PAGE_RECORDS))):
        if (record := next(records, None)) is None or record.offset != offset:
            raise StorageCorrupt(f"this node's log lacks record {offset}", next_step="read on another node")
        page.records.append(record)
        if (size := size + len(record.data)) >= PAGE_BYTES:
            break
    return page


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
