"""One HTTP/1.1 client connection, which carries one request at a time. httptools parses the responses.

Its main job is to say truthfully whether a failed request may have reached the server. It raises ``NotSent`` only if
the server certainly has not read the request, and ``NoAnswer`` in every other case. A wrong ``NotSent`` would report a
command as not applied although the API may have executed it.

A connection is reused only if its last response was read to the end and nothing followed it. Otherwise leftover bytes
would be taken for the response to the next request, and one command would get another's result.
"""

import asyncio
import re
import select
import ssl
import time
from typing import cast

import httptools

from .request import GIVE_CERTIFICATE, NoAnswer, NotSent, Reply, ReplyHeaders, TimedOut

HEAD_BYTES_MAX = 100 << 10
"""The limit for a response's headers, and for any other run of bytes that are not part of the body."""

_CONTROL_TO_SPACE = bytes(32 if byte < 32 or byte == 127 else byte for byte in range(256))
_CERTIFICATE_ALERT = re.compile("ALERT_(CERTIFICATE_|BAD_CERTIFICATE|UNSUPPORTED_CERTIFICATE|UNKNOWN_CA)")
_HEAD_END = re.compile(rb"\n\r?\n")
_LENGTH = re.compile(rb"\ncontent-length:([^\r\n]*)\r?", re.IGNORECASE)


def _with_one_length(head: bytes) -> bytes:
    """Merge repetitions of the same Content-Length, which some gateways send (RFC 9110, section 8.6).

    Lengths that differ are left for the parser to refuse.
    """
    lengths: list[bytes] = [each.strip() for line in _LENGTH.findall(head) for each in line.split(b",")]
    if len(lengths) < 2 or len(set(lengths)) > 1:
        return head
    return _LENGTH.sub(b"", head).rstrip(b"\r\n") + b"\r\nContent-Length: " + lengths[0] + b"\r\n\r\n"


class Connection(asyncio.Protocol):
    transport: asyncio.Transport

    def __init__(self) -> None:
        self.reusable = True
        self.opened = self.expires = time.monotonic()
        self._response: _Response | None = None

    async def exchange(self, method: str, data: bytes, timeout_s: float, body_bytes_max: int) -> Reply:
        """Send a request and read its response. Reading stops early once the body exceeds ``body_bytes_max``.

        Raises :class:`NoAnswer`, or :class:`NotSent` if the server certainly has not read the request.
        """
        if not self.reusable or self.transport.is_closing():
            self.abort()
            raise NotSent("the server closed the connection before the request was sent")
        loop = asyncio.get_running_loop()
        response = self._response = _Response(loop.create_future(), method, body_bytes_max)
        timer = loop.call_later(timeout_s, response.fail, f"timed out after {timeout_s:g}s", TimedOut)
        try:
            self.transport.write(data)
            return await response.reply
        finally:
            timer.cancel()
            response.close()
            self._response = None
            if not response.reusable:
                self.abort()

    def is_usable(self) -> bool:
        """Whether the connection can carry another request.

        This polls the socket, because a busy event loop may not have noticed yet that the server has closed it.
        """
        if not self.reusable or self.transport.is_closing():
            return False
        socket = self.transport.get_extra_info("socket")
        if socket is None or socket.fileno() < 0:
            return False
        poll = select.poll()
        poll.register(socket.fileno(), select.POLLIN)
        return not poll.poll(0)

    def abort(self) -> None:
        """Close the connection, and discard any part of a request that is still buffered."""
        self.reusable = False
        self.transport.abort()

    # -- asyncio's callbacks ---------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast("asyncio.Transport", transport)

    def data_received(self, data: bytes) -> None:
        if self._response is None:
            # No request is waiting, and these bytes would be mistaken for the response to the next request.
            self.abort()
        else:
            self._response.feed(data)

    def connection_lost(self, error: Exception | None) -> None:
        self.reusable = False
        if self._response is not None:
            self._response.ended(error)


class _Response:
    """Collects one response. The ``on_`` methods are the parser's callbacks."""

    def __init__(self, reply: asyncio.Future[Reply], method: str, body_bytes_max: int) -> None:
        self.reply = reply
        self.reusable = False
        """True if the response was read to its end, and nothing followed it."""
        self._method = method
        self._body_bytes_max = body_bytes_max
        self._status = self._unparsed_bytes = 0
        self._keep_alive = False
        self._lines: list[tuple[str, str]] = []
        self._head = b""
        """The start of a head. The parser gets it once it is complete."""
        self._body = bytearray()
        self._parser = httptools.HttpResponseParser(self)
        # Parse leniently, so that a sloppy server does not leave a command in doubt. Leniency is dangerous only in a
        # program that forwards the raw bytes, which this one never does.
        self._parser.set_dangerous_leniencies(
            lenient_headers=True,
            lenient_chunked_length=True,
            lenient_optional_cr_before_lf=True,
            lenient_spaces_after_chunk_size=True,
        )

    def close(self) -> None:
        """Break the reference cycle with the parser, so that the response is freed without garbage collection."""
        del self._parser

    def feed(self, data: bytes) -> None:
        self._unparsed_bytes += len(data)
        data, self._head = self._head + data, b""
        try:
            while not self._status and (end := _HEAD_END.search(data)):
                self._parser.feed_data(_with_one_length(data[: end.end()]))
                data = data[end.end() :]
            if self._status:
                self._parser.feed_data(data)
            else:
                self._head = data
        except (httptools.HttpParserError, httptools.HttpParserUpgrade) as error:
            # Extra bytes after a complete response do not invalidate it, but the connection cannot be reused. Some
            # servers send a body with status 204, or more bytes than they announce.
            self.reusable = False
            self.fail(f"the answer is not valid HTTP: {error}")
        if self._unparsed_bytes > HEAD_BYTES_MAX:
            self.fail(f"the answer's headers are longer than {HEAD_BYTES_MAX} bytes")

    def ended(self, error: Exception | None) -> None:
        if self.reply.done():
            return
        headers = ReplyHeaders(self._lines)
        if isinstance(error, ssl.SSLError) and not self._status and _CERTIFICATE_ALERT.search(str(error)):
            # In TLS 1.3, the rejection of a client certificate arrives after the request was written. But the server
            # has not admitted the request (RFC 8446, sections 4.4.2.4 and 4.6.2).
            self.reply.set_exception(NotSent(f"the server rejects the client certificate: {error}", GIVE_CERTIFICATE))
        elif self._status and error is None and "content-length" not in headers and "transfer-encoding" not in headers:
            self._finish()  # without a declared length, the body ends with the connection
        else:
            self.fail(f"the connection was lost: {error}" if error else "the connection was closed")

    def fail(self, why: str, kind: type[NoAnswer] = NoAnswer) -> None:
        if not self.reply.done():
            self.reply.set_exception(kind(why))

    def _finish(self) -> None:
        if not self.reply.done():
            self.reply.set_result(Reply(self._status, ReplyHeaders(self._lines), bytes(self._body)))

    def on_message_begin(self) -> None:
        self.reusable = False

    def on_header(self, name: bytes, value: bytes) -> None:
        if not self._status:  # headers after the body are trailers, and are ignored
            self._lines.append(
                (name.decode("latin-1").lower(), value.translate(_CONTROL_TO_SPACE).strip().decode("latin-1"))
            )

    def on_headers_complete(self) -> None:
        if self.reply.done():
            return
        status = self._parser.get_status_code()
        if status < 200:
            self._lines.clear()  # An interim response. The final one follows.
            return
        self._status, self._keep_alive = status, self._parser.should_keep_alive()
        if self._method in ("HEAD", "CONNECT"):
            # The parser would wait for a body, but this response has none.
            self._finish()
            self.reusable = self._method == "CONNECT" and status < 300

    def on_body(self, part: bytes) -> None:
        self._unparsed_bytes = 0
        if not self.reply.done():
            self._body += part
            if len(self._body) > self._body_bytes_max:
                self._finish()

    def on_message_complete(self) -> None:
        if self._status and not self.reply.done():
            self._finish()
            self.reusable = self._keep_alive
