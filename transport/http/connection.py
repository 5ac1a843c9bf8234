"""One HTTP connection: httptools parses it, within the limits that web servers leave to a reverse proxy.

The HTTP port shares its event loop with Raft, and anyone who can reach the port can send to it. The parser takes all
the input it is given, without a limit on headers, pipelining or time. One client could therefore exhaust the node's
memory, or keep the loop busy until heartbeats are late and the leader is deposed.

To prevent that, input goes into this module's own buffer, and three rules always hold. First, the parser receives one
request at a time: the head only once it is complete and within the limits, then the body, and nothing more until the
response has been written. This also keeps pipelined responses in order. Second, the buffer is bounded, because reading
from the socket pauses while it is full. Third, a connection that is waiting for its client has a deadline, which the
port checks by calling ``sweep``.

On a public port, a connection is also untrusted until the application has authorized its request and called ``trust``.
Untrusted input is parsed only when the port gives the connection a turn, which limits the total time that
unauthenticated clients can take.

Prepared requests are a fast path for submissions. If a request has the same head as the previous one, apart from its
length and idempotency key, it goes straight to a handler and bypasses the parser and the ASGI application.
"""

import asyncio
import re
from collections.abc import Callable
from functools import cached_property
from math import inf
from typing import Any, NoReturn, Protocol
from urllib.parse import unquote

from httptools import HttpParserError, HttpParserUpgrade, HttpRequestParser
from starlette.requests import ClientDisconnect
from starlette.types import ASGIApp, Scope

from ...base.errors import HandshakeRefused
from ...base.logs import get_logger
from ..tls.node import NodeTls
from ..tls.server import ServerLayer
from ..wire.codec import encode_refuse
from ..wire.framing import FRAME_START
from .exchange import Exchange, Headers, response_head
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
"""The Upgrade header is removed from requests, because the parser drops the body of a request that has one.

Java's HTTP client sends the header by default.
"""
_LOG = get_logger("fencepost.http")


def last_response(answer: HttpAnswer) -> bytes:
    headers = [(b"Connection", b"close"), *((name.title(), value) for name, value in answer.raw_headers())]
    return response_head(answer.status, headers) + answer.body


class Port(Protocol):
    """What a connection needs of the ``HttpPort`` that accepted it."""

    app: ASGIApp
    tasks: set[asyncio.Task[Any]]
    tls: NodeTls | None
    public: bool
    body_bytes_max: int
    allowance: float

    def refusal_of(self, transport: asyncio.BaseTransport) -> HandshakeRefused | None: ...

    def entered(self, connection: HttpConnection) -> None: ...

    def left(self, connection: HttpConnection) -> None: ...

    def throttle(self, connection: HttpConnection) -> None: ...


class HttpConnection(asyncio.Protocol):
    """One connection. The application finds it in ``scope[CONNECTION]``."""

    def __init__(self, port: Port) -> None:
        self.loop = asyncio.get_running_loop()
        self.tasks = port.tasks
        self.port = port
        self.trusted = not port.public
        self.new = True
        self.writable = asyncio.Event()
        self.writable.set()
        self.over: asyncio.Future[None] = self.loop.create_future()
        self.prepared: Callable[[bytes | None, bytes], bool] | None = None
        self.on_lost: Callable[[], object] | None = None
        """Called if the client disconnects before the current request is answered."""
        self._parser = HttpRequestParser(self)
        self._exchange = Exchange(self, "", expects_continue=False)
        self._headers: Headers = []
        self._buffer = self._head = self.url = b""
        self._receiving = self._serving = self._chunked = False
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

    @property
    def serves_api(self) -> bool:
        return self.trusted and self.port.public

    @cached_property
    def refusal(self) -> HandshakeRefused | None:
        """Why this caller needs a credential. Raise it without its traceback, which would grow with each request."""
        return self.port.refusal_of(self.socket)

    def trust(self) -> None:
        """Record that the caller is authorized, so that this request and the next are not throttled."""
        self.trusted = True
        if isinstance(self.socket, ServerLayer):
            self.socket.authenticated()
        self.port.allowance += self._reads
        self._reads = 0

    # -- asyncio.Protocol ---------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]  # It is a stream.
        self.socket = transport
        peer, own = transport.get_extra_info("peername"), transport.get_extra_info("sockname")
        self._scope: Scope = {
            "type": "http",
            "asgi": {"version": "3.0", "spec_version": "2.3"},
            "scheme": "https" if transport.get_extra_info("sslcontext") else "http",
            "client": peer[:2] if peer else None,
            "server": own[:2] if own else None,
            "root_path": "",
        }
        self._expires = self.loop.time() + REQUEST_TIMEOUT_S
        self.port.entered(self)

    def connection_lost(self, exc: Exception | None) -> None:
        self._end()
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

    def eof_received(self) -> bool:
        """Keep the connection open: a client that has closed its sending side may still await its response."""
        self._eof = True
        return not self._ending and (bool(self._buffer) or not self.idle)

    def pause_writing(self) -> None:
        self._stalls = self.loop.time() + REQUEST_TIMEOUT_S
        self.writable.clear()

    def resume_writing(self) -> None:
        self._stalls = inf
        self.writable.set()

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
        if self._buffer and self._receiving and not self._exchange.is_full:
            if self._chunked:
                self._read_chunks()
            else:
                body, self._buffer = self._buffer[: self._body_left], self._buffer[self._body_left :]
                self._body_left -= len(body)
                self._parse(body)
        self._regulate()

    def _parse(self, data: bytes) -> None:
        try:
            self._parser.feed_data(data)
        except HttpParserError, HttpParserUpgrade:
            self._reject(400, "the request is not valid HTTP/1.1")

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
            elif buffer.startswith(FRAME_START):
                self._refuse_frames()
        elif (count := buffer.count(b"\n", 0, end)) > HEADERS_MAX:
            self._reject(431, f"{count} headers; the limit is {HEADERS_MAX}")
        elif not self._read_prepared(end + 4):
            self._head, self._buffer, self.prepared = buffer[: end + 4], buffer[end + 4 :], None
            self.url, self._headers = b"", []
            self._parse(_UPGRADE.sub(b"", self._head))
            if not self._serving:
                self._reject(400, "the request is empty")

    def _read_chunks(self) -> None:
        """Feed a chunked body to the parser line by line, so that the parser never reads into the next request."""
        buffer, start = self._buffer, 0
        for _ in range(_CHUNK_LINES_PER_TURN):
            end = buffer.find(b"\n", start) + 1 or len(buffer)
            self._body_left -= end - start
            if self._body_left < 0 or len(self._headers) > HEADERS_MAX:
                self._reject(413, f"the body is too long; the limit is {self.port.body_bytes_max} bytes")
            else:
                self._parse(buffer[start:end])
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
        parsed = [
            name for name, _ in self._scope["headers"] if name in (b"content-length", b"idempotency-key", b"expect")
        ]
        if parsed == self._names and b"content-length" in parsed:
            self.prepared = handler

    def _read_prepared(self, start: int) -> bool:
        if self.prepared is None or not self.writable.is_set():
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

    def respond(self, status: int, headers: Headers, body: bytes) -> None:
        self.write(response_head(status, headers) + body)
        self.answered(close=False)

    # -- the parser's callbacks ---------------------------------------------------------------------

    def on_url(self, part: bytes) -> None:
        self.url += part

    def on_header(self, name: bytes, value: bytes) -> None:
        self._headers.append((name.lower(), value.rstrip(b" \t")))

    def on_headers_complete(self) -> None:
        values, version = dict(self._headers), self._parser.get_http_version()
        self._check_head(values, version)
        method, (path, _, query) = self._parser.get_method().decode(), self.url.partition(b"?")
        self._scope.update(method=method, http_version=version, headers=self._headers)
        self._scope.update(path=unquote(path.decode()), raw_path=path, query_string=query)
        self._headers = []  # Trailers must not become headers.
        self._receiving = self._serving = True
        self._exchange = Exchange(self, method, expects_continue=bool(values.get(b"expect")))
        task = self.loop.create_task(self._serve({**self._scope, CONNECTION: self}, self._exchange))
        self.tasks.add(task)
        task.add_done_callback(self.tasks.discard)

    def _check_head(self, values: dict[bytes, bytes], version: str) -> None:
        target = self.url
        # Reject a URL with "#": real clients never send one, and an API behind the proxy could cut the path there.
        if version not in ("1.1", "1.0") or target[:1] != b"/" or b"#" in target or not target.isascii():
            self._stop_parser(400, "the request line is not METHOD /path HTTP/1.1")
        if len(values) < len(self._headers):
            names = [name for name, _ in self._headers]
            for name in values:
                if (name in _ONCE or name.startswith(b"x-fencepost-")) and names.count(name) > 1:
                    self._stop_parser(400, f"the header {name.decode()} appears twice")
        if b"host" not in values and version == "1.1":
            self._stop_parser(400, "HTTP/1.1 requires a Host header")
        if values.get(b"expect", b"").lower() not in (b"", b"100-continue"):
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

    def on_body(self, data: bytes) -> None:
        self._exchange.add_body(data)

    def on_message_complete(self) -> None:
        self._receiving, self._expires = False, inf
        self._exchange.end_body(keep_alive=self._scope["http_version"] == "1.1" and self._parser.should_keep_alive())

    # -- responses ----------------------------------------------------------------------------------

    def write(self, data: bytes) -> None:
        if data and not self.socket.is_closing():
            self.socket.write(data)

    def answered(self, *, close: bool) -> None:
        if close:
            self.finish()
        self._serving = False
        self._reads, self.on_lost = 0, None
        if self._ending:
            return
        self._expires = self.loop.time() + (REQUEST_TIMEOUT_S if self._buffer else IDLE_TIMEOUT_S)
        if self._buffer:
            self.resume_soon()
        elif self._eof:
            self.finish()

    async def _serve(self, scope: Scope, exchange: Exchange) -> None:
        self.trusted = not self.port.public
        try:
            await self.port.app(scope, exchange.receive, exchange.send)
        except ClientDisconnect:
            pass
        except Exception as error:  # A handler bug must not end the node or the connection.
            _LOG.error("http_handler_failed", method=scope["method"], path=scope["path"], exc_info=error)
            if not exchange.responded:
                answer = problem(500, "INTERNAL", f"{type(error).__name__} while answering")
                await answer(scope, exchange.receive, exchange.send)
        finally:
            if not exchange.over:
                self._reject(500, "the request was not answered", "INTERNAL")

    # -- closing ------------------------------------------------------------------------------------

    def _end(self) -> None:
        self._ending, self._serving, self._buffer = True, False, b""
        self._exchange.end()
        self.writable.set()

    def _reject(self, status: int, why: str, code: str = "FRAME_INVALID") -> None:
        responding = self._exchange.responded and not self._exchange.over
        if not (self._ending or responding):
            self.write(last_response(problem(status, code, why)))
        self._receiving = True
        self.finish()

    def _refuse_frames(self) -> None:
        """Answer a client or a peer in its own protocol. It would otherwise wait, and report that the node is down."""
        error = HandshakeRefused(
            "this is an HTTP port", next_step="give the node's client port; a peer needs its peer port"
        )
        self.write(encode_refuse(error))
        self._receiving = True
        self.finish()

    def finish(self) -> None:
        """Close once the response has been sent."""
        if self._ending:
            return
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
