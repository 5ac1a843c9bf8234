"""Reads and conditional writes of one S3 object."""

import asyncio
import re
import secrets
import time
from dataclasses import dataclass
from urllib.parse import quote, urlsplit

from ...base.errors import ConfigurationError, ResourceUnavailable
from ...base.logs import get_logger
from ...base.redaction import Quoted
from ..common.errors import unavailable
from ..common.http.client import HttpClient, retry_after_ns
from ..common.http.request import NoAnswer, NotSent, Reply
from ..common.ledger.compare_and_set import AnswerLost, Conflict, Versioned
from ..common.tls import ClientTls
from .signature import Credentials, signed

_CODE = re.compile(rb"<Code>([A-Za-z0-9.]{1,100})</Code>")
_MESSAGE = re.compile(rb"<Message>([^<]{1,200})</Message>")
NO_SUCH_ETAG = '"00000000000000000000000000000000"'
PROBE_TRIES = 3
THROTTLED_TRIES = 4
THROTTLED_PAUSE_S_MAX = 2.0
_PROBE = b"fencepost asks whether conditions are kept\n"

_log = get_logger(__name__)


@dataclass(frozen=True, slots=True)
class S3Place:
    """The location of an S3 object. ``endpoint`` is ``https://host:port``, or empty for Amazon S3 in ``region``."""

    bucket: str
    key: str
    region: str
    endpoint: str = ""
    tls: ClientTls | None = None

    @property
    def url(self) -> str:
        key = quote(self.key, safe="/-_.~")
        if self.endpoint:
            return f"{self.endpoint.rstrip('/')}/{quote(self.bucket, safe='')}/{key}"
        host = f"s3.{self.region}.amazonaws.com"
        # Put a bucket name that has a dot into the path. As a subdomain, it would not match Amazon's wildcard
        # certificate.
        return f"https://{host}/{self.bucket}/{key}" if "." in self.bucket else f"https://{self.bucket}.{host}/{key}"


class S3Object:
    """An S3 object as a :class:`.compare_and_set.Document`. The object's ETag serves as the version."""

    def __init__(self, name: str, place: S3Place, credentials: Credentials, connect_ns: int, answer_ns: int) -> None:
        self._name = name
        self._url = place.url
        self._region = place.region
        self._credentials = credentials
        # The size limit is generous, so that an object that has outgrown object_max can still be read.
        self.client = HttpClient(
            name,
            "s3",
            place.url,
            connect_ns=connect_ns,
            answer_ns=answer_ns,
            connections=2,
            body_bytes_max=64 << 20,
            tls=place.tls,
        )
        self.tested = False
        self.shortfall = ""
        """Why the store may accept a write whose condition fails; empty if no reason is known."""
        self._versioned = False
        self._bare_etags = False

    async def test(self) -> None:
        """Check on a probe object that the store honours conditional writes.

        A store that does not know the conditions would ignore them, write all the same, and lose the fence.
        Raises :class:`ConfigurationError`, :class:`ResourceUnavailable`.
        """
        if self.tested:
            return
        try:
            await self._probe({"If-None-Match": "*"}, made=True)
            for condition in ({"If-None-Match": "*"}, {"If-Match": NO_SUCH_ETAG}):
                await self._probe(condition, made=False)
            self._bare_etags = await self._needs_bare_etags()
            if self._bare_etags:
                await self._probe(self._if_match(NO_SUCH_ETAG), made=False)
            await self._probe_missing()
        except AnswerLost as error:
            raise self._unreachable("does not answer", error) from error
        self.tested = True

    async def _needs_bare_etags(self) -> bool:
        """Whether If-Match works only if the ETag is sent without its quotes, as in some releases of Ceph."""
        for _ in range(PROBE_TRIES):  # Another node may rewrite the probe object meanwhile.
            etag = (await self.read(".probe")).version
            for bare in (False, True) if etag else ():
                reply = await self._send("PUT", _PROBE, {"If-Match": etag.strip('"') if bare else etag}, ".probe")
                if reply.status == 200:
                    return bare
                if reply.status not in (400, 404, 409, 412):
                    raise self._unavailable(reply)
        raise ConfigurationError(
            f"resource {self._name!r}: {self._url} refuses If-Match even with an object's current ETag, so nothing "
            "could be written",
            next_step="use a store that has conditional writes, with no proxy in between that changes ETags",
        )

    def _if_match(self, etag: str) -> dict[str, str]:
        return {"If-Match": etag.strip('"') if self._bare_etags else etag}

    async def _probe_missing(self) -> None:
        """Detect MinIO releases that ignore If-Match on a missing object (minio/minio#21526).

        Those releases also ignore conditions while they lack read quorum (#21603), which cannot be probed directly.
        """
        suffix = f".probe-{secrets.token_hex(8)}"
        reply = await self._send("PUT", _PROBE, self._if_match(NO_SUCH_ETAG), suffix)
        if reply.status == 429 or reply.status >= 500:
            raise self._unavailable(reply)
        self.shortfall = ""
        if reply.status == 200:
            self.shortfall = (
                "the store ignores If-Match on a missing object; MinIO releases that do so also ignore conditions "
                "while they lack read quorum, so a deposed leader could overwrite the object"
            )
            await self._send("DELETE", b"", {}, suffix)

    async def _probe(self, condition: dict[str, str], *, made: bool) -> None:
        reply = await self._send("PUT", _PROBE, condition, suffix=".probe")
        if reply.status in (409, 412) or (made and reply.status == 200):
            return
        if reply.status in (200, 501):
            (header,) = condition
            raise ConfigurationError(
                f"resource {self._name!r}: {self._url} does not honour {header} when an object is put, so it cannot "
                "hold a fence",
                next_step="use a store that has conditional writes",
            )
        raise self._unavailable(reply)

    async def read(self, suffix: str = "") -> Versioned:
        try:
            reply = await self._send("GET", b"", {}, suffix)
        except AnswerLost as error:
            raise self._unreachable("cannot be read", error) from error
        if reply.status == 200 and reply.headers.get("ETag"):
            return Versioned(reply.body, reply.headers["ETag"])
        if reply.status == 404 and _code(reply) in ("NoSuchKey", ""):
            return Versioned(None, "")
        if reply.status == 403 and _code(reply) == "AccessDenied":
            # A 403 must not be taken for a missing object, because the object may exist and hold a fence.
            raise self._unavailable(
                reply, "; grant s3:GetObject and s3:ListBucket (without it a missing object is 403)"
            )
        raise self._unavailable(reply)

    async def replace(self, data: bytes, before: str) -> str:
        condition = self._if_match(before) if before else {"If-None-Match": "*"}
        reply = await self._send("PUT", data, {**condition, "Content-Type": "application/json"})
        if reply.status == 200 and reply.headers.get("ETag"):
            if not self._versioned and reply.headers.get("x-amz-version-id", "null") != "null":
                self._versioned = True
                _log.warning(
                    "bucket_is_versioned",
                    reason="with versioning, every batch keeps a full copy of the object",
                    resource=self._name,
                    next_step="expire noncurrent versions with a lifecycle rule",
                )
            return reply.headers["ETag"]
        # Besides 412, two statuses mean a conflict: 409 for a concurrent write, and 404 if the object was deleted.
        if reply.status in (409, 412) or (reply.status == 404 and _code(reply) == "NoSuchKey"):
            raise Conflict
        if reply.status == 200 or reply.status >= 500:
            raise AnswerLost(f"the store answered {reply.status} {_code(reply)}")
        raise self._unavailable(reply)

    async def _send(self, method: str, data: bytes, headers: dict[str, str], suffix: str = "") -> Reply:
        """Send a request, and retry after a 429. Throttling is normal: Cloudflare R2 allows one write per second."""
        for _ in range(THROTTLED_TRIES - 1):
            reply = await self._send_once(method, data, headers, suffix)
            if reply.status != 429:
                return reply
            pause_s = retry_after_ns(reply.headers, time.time_ns()) / 1e9 if "Retry-After" in reply.headers else 1.0
            await asyncio.sleep(min(pause_s, THROTTLED_PAUSE_S_MAX))
        return await self._send_once(method, data, headers, suffix)

    async def _send_once(self, method: str, data: bytes, headers: dict[str, str], suffix: str) -> Reply:
        parts = urlsplit(self._url + suffix)
        all_headers = signed(
            method,
            parts.netloc,
            parts.path,
            headers,
            data,
            region=self._region,
            credentials=self._credentials,
            now_ns=time.time_ns(),
        )
        try:
            return await self.client.request(method, self._url + suffix, headers=all_headers, content=data or None)
        except NotSent as error:
            raise self._unreachable("cannot be reached", error) from error
        except NoAnswer as error:
            raise AnswerLost(str(error)) from error

    def _unreachable(self, what: str, error: Exception) -> ResourceUnavailable:
        return unavailable(self._name, f"{self._url} {what}: {error}", "check the store and the network")

    def _unavailable(self, reply: Reply, hint: str = "") -> ResourceUnavailable:
        message = _MESSAGE.search(reply.body)
        text = message[1].decode(errors="replace") if message else ""
        why = f"{reply.status} {_code(reply)} {text}".rstrip()
        error = unavailable(
            self._name,
            f"{self._url} refuses: {why}{hint}",
            "none needed: it is retried"
            if reply.status == 429
            else "check bucket, region, credentials and the clock of this machine",
        )
        error.__cause__ = Quoted(text)
        return error


def _code(reply: Reply) -> str:
    found = _CODE.search(reply.body)
    return found[1].decode() if found else ""
