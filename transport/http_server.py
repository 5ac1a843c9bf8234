"""A small HTTP/1.1 server with bounded memory that handles one request at a time per connection.

It rejects bodies without a length, folded headers and ambiguous framing (RFC 9112, section 11).
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Awaitable, Callable
from ipaddress import ip_address
from typing import NamedTuple, cast
from urllib.parse import unquote

from ..raft.core.errors import Busy
from ..raft.logs import get_logger
from .acceptor import Acceptor
from .http_problem import HttpAnswer, problem, problem_of

HEAD_BYTES_MAX = 16 << 10
"""Request line and headers of one request."""
HEADERS_MAX = 100
CONNECTIONS_MAX = 256
UNREAD_BYTES_MAX = 1 << 20
"""A client that pipelines a request while more than this waits for it is disconnected."""
REQUEST_TIMEOUT_S = 10.0
"""The time allowed for sending a request, from its first byte, or for reading a response."""
IDLE_TIMEOUT_S = 60.0
LINGER_S = 2.0
"""How long input is discarded after a rejection. Closing at once could reset the connection and lose the response."""

_REQUEST_LINE = re.compile(rb"([A-Z]{1,20}) (/[!\"$-~]{0,8000}) HTTP/1\.([01])")
"""Excludes #: clients never send fragments, and an upstream could truncate the path there."""
_HEADER = re.compile(rb"([!#$%&'*+.^_`|~0-9A-Za-z-]{1,256}):([\t\x20-\x7e\x80-\xff]*)")
"""Whitespace is stripped afterwards: matching it here would backtrack in cubic time."""
_ONCE = frozenset({"host", "content-length", "content-type", "authorization", "idempotency-key"})
"""Headers that a request may have once only, because duplicates would be ambiguous."""
_PHRASES = {
    200: "OK", 201: "Created", 202: "Accepted", 204: "No Content", 400: "Bad Request", 403: "Forbidden",
    404: "Not Found", 405: "Method Not Allowed", 408: "Request Timeout", 409: "Conflict", 411: "Length Required",
    412: "Precondition Failed", 413: "Content Too Large", 417: "Expectation Failed", 422: "Unprocessable Content",
    428: "Precondition Required", 431: "Request Header Fields Too Large", 500: "Internal Server Error",
    501: "Not Implemented", 502: "Bad Gateway", 503: "Service Unavailable", 504: "Gateway Timeout",
    505: "HTTP Version Not Supported",
}  # fmt: skip

_LOG = get_logger("fencepost.http")


class HttpRequest(NamedTuple):
    method: str
    path: str
    """Percent-decoded, without the query."""
    target: str
    """Path and query as they were sent."""
    headers: list[tuple[str, str]]
    """In order; names in lower case."""
    body: bytes

    def header(self, name: str) -> str:
        """The first value of the header ``name`` (lower case), or an empty string."""
        return next((value for each, value in self.headers if each == name), "")


Handler = Callable[[HttpRequest], Awaitable[HttpAnswer]]


class Malformed(Exception):
    """An unparsable request. It is answered and the connection is closed."""

    def __init__(self, status: int, why: str) -> None:
        super().__init__(why)
        self.status = status


class _Head(NamedTuple):
    request: HttpRequest
    body_bytes: int
    keeps: bool
    expects: bool


def read_head(head: bytes, body_bytes_max: int) -> _Head:
    """Request line and headers, without the empty line at their end. Raises :class:`Malformed`."""
    line, *lines = head.split(b"\r\n")
    found = _REQUEST_LINE.fullmatch(line)
    if found is None:
        raise Malformed(400, "the request line is not METHOD /path HTTP/1.1")
    if len(lines) > HEADERS_MAX:
        raise Malformed(431, f"{len(lines)} headers; the limit is {HEADERS_MAX}")
    headers: list[tuple[str, str]] = []
    seen: set[str] = set()
    for each in lines:
        header = _HEADER.fullmatch(each)
        if header is None:
            raise Malformed(400, "a header is not NAME: VALUE")
        name = header[1].decode("ascii").lower()
        if name in seen and (name in _ONCE or name.startswith("x-fencepost-")):
            raise Malformed(400, f"the header {name} appears twice")
        seen.add(name)
        headers.append((name, header[2].strip().decode("latin-1")))
    values = dict(headers)
    if found[3] == b"1" and "host" not in values:
        raise Malformed(400, "HTTP/1.1 requires a Host header")
    target = found[2].decode("ascii")
    request = HttpRequest(found[1].decode("ascii"), unquote(target.partition("?")[0]), target, headers, b"")
    keeps = found[3] == b"1" and "close" not in values.get("connection", "").lower()
    expects = values.get("expect", "").lower()
    if expects not in ("", "100-continue"):
        raise Malformed(417, "only Expect: 100-continue is supported")
    return _Head(request, _body_bytes(values, body_bytes_max), keeps, bool(expects))


def _body_bytes(values: dict[str, str], most: int) -> int:
    if "transfer-encoding" in values:
        raise Malformed(411, "send the body with a Content-Length; transfer encodings are not supported")
    length = values.get("content-length", "0")
    if not (length.isascii() and length.isdigit() and len(length) < 20):
        raise Malformed(400, "the Content-Length is not a number")
    if int(length) > most:
        raise Malformed(413, f"a body of {length} bytes; the limit is {most}")
    return int(length)


def _encode(answer: HttpAnswer, *, keeps: bool, body: bool) -> bytes:
    headers = [*answer.headers]
    if answer.status in (204, 304):
        body = False  # RFC 9110, section 8.6: and no length either.
    elif body or answer.body:
        # A response to HEAD has a length only if it is known.
        headers.append(("Content-Length", str(len(answer.body))))
    if answer.body:
        headers.append(("Content-Type", answer.content_type))
    if not keeps:
        headers.append(("Connection", "close"))
    lines = [f"HTTP/1.1 {answer.status} {_PHRASES.get(answer.status, 'Status')}"]
    lines += [f"{name}: {value}" for name, value in headers]
    return "\r\n".join([*lines, "", ""]).encode("latin-1", "replace") + (answer.body if body else b"")


def _refusal(error: Busy) -> bytes:
    return _encode(problem_of(error, 503)._replace(headers=(("Retry-After", "1"),)), keeps=False, body=True)


class _Connection(asyncio.Protocol):
    def __init__(self, server: HttpServer) -> None:
        self._server = server
        self._loop = asyncio.get_running_loop()
        self._transport: asyncio.Transport | None = None
        self._buffer = bytearray()
        self._head: _Head | None = None
        self._task: asyncio.Task[None] | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._ending = False
        self.over: asyncio.Future[None] = self._loop.create_future()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        # Not checked by isinstance: uvloop's transports do not derive from asyncio's classes.
        self._transport = cast(asyncio.Transport, transport)
        self._server.entered(self)
        self._arm(REQUEST_TIMEOUT_S)

    def data_received(self, data: bytes) -> None:
        if self._ending:
            return
        if not self._buffer and self._head is None and self._task is None:
            self._arm(REQUEST_TIMEOUT_S)
        self._buffer += data
        if self._task is None:
            self._read()
        elif len(self._buffer) > HEAD_BYTES_MAX and self._transport is not None:
            self._transport.pause_reading()

    def eof_received(self) -> bool:
        return self._task is not None  # A half-closed client may still wait for the answer.

    def connection_lost(self, error: Exception | None) -> None:
        self._transport = None
        self._ending = True
        if self._timer is not None:
            self._timer.cancel()
        self._server.left(self)
        if not self.over.done():
            self.over.set_result(None)

    @property
    def idle(self) -> bool:
        return self._task is None

    def _read(self) -> None:
        try:
            head = self._head or self._read_head()
            if head is None or len(self._buffer) < head.body_bytes:
                return
        except Malformed as error:
            self._ending = True
            self._buffer.clear()
            self._write(problem(error.status, "FRAME_INVALID", str(error)), keeps=False, body=True, lingers=True)
            return
        body = bytes(self._buffer[: head.body_bytes])
        del self._buffer[: head.body_bytes]
        self._head = None
        if self._timer is not None:
            self._timer.cancel()
        self._task = self._loop.create_task(self._answer(head, head.request._replace(body=body)))

    def _read_head(self) -> _Head | None:
        end = self._buffer.find(b"\r\n\r\n", 0, HEAD_BYTES_MAX + 4)
        if end < 0:
            if len(self._buffer) > HEAD_BYTES_MAX:
                raise Malformed(431, f"the headers are longer than {HEAD_BYTES_MAX} bytes")
            return None
        head = read_head(bytes(self._buffer[:end]), self._server.body_bytes_max)
        del self._buffer[: end + 4]
        self._head = head
        if head.expects and self._transport is not None:
            self._transport.write(b"HTTP/1.1 100 Continue\r\n\r\n")
        return head

    async def _answer(self, head: _Head, request: HttpRequest) -> None:
        body = request.method != "HEAD"
        try:
            self._write(await self._server.handler(request), keeps=head.keeps, body=body)
        except Exception as error:  # A handler bug must not end the node or the connection.
            _LOG.error("http handler raised", method=request.method, path=request.path, exc_info=error)
            self._write(
                problem(500, "INTERNAL", f"{type(error).__name__} while answering"), keeps=head.keeps, body=body
            )
        self._task = None
        if self._transport is None or self._transport.is_closing() or self._ending:
            return
        self._transport.resume_reading()
        if self._buffer:
            self._arm(REQUEST_TIMEOUT_S)
            self._read()

    def _write(self, answer: HttpAnswer, *, keeps: bool, body: bool, lingers: bool = False) -> None:
        transport = self._transport
        if transport is None or transport.is_closing():
            return
        if transport.get_write_buffer_size() > UNREAD_BYTES_MAX:
            transport.abort()
            return
        transport.write(_encode(answer, keeps=keeps, body=body))
        if keeps:
            # An answer that is not read does not stay in memory for long.
            self._arm(REQUEST_TIMEOUT_S if transport.get_write_buffer_size() else IDLE_TIMEOUT_S)
            return
        self._ending = True
        if lingers and transport.can_write_eof():
            transport.write_eof()
            self._arm(LINGER_S)
        else:
            transport.close()
            self._arm(REQUEST_TIMEOUT_S)

    def _arm(self, seconds: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer = self._loop.call_later(seconds, self._late)

    def _late(self) -> None:
        transport = self._transport
        if self._task is not None or transport is None:
            return
        if (self._buffer or self._head is not None) and not self._ending:
            self._write(problem(408, "FRAME_INVALID", "the request did not arrive in time"), keeps=False, body=True)
        else:
            transport.abort()

    def abort(self) -> None:
        if self._task is not None:
            self._task.cancel()
        if self._transport is not None:
            self._transport.abort()


class HttpServer(Acceptor):
    """Serves ``handler`` on ``listen`` (host:port). ``body_bytes_max`` bounds the body of a request."""

    def __init__(
        self,
        listen: str,
        handler: Handler,
        *,
        body_bytes_max: int = 0,
        connections_max: int = CONNECTIONS_MAX,
    ) -> None:
        self.handler = handler
        self.body_bytes_max = body_bytes_max
        self._connections_max = connections_max
        self._connections: dict[_Connection, None] = {}
        super().__init__(listen, "http", lambda: _Connection(self), _refusal, _LOG)

    @property
    def exposed(self) -> bool:
        """Whether it is bound to a non-loopback address."""
        return any(not ip_address(each.getsockname()[0].partition("%")[0]).is_loopback for each in self.sockets)

    async def close(self) -> None:
        """Stop accepting and abort every connection. Bounded and idempotent."""
        await super().close()
        connections = list(self._connections)
        for connection in connections:
            connection.abort()
        await self._wait_closed([connection.over for connection in connections])

    def entered(self, connection: _Connection) -> None:
        if len(self._connections) >= self._connections_max:
            # Evict an idle connection, so that open sockets cannot lock out health probes.
            victim = next((each for each in self._connections if each.idle), connection)
            self.log.warning("connection_limit_reached", port="http", limit=self._connections_max)
            victim.abort()
            self.left(victim)
            if victim is connection:
                return
        self._connections[connection] = None

    def left(self, connection: _Connection) -> None:
        self._connections.pop(connection, None)
