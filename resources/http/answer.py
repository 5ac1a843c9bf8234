"""Maps HTTP responses to attempt outcomes."""

import base64
import codecs
import contextlib
import hashlib
import re
import zlib
from collections import OrderedDict
from collections.abc import Mapping

from ...base.values import InvalidValue, encode, parse
from ...outbox.resource import AttemptOutcome, AttemptStatus
from ...outbox.state.causes import Cause
from ...outbox.state.phrases import KEY_REUSED
from ..common.http.client import charset_of, retry_after_ns
from ..common.http.request import Reply
from ..common.http.secrets import Secrets
from ..common.outcomes import RESULT_BYTES_MAX, failed, waits

REMEMBERED = 10_000
GATEWAY_ERRORS = frozenset({502, 503, 504})
"""Statuses that come from a gateway. They do not show what response the API has stored for an idempotency key."""
REPLAYED_HEADERS = ("Idempotent-Replayed", "Idempotency-Replayed")
CONFLICTS = ("in-progress", "retry", "failed", "succeeded")
"""The meanings that a user can configure for status 409.

In order: a request with the same key is still being processed; the request was not applied and may be retried; it was
refused permanently; it was applied earlier.
"""

_REUSE = r"re-?us|(?<![a-z])used|already|another|differ|conflict|duplicate|same|taken|unique"
_KEY = r"(?<![a-z])key(?![a-z])|request.?id"
_REUSED_KEY = re.compile(
    rf"idempotency.?error|idempoten.{{0,100}}(match|exist)|match.{{0,100}}idempoten"
    rf"|(idempoten|{_KEY}).{{0,100}}({_REUSE})|({_REUSE}).{{0,100}}(idempoten|{_KEY})",
    re.IGNORECASE,
)
_DONE_BEFORE = re.compile(r"already|duplicate|exists", re.IGNORECASE)
"""In a 409, these words say that some request has been executed, even if no key is named."""
_ECHO = re.compile(
    rf'"[\w-]{{0,40}}(?:key|request.?id)" ?: ?"(?![^" ]{{0,255}}(?:{_REUSE}))[^" ]{{0,255}}"', re.IGNORECASE
)
"""A JSON field that only repeats an id, as some APIs do in every error."""


def outcome_of(
    reply: Reply, body_bytes_max: int, now_ns: int, secrets: Secrets, conflict: str = "in-progress"
) -> AttemptOutcome:
    """The outcome for a response. A 5xx is unknown, because the request may have been applied."""
    status, replayed = reply.status, is_replay(reply.headers)
    meaning = conflict if status == 409 else ""
    if 200 <= status < 300 or meaning == "succeeded":
        return AttemptOutcome(AttemptStatus.SUCCEEDED, _result(reply, body_bytes_max), "", replayed or status == 409)
    body = _inflated(reply, body_bytes_max)
    text = " ".join(secrets.hide(_text(reply, body) or body.decode(errors="backslashreplace")).split())
    why = f"HTTP {status}{text and f': {text[:200]}'}"
    pause_ns = retry_after_ns(reply.headers, now_ns)
    if is_busy(reply) or (meaning == "retry" and not replayed):
        return AttemptOutcome(AttemptStatus.RETRY, b"", why, False, pause_ns)
    if status in (401, 407):
        # Refused credentials affect every command, so commands wait instead of failing.
        return waits(f"the credentials are refused: {why}")
    if meaning == "in-progress":
        why = f"in progress with the same key (set conflict if this API means something else): {why}"
    elif 400 <= status < 500:
        if tells_of_reused_key(text) or (status == 409 and _DONE_BEFORE.search(text)):
            return failed(f"{KEY_REUSED}: {why}", replayed=replayed)._because(Cause.KEY_REUSED)
        return failed(why, replayed=replayed)
    elif 300 <= status < 400:
        target = secrets.hide(re.sub(r"(?<=//)[^/]*@|[?#].*", "", reply.headers.get("Location", "")))[:200]
        why = f"HTTP {status} redirects to {target or 'no location'}, which is not followed; check url and path"
    return AttemptOutcome(AttemptStatus.UNKNOWN, b"", why, False, pause_ns)


def tells_of_reused_key(text: str) -> bool:
    """Whether the body of a refusal blames the idempotency key. APIs agree on neither a status nor words for that.

    An ambiguous text counts as blaming the key, because overlooking a reused key can lead to a second payment.
    """
    return _REUSED_KEY.search(_ECHO.sub("", text)) is not None


def is_busy(reply: Reply) -> bool:
    """Whether the API did nothing and asks for a later attempt. Some APIs report their rate limit as 403."""
    headers = reply.headers
    limited = "Retry-After" in headers or "0" in (headers.get(f"{x}RateLimit-Remaining") for x in ("", "X-"))
    return reply.status in (408, 425, 429) or (reply.status in (403, 413, 423) and limited and not is_replay(headers))


def may_deny(reply: Reply, body_bytes_max: int) -> bool:
    """Whether a query's answer, which is cut off or is invalid JSON, may say that the command was not applied."""
    return bool(re.search(rb'"applied"\s*:\s*false', _inflated(reply, body_bytes_max)))


def is_replay(headers: Mapping[str, str]) -> bool:
    return "true" in [headers.get(name, "").lower() for name in REPLAYED_HEADERS]


def _result(reply: Reply, body_bytes_max: int) -> bytes:
    """Status and body as JSON. An oversized body is dropped, since the effect has succeeded anyway."""
    body = _inflated(reply, body_bytes_max)
    text = _text(reply, body)
    if text is None:
        result = encode({"status": reply.status, "body": None, "base64": base64.b64encode(body).decode()})
    else:
        try:
            result = encode({"status": reply.status, "body": parse(text)})
        except InvalidValue:
            result = encode({"status": reply.status, "body": text or None})
    if max(len(reply.body), len(body)) >= body_bytes_max or len(result) > RESULT_BYTES_MAX:
        return encode({"status": reply.status, "body": None, "cut": True})
    return result


def _inflated(reply: Reply, bytes_max: int) -> bytes:
    """Decompress the body. Some servers compress although they were asked not to."""
    if reply.headers.get("Content-Encoding", "").lower() in ("gzip", "deflate"):
        with contextlib.suppress(zlib.error):
            stream = zlib.decompressobj(zlib.MAX_WBITS | 32)
            body = stream.decompress(reply.body, bytes_max)
            if len(body) == bytes_max or (stream.eof and not stream.unused_data):
                return body
    return reply.body


def _text(reply: Reply, body: bytes) -> str | None:
    """Decode the body in its declared character set, or as UTF-8 if none is declared. Returns None if that fails."""
    content_type = reply.headers.get("Content-Type", "")
    is_json = "json" in content_type.lower()
    if is_json and body.isascii() and b"\0" not in body:
        return body.decode()  # A shortcut for the usual answer.
    marked = "utf-16" if body.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)) else "utf-8"
    charsets = [charset_of(content_type) or (marked if is_json or content_type.startswith("text/") else "utf-8")]
    if is_json and b"\0" not in body:
        charsets.insert(0, "utf-8")  # JSON is UTF-8 (RFC 8259), whatever default a web server appends to the type.
    if body.isascii():
        charsets.append("ascii")  # a fallback for a misspelt character set
    for charset in charsets:
        with contextlib.suppress(LookupError, ValueError):
            # Encoding again rejects lone surrogates, which some codecs let through.
            return body.decode(charset).encode().decode("utf-8-sig")
    return None


class StoredErrors:
    """Recognises an error that the API has stored under an idempotency key and would return for every retry."""

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._last: OrderedDict[str, tuple[bytes, int]] = OrderedDict()

    def is_stored(self, operation_id: str, reply: Reply) -> bool:
        """Whether every retry would get this same error.

        That is assumed if the API marks the response as a replay, or has returned it ``limit`` times in a row. A
        ``limit`` of 0 turns the counting off.
        """
        # A 303 points at the result of a request that was processed, so a retry would get the same response.
        if reply.status == 303 or (reply.status >= 300 and is_replay(reply.headers)):
            return True
        if reply.status < 500 or reply.status in GATEWAY_ERRORS or not self._limit:
            self._last.pop(operation_id, None)
            return False
        digest = hashlib.blake2b(b"%d %b" % (reply.status, reply.body), digest_size=16).digest()
        before, times = self._last.pop(operation_id, (b"", 0))
        times = times + 1 if before == digest else 1
        self._last[operation_id] = (digest, times)
        if len(self._last) > REMEMBERED:
            self._last.popitem(last=False)
        return times >= self._limit
