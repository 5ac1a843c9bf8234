"""One HTTP connection: uvicorn's protocol, with the limits that uvicorn leaves to a reverse proxy.

The HTTP port shares its event loop with Raft, and anyone who can reach the port can send to it. uvicorn parses all the
input it is given, without a limit on headers, pipelining or time. One client could therefore exhaust the node's memory,
or keep the loop busy until heartbeats are late and the leader is deposed.

To prevent that, input goes into this module's own buffer, and three rules always hold. First, uvicorn receives one
request at a time: the head only once it is complete and within the limits, then the body, and nothing more until the
response has been written. This also keeps pipelined responses in order. Second, the buffer is bounded, because reading
from the socket pauses while it is full. Third, a connection that is waiting for its client has a deadline, which the
port checks by calling ``sweep``.

On a public port, a connection is also untrusted until the application has authorized its request and called ``trust``.
Untrusted input is parsed only when the port gives the connection a turn, which limits the total time that
unauthenticated clients can take.

Prepared requests are a fast path for submissions. If a request has the same head as the previous one, apart from its
length and idempotency key, it goes straight to a handler and bypasses uvicorn and the ASGI application.
"""

from __future__ import annotations

import asyncio
import logging
import re
from collections.abc import Callable
from http import HTTPStatus
from math import inf
from typing import Any, NoReturn, Protocol, cast

from starlette.requests import ClientDisconnect
from starlette.types import ASGIApp, Receive, Scope, Send
from uvicorn import Config
from uvicorn.protocols.http.httptools_impl import STATUS_LINE, HttpToolsProtocol
from uvicorn.server import ServerState

from ...base.logs import get_logger
from ..tls.node import NodeTls
from ..tls.server import ServerLayer
from .messages import CONNECTION, HttpAnswer, problem

HEAD_BYTES_MAX = 16 << 10
"""The size limit for the request line and headers of one request."""
HEADERS_MAX = 100
REQUEST_TIMEOUT_S = 10.0
"""The time that a client has to send a request, counted from its first byte, or to read a response."""
IDLE_TIMEOUT_S = 60.0
LINGER_S = 2.0
"""After rejecting a request, the server reads and discards input for this long before closing.

Closing at once could reset the connection, and the client would lose the response.
"""
_CHUNK_LINES_PER_TURN = 64
_ONCE = frozenset({b"host", b"content-length", b"content-type", b"authorization", b"idempotency-key"})
"""Headers that a request may have once only, because duplicates would be ambiguous."""
_PREPARED_BYTES_MAX = 2 << 10
_VARYING = re.compile(rb"\n((?i:content-length|idempotency-key)): ([ -~]*)\r(?=\n)")
_UPGRADE = re.compile(rb"\r\nupgrade:[^\r\n]*", re.IGNORECASE)
"""The Upgrade header is removed from requests, because uvicorn drops the body of a request that has one.

Java's HTTP client sends the header by default.
"""
_OWN_HEADER = re.compile(
    rb"\n(x-fencepost-\w+|content-type|content-length|cache-control|connection|allow|retry-after|idempotent-replayed):"
)
_LOG = get_logger("fencepost.http")
_SILENT = logging.Logger("uvicorn", logging.CRITICAL)
"""A logger that discards everything. Otherwise uvicorn would log every malformed request in the host program's log."""


def last_response(answer: HttpAnswer) -> bytes:
    lines = [f"HTTP/1.1 {answer.status} {HTTPStatus(answer.status).phrase}".encode(), b"Connection: close"]
    lines += [name.title() + b": " + value for name, value in answer.raw_headers()]
    return b"\r\n".join([*lines, b"", answer.body])


class _Wire:
    """The transport as uvicorn sees it. Sends the head of a response with its body, which saves a system call."""

    def __init__(self, connection: HttpConnection, transport: asyncio.Transport) -> None:
        self._connection = connection
        self._write = transport.write
        self._head = b""
        self.get_extra_info = transport.get_extra_info
        self.is_closing = transport.is_closing
        self.close = connection.finish
        self.resume_reading = connection.resume_soon

    def pause_reading(self) -> None:
        """Do nothing: the connection checks ``flow.read_paused`` before it feeds the parser."""

    def write(self, data: bytes) -> None:
        connection = self._connection
        if connection.responded or not connection.cycle.response_started:
            self.flush(data)
            return
        connection.responded = True
        # uvicorn sends header names in lower case. Capitalise them for health probes and the proxy, because scripts
        # match those headers case-sensitively.
        is_api = connection.trusted and connection.port.public
        self._head = data if is_api else _OWN_HEADER.sub(lambda found: found[0].title(), data)

    def flush(self, more: bytes = b"") -> None:
        data, self._head = self._head + more, b""
        if data and not self.is_closing():
            self._write(data)


class Port(Protocol):
    """What a connection needs of the ``HttpPort`` that accepted it."""

    app: ASGIApp
    config: Config
    state: ServerState
    tls: NodeTls | None
    public: bool
    body_bytes_max: int
    allowance: float

    def entered(self, connection: HttpConnection) -> None: ...

    def left(self, connection: HttpConnection) -> None: ...

    def throttle(self, connection: HttpConnection) -> None: ...


class HttpConnection(HttpToolsProtocol):
    """One connection. The application finds it in ``scope[CONNECTION]``."""

    tasks: set[asyncio.Task[Any]]

    def __init__(self, port: Port) -> None:
        super().__init__(port.config, port.state, {})
        self.app, self.logger, self.access_log = self._serve, _SILENT, False
        self.port = port
        self.trusted = not port.public
        self.new = True
        self.responded = False
        self.over: asyncio.Future[None] = self.loop.create_future()
        self.prepared: Callable[[bytes | None, bytes], bool] | None = None
        self.on_lost: Callable[[], object] | None = None
        """Called if the client disconnects before the current request is answered."""
        self._buffer = self._head = b""
        self._receiving = self._serving = self._chunked = self._keeps = False
        self._ending = self._paused = self._queued = self._eof = False
        self._body_left = self._reads = 0
        self._expires = self._stalls = inf

    @property
    def idle(self) -> bool:
        """Whether the connection is not currently answering a fully received request."""
        return self._receiving or not self._serving

    @property
    def awaits_handshake(self) -> bool:
        """Whether the client's TLS hello has arrived and is still queued for processing."""
        return isinstance(self.socket, ServerLayer) and self.socket.stage == 1

    def trust(self) -> None:
        """Record that the caller is authorized, so that this request and the next are not throttled."""
        self.trusted = True
        if isinstance(self.socket, ServerLayer):
            self.socket.authenticated()
        self.port.allowance += self._reads
        self._reads = 0

    # -- asyncio.Protocol ---------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]  # as in uvicorn
        self.socket = transport
        self._wire = _Wire(self, transport)
        super().connection_made(cast(asyncio.Transport, self._wire))
        self._expires = self.loop.time() + REQUEST_TIMEOUT_S
        self.port.entered(self)

    def connection_lost(self, exc: Exception | None) -> None:
        self._end()
        super().connection_lost(exc)
        self.port.left(self)
        self.over.set_result(None)
        if self.on_lost is not None:
            self.on_lost()

    def data_received(self, data: bytes) -> None:
        if not self._ending:
            if not (self._buffer or self._serving):
                self._expires = self.loop.time() + REQUEST_TIMEOUT_S
            self._buffer += data
        self._resume()

    def eof_received(self) -> bool:  # type: ignore[override]  # uvicorn's returns None
        """Keep the connection open: a client that has closed its sending side may still await its response."""
        self._eof = True
        return not self._ending and (bool(self._buffer) or not self.idle)

    def pause_writing(self) -> None:
        self._stalls = self.loop.time() + REQUEST_TIMEOUT_S
        super().pause_writing()

    def resume_writing(self) -> None:
        self._stalls = inf
        super().resume_writing()

    # -- input --------------------------------------------------------------------------------------

    def resume_soon(self) -> None:
        self.loop.call_soon(self._resume)

    def _resume(self) -> None:
        if self.trusted:
            self._read()
        elif not self._queued and not self.socket.is_closing():
            self._queued = True
            self.port.throttle(self)
            self._regulate()

    def take_turn(self) -> None:
        self._queued = self.new = False
        self._reads += 1
        self._read()

    def _read(self) -> None:
        if self._buffer and not self._serving:
            self._read_head()
        if self._buffer and self._receiving and not self.flow.read_paused:
            if self._chunked:
                self._read_chunks()
            else:
                body, self._buffer = self._buffer[: self._body_left], self._buffer[self._body_left :]
                self._body_left -= len(body)
                super().data_received(body)
        self._regulate()

    def _regulate(self) -> None:
        paused = self._queued or len(self._buffer) >= HEAD_BYTES_MAX + 4
        if paused != self._paused and not self.socket.is_closing():
            self._paused = paused
            (self.socket.pause_reading if paused else self.socket.resume_reading)()

    def _read_head(self) -> None:
        buffer = self._buffer
        end = buffer.find(b"\r\n\r\n", 0, HEAD_BYTES_MAX + 4)
        if end < 0:
            if len(buffer) >= HEAD_BYTES_MAX + 4:
                self._reject(431, f"the headers are longer than {HEAD_BYTES_MAX} bytes")
            elif buffer.startswith(b"\x16\x03"):
                self._reject(400, "this port does not use TLS")
        elif (count := buffer.count(b"\n", 0, end)) > HEADERS_MAX:
            self._reject(431, f"{count} headers; the limit is {HEADERS_MAX}")
        elif not self._read_prepared(end + 4):
            self._head, self._buffer, self.prepared = buffer[: end + 4], buffer[end + 4 :], None
            super().data_received(_UPGRADE.sub(b"", self._head))
            if not self._serving:
                self._reject(400, "the request is empty")

    def _read_chunks(self) -> None:
        """Feed a chunked body to the parser line by line, so that the parser never reads into the next request."""
        buffer, start = self._buffer, 0
        for _ in range(_CHUNK_LINES_PER_TURN):
            end = buffer.find(b"\n", start) + 1 or len(buffer)
            self._body_left -= end - start
            if self._body_left < 0 or len(self.headers) > HEADERS_MAX:
                self._reject(413, f"the body is too long; the limit is {self.port.body_bytes_max} bytes")
            else:
                super().data_received(buffer[start:end])
            if self._ending:
                return
            start = end
            if not self._receiving or end == len(buffer):
                break
        else:
            self.resume_soon()
        self._buffer = buffer[start:]

    # -- prepared requests --------------------------------------------------------------------------

    def prepare(self, handler: Callable[[bytes | None, bytes], bool]) -> None:
        """Pass later requests that repeat the current request line and headers to ``handler(idempotency_key, body)``.

        Only Idempotency-Key and Content-Length may differ. If the handler returns True, it must later call
        :meth:`respond`.
        """
        self._template = _VARYING.split(self._head)
        self._names = [name.lower() for name in self._template[1::3]]
        del self._template[2::3]
        parsed = [name for name, _ in self.scope["headers"] if name in (b"content-length", b"idempotency-key")]
        if parsed == self._names and b"content-length" in parsed and not self.expect_100_continue:
            self.prepared = handler

    def _read_prepared(self, start: int) -> bool:
        if self.prepared is None or self.flow.write_paused:
            return False
        parts = _VARYING.split(self._buffer[:start])
        values = dict(zip(self._names, parts[2::3], strict=False))
        del parts[2::3]
        length = values.get(b"content-length", b"")
        if parts != self._template or not (length.isdigit() and len(length) < 9 and int(length) <= _PREPARED_BYTES_MAX):
            return False
        if len(self._buffer) < (end := start + int(length)):
            return end < HEAD_BYTES_MAX  # Wait for the body, unless reading would pause first.
        if not self.prepared(values.get(b"idempotency-key"), self._buffer[start:end]):
            return False
        self._buffer, self._serving, self._expires = self._buffer[end:], True, inf
        return True

    def respond(self, status: int, headers: list[tuple[bytes, bytes]], body: bytes) -> None:
        self._wire.flush(b"%b%b\r\n\r\n%b" % (STATUS_LINE[status], b"\r\n".join(map(b": ".join, headers)), body))
        self._await_request()

    # -- uvicorn's callbacks ------------------------------------------------------------------------

    def on_headers_complete(self) -> None:
        self._check_head()
        super().on_headers_complete()
        self.headers = []  # Trailers must not become headers.
        self._receiving = self._serving = True
        # Turn keep-alive off until the whole body has arrived. If the response is sent earlier, the connection must
        # close.
        self._keeps, self.cycle.keep_alive = self.cycle.keep_alive, False

    def _check_head(self) -> None:
        values, version = dict(self.headers), self.parser.get_http_version()
        # Reject a URL with "#": real clients never send one, and an API behind the proxy could cut the path there.
        if version not in ("1.1", "1.0") or self.url[:1] != b"/" or b"#" in self.url or not self.url.isascii():
            self._stop_parser(400, "the request line is not METHOD /path HTTP/1.1")
        if len(values) < len(self.headers):
            names = [name for name, _ in self.headers]
            for name in values:
                if (name in _ONCE or name.startswith(b"x-fencepost-")) and names.count(name) > 1:
                    self._stop_parser(400, f"the header {name.decode()} appears twice")
        if b"host" not in values and version == "1.1":
            self._stop_parser(400, "HTTP/1.1 requires a Host header")
        if values.get(b"expect") and not self.expect_100_continue:
            self._stop_parser(417, "only Expect: 100-continue is supported")
        self._chunked = b"transfer-encoding" in values
        if self._chunked and not (self.port.public and values[b"transfer-encoding"].lower() == b"chunked"):
            self._stop_parser(411, "send the body with a Content-Length; this transfer encoding is not supported")
        most = self.port.body_bytes_max
        self._body_left = most if self._chunked else int(values.get(b"content-length", 0))
        if self._body_left > most:
            self._stop_parser(413, f"a body of {self._body_left} bytes; the limit is {most}")

    def _stop_parser(self, status: int, why: str) -> NoReturn:
        self._reject(status, why)
        raise ValueError(why)

    def send_400_response(self, msg: str) -> None:
        self._reject(400, "the request is not valid HTTP/1.1")

    def on_message_complete(self) -> None:
        super().on_message_complete()
        self._receiving, self._expires = False, inf
        self.cycle.keep_alive = self._keeps and not self.responded

    def on_response_complete(self) -> None:
        self._wire.flush()
        self.flow.resume_reading()
        self._await_request()

    def _await_request(self) -> None:
        self._serving = self.responded = False
        self._reads, self.on_lost = 0, None
        if self._ending:
            return
        self._expires = self.loop.time() + (REQUEST_TIMEOUT_S if self._buffer else IDLE_TIMEOUT_S)
        if self._buffer:
            self.resume_soon()
        elif self._eof:
            self.finish()

    async def _serve(self, scope: Scope, receive: Receive, send: Send) -> None:
        scope[CONNECTION] = self
        self.trusted = not self.port.public
        try:
            await self.port.app(scope, receive, send)
        except ClientDisconnect:
            pass
        except Exception as error:  # A handler bug must not end the node or the connection.
            _LOG.error("http_handler_failed", method=scope["method"], path=scope["path"], exc_info=error)
            if not self.cycle.response_started:
                await problem(500, "INTERNAL", f"{type(error).__name__} while answering")(scope, receive, send)

    # -- closing ------------------------------------------------------------------------------------

    def _end(self) -> None:
        self._ending, self._serving, self._buffer = True, False, b""
        if self.cycle is not None:
            self.cycle.disconnected = True
            self.cycle.message_event.set()

    def _reject(self, status: int, why: str) -> None:
        if not (self._ending or self.responded):
            self._wire.flush(last_response(problem(status, "FRAME_INVALID", why)))
        self._receiving = True
        self.finish()

    def finish(self) -> None:
        """Close once the response has been sent."""
        if self._ending:
            return
        self._wire.flush()
        self._end()
        if self._receiving and not self._eof and not self.socket.is_closing():
            if self.port.tls is None:
                self.socket.write_eof()
            self._expires = self.loop.time() + LINGER_S
            self._regulate()
        else:
            self.socket.close()
            self._expires = self.loop.time() + REQUEST_TIMEOUT_S

    def abort(self) -> None:
        self._end()
        self.socket.abort()

    def sweep(self, now: float) -> None:
        # The client has closed its sending side and may be gone entirely, so wait only briefly for the response.
        if self._eof and self.on_lost is not None:
            self._stalls = min(self._stalls, now + LINGER_S)
        if now >= self._expires and not self._ending and (self._buffer or self._receiving):
            self._reject(408, "the request did not arrive in time")
        elif now >= min(self._expires, self._stalls):
            self.abort()
