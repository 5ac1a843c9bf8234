"""Sends a log's records to one caller as server-sent events."""

import asyncio
from contextlib import suppress
from typing import Any

from msgspec import UNSET
from starlette.types import Message, Receive, Scope, Send

from ....api.method import Timed
from ....base.errors import CommandInvalid, FencepostError, TransportError
from ....client.log.reading import Tail
from ....client.log.sending import Sender
from ..backend import READ_TIMEOUT_S
from ..routes import ApiRequest
from .pages import RecordQuery, as_json, request_of
from .problems import form_of, log_problem

KEEP_ALIVE_S = 3.0
"""A comment is sent before the next read if nothing has been sent for this long."""
OUTAGE_S = 20.0
"""A stream ends after this long without an answer from a leader, so that its reader can try another node."""
_FAREWELL_S = 1.0
_PART_BYTES = 32 << 10
"""The port drops a reader that does not take what was written in time. In parts, a slow one gets through any page."""
_HEADERS = [(b"content-type", b"text/event-stream; charset=utf-8"), (b"x-accel-buffering", b"no")]
_RETRY = b"retry: 1000\n\n"
_PROBLEM = b"event: problem\ndata: %s\n"


def keeping_event_source(headers: dict[bytes, bytes], send: Send) -> Send:
    """EventSource gives up for good on any status but 200, so it gets a passing failure as an event.

    It sends Last-Event-ID only once it has had a record, but always forbids caching.
    """
    is_event_source = b"last-event-id" in headers or headers.get(b"cache-control") == b"no-cache"
    if not (is_event_source and b"text/event-stream" in headers.get(b"accept", b"")):
        return send
    has_failed = False

    async def sending(message: Message) -> None:
        nonlocal has_failed
        if message.get("status", 0) >= 500:
            has_failed, kept = True, [each for each in message["headers"] if not each[0].startswith(b"content-")]
            message = {**message, "status": 200, "headers": kept + _HEADERS}
        elif has_failed:
            message = {**message, "body": _RETRY + _PROBLEM % message["body"]}
        await send(message)

    return sending


class Following:
    """An ASGI response. It reads the next page only when it has sent the last, so a slow reader costs one page."""

    def __init__(self, call: ApiRequest) -> None:
        query: RecordQuery = call.query
        self._call, self._form = call, form_of(call) if query.format == "json" else None
        last_event = call.headers.get(b"last-event-id", b"").decode("latin-1")
        request, previous_ns = request_of(query, last_event)
        if query.limit or query.backwards or query.consistency == "stale" or query.end is not UNSET:
            raise CommandInvalid(
                "following takes no end, limit, backwards or consistency=stale",
                next_step="leave that out, or read pages without Accept: text/event-stream",
            )
        self._cursor = request.cursor
        self._tail = Tail(Sender(self._ask, READ_TIMEOUT_S), request, READ_TIMEOUT_S, previous_ns, {})
        self._now = asyncio.get_running_loop().time
        self._sent_at = self._progressed_at = self._now()
        self._has_answer = self._has_begun = self._is_torn = False
        self._send: Send

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        self._send, ended = send, asyncio.Event()
        self._call.when_lost(ended.set)
        try:
            with self._call.backend.followers.place(self._call.session.principal, ended.set):
                try:
                    await self._follow(receive, ended)
                except FencepostError as error:
                    if not self._has_begun:
                        raise
                    await self._end_with(error)
        except FencepostError as error:
            await log_problem(error, cursor=self._cursor)(scope, receive, send)

    async def _follow(self, receive: Receive, ended: asyncio.Event) -> None:
        """Send records until the reader has gone. Raises the reason for any other end."""
        tasks = [asyncio.create_task(each) for each in (self._pump(), _disconnected(receive), ended.wait())]
        try:
            done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)
        for task in done:
            task.result()
        self._call.backend.node.require_running()
        self._call.backend.node.gate.require_valid(self._call.session.principal)

    async def _end_with(self, error: FencepostError) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(_FAREWELL_S):
                # After half an event, the reader could not parse this one. It learns the cause when it resumes.
                if not self._is_torn:
                    await self._write(_PROBLEM % log_problem(error, cursor=self._cursor).body)
                await self._send({"type": "http.response.body", "body": b""})

    async def _pump(self) -> None:
        while True:
            await self._write(await self._next_events())
            await self._call.backend.followers.turn()
            self._progressed_at = self._now()  # The wait for a slow reader or a turn is no outage.

    async def _next_events(self) -> bytes:
        records = await as_json(await self._tail.next_page(), self._form, self._call.backend.followers.encoding)
        self._cursor = ""  # The reader is now ahead of its cursor, so no remedy concerns that.
        return b"".join([b"id: %s\ndata: %s\n\n" % (position.encode(), text) for position, text in records])

    async def _ask(self, request: Timed[Any], timeout_s: float) -> Any:
        """Make a try for the tail, which asks again only if the previous page was in order. So the stream can begin."""
        if self._has_answer:
            if self._now() - self._progressed_at > OUTAGE_S:
                raise TransportError(f"no leader has answered for {OUTAGE_S:g} s", next_step="resume on any node")
            if not self._has_begun or self._now() - self._sent_at >= KEEP_ALIVE_S:
                await self._write(b": keep-alive\n\n")
        page = await self._call.session.ask_of_log(request, timeout_s)
        self._has_answer, self._progressed_at = True, self._now()
        return page

    async def _write(self, data: bytes) -> None:
        if not self._has_begun:
            self._has_begun, data = True, _RETRY + data
            await self._send({"type": "http.response.start", "status": 200, "headers": _HEADERS})
        self._is_torn = True
        for start in range(0, len(data), _PART_BYTES):
            part = data[start : start + _PART_BYTES]
            await self._send({"type": "http.response.body", "body": part, "more_body": True})
        self._is_torn, self._sent_at = False, self._now()


async def _disconnected(receive: Receive) -> None:
    while (await receive())["type"] != "http.disconnect":
        pass
