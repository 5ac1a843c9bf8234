"""What the API's routes share: their declaration, the decoding of requests and the encoding of responses."""

import gzip
import io
import re
import zlib
from codecs import BOM_UTF8
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from functools import lru_cache, partial
from typing import Annotated, Any, NamedTuple, get_origin
from urllib.parse import parse_qs, quote

import msgspec
from msgspec import UNSET, Meta, Struct, UnsetType
from starlette.requests import ClientDisconnect
from starlette.types import Receive, Scope

from ...api.method import TIMEOUT_MAX_S, Request
from ...base import values
from ...base.errors import CommandInvalid, FencepostError, Outcome
from ...base.replies import Int64
from ...base.settings import parse_duration
from ...transport.http.messages import CONNECTION, JSON, HttpAnswer, problem, problem_of
from .backend import Backend, Session
from .pacing import INLINE_BYTES, ON_LOOP_BYTES

BODY_BYTES_MAX = 4 << 20
"""The size limit for a request body. A compressed body must meet the limit both before and after decompression."""

LINES = "application/x-ndjson"
BYTES = "application/octet-stream"
"""This content type is also accepted for JSON lines, because clients generated from OpenAPI can send no other."""
_MEDIA_TYPES = {JSON: (JSON,), LINES: (LINES, "application/jsonl", BYTES)}
_GZIP_MAGIC = b"\x1f\x8b"
_PREFIX = re.compile(rb"(/[\w.~%@:+=-]+)*")
_STATUS_OF_CODE = {
    "INTERNAL": 500, "UNAUTHENTICATED": 401, "TOO_LARGE": 413, "OPERATION_ID_REUSED": 422, "OPERATION_ID_EXPIRED": 422,
    "TRANSFER_REFUSED": 409, "SCOPE_HELD": 409, "LEASE_LOST": 409, "PROPOSAL_REJECTED": 409,
    "RECORDS_TRUNCATED": 410, "LOG_FULL": 507,
}  # fmt: skip
_STATUS_OF_EXIT_CODE = {2: 400, 3: 503, 4: 503, 5: 504, 6: 409, 7: 404, 9: 403}
_HEADERS_OF_STATUS = {401: (("WWW-Authenticate", 'Bearer realm="fencepost"'),), 503: (("Retry-After", "1"),)}

Duration = Annotated[str, Meta(pattern=r"^[0-9]{1,7}(\.[0-9]{1,3})?(ms|s|m|h)$", description="Such as 500ms or 30s.")]


class Input(Struct, forbid_unknown_fields=True, frozen=True):
    """A query string or request body."""


class Problem(Struct):
    """An error (RFC 9457). `fencepost explain CODE` describes its code.

    An error about a place in the log has the `first` or `last` offset that the log has, or that version of the stream.
    """

    type: str
    title: str
    status: int
    detail: str
    code: str
    outcome: Outcome = Outcome.UNKNOWN
    next: str = ""
    first: Int64 | UnsetType = UNSET
    last: Int64 | UnsetType = UNSET
    stream: str | UnsetType = UNSET


class Refusal(Exception):
    """An error that exists only in HTTP. Nothing was executed."""

    def __init__(self, status: int, code: str, detail: str, next_step: str = "", outcome: str = "refused") -> None:
        self.answer = problem(status, code, detail, outcome=outcome, next=next_step)


def error_answer(error: FencepostError, **more: Any) -> HttpAnswer:
    status = _STATUS_OF_CODE.get(error.code) or _STATUS_OF_EXIT_CODE.get(error.exit_code, 500)
    return problem_of(error, status, **more)._replace(headers=_HEADERS_OF_STATUS.get(status, ()))


class Json(NamedTuple):
    """A result with its own status or headers."""

    body: Any
    status: int = 200
    headers: tuple[tuple[bytes, bytes], ...] = ()

    def encoded(self) -> tuple[int, list[tuple[bytes, bytes]], bytes]:
        body = encode(self.body) + b"\n"
        headers = [(b"content-type", b"application/json"), (b"content-length", b"%d" % len(body)), *self.headers]
        return self.status, headers, body


@dataclass(frozen=True, slots=True)
class Route:
    """One route. Requests are validated, and the OpenAPI document is generated, from the same types."""

    method: str
    path: str
    handler: Callable[[ApiRequest], Awaitable[Any]]
    """Returns a struct, :class:`Json` or an ASGI response. The handler's name and docstring appear in OpenAPI."""
    returns: Any
    query: type[Input] = Input
    body: type[Input] | None = None
    media_type: str = JSON
    headers: Mapping[str, str] | None = None
    """Request headers and their descriptions."""
    statuses: tuple[int, ...] = (200,)
    streams: bool = False
    """Whether the route can also respond with server-sent events."""

    @classmethod
    def of(cls, method: str, path: str, request: type[Request[Any]], **inputs: Any) -> Route:
        """A route that only calls an admin method, whose definition gives its name, description and reply."""

        async def handler(call: ApiRequest) -> Any:
            return await call.ask(request)

        handler.__name__ = re.sub(r"\B(?=[A-Z])", "_", request.__name__).lower()
        handler.__module__, handler.__doc__ = request.__module__, request.__doc__
        return cls(method, path, handler, request.reply_type, **inputs)


@dataclass(slots=True)
class ApiRequest:
    backend: Backend
    session: Session
    route: Route
    scope: Scope
    headers: dict[bytes, bytes]
    path: dict[str, str]
    query: Any
    data: bytes

    async def parse[T](self, parser: Callable[[bytes], T], data: bytes, inline_bytes: int = INLINE_BYTES) -> T:
        if len(data) <= inline_bytes:
            return parser(data)
        if len(data) <= ON_LOOP_BYTES:
            return await self.backend.parsing.run(lambda: parser(data))
        return await self.backend.parsing_large.run(lambda: parser(data), on_thread=True)

    def when_lost(self, callback: Callable[[], object]) -> None:
        """Call ``callback`` if the caller disconnects. Only the node's own port reports that."""
        if CONNECTION in self.scope:
            self.scope[CONNECTION].on_lost = callback

    async def parameters(self) -> dict[str, Any]:
        """The fields of the path, query and body, under their published names."""
        body = await self.parse(lambda data: decode(data or b"{}", self.route.body or Input), self.data)
        found = dict[str, Any](self.path)
        for each in (self.query, body):
            found.update(zip(each.__struct_encode_fields__, msgspec.structs.astuple(each), strict=True))
        return found

    async def ask[R](self, request: type[Request[R]], **more: Any) -> R:
        """Call the admin method that takes these parameters."""
        return await self.session.ask(request.parse(await self.parameters() | more))


def path_prefix(scope: Scope, headers: dict[bytes, bytes]) -> str:
    """The part of the caller's URLs before the API's paths: a reverse proxy's prefix, then the mount point."""
    mounted = quote(scope.get("root_path", ""))
    # Each proxy of a chain appends its prefix. Only a plain path is used, so the header cannot name another host.
    forwarded = b"".join(each.strip().rstrip(b"/") for each in headers.get(b"x-forwarded-prefix", b"").split(b","))
    prefix = forwarded.decode() if _PREFIX.fullmatch(forwarded) else ""
    # Do not add the prefix twice: a host application's server may have put it into root_path already.
    return mounted if f"{mounted}/".startswith(f"{prefix}/") else prefix + mounted


async def read_body(backend: Backend, route: Route, headers: dict[bytes, bytes], receive: Receive) -> bytes:
    parts, size, more = [], 0, True
    while more:
        message = await receive()
        if message["type"] != "http.request":
            raise ClientDisconnect
        parts.append(message.get("body", b""))
        size, more = size + len(parts[-1]), message.get("more_body", False)
        if size > BODY_BYTES_MAX:
            raise Refusal(413, "TOO_LARGE", f"the body is longer than {BODY_BYTES_MAX} bytes")
    # Require a content type that browsers send cross-origin only after a CORS preflight, which this API never allows.
    given = headers.get(b"content-type", b"").partition(b";")[0].strip().lower().decode("latin-1")
    if (size or given) and given not in _MEDIA_TYPES[route.media_type]:
        hint = "send JSON lines to /v1/batch" if given in _MEDIA_TYPES[LINES] else "set that header"
        raise Refusal(415, "USAGE", f"the Content-Type must be {route.media_type}", hint)
    data = b"".join(parts)
    coding = headers.get(b"content-encoding", b"").strip().lower()
    if coding not in (b"", b"identity", b"gzip", b"x-gzip"):
        raise Refusal(415, "USAGE", "the Content-Encoding must be gzip", "use gzip, or do not compress the body")
    # JSON never starts like gzip, so a compressed file is also recognised without the header.
    if coding.endswith(b"gzip") or data.startswith(_GZIP_MAGIC):
        data = await backend.parsing_large.run(partial(_unpack, data), on_thread=True)
    return data.removeprefix(BOM_UTF8)


def _unpack(data: bytes) -> bytes:
    try:
        with gzip.GzipFile(fileobj=io.BytesIO(data)) as file:
            data = file.read(BODY_BYTES_MAX + 1)
    except (OSError, EOFError, zlib.error) as error:
        raise CommandInvalid(f"the body is not valid gzip: {error}") from None
    if len(data) > BODY_BYTES_MAX:
        raise Refusal(413, "TOO_LARGE", f"the unpacked body is longer than {BODY_BYTES_MAX} bytes", "split it")
    return data


def decode[T](data: bytes, model: type[T]) -> T:
    try:
        value = values.parse(data)
        # Only the slower parser detects duplicate keys. A duplicate key disappears in parsing, so the re-encoded value
        # has fewer colons than the input. Escaped colons would spoil that count, so they need the slower parser too.
        if b"\\u003" in data or encode(value).count(b":") != data.count(b":"):
            value = values.parse(data, unique_keys=True)
        return msgspec.convert(value, model)
    except (values.InvalidValue, msgspec.ValidationError) as error:
        raise CommandInvalid(f"invalid body: {str(error)[:500]}", next_step=_fields(model)) from None


@lru_cache(maxsize=128)
def decode_query(query: bytes, model: Any) -> Any:
    lists = {each.encode_name for each in msgspec.structs.fields(model) if get_origin(each.type) is tuple}
    try:
        given = parse_qs(query.decode(), keep_blank_values=True, errors="strict", max_num_fields=100)
        fields = {name: each if name in lists or len(each) > 1 else each[0] for name, each in given.items()}
        return msgspec.convert(fields, model, strict=False)
    except (ValueError, msgspec.ValidationError) as error:
        raise CommandInvalid(f"invalid query: {error}", next_step=_fields(model)) from None


def _fields(model: Any) -> str:
    return f"accepted fields: {', '.join(model.__struct_encode_fields__) or 'none'}; see /openapi.json"


@lru_cache(maxsize=128)
def seconds(duration: str) -> float:
    found = parse_duration(duration) / 1e9
    if not 0 < found <= TIMEOUT_MAX_S:
        raise CommandInvalid(f"{duration} must be above 0 and at most {TIMEOUT_MAX_S:g}s")
    return found


def stored_value(data: bytes) -> Any:
    """Prepare a stored payload or result for :func:`encode`: valid JSON is embedded as is, anything else as text."""
    try:
        return msgspec.Raw(msgspec.json.format(data.decode(), indent=-1)) if data else None
    except ValueError, msgspec.DecodeError, RecursionError:
        return data.decode("utf-8", "backslashreplace")


def _exact(number: object) -> msgspec.Raw:
    if not isinstance(number, values.ExactNumber):
        raise TypeError(f"{type(number).__name__} is not JSON")
    return msgspec.Raw(str(number))


encode = msgspec.json.Encoder(enc_hook=_exact, decimal_format="number").encode
