"""Complete HTTP requests and responses over ASGI. Errors are problem+json (RFC 9457) with fencepost error codes."""

import re
from collections.abc import Awaitable, Callable
from typing import Any, NamedTuple

import msgspec
lazy from starlette.requests import Request
lazy from starlette.types import ASGIApp, Receive, Scope, Send

from ...base.errors import FencepostError

JSON = "application/json"
PROBLEM = "application/problem+json"
CONNECTION = "fencepost.connection"
"""The key of the ``HttpConnection`` in an ASGI scope. The key is absent if another ASGI server runs the app."""

_CONTROLS = re.compile(rb"[\x00-\x08\x0a-\x1f\x7f]")


class HttpRequest(NamedTuple):
    method: str
    path: str
    """Percent-decoded, without the query."""
    target: str
    """Path and query as they were sent."""
    headers: list[tuple[str, str]]
    """The headers in the order received, with names in lower case."""
    body: bytes

    def header(self, name: str) -> str:
        """The first value of the header ``name`` (lower case), or an empty string."""
        return next((value for each, value in self.headers if each == name), "")


class HttpAnswer(NamedTuple):
    status: int
    body: bytes = b""
    content_type: str = JSON
    headers: tuple[tuple[str, str], ...] = ()

    def raw_headers(self, method: str = "") -> list[tuple[bytes, bytes]]:
        headers = [(name.lower().encode(), _header_value(value)) for name, value in self.headers]
        # RFC 9110, section 8.6. A response to HEAD has a length only if it is known.
        if self.status not in (204, 304) and (self.body or method != "HEAD"):
            headers.append((b"content-length", b"%d" % len(self.body)))
        if self.body:
            headers.append((b"content-type", _header_value(self.content_type)))
        return headers

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        status = self.status if self.status < 600 else 502  # An API behind the proxy may send an invalid status.
        await send({"type": "http.response.start", "status": status, "headers": self.raw_headers(scope["method"])})
        await send({"type": "http.response.body", "body": b"" if status in (204, 304) else self.body})


def _header_value(value: str) -> bytes:
    return _CONTROLS.sub(b" ", value.encode("latin-1", "replace"))


def buffered(handler: Callable[[HttpRequest], Awaitable[HttpAnswer]]) -> ASGIApp:
    """An application for an ``HttpPort`` that passes complete requests to ``handler``."""

    async def app(scope: Scope, receive: Receive, send: Send) -> None:
        request, target = Request(scope, receive), scope[CONNECTION].url.decode()
        whole = HttpRequest(request.method, scope["path"], target, request.headers.items(), await request.body())
        await (await handler(whole))(scope, receive, send)

    return app


def idempotency_key(header: str) -> str:
    """The value of an Idempotency-Key header. The quotes that the IETF draft requires are optional."""
    value = header.strip()
    if len(value) >= 2 and value[0] == value[-1] == '"':
        return value[1:-1].replace('\\"', '"').replace("\\\\", "\\")
    return value


def json_answer(body: Any, status: int = 200) -> HttpAnswer:
    return HttpAnswer(status, msgspec.json.encode(body) + b"\n")


def problem(status: int, code: str, detail: str, **more: Any) -> HttpAnswer:
    """An error response with a stable ``code``. ``more`` adds further fields to the JSON object."""
    body = {"type": f"urn:fencepost:error:{code}", "title": code, "status": status, "detail": detail, "code": code}
    return HttpAnswer(status, msgspec.json.encode({**body, **more}) + b"\n", PROBLEM)


def problem_of(error: FencepostError, status: int, **more: Any) -> HttpAnswer:
    """An error response with ``status``. The body is the JSON object that the command line prints for ``error``."""
    told = error.as_dict()
    return problem(status, error.code, error.message, outcome=told["outcome"], next=told["next"], **more)
