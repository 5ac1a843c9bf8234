"""One request and its response, as the ``receive`` and ``send`` of ASGI."""

import asyncio
import re
from collections.abc import Iterable
from http.client import responses
from typing import Protocol

from starlette.types import Message

Headers = list[tuple[bytes, bytes]]

UNREAD_BYTES_MAX = 64 << 10
"""The connection parses no more of a body while the application has left this much of it unread."""
_FIELD_NAME = re.compile(rb"[\w!#$%&'*+.^`|~-]+")
_CONTROL = re.compile(rb"[^\t -~\x80-\xff]")
_OWN_HEADER = re.compile(
    rb"\n(x-fencepost-\w+|content-type|content-length|cache-control|connection|allow|retry-after|idempotent-replayed):"
)


def response_head(status: int, headers: Iterable[tuple[bytes, bytes]]) -> bytes:
    line = f"HTTP/1.1 {status} {responses.get(status, '')}".encode()
    return b"\r\n".join([line, *map(b": ".join, headers), b"\r\n"])


class Carrier(Protocol):
    """What an exchange needs of its ``HttpConnection``."""

    writable: asyncio.Event

    @property
    def serves_api(self) -> bool: ...

    def write(self, data: bytes) -> None: ...

    def resume_soon(self) -> None: ...

    def answered(self, *, close: bool) -> None: ...


class Exchange:
    def __init__(self, connection: Carrier, method: str, *, expects_continue: bool) -> None:
        self.responded = self.over = False
        self._connection = connection
        self._method = method
        self._owes_continue = expects_continue
        self._unread = bytearray()
        self._has_arrived = self._was_read = False
        self._keeps = False  # A response that begins before the whole request has arrived closes the connection.
        self._news = asyncio.Event()
        self._head = b""
        self._has_body = True
        self._length_left: int | None = None
        """How much of its Content-Length the response still owes. Without one, it is sent in chunks."""

    # -- for the connection -------------------------------------------------------------------------

    @property
    def is_full(self) -> bool:
        return len(self._unread) > UNREAD_BYTES_MAX

    def add_body(self, data: bytes) -> None:
        self._unread += data
        self._news.set()

    def end_body(self, *, keep_alive: bool) -> None:
        self._has_arrived, self._keeps = True, keep_alive and not self.responded
        self._news.set()

    def end(self) -> None:
        self.over = True
        self._news.set()

    # -- for the application ------------------------------------------------------------------------

    async def receive(self) -> Message:
        if self._owes_continue and not (self.responded or self.over):
            self._owes_continue = False
            self._connection.write(response_head(100, ()))
        while not self.over:
            if self._unread or (self._has_arrived and not self._was_read):
                if self.is_full:
                    self._connection.resume_soon()
                body, self._unread, self._was_read = bytes(self._unread), bytearray(), self._has_arrived
                return {"type": "http.request", "body": body, "more_body": not self._has_arrived}
            self._news.clear()
            await self._news.wait()
        return {"type": "http.disconnect"}

    async def send(self, message: Message) -> None:
        await self._connection.writable.wait()
        if self.over:
            return
        if not self.responded:
            self._begin(message["status"], [(name.lower(), value) for name, value in message.get("headers", ())])
            return
        last = not message.get("more_body")
        # The head goes out with the first part of the body, which saves a system call.
        self._connection.write(self._head + self._framed(message.get("body", b""), last))
        self._head = b""
        if last:
            self.end()
            self._connection.answered(close=not self._keeps)

    def _begin(self, status: int, headers: Headers) -> None:
        if not all(_FIELD_NAME.fullmatch(name) and not _CONTROL.search(value) for name, value in headers):
            raise ValueError("a header of the response has a character that HTTP forbids")
        given = dict(headers)
        if b"close" in given.get(b"connection", b"").lower():
            self._keeps = False
        elif not self._keeps:
            headers.append((b"connection", b"close"))
        self._has_body = self._method != "HEAD" and status not in (204, 304)
        if b"content-length" in given:
            self._length_left = int(given[b"content-length"])
        elif self._has_body and b"transfer-encoding" not in given:
            headers.append((b"transfer-encoding", b"chunked"))
        self.responded, self._head = True, response_head(status, headers)
        if not self._connection.serves_api:  # Scripts match the headers of probes and of the proxy case-sensitively.
            self._head = _OWN_HEADER.sub(lambda found: found[0].title(), self._head)

    def _framed(self, part: bytes, last: bool) -> bytes:
        if not self._has_body:
            return b""
        if self._length_left is None:
            return (part and b"%x\r\n%b\r\n" % (len(part), part)) + (b"0\r\n\r\n" if last else b"")
        self._length_left -= len(part)
        if self._length_left < 0 or (last and self._length_left):
            raise ValueError("the response does not have its Content-Length")
        return part
