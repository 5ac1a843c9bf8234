"""Serves an ASGI application with uvicorn, and adds the limits that uvicorn leaves to a reverse proxy.

uvicorn parses all the input it is given, without a limit on headers, pipelining or time. A node shares its event loop
with Raft, so each connection hands uvicorn one bounded request at a time.
"""

from __future__ import annotations

import asyncio
import logging
import re
from collections import deque
from http import HTTPStatus
from ipaddress import ip_address
from math import inf
from typing import NoReturn, cast

from starlette.requests import ClientDisconnect
from starlette.types import ASGIApp, Receive, Scope, Send
from uvicorn.config import Config
from uvicorn.protocols.http.httptools_impl import HttpToolsProtocol
from uvicorn.server import ServerState

from ..raft.core.errors import Busy, FencepostError
from ..raft.logs import get_logger
from .acceptor import Acceptor
from .http_messages import CONNECTION, HttpAnswer, problem, problem_of
from .tls.node import NodeTls
from .tls.server import ServerLayer

HEAD_BYTES_MAX = 16 << 10
"""Request line and headers of one request."""
HEADERS_MAX = 100
CONNECTIONS_MAX = 320
REQUEST_TIMEOUT_S = 10.0
"""The time allowed for sending a request, from its first byte, or for reading a response."""
IDLE_TIMEOUT_S = 60.0
LINGER_S = 2.0
"""How long input is discarded after a rejection. Closing at once could reset the connection and lose the response."""
SWEEP_S = 0.5
UNTRUSTED_RATE_MAX = 500
"""Reads per second from all connections that the application has not trusted."""

_NEWCOMERS = 32
"""Untrusted connections that are spared while an idle one can be evicted instead."""
_CHUNK_LINES_PER_TURN = 64
_ONCE = frozenset({b"host", b"content-length", b"content-type", b"authorization", b"idempotency-key"})
"""Headers that a request may have once only, because duplicates would be ambiguous."""
_UPGRADE = re.compile(rb"\r\nupgrade:[^\r\n]*", re.IGNORECASE)
"""Removed, because uvicorn drops the body of a request that offers an upgrade, as Java's client does by default."""
_OWN_HEADER = re.compile(
    rb"\n(x-fencepost-\w+|content-type|content-length|cache-control|connection|allow|retry-after|idempotent-replayed):"
)
_LOG = get_logger("fencepost.http")
_SILENT = logging.Logger("uvicorn", logging.CRITICAL)
"""uvicorn would log every malformed request, through the host program's handlers."""


def _last_response(answer: HttpAnswer) -> bytes:
    lines = [f"HTTP/1.1 {answer.status} {HTTPStatus(answer.status).phrase}".encode(), b"Connection: close"]
    lines += [name.title() + b": " + value for name, value in answer.raw_headers()]
    return b"\r\n".join([*lines, b"", answer.body])


def _refusal(error: FencepostError) -> bytes:
    if isinstance(error, Busy):
        return _last_response(problem_of(error, 503)._replace(headers=(("Retry-After", "1"),)))
    return _last_response(problem_of(error, 400))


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
        """The connection checks ``flow.read_paused`` before it feeds the parser."""

    def write(self, data: bytes) -> None:
        connection = self._connection
        if connection.responded or not connection.cycle.response_started:
            self.flush(data)
            return
        connection.responded = True
        # Scripts match the headers of the probes and the proxy by case, and uvicorn sends lower case.
        is_api = connection.trusted and connection.port.public
        self._head = data if is_api else _OWN_HEADER.sub(lambda found: found[0].title(), data)

    def flush(self, more: bytes = b"") -> None:
        data, self._head = self._head + more, b""
        if data and not self.is_closing():
            self._write(data)


class HttpConnection(HttpToolsProtocol):
    """One connection. The application finds it in ``scope[CONNECTION]``."""

    def __init__(self, port: HttpPort) -> None:
        super().__init__(port.config, port.state, {})
        self.app, self.logger, self.access_log = self._serve, _SILENT, False
        self.port = port
        self.trusted = not port.public
        self.new = True
        self.responded = False
        self.over: asyncio.Future[None] = self.loop.create_future()
        self._buffer = b""
        self._receiving = self._serving = self._chunked = self._keeps = False
        self._ending = self._paused = self._queued = self._eof = False
        self._body_left = self._reads = 0
        self._expires = self._stalls = inf

    @property
    def idle(self) -> bool:
        """No complete request is being answered."""
        return self._receiving or not self._serving

    def trust(self) -> None:
        """The request is from an authorized caller: do not throttle it or the next one."""
        self.trusted = True
        if isinstance(self.socket, ServerLayer):
            self.socket.authenticated()
        self.port.allowance += self._reads
        self._reads = 0

    # -- asyncio.Protocol ---------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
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

    def data_received(self, data: bytes) -> None:
        if not self._ending:
            if not (self._buffer or self._serving):
                self._expires = self.loop.time() + REQUEST_TIMEOUT_S
            self._buffer += data
        self._resume()

    def eof_received(self) -> bool:  # type: ignore[override]
        """A half-closed client may still wait for its response."""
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
        else:
            self._buffer = buffer[end + 4 :]
            super().data_received(_UPGRADE.sub(b"", buffer[: end + 4]))
            if not self._serving:
                self._reject(400, "the request is empty")

    def _read_chunks(self) -> None:
        """A chunked body ends at the end of a line, so feeding lines never starts the next request."""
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

    # -- uvicorn's callbacks ------------------------------------------------------------------------

    def on_headers_complete(self) -> None:
        self._check_head()
        super().on_headers_complete()
        self.headers = []  # Trailers must not become headers.
        self._receiving = self._serving = True
        # A response that precedes the end of its request closes the connection.
        self._keeps, self.cycle.keep_alive = self.cycle.keep_alive, False

    def _check_head(self) -> None:
        values, version = dict(self.headers), self.parser.get_http_version()
        # Clients never send fragments, and an upstream could truncate the path there.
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
        self._serving = self.responded = False
        self._reads = 0
        if self._ending:
            return
        self.flow.resume_reading()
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
            _LOG.error("http handler raised", method=scope["method"], path=scope["path"], exc_info=error)
            if not self.cycle.response_started:
                await problem(500, "INTERNAL", f"{type(error).__name__} while answering")(scope, receive, send)

    # -- the end ------------------------------------------------------------------------------------

    def _end(self) -> None:
        self._ending, self._serving, self._buffer = True, False, b""
        if self.cycle is not None:
            self.cycle.disconnected = True
            self.cycle.message_event.set()

    def _reject(self, status: int, why: str) -> None:
        if not (self._ending or self.responded):
            self._wire.flush(_last_response(problem(status, "FRAME_INVALID", why)))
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
        if now >= self._expires and not self._ending and (self._buffer or self._receiving):
            self._reject(408, "the request did not arrive in time")
        elif now >= min(self._expires, self._stalls):
            self.abort()


class HttpPort(Acceptor):
    """Serves ``app`` on ``listen`` (host:port).

    A ``public`` port accepts chunked bodies, and throttles connections until ``app`` trusts them.
    """

    def __init__(
        self,
        listen: str,
        app: ASGIApp,
        *,
        body_bytes_max: int = 0,
        connections_max: int = CONNECTIONS_MAX,
        public: bool = False,
        tls: NodeTls | None = None,
    ) -> None:
        self.app = app
        self.body_bytes_max = body_bytes_max
        self.public = public
        self.exposed = False
        """Whether it is bound to a non-loopback address."""
        # log_config=None leaves the host program's logging alone.
        self.config = Config(
            app, http=HttpConnection, ws="none", lifespan="off", interface="asgi3", log_config=None, workers=1
        )
        self.state = ServerState()
        self.open: dict[HttpConnection, None] = {}
        self.allowance = 0.0
        self._allowance_at = -inf
        self._throttled: deque[HttpConnection] = deque()
        self._connections_max = connections_max
        self._sweeper: asyncio.TimerHandle | None = None
        self._releaser: asyncio.TimerHandle | None = None
        super().__init__(listen, "http", lambda: HttpConnection(self), _refusal, _LOG, tls=tls)

    async def start(self) -> None:
        await super().start()
        self.exposed = any(not ip_address(each.getsockname()[0].partition("%")[0]).is_loopback for each in self.sockets)
        self._sweep()

    async def close(self) -> None:
        """Stop accepting and abort every connection. Bounded and idempotent."""
        await super().close()
        for connection in list(self.open):
            connection.abort()
        for pending in (self._sweeper, self._releaser, *self.state.tasks):
            if pending is not None:
                pending.cancel()
        await self._wait_closed([*(connection.over for connection in self.open), *self.state.tasks])

    def entered(self, connection: HttpConnection) -> None:
        self.open[connection] = None
        if len(self.open) > self._connections_max:
            # Evict the oldest, so that open sockets cannot lock out health probes or authorized callers.
            untrusted = [each for each in self.open if not each.trusted]
            victim = untrusted[0] if len(untrusted) > _NEWCOMERS else next(each for each in self.open if each.idle)
            self.log.warning("connection_limit_reached", port="http", limit=self._connections_max)
            victim.abort()
            self.left(victim)

    def left(self, connection: HttpConnection) -> None:
        self.open.pop(connection, None)
        if connection in self._throttled:
            self._throttled.remove(connection)

    def throttle(self, connection: HttpConnection) -> None:
        """Give it a turn, now or later. New connections go first, so that a flood does not delay probes."""
        if connection.new:
            self._throttled.appendleft(connection)
        else:
            self._throttled.append(connection)
        if self._releaser is None:
            self._release()

    def _release(self) -> None:
        loop = asyncio.get_running_loop()
        before, self._allowance_at = self._allowance_at, loop.time()
        self.allowance = min(
            self.allowance + (self._allowance_at - before) * UNTRUSTED_RATE_MAX, UNTRUSTED_RATE_MAX / 4
        )
        while self._throttled and self.allowance >= 1:
            self.allowance -= 1
            self._throttled.popleft().take_turn()
        self._releaser = loop.call_later(0.01, self._release) if self._throttled else None

    def _sweep(self) -> None:
        loop = asyncio.get_running_loop()
        self._sweeper = loop.call_later(SWEEP_S, self._sweep)
        for connection in list(self.open):
            connection.sweep(loop.time())
