"""The queries of a ``Log``. Each runs on one view of its tables."""

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterator
from functools import partial
from itertools import groupby, islice
from operator import itemgetter
from sqlite3 import Connection
from typing import NamedTuple

from ...api.records import PAGE_BYTES, PAGE_RECORDS, LogInfo, ReadRecords, RecordPage, StoredRecord
from ...base.errors import CommandInvalid
from .delivery_rows import deliveries_of
from .streams import MILESTONE, Glimpse, Stream, Tip, links_in
from .tables import STEP_BYTES, STEP_RECORDS, Head, chunk_at, has_version_2, head_of, is_restored, records_from, time_of

_RECORD_BYTES = 45
"""The size of a record in a reply, without its data and its stream's name."""
_NO_TIP = Tip(0, 0)
A_CURSOR_EACH = "give each consumer a cursor of its own"


class Limits(NamedTuple):
    age_ns: int | None
    size_bytes: int | None


class Found(NamedTuple):
    """A page without its records, and for a stream the tip from which to find them."""

    page: RecordPage
    tip: Tip = _NO_TIP


def find(request: ReadRecords, incarnation: int, glimpse: Callable[[], Glimpse], db: Connection) -> Found | Glimpse:
    """Find the range that a request names. Returns the glimpse if this view is too old for it."""
    head, after, restored = head_of(db), None, False
    if request.cursor and not request.start:
        for row in db.execute("SELECT * FROM cursors WHERE name = ?", (request.cursor,)).fetchall():
            after, restored = row[1], is_restored(row, incarnation)
            if has_version_2(db) and row[3] not in ("", request.stream):
                raise CommandInvalid(shared_cursor(row[0], row[3]), next_step=A_CURSOR_EACH)
    # An earlier time must not hide that ``start`` is truncated.
    since = _offset_at(db, head, request.since_ns) if request.since_ns > head.truncated_ns else 0
    if not request.stream:
        start = max(request.start or (head.first if after is None else after + 1), since)
        return Found(RecordPage(head.first, head.last, start, time_of(db, head, start - 1), [], incarnation, restored))
    if not has_version_2(db):
        return Found(RecordPage(1, 0, request.start or 1, 0, [], incarnation))
    if (seen := glimpse()).needs > head.last:
        return seen
    stream = Stream(db, request.stream, head.first, seen.tip)
    gone = stream.last_before(head.first)
    start = request.start or gone.version + 1
    if after is not None:
        start = gone.version if after < gone.offset else stream.last_before(max(after + 1, head.first)).version + 1
    if since:
        start = max(start, stream.last_before(since).version + 1)
    before = next(stream.back_from(start - 1), _NO_TIP) if gone.version < start - 1 <= stream.tip.version else _NO_TIP
    previous_ns = time_of(db, head, before.offset) if before.offset else 0
    page = RecordPage(gone.version + 1, stream.tip.version, start, previous_ns, [], incarnation, restored)
    return Found(page, stream.tip)


def shared_cursor(name: str, stream: str) -> str:
    return f"cursor {name!r} belongs to stream {stream!r}, and has passed records of other streams without reading them"


def _offset_at(db: Connection, head: Head, time_ns: int) -> int:
    """The first offset that is left whose record is not from before this time. Times never go back in a log."""
    return head.first + bisect_left(range(head.first, head.last + 1), time_ns, key=partial(time_of, db, head))


def records_of(request: ReadRecords, found: Found, size_max: int | None, db: Connection) -> list[StoredRecord] | None:
    """Read the first page of the range that was found. Returns None if a truncation has taken any of it meanwhile."""
    head, page = head_of(db), found.page
    wanted = range(page.start, min(page.last, request.end) + 1)[:: -1 if request.backwards else 1]
    wanted = wanted[: min(request.limit, PAGE_RECORDS)]
    if head.last < (found.tip.offset if request.stream else page.last):
        return None
    has_links = has_version_2(db)
    eras = [(0, 0), *(db.execute("SELECT first_offset, salt FROM eras ORDER BY first_offset") if has_links else ())]
    if request.stream:
        places = _in_stream(Stream(db, request.stream, head.first, found.tip), request.stream, wanted)
    else:
        links = links_in(db, range(min(wanted), max(wanted) + 1)) if has_links else ()
        linked = {link[0]: link for link in links}
        places = (linked.get(offset) or (offset, "", 0) for offset in wanted)
    records, size, offsets = list[StoredRecord](), 0, range(0)
    for offset, stream, version in places:
        if offset not in offsets:
            if offset < head.first:
                return None
            offsets, time_ns, chunk = chunk_at(db, offset)
            salt = eras[bisect_right(eras, offset, key=itemgetter(0)) - 1][1]
        size += len(data := chunk[offset - offsets.start]) + len(stream)
        if size_max is not None and size + _RECORD_BYTES * len(records) > size_max:
            break
        records.append(StoredRecord(offset, time_ns, data, salt, stream, version))
        if size >= PAGE_BYTES:
            break
    return records


def _in_stream(stream: Stream, name: str, versions: range) -> Iterator[tuple[int, str, int]]:
    """The offsets of these versions, where 0 stands for a truncated one. Links are read a milestone at a time."""
    for _, group in groupby(versions, lambda version: (version - 1) // MILESTONE):
        some = list(group)
        offsets = dict(islice(stream.back_from(max(some)), len(some)))
        for version in some:
            yield offsets.get(version, 0), name, version


def to_deliver(start: int, limit: int, incarnation: int, db: Connection) -> tuple[list[StoredRecord], int]:
    """A page of one incarnation's records. If that is an earlier incarnation, also the time of its last record."""
    head = head_of(db)
    eras = [(0, 0), *db.execute("SELECT first_offset, incarnation FROM eras ORDER BY first_offset"), (head.last + 1, 0)]
    if start > head.last:
        return [], 0
    after = bisect_right(eras, start, key=itemgetter(0))
    end = eras[after][0] - 1
    records = records_of(ReadRecords(limit=limit), Found(RecordPage(head.first, end, start, 0, [])), None, db)
    return records or [], time_of(db, head, end) if eras[after - 1][1] < incarnation else 0


def info_of(incarnation: int, db: Connection) -> LogInfo:
    cursors = db.execute("SELECT * FROM cursors ORDER BY name").fetchall()
    restored = [row[0] for row in cursors if is_restored(row, incarnation)]
    return LogInfo(*head_of(db)[:3], {row[0]: row[1] for row in cursors}, restored, _passed(db))


def _passed(db: Connection) -> dict[str, int]:
    rows = deliveries_of(db) if has_version_2(db) else {}
    return {name: each.offset for name, each in rows.items() if not each.is_deleted}


def first_to_keep(limits: Limits, now_ns: int, db: Connection) -> int | None:
    """The offset before which to truncate next, or None if the log is within its limits or a delivery lags."""
    head, before = head_of(db), None
    size, free = head.size_bytes, min(_passed(db).values(), default=head.last) + 1 - head.first
    for offset, time_ns, data in islice(records_from(db, head.first), min(free, STEP_RECORDS)):
        is_old = limits.age_ns is not None and time_ns < now_ns - limits.age_ns
        if not (is_old or (limits.size_bytes is not None and size > limits.size_bytes)):
            break
        size, before = size - len(data), offset + 1
        if head.size_bytes - size >= STEP_BYTES:
            break
    return before
