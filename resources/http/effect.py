"""The requests of an HTTP resource: templates checked once, filled from payloads."""

import re
from dataclasses import dataclass
from functools import lru_cache
from typing import NamedTuple

from ...base.field_kinds import FieldKinds
from ...base.settings import TEXT, Kind, choice, setting
from ...outbox.resource import Attempt
from ..common.errors import unusable
from ..common.http.client import charset_of
from ..common.templates.escaping import Document, url
from ..common.templates.template import NotBindable, Template, Values, field_kinds
from .form import FormTemplate, is_form
from .headers import HEADERS, as_sent

METHODS = ("POST", "PUT", "PATCH", "DELETE")
KEY_CHARACTERS_MAX = 255
_KEY = re.compile(r"[\x21-\x7e](?:[\x20-\x7e]*[\x21-\x7e])?")
_TEXT_OR_EMPTY = Kind(TEXT.name, lambda value, folder: value if value == "" else TEXT.parse(value, folder))
_TEXT_OR_NONE = Kind(TEXT.name, lambda value, folder: None if value == "" else TEXT.parse(value, folder))


@dataclass(frozen=True, slots=True)
class HttpEffect:
    """One request. ``path``, ``body``, ``query`` and the values of ``headers`` are templates."""

    path: str = setting(
        "path", _TEXT_OR_EMPTY, "added to the resource's url; {names} are fields of the payload", default=""
    )
    method: str = setting("method", choice(*METHODS), "the request's method", default="POST")
    body: str | None = setting(
        "body",
        _TEXT_OR_NONE,
        'a template whose values are escaped for content_type; the payload if unset, and no body if ""',
        default="",
    )
    """Empty if the body is the payload, and None if the request has no body."""
    content_type: str = setting("content_type", TEXT, "the body's media type", default="application/json")
    query: str = setting("query", TEXT, "a path to GET whether {operation_id} was applied; 404 means no", default="")
    headers: tuple[tuple[str, str], ...] = setting(
        "headers", HEADERS, "more headers; their values are templates", default=()
    )


class Request(NamedTuple):
    path: str
    """The percent-encoded path, with the query string if there is one."""
    headers: dict[str, str]
    body: bytes


class RequestTemplate:
    """Builds the requests of one effect. Raises :class:`ConfigurationError` for an effect that can never work."""

    def __init__(self, resource: str, effect: str, definition: HttpEffect) -> None:
        self.method = definition.method
        content_type, body = definition.content_type, "" if definition.body is None else definition.body or "{payload}"
        self.content_header = {"Content-Type": content_type} if body else {}
        form, charset = is_form(content_type), charset_of(content_type)
        # If the body is just the payload, it is sent byte for byte and not converted to another character set.
        self._charset = "" if body in ("", "{payload}") else charset
        try:
            if self.method not in METHODS:
                raise ValueError(f"method {self.method!r} is not one of {', '.join(METHODS)}")
            self._path = _PathTemplate(definition.path)
            self.query = _PathTemplate(definition.query) if definition.query else None
            self._body = FormTemplate(body, charset) if form else Document(body, content_type)
            self._is_payload = body == "{payload}" and not form
            self._headers = [(name, Template(value)) for name, value in definition.headers]
        except ValueError as error:
            raise unusable(resource, effect, "request is", error) from error

    def field_kinds(self) -> FieldKinds:
        return field_kinds(self._path, self._body, *(value for _, value in self._headers))

    def bind(self, attempt: Attempt) -> Request:
        """Build the request for an attempt. Raises :class:`NotBindable` if the payload does not fit."""
        values = Values(attempt)
        body = attempt.payload if self._is_payload else self._body.bytes(values)
        if self._charset:
            try:
                body = body.decode().encode(self._charset)
            except UnicodeEncodeError as error:
                raise NotBindable(f"{error.object[error.start]!r} cannot be written in {self._charset}") from None
            except LookupError, UnicodeDecodeError:
                # Send the body unchanged: the character set is unknown, or the submitter has already encoded the
                # payload.
                pass
        return Request(self._path.fill(values), self.headers(values), body)

    def headers(self, values: Values) -> dict[str, str]:
        """Fill in the effect's header templates. Raises :class:`NotBindable`."""
        return {name: as_sent(value.fill(values)) for name, value in self._headers}


@lru_cache(maxsize=64)
def joined(url: str, path: str) -> str:
    """The resource's URL with an effect's path and query. Without either, the URL is used exactly as given."""
    base, has_query, query = url.partition("?")
    path, has_more, more = path.partition("?")
    queries = "&".join(filter(None, (query, more)))
    return (base.rstrip("/") + path if path else base) + (has_query or has_more) + queries


class _PathTemplate(Template):
    """The template of a URL path. Its errors never quote the path, which may be a secret."""

    def __init__(self, path: str) -> None:
        if path[:1] not in ("", "/", "?") or re.search(r"[\s#\\]", path):
            raise ValueError(
                "it is not a path such as /accounts/{account}: begin with / and use no space, # or backslash"
            )
        super().__init__(path, url)
        self._trailing_slash = path.partition("?")[0].endswith("/")
        self._fixed = None if "{" in path or "}" in path else path

    def fill(self, values: Values) -> str:
        path = super().fill(values) if self._fixed is None else self._fixed
        segments = path.partition("?")[0].split("/")[1 : -1 if self._trailing_slash else None]
        for number, segment in enumerate(segments, 1):
            if segment in ("", ".", ".."):
                raise NotBindable(f"segment {number} of the path is {segment!r}, so it would name something else")
        return path


def key_of(operation_id: str, *, quotes: bool) -> str:
    """The value of the Idempotency-Key header: a structured-field string, or the bare id.

    Raises :class:`NotBindable` for an id that no header can carry.
    """
    if len(operation_id) > KEY_CHARACTERS_MAX or not _KEY.fullmatch(operation_id):
        why = f"it is not printable ASCII of at most {KEY_CHARACTERS_MAX} characters"
        raise NotBindable(f"the operation id {operation_id[:80]!r} cannot be sent as a key: {why}")
    if not quotes:
        return operation_id
    escaped = operation_id.replace("\\", "\\\\").replace('"', '\\"')
    return f'"{escaped}"'
