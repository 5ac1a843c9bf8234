"""The HTTP client of the kinds ``http`` and ``s3`` and of the proxy."""

import re
from collections.abc import Mapping
from datetime import UTC
from email.utils import parsedate_to_datetime
from functools import partial

from ..errors import library, misconfigured
from ..tls import ClientTls
from .pool import Pool
from .request import NoAnswer, NotSent, Reply, Request, build_request, server_of

PAUSE_NS_MAX = 3_600_000_000_000
"""The longest Retry-After that is honoured."""
_SECONDS = r"[0-9]+(\.[0-9]+)?"


def charset_of(content_type: str) -> str:
    """The declared character set; empty if there is none."""
    found = re.search(r""";\s*charset\s*=\s*["']?([\w.:-]+)""", content_type, re.IGNORECASE)
    return found[1] if found else ""


def retry_after_ns(headers: Mapping[str, str], now_ns: int) -> int:
    """The delay that the Retry-After header asks for, in nanoseconds, or 0 if the header is missing or invalid.

    The header holds either a number of seconds or a date (RFC 9110, section 10.2.3). Some APIs send a fraction,
    and a gateway may repeat the header.
    """
    value = headers.get("Retry-After", "").strip()
    if re.fullmatch(rf"{_SECONDS}(\s*,\s*{_SECONDS})*", value):
        return round(min(max(map(float, value.split(","))) * 1e9, PAUSE_NS_MAX))
    try:
        until = parsedate_to_datetime(value)
        until_ns = int(until.replace(tzinfo=until.tzinfo or UTC).timestamp() * 1e9)
    except ValueError, TypeError, OverflowError:
        return 0
    return max(0, min(until_ns - now_ns, PAUSE_NS_MAX))


def uses_tls(*urls: str) -> bool:
    return any(url.lower().startswith("https://") for url in urls)


class HttpClient:
    """A client of the server at ``url``, whose errors say whether a request may have been sent.

    It never retries, follows no redirects, keeps no cookies, and ignores proxies and credentials in the environment.
    A request waits up to ``answer_ns`` for one of the ``connections``.
    """

    def __init__(
        self,
        name: str,
        kind: str,
        url: str,
        *,
        connect_ns: int,
        answer_ns: int,
        connections: int,
        body_bytes_max: int,
        tls: ClientTls | None = None,
        forward_proxy: str = "",
    ) -> None:
        self._name = name
        self._kind = kind
        self._body_bytes_max = body_bytes_max
        try:
            self._server = server_of(url)
            proxy = server_of(forward_proxy) if forward_proxy else None
        except ValueError:
            raise misconfigured(name, "the host or port in its address is invalid") from None
        self._new_pool = partial(
            Pool,
            self._server,
            proxy,
            tls or ClientTls(name),
            size=connections,
            connect_s=connect_ns / 1e9,
            answer_s=answer_ns / 1e9,
        )
        self._pool: Pool | None = None

    async def open(self) -> None:
        """Prepare the client without connecting. Connections are made on demand.

        Raises :class:`ConfigurationError` if the kind's extra is not installed or a certificate file is unusable.
        """
        library(self._name, self._kind, "aiohappyeyeballs")
        self._pool = self._pool or self._new_pool()
        await self._pool.load_tls()

    async def close(self) -> None:
        pool, self._pool = self._pool, None
        if pool is not None:
            await pool.close()

    async def reach(self) -> None:
        """Connect to the server, and send no request. Raises :class:`NotSent`."""
        if self._pool is None:
            raise NotSent("not open")
        await self._pool.reach()

    def build(self, method: str, url: str, headers: Mapping[str, str], body: bytes) -> Request:
        """The request as it would be sent. Raises :class:`InvalidRequest`."""
        return build_request(self._server, method, url, headers, body)

    async def request(
        self,
        method: str,
        url: str,
        *,
        headers: Mapping[str, str],
        content: bytes | None = None,
        whole: bool = True,
        answer_s: float = 0,
    ) -> Reply:
        """Send one request to the server.

        A response body over the size limit is an error if ``whole`` is set, and is truncated otherwise.

        ``answer_s`` replaces the client's time limit for the answer. Raises :class:`NotSent` or :class:`NoAnswer`.
        """
        if self._pool is None:
            raise NotSent("not open")
        request = self.build(method, url, headers, content or b"")
        reply = await self._pool.send(request, self._body_bytes_max, answer_s)
        if len(reply.body) <= self._body_bytes_max:
            return reply
        if whole:
            raise NoAnswer(f"the answer is larger than {self._body_bytes_max} bytes")
        return reply._replace(body=reply.body[: self._body_bytes_max])
