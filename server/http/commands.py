"""The routes for commands."""

import asyncio
import re
from collections import Counter, defaultdict
from collections.abc import AsyncIterator
from contextlib import suppress
from datetime import datetime
from functools import partial
from typing import Annotated, Any, Literal
from urllib.parse import quote_from_bytes

from msgspec import UNSET, Meta, Raw, Struct, UnsetType, ValidationError, convert, field
from msgspec.structs import replace
from starlette.responses import StreamingResponse

from ...api import commands as api
from ...api.method import QueryReply
from ...base import values
from ...base.errors import Busy, CommandInvalid, FencepostError, Outcome, TooLarge
from ...base.metadata import check_metadata, trace_context
from ...base.operation_ids import new_operation_id
from ...base.replies import Int64
from ...base.times import moment_ns
from ...outbox.requests import Answer, Wait
from ...outbox.state import codec
from ...outbox.state.command_state import CommandState
from ...outbox.state.record import AT_REST, TERMINAL
from ...transport.http.messages import JSON, idempotency_key
from .routes import (
    LINES,
    ApiRequest,
    Duration,
    Input,
    Json,
    Problem,
    Refusal,
    Route,
    decode,
    encode,
    error_answer,
    path_prefix,
    seconds,
    stored_value,
)

BATCH_LINES_MAX = 10_000
_WINDOW = 256
"""How many commands of one batch request may be in flight at a time."""
WAITS = {None: Wait.COMMITTED, "accepted": Wait.ACCEPTED, "committed": Wait.COMMITTED, "done": Wait.DONE}
_REREAD_S = 1.0
"""How often a request that waits for a command to finish reads the command again.

A notification may never come if this node is partitioned or catches up from a snapshot.
"""

Name = Annotated[str, Meta(min_length=1, max_length=codec.NAME_BYTES_MAX)]
Time = Annotated[datetime, Meta(tz=True)]
QueryTime = Annotated[str, Meta(extra_json_schema={"format": "date-time"})]
"""A time in a query string. It is typed as text, or msgspec would accept "null" or any number as a time."""


class Submission(Input, frozen=True):
    """A command. Commands with the same resource and lane execute in order."""

    resource: Name
    effect: Name
    payload: Annotated[Any, Meta(description="Any JSON value. Default: {}.")] = UNSET
    lane: str | None = None
    id: Annotated[str, Meta(description="The operation id. Takes the place of an Idempotency-Key.")] | None = None
    not_before: Time | None = None
    deadline: Time | None = None
    metadata: (
        Annotated[dict[str, str], Meta(description="Strings for the handler. Not part of the command's identity.")]
        | None
    ) = None


class SubmitQuery(Input, frozen=True):
    wait: Annotated[Literal["accepted", "committed", "done"], Meta(description="Default: committed.")] | None = None
    timeout: Duration = "30s"
    generate_id: Annotated[bool, Meta(description="Generate missing ids. A retry is then a new command.")] = False


class Receipt(Struct):
    """The state of a submitted command. `replayed` means that its id was known."""

    id: str
    state: str
    index: Int64
    term: Int64
    replayed: bool
    result: Any
    error: str | None


class BatchLine(Struct, omit_defaults=True):
    """The receipt or the problem of one input line, counted from 1."""

    line: int
    receipt: Receipt | None = None
    problem: Problem | None = None


class Command(api.CommandDetail, kw_only=True):
    payload: Any


class CommandList(QueryReply):
    """A page may be short or empty. The list ends when `next_cursor` is null."""

    commands: list[api.CommandSummary]
    next_cursor: str | None
    counts: dict[str, int] | UnsetType = UNSET


Cursor = Annotated[str, Meta(pattern="^[0-9]{1,18}$", description="A page's next_cursor.")]


class ReadQuery(Input, frozen=True):
    consistency: Literal["linearizable", "stale"] = "linearizable"


class GetQuery(ReadQuery, frozen=True):
    wait: Annotated[Literal["done"], Meta(description="Wait until it has finished or is in doubt.")] | None = None
    timeout: Duration = "30s"


class ListQuery(ReadQuery, frozen=True):
    state: tuple[CommandState, ...] = ()
    resource: str | None = None
    effect: str | None = None
    lane: str | None = None
    prefix: Annotated[str, Meta(description="The start of the id.")] | None = None
    search: Annotated[str, Meta(description="A part of the id.")] | None = None
    error: Annotated[str, Meta(description="A part of the error, in any letter case.")] | None = None
    since: Annotated[QueryTime, Meta(description="Submitted at this time or later.")] | None = None
    until: Annotated[QueryTime, Meta(description="Submitted before this time.")] | None = None
    scheduled: Annotated[bool, Meta(description="Only, or without, commands that are not due yet.")] | UnsetType = UNSET
    count: Annotated[bool, Meta(description="Give each page's `counts` by state, and no commands.")] = False
    order: Literal["oldest", "newest"] = "oldest"
    limit: Annotated[int, Meta(ge=1, le=api.LIST_LIMIT_MAX)] = 100
    cursor: Cursor | None = None


class Note(Input, frozen=True):
    note: str = ""


class Redrive(Note, frozen=True):
    not_applied: Annotated[bool, Meta(description="You have checked that no attempt took effect.")] = False
    unless_cancelled: Annotated[bool, Meta(description="Refuse it if its cancellation was requested.")] = False


class Resolution(Input, frozen=True):
    finding: Literal["done", "failed"] = field(name="as")
    note: Annotated[str, Meta(min_length=1, description="Who checked, and how.")]
    result: Any = UNSET


async def submit_command(call: ApiRequest) -> Any:
    """Submit a command.

    200 if it has finished, successfully or not, otherwise 202. A key that belongs to another command gives 422.
    A repeat while this node is still answering the first request gives 409, or joins it if `wait` is given.
    """
    query, key = call.query, key_of(call.headers.get(b"idempotency-key"))
    command = await call.parse(partial(command_of, key, query.generate_id, trace_of(call)), call.data)
    operation_id, in_flight = command.operation_id, call.backend.in_flight
    first = in_flight.setdefault(operation_id, (call.session, command))
    if first[1] is not command and query.wait is None and first == (call.session, command):
        raise Refusal(409, Busy.code, f"{operation_id!r} is in flight", "retry, or join it with ?wait=done", "retry")
    if task := asyncio.current_task():
        call.when_lost(task.cancel)
    try:
        answer = await call.session.submit(command, WAITS[query.wait], seconds(query.timeout))
    except FencepostError as error:
        return error_answer(error, id=operation_id)
    finally:
        if first[1] is command:
            del in_flight[operation_id]
    return submitted(path_prefix(call.scope, call.headers), command, answer)


def submitted(prefix: str, command: codec.Command, answer: Answer) -> Json:
    location = (b"location", f"{prefix}/v1/commands/{quote_from_bytes(command.operation_id.encode(), b'')}".encode())
    headers = (location, (b"idempotent-replayed", b"true")) if answer.replayed else (location,)
    return Json(_receipt(command, answer), 200 if answer.state in TERMINAL else 202, headers)


def key_of(header: bytes | None) -> str | None:
    try:
        return None if header is None else idempotency_key(header.decode())
    except UnicodeDecodeError:
        raise CommandInvalid("the Idempotency-Key is not UTF-8") from None


def trace_of(call: ApiRequest) -> dict[str, str]:
    """The trace context from the request's headers. An invalid context is ignored, as the W3C standard requires."""
    if b"traceparent" not in call.headers:
        return {}
    states = b",".join(value for name, value in call.scope["headers"] if name == b"tracestate")
    parent = call.headers[b"traceparent"]
    return trace_context({"traceparent": parent.decode("latin-1"), "tracestate": states.decode("latin-1")})


def command_of(
    key: str | None, generate_id: bool, trace: dict[str, str], data: bytes, default_id: str | None = None
) -> codec.Command:
    given = decode(data, Submission)
    if key is None:
        key = given.id if given.id is not None else default_id or (new_operation_id() if generate_id else None)
    elif given.id not in (None, key):
        raise CommandInvalid("the id in the body differs from the Idempotency-Key")
    if key is None:
        raise CommandInvalid(
            'a command needs an Idempotency-Key header or an "id", so that it can be retried safely',
            next_step="send a unique one, or use ?generate_id=true and never retry",
        )
    payload = b"{}" if given.payload is UNSET else values.encode(given.payload)
    times = _time_ns(given.not_before), _time_ns(given.deadline)
    command = codec.Command(key, given.resource, given.effect, given.lane or "", payload, *times)
    if given.metadata:
        check_metadata(given.metadata)
        command = codec.with_metadata(command, given.metadata)
    return codec.with_trace(command, trace) if trace else command


def _time_ns(moment: datetime | None) -> int:
    time_ns = moment_ns(moment, 0)
    if moment is not None and not 1 < time_ns < codec.TIME_NS_MAX:  # Any time up to the epoch converts to 1.
        raise CommandInvalid(f"{moment.isoformat()} is not after 1970, or too far in the future")
    return time_ns


def _receipt(command: codec.Command, answer: Answer) -> Receipt:
    _, _, index, term, replayed, state, result, _, error = answer
    return Receipt(command.operation_id, state, index, term, replayed, stored_value(result), error or None)


async def submit_batch(call: ApiRequest) -> StreamingResponse:
    """Submit one command per line.

    Each line has its own `id`, or gets KEY-LINE from the Idempotency-Key. The response has one line for each, in order.
    A batch is not atomic. It is safe to send again.
    """
    data = call.data.rstrip()
    if not data:
        raise CommandInvalid("the batch is empty")
    if data.count(b"\n") >= BATCH_LINES_MAX:
        raise TooLarge(f"a batch has at most {BATCH_LINES_MAX} lines", next_step="split it")
    key = key_of(call.headers.get(b"idempotency-key"))
    return StreamingResponse(_batch(call, data, key, seconds(call.query.timeout)), media_type=LINES)


async def _batch(call: ApiRequest, data: bytes, key: str | None, timeout_s: float) -> AsyncIterator[bytes]:
    stopped: FencepostError | None = None
    turns: defaultdict[tuple[str, str], asyncio.Lock] = defaultdict(asyncio.Lock)
    command_in = partial(command_of, None, call.query.generate_id, trace_of(call))

    def parse(first: int, window: bytes) -> dict[int, codec.Command | bytes]:
        """The command of each line, or the answer to the line if it is invalid."""
        found: dict[int, codec.Command | bytes] = {}
        for number, line in enumerate(window.split(b"\n"), first):
            try:
                if line.strip():
                    found[number] = command_in(line, f"{key}-{number}" if key else None)
            except CommandInvalid as error:
                # Encode the error now. Keeping it would form a cycle, and collecting many of those delays Raft.
                found[number] = _failed_line(number, error)
        return found

    async def submit(number: int, command: codec.Command | bytes, skip: FencepostError | None) -> bytes:
        nonlocal stopped
        if isinstance(command, bytes):
            return command
        if skip is not None:
            return _failed_line(number, skip, id=command.operation_id)
        try:
            turn = turns[command.resource, command.lane] if command.lane else None
            answer = await call.session.submit(command, WAITS[call.query.wait], timeout_s, turn)
        except FencepostError as error:
            if error.outcome is not Outcome.REFUSED:
                # Stop the batch: later lines could overtake this one in its lane, and each would wait for the timeout.
                stopped = stopped or Busy(f"not sent, because line {number} ended with {error.code}")
            return _failed_line(number, error, id=command.operation_id)
        return encode(BatchLine(number, _receipt(command, answer)))

    lines = data.split(b"\n")
    for start in range(0, len(lines), _WINDOW):
        window = b"\n".join(lines[start : start + _WINDOW])
        commands = await call.parse(partial(parse, start + 1), window, inline_bytes=0)
        async with call.backend.batch_windows:
            results = await asyncio.gather(*(submit(*each, stopped) for each in commands.items()))
        yield b"".join([each + b"\n" for each in results])


def _failed_line(number: int, error: FencepostError, **more: str) -> bytes:
    return encode({"line": number, "problem": Raw(error_answer(error, **more).body.rstrip())})


async def list_commands(call: ApiRequest) -> Any:
    """List commands."""
    query = call.query
    times = {"since_ns": query_time_ns(query.since), "until_ns": query_time_ns(query.until) or None}
    named: dict[str, Any] = {"state": None, "states": query.state, "after_index": query.cursor, **times}
    # The query has UNSET in place of None, because msgspec would accept "null" for None.
    named["scheduled"] = None if query.scheduled is UNSET else query.scheduled
    page = await call.session.ask(api.ListCommands.parse(await call.parameters() | named))
    cursor = str(page.next_after) if page.next_after else None
    if query.count:  # A leader of release 0.9.0 lists the commands instead.
        counts = page.counts or dict(Counter[str](each.state for each in page.commands))
        return CommandList([], cursor, counts, read=page.read)
    return CommandList(page.commands, cursor, read=page.read)


def query_time_ns(text: str | None) -> int:
    # The "+" of a time zone offset arrives as a space unless the caller escaped it.
    given = re.sub(r" (?=\d\d:\d\d$)", "+", text or "")
    try:
        return 0 if text is None else moment_ns(convert(given, Time), 0)
    except ValidationError:
        raise CommandInvalid(f"{text!r:.60} is not a time such as 2026-01-31T12:00:00Z") from None


async def get_command(call: ApiRequest) -> Any:
    """Show a command with its history.

    With `wait`, the answer comes when the command has finished or is in doubt, or else after `timeout`.
    """
    command = await (_get_when_done(call) if call.query.wait else call.ask(api.GetCommand))
    if command.state not in AT_REST and call.query.consistency != "stale":
        # Ask the leader, because only it knows why a command waits and when it is tried next.
        command = await call.session.prefer_leader(api.GetCommand(command.id), command)
    return replace(command, payload=stored_value(command.payload.encode()))


async def _get_when_done(call: ApiRequest) -> api.CommandDetail:
    if task := asyncio.current_task():
        call.when_lost(task.cancel)
    now = asyncio.get_running_loop().time
    deadline = now() + seconds(call.query.timeout)
    with call.backend.watchers.watch(call.path["id"]) as ended:
        while (command := await call.ask(api.GetCommand)).state not in AT_REST and now() < deadline:
            with suppress(TimeoutError):
                async with asyncio.timeout_at(min(deadline, now() + _REREAD_S)):
                    await ended.wait()
            ended.clear()
    return command


async def resolve_command(call: ApiRequest) -> Any:
    """Record the outcome of a command in doubt."""
    parameters = await call.parameters()
    if (result := parameters.pop("result")) not in (UNSET, None):
        parameters["result"] = await call.parse(lambda _: values.encode(result), call.data)
    return await call.session.ask(api.ResolveCommand.parse(parameters))


_KEY = {"Idempotency-Key": "The operation id. Required unless the command has an id, or generate_id is set."}
_PREFIX = {"Idempotency-Key": "The prefix of the ids of lines that have none."}
SUBMIT = Route("POST", "/v1/commands", submit_command, Receipt, SubmitQuery, Submission, JSON, _KEY, (200, 202))
ROUTES = (
    SUBMIT,
    Route("GET", "/v1/commands", list_commands, CommandList, ListQuery),
    Route("POST", "/v1/batch", submit_batch, BatchLine, SubmitQuery, Submission, LINES, _PREFIX),
    Route.of("POST", "/v1/commands/{id}/cancel", api.CancelCommand, body=Note),
    Route.of("POST", "/v1/commands/{id}/retry", api.RetryCommand, body=Note),
    Route.of("POST", "/v1/commands/{id}/redrive", api.RedriveCommand, body=Redrive),
    Route.of("POST", "/v1/commands/{id}/discard", api.DiscardCommand, body=Note),
    Route.of("POST", "/v1/commands/{id}/dismiss", api.DismissContradiction, body=Note),
    Route("POST", "/v1/commands/{id}/resolve", resolve_command, api.Decision, body=Resolution),
    Route("GET", "/v1/commands/{id}", get_command, Command, GetQuery),
)
