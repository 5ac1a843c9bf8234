"""A log's errors as HTTP tells them: with their numbers as fields, and with remedies that need no Python."""

from collections.abc import Awaitable, Callable
from functools import wraps
from typing import Any
from urllib.parse import quote

from ....api.record_json import JsonForm
from ....base.errors import FencepostError, LogFull, LogRewound, NotFound, OffsetConflict, RecordsTruncated
from ....transport.http.messages import HttpAnswer
from ..routes import ApiRequest, error_answer

Handler = Callable[[ApiRequest], Awaitable[Any]]


def form_of(call: ApiRequest) -> JsonForm:
    """Raises :class:`NotFound` if the cluster has no log."""
    if (records := call.backend.node.records) is None:
        raise NotFound("this cluster has no log of records", next_step="make one with:  fencepost cluster init --log")
    return records.form


def of_log(handler: Handler) -> Handler:
    """Make a route's handler require a log, and answer its errors with :func:`log_problem`."""

    @wraps(handler)
    async def handle(call: ApiRequest) -> Any:
        try:
            form_of(call)
            return await handler(call)
        except FencepostError as error:
            return log_problem(error, cursor=call.path.get("name", ""))

    return handle


def log_problem(error: FencepostError, *, cursor: str = "") -> HttpAnswer:
    """``cursor`` names the cursor at which the request began, if it did."""
    route = f"POST /v1/cursors/{quote(cursor, safe='')}"
    match error:
        case OffsetConflict():
            return error_answer(error, last=error.last, **({"stream": error.stream} if error.stream else {}))
        case RecordsTruncated():
            saving = f", and then {route}/save with the first record's position" if cursor else ""
            error.next_step = f"to do without the deleted records, begin anew with start={error.first}{saving}"
            return error_answer(error, first=error.first)
        case LogRewound():
            if error.cursor:  # Only a restored cursor is helped by confirming it.
                error.next_step = f"undo what the lost records have caused, and then {route}/confirm"
            else:
                error.next_step = "undo what the lost records have caused, and read again from an earlier position"
            return error_answer(error, last=error.last)
        case LogFull():
            error.next_step = "free space, or POST /v1/log/truncate; GET /v1/cluster shows what holds a truncation back"
    return error_answer(error)
