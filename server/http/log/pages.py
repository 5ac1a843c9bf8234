"""What reading and following share: the query, a record's position, and its JSON."""

import re
from base64 import b64encode
from functools import partial
from typing import Annotated, Any, Literal, NamedTuple

from msgspec import UNSET, Meta, Raw, Struct, UnsetType

from ....api.record_json import JsonForm
from ....api.records import OFFSET_MAX, PAGE_RECORDS, Name, ReadRecords, StoredRecord
from ....base.errors import CommandInvalid
from ....base.replies import Int64
from ....raft.reports import Consistency
from ..commands import QueryTime, ReadQuery, query_time_ns
from ..pacing import INLINE_BYTES, ON_LOOP_BYTES, Pacer
from ..routes import encode

_POSITION = re.compile(r"^([1-9][0-9]{0,17})-([0-9]{1,18})-([0-9a-f]{1,16})$")
_RECORD_BYTES = 100
"""Encoding a record's other fields takes as long as this much data."""

PositionText = Annotated[str, Meta(pattern=_POSITION.pattern, description="A record's `position`.")]
Number = Annotated[int, Meta(ge=0, le=OFFSET_MAX, extra_json_schema={"format": "int64"})]
Ordinal = Annotated[int, Meta(ge=1, le=OFFSET_MAX, extra_json_schema={"format": "int64"})]


class Position(NamedTuple):
    """Where a record is. A restore gives offsets and versions to other records, which only the time tells apart."""

    offset: int
    version: int
    time_ns: int

    @classmethod
    def parse(cls, text: str) -> Position:
        if not ((found := _POSITION.fullmatch(text)) and 0 < int(found[3], 16) <= OFFSET_MAX):
            raise CommandInvalid(f"{text!r:.60} is not the position of a record", next_step="copy a record's position")
        return cls(int(found[1]), int(found[2]), int(found[3], 16))


class RecordQuery(ReadQuery, frozen=True):
    stream: Annotated[Name, Meta(description="Only this stream. `start` and `end` are then versions.")] | None = None
    start: Annotated[Ordinal, Meta(description="The first offset. It takes the place of `cursor`.")] | UnsetType = UNSET
    end: Annotated[Number, Meta(description="The last offset.")] | UnsetType = UNSET
    after: Annotated[PositionText, Meta(description="Begin after this record, and notice a restore.")] | None = None
    cursor: Annotated[Name, Meta(description="Begin after the record that this cursor has saved.")] | None = None
    since: Annotated[QueryTime, Meta(description="Appended at this time or later.")] | None = None
    limit: Annotated[int, Meta(ge=1, le=PAGE_RECORDS, description="Default: 100.")] | UnsetType = UNSET
    backwards: Annotated[bool, Meta(description="The newest records of the range, newest first.")] = False
    format: Annotated[Literal["json", "base64"], Meta(description="base64 gives each record's exact bytes.")] = "json"


class Record(Struct):
    """A record has `data`, or else `base64`. No other record ever has its `key`.

    `position` is for `after`, `Last-Event-ID` and saving a cursor. Without a stream, `version` is 0.
    """

    offset: Int64
    time_ns: Int64
    key: str
    stream: str | None
    version: Int64
    position: str
    data: Any = UNSET
    base64: str | UnsetType = UNSET


def request_of(query: RecordQuery, resumes_after: str = "") -> tuple[ReadRecords, int]:
    """The request for the first page, and the time that the record before its start must have, or 0."""
    if query.after and (query.start or query.backwards):
        raise CommandInvalid("after cannot be combined with start or backwards")
    request = ReadRecords(consistency=Consistency(query.consistency), stream=query.stream or "")
    request.end, request.backwards = OFFSET_MAX if query.end is UNSET else query.end, query.backwards
    if text := resumes_after or query.after:
        after = Position.parse(text)
        if query.stream and not after.version:
            raise CommandInvalid(f"the record at {text} belongs to no stream")
        request.start = (after.version if query.stream else after.offset) + 1
        return request, after.time_ns
    request.start, request.since_ns = query.start or 0, min(query_time_ns(query.since), OFFSET_MAX)
    request.cursor = "" if query.start else query.cursor or ""
    if query.backwards and request.start > request.end + 1:
        raise CommandInvalid("start is beyond end", next_step="start is the lower one, also backwards")
    return request, 0


async def as_json(page: list[StoredRecord], form: JsonForm | None, pacer: Pacer) -> list[tuple[str, bytes]]:
    """Each record's position, and the record as JSON on one line. Without a ``form``, all data is given as base64."""
    found, start, size = list[tuple[str, bytes]](), 0, 0
    for end, each in enumerate(page, 1):
        size += len(each.data) + _RECORD_BYTES
        # A thread slows the node's loop more than a short part does, so only a large record gets one.
        if size > ON_LOOP_BYTES // 2 or end == len(page):
            work = partial(_as_json, page[start:end], form)
            found += work() if size <= INLINE_BYTES else await pacer.run(work, on_thread=size > ON_LOOP_BYTES)
            start, size = end, 0
    return found


def _as_json(page: list[StoredRecord], form: JsonForm | None) -> list[tuple[str, bytes]]:
    found = []
    for each in page:
        position = f"{each.offset}-{each.version}-{each.time_ns:x}"
        record = Record(each.offset, each.time_ns, each.key, each.stream or None, each.version, position)
        try:
            record.data = UNSET if form is None else Raw(form.to_json(each.data))
        except ValueError:
            record.data = UNSET
        if record.data is UNSET:
            record.base64 = b64encode(each.data).decode()
        found.append((position, encode(record)))
    return found
