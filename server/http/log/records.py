"""The routes for a log and its records."""

import asyncio
from contextlib import suppress
from functools import partial
from typing import Any

from msgspec import Raw, Struct

from ....api.method import Timed
from ....api.records import LogInfo, RecordPage, Truncated
from ....base.errors import FencepostError
from ....base.replies import Int64
from ....client.log.client import LogClient
from ....client.log.reading import Range
from ....client.log.sending import Sender
from ..backend import READ_TIMEOUT_S
from ..commands import ReadQuery, key_of
from ..routes import ApiRequest, Input, Route, seconds
from .appending import Appending, AppendQuery, AppendReceipt, NewRecords
from .following import Following
from .pages import Number, Record, RecordQuery, as_json, request_of
from .problems import form_of, log_problem, of_log

_LIMIT = 100


class RecordList(Struct):
    """`first` and `last` are the offsets that the log has left, or those versions of the stream.

    A page may be short. Pass `next` as `start`, or with `backwards` as `end`, until it is null.
    """

    first: Int64
    last: Int64
    records: list[Record]
    next: Int64 | None


class Truncation(Input, frozen=True):
    before: Number


def log_of(call: ApiRequest) -> LogClient[bytes]:
    return LogClient(call.backend.sender(call.session), bytes, None)


@of_log
async def get_log(call: ApiRequest) -> LogInfo:
    """Show the log's offsets and size, and list its cursors."""
    return await log_of(call).info(consistency=call.query.consistency, timeout_s=READ_TIMEOUT_S)


@of_log
async def truncate_log(call: ApiRequest) -> Truncated:
    """Delete the records before an offset, whether or not a cursor has passed them."""
    return Truncated(await log_of(call).truncate(**await call.parameters()))


@of_log
async def append_records(call: ApiRequest) -> Any:
    """Append one or several records, all or none.

    A repeat with the same Idempotency-Key appends nothing, and a key that belongs to other records gives 422. If
    `expected` is not met, the answer is 409, with the actual version or offset as `last`. 507 means a full disk.
    """
    key = key_of(call.headers.get(b"idempotency-key"))
    appending = await call.parse(partial(Appending.parse, form_of(call), key), call.data)
    ended = appending.begin(call.backend.sender(call.session), seconds(call.query.timeout))
    if task := asyncio.current_task():
        call.when_lost(task.cancel)
    with suppress(FencepostError):
        await ended
    return appending.response(ended)


@of_log
async def read_records(call: ApiRequest) -> Any:
    """Read a page of records, or follow them.

    With `Accept: text/event-stream`, each record is an event whose id is its `position`, and new ones follow. An event
    of the type `problem` says why the stream ends. 410 means that the next record is truncated, and 409 that a restore
    has lost a record which the caller has read.
    """
    if b"text/event-stream" in call.headers.get(b"accept", b"") and call.scope["method"] == "GET":
        return Following(call)
    query, pages = call.query, list[RecordPage]()
    request, previous_ns = request_of(query)
    end = request.end

    async def ask(asked: Timed[Any], timeout_s: float) -> Any:
        pages.append(await call.session.ask_of_log(asked, timeout_s))
        return pages[-1]

    sender, limit = Sender(ask, READ_TIMEOUT_S), query.limit or _LIMIT
    try:
        stored = await Range(sender, request, READ_TIMEOUT_S, limit=limit, previous_ns=previous_ns).next_page()
    except FencepostError as error:
        return log_problem(error, cursor=request.cursor)
    page = pages[-1]
    end = min(end, page.last)
    following = end - len(stored) if query.backwards else page.start + len(stored)
    found = await as_json(stored, form_of(call) if query.format == "json" else None, call.backend.parsing_large)
    records: list[Any] = [Raw(text) for _, text in found]
    return RecordList(page.first, page.last, records, following if page.start <= following <= end else None)


_RESUME = {"Last-Event-ID": "When following, resume after this event, on any node."}
_KEY = {"Idempotency-Key": "Makes it safe to repeat the request."}
APPEND = Route("POST", "/v1/records", append_records, AppendReceipt, AppendQuery, NewRecords, headers=_KEY)
ROUTES = (
    APPEND,
    Route("GET", "/v1/log", get_log, LogInfo, ReadQuery),
    Route("GET", "/v1/records", read_records, RecordList, RecordQuery, headers=_RESUME, streams=True),
    Route("POST", "/v1/log/truncate", truncate_log, Truncated, body=Truncation),
)
