"""An HTTP client whose errors say whether the request may have been sent."""

from __future__ import annotations

import asyncio
import base64
import re
import ssl
from collections.abc import Mapping
from email.utils import parsedate_to_datetime
from typing import TYPE_CHECKING, Any, NamedTuple

from .errors import library

if TYPE_CHECKING:
    import httpx

PAUSE_NS_MAX = 3_600_000_000_000
"""The longest Retry-After that is honoured."""

# A compressed answer could grow without bound while it is unpacked, and carries a weak ETag.
_DEFAULT_HEADERS = {"Accept": "*/*", "Accept-Encoding": "identity", "User-Agent": "fencepost"}
_HEADER_NAME = re.compile(r"[\w!#$%&'*+.^`|~-]+", re.ASCII)
_HEADER_VALUE = re.compile(r"[\t\x20-\x7e\x80-\xff]*")


class NotSent(Exception):
    """The request certainly did not reach the server."""


class InvalidRequest(NotSent):
    """HTTP cannot carry this request, whatever state the server is in."""


class NoAnswer(Exception):
    """The request was at least partly sent, and no complete response arrived."""


def charset_of(content_type: str) -> str:
    """The declared character set; empty if there is none."""
    found = re.search(r""";\s*charset\s*=\s*["']?([\w.:-]+)""", content_type, re.IGNORECASE)
    return found[1] if found else ""


def retry_after_ns(headers: Mapping[str, str], now_ns: int) -> int:
    """Seconds or a date (RFC 9110, section 10.2.3), in nanoseconds from now; 0 for neither."""
    value = headers.get("Retry-After", "").strip()
    if value.isascii() and value.isdigit():
        return min(int(value[:10]) * 1_000_000_000, PAUSE_NS_MAX)
    try:
        until_ns = int(parsedate_to_datetime(value).timestamp() * 1e9)
    except (ValueError, TypeError, OverflowError):
        return 0
    return max(0, min(until_ns - now_ns, PAUSE_NS_MAX))


class Reply(NamedTuple):
    """A response, read to its end or to the size limit. Header names are case-insensitive."""

    status: int
    headers: Mapping[str, str]
    body: bytes


class HttpClient:
    """Follows no redirects, ignores proxies and credentials in the environment, and never retries.

    It uses httpx's transport directly, because httpx's client keeps cookies between requests and logs every URL.
    """

    def __init__(
        self, name: str, kind: str, url: str, *, connect_ns: int, answer_ns: int, connections: int, body_bytes_max: int
    ) -> None:
        self._name = name
        self._kind = kind
        self._tls = not url.startswith("http://")
        self._connect_s = connect_ns / 1e9
        self._answer_s = answer_ns / 1e9
        self._connections = connections
        self._body_bytes_max = body_bytes_max
        self._transport: httpx.AsyncHTTPTransport | None = None

    def open(self) -> None:
        """Raises :class:`ConfigurationError` if httpx is not installed."""
        httpx = library(self._name, self._kind, "httpx")
        self._transport = self._transport or httpx.AsyncHTTPTransport(
            # Loading the CA certificates is slow, so skip it without TLS.
            verify=ssl.create_default_context() if self._tls else False,
            trust_env=False,
            limits=httpx.Limits(max_connections=self._connections, max_keepalive_connections=self._connections),
        )

    async def close(self) -> None:
        transport, self._transport = self._transport, None
        if transport is not None:
            await transport.aclose()

    async def request(
        self, method: str, url: str, *, headers: Mapping[str, str], content: bytes | None = None, whole: bool = True
    ) -> Reply:
        """Send one request. A body over the limit is an error with ``whole``, and is truncated without.

        Raises :class:`NotSent` or :class:`NoAnswer`.
        """
        import httpx

        if self._transport is None:
            raise NotSent("not open")
        progress = _Progress()
        request = _request(method, url, headers, content)
        timeout = httpx.Timeout(self._answer_s, connect=self._connect_s)
        request.extensions = {"timeout": timeout.as_dict(), "trace": progress.trace}
        try:
            # httpx limits each read; this limits the whole request.
            async with asyncio.timeout(self._connect_s + self._answer_s):
                response = await self._transport.handle_async_request(request)
                try:
                    return Reply(response.status_code, response.headers, await self._read(response, whole))
                finally:
                    await response.aclose()
        except (httpx.HTTPError, OSError, UnicodeError) as error:
            raise (NoAnswer if progress.sent else NotSent)(str(error) or type(error).__name__) from error

    async def _read(self, response: Any, whole: bool) -> bytes:
        body = bytearray()
        async for part in response.aiter_raw():
            body += part
            if len(body) > self._body_bytes_max:
                if whole:
                    raise NoAnswer(f"the answer is larger than {self._body_bytes_max} bytes")
                return bytes(body[: self._body_bytes_max])
        return bytes(body)


class _Progress:
    """How far one request got, from httpcore's trace extension."""

    sent = False

    async def trace(self, event: str, details: Mapping[str, Any]) -> None:
        if event.endswith("send_request_headers.started"):
            self.sent = True
        elif event == "connection.connect_tcp.complete":
            self._stream = details["return_value"]
        elif event == "connection.start_tls.failed":
            await self._stream.aclose()  # httpcore leaves the socket open when a handshake is cancelled.


def _request(method: str, url: str, headers: Mapping[str, str], content: bytes | None) -> httpx.Request:
    """Raises :class:`InvalidRequest`. The library's own messages would quote the URL or the header's value."""
    import httpx

    for name, value in headers.items():
        if not _HEADER_NAME.fullmatch(name) or not _HEADER_VALUE.fullmatch(value):
            raise InvalidRequest(f"the header {name!r} contains characters that HTTP does not allow")
    encoded = {name.encode(): value.strip(" \t").encode("latin-1") for name, value in headers.items()}
    try:
        request = httpx.Request(method, url, headers=encoded, content=content)
    except (httpx.InvalidURL, UnicodeError):
        raise InvalidRequest(f"the URL is invalid or too long ({len(url)} characters)") from None
    for name, value in _DEFAULT_HEADERS.items():
        request.headers.setdefault(name, value)
    if request.url.userinfo:
        credentials = f"{request.url.username}:{request.url.password}".encode()
        request.headers["Authorization"] = f"Basic {base64.b64encode(credentials).decode()}"
    return request
