"""Handles one request: forwards it, refuses it, replays its response, or reports an unknown outcome.

The order is: durably mark the request as sent, send it, durably store the response, respond. A request is sent at most
once unless the API recognises its key. A request with a higher token waits for those in flight with lower ones. A
deposed leader's request therefore cannot take effect after its successor's, unless the API keeps working on a request
that the proxy has timed out.
"""

import asyncio
import contextlib
import hashlib
import re
import sqlite3
import time
from collections.abc import Callable
from functools import partial
from urllib.parse import quote, unquote_to_bytes

from ...base.errors import (
    Busy,
    CommandInvalid,
    FenceError,
    FencepostError,
    NotFound,
    OperationIdReused,
    OutcomeUnknown,
    ResourceUnavailable,
    StaleLeader,
    TokenMissing,
    WrongCluster,
)
from ...base.logs import get_logger
from ...base.token import FencingToken
from ...outbox.resource import FenceMode
from ...resources.common.http.client import HttpClient
from ...resources.common.http.request import InvalidRequest, NoAnswer, NotSent, Reply
from ...resources.http.answer import is_busy
from ...resources.http.proxied import FENCE_HEADER, PROXY_HEADER
from ...transport.http.messages import HttpAnswer, HttpRequest, idempotency_key, json_answer, problem_of
from .settings import ProxySettings
from .store import FenceHeaders, MarkState, ProxyStore, StoredResponse
from .writer import Writer

_LOG = get_logger("fencepost.proxy")

OWN_PATH = "/.fencepost/"
"""The path prefix of the proxy's own endpoints. Requests under it are never forwarded."""
SAFE_METHODS = frozenset({"GET", "HEAD", "OPTIONS"})

_TOKEN = re.compile(r"([0-9]{1,19})\.([0-9]{1,19})")
_HOP_BY_HOP = frozenset(
    {
        *("connection", "keep-alive", "proxy-authenticate", "proxy-authorization", "te", "trailer", "upgrade"),
        *("transfer-encoding", "host", "content-length", "expect", "accept-encoding"),
    }
)
_DROPPED_FROM_ANSWERS = _HOP_BY_HOP | {"content-type", "date", "server", PROXY_HEADER.lower()}
_KEPT = frozenset({"authorization", "content-type", "content-encoding", "idempotency-key"})
"""These headers are forwarded even if the Connection header lists them, since they define the request's meaning."""
_NO_ANSWER = "it was sent, but no complete response arrived: the API may have executed it, or still may"


class FencedProxy:
    """Answers the requests of the proxy's port."""

    def __init__(self, store: ProxyStore, client: HttpClient, settings: ProxySettings, authorization: str = "") -> None:
        self._store = store
        self._client = client
        self._upstream = settings.upstream.rstrip("/")
        self._keyed = settings.upstream_keyed
        self._again_ns = settings.horizon_ns if self._keyed else 0
        self._answer_bytes_max = settings.answer_bytes_max
        self.authorization = authorization
        self._durably = Writer(store)
        self._under_way: dict[FenceHeaders, set[asyncio.Future[None]]] = {}
        self._sent: set[str] = set()
        """The operation ids of requests that this process has recorded as sent, and whose outcome is not yet stored."""
        self._stopping = False

    async def drain(self, within_s: float) -> None:
        """Refuse new writes, and wait for the writes in flight, which would otherwise be left in doubt."""
        self._stopping = True
        if self._under_way:
            await asyncio.wait(set().union(*self._under_way.values()), timeout=within_s)

    async def close(self) -> None:
        await self._client.close()
        await self._durably.close()

    # -- one request ------------------------------------------------------------------------------------

    async def __call__(self, request: HttpRequest) -> HttpAnswer:
        try:
            if request.path.startswith(OWN_PATH):
                return await self._own(request)
            if not {".", ".."}.isdisjoint(request.path.split("/")):
                # The API could resolve "." or ".." to a path outside the configured upstream URL.
                raise CommandInvalid("a path with . or .. is not forwarded")
            if request.method in SAFE_METHODS:
                return await self._pass(request)
            return await self._change(request)
        except FencepostError as error:
            if isinstance(error, FenceError):
                _LOG.warning("refused at the fence", code=error.code, method=request.method, reason=error.message)
                with contextlib.suppress(sqlite3.Error):  # Refuse the request even if counting it fails.
                    await self._durably(self._store.refused)
            return _refusal(error)
        except sqlite3.Error as error:
            # The request was not forwarded. A storage error after forwarding is raised as OutcomeUnknown instead.
            _LOG.error("fence_file_failed", error=str(error))
            return _refusal(ResourceUnavailable(f"the proxy cannot write its fence file, nothing was sent: {error}"))

    async def _own(self, request: HttpRequest) -> HttpAnswer:
        what = (request.method, request.path.removeprefix(OWN_PATH))
        if what == ("GET", "status"):
            status = dict(await self._durably(self._store.status))
            under_way = sum(map(len, self._under_way.values()))
            return json_answer({**status, "upstream_keyed": self._keyed, "under_way": under_way})
        if what == ("POST", "claim"):
            sender = _fence_headers(request)
            if sender is None:
                raise TokenMissing("a claim needs a token")
            before = await self._durably(lambda: self._store.claim(sender, time.time_ns()))
            await self._wait_for_lower_tokens(sender)
            counts = await self._durably(self._store.counts)
            _LOG.info("fence_claimed", token=str(sender.token), holder=sender.holder)
            previous = None if before is None or before.token.term == 0 else before
            return json_answer(
                {
                    "upstream_keyed": self._keyed,
                    "mode": self._store.mode.value,
                    **counts,
                    "previous": None if previous is None else str(previous.token),
                    "previous_holder": "" if previous is None else previous.holder,
                }
            )
        raise NotFound(f"the proxy serves GET {OWN_PATH}status and POST {OWN_PATH}claim")

    async def _pass(self, request: HttpRequest) -> HttpAnswer:
        """Forward a request without fencing or recording it."""
        try:
            reply = await self._send(request)
        except NotSent as error:
            raise _not_sent(error) from error
        except NoAnswer as error:
            raise OutcomeUnknown(f"{_NO_ANSWER} ({error})") from error
        return _answer_of(self._stored(reply))

    async def _change(self, request: HttpRequest) -> HttpAnswer:
        if self._stopping:
            raise ResourceUnavailable("the proxy is being stopped", next_step="retry with the same id")
        sender = _fence_headers(request)
        if sender is None:
            if self._store.mode is FenceMode.ENFORCE:
                raise TokenMissing(
                    f"{request.method} needs a token",
                    next_step="send X-Fencepost-Cluster, X-Fencepost-Token, X-Fencepost-Holder and Idempotency-Key",
                )
            await self._durably(lambda: self._store.unfenced(time.time_ns()))
            return await self._pass(request)
        # Register the request as in flight before checking its token. If a claim with a higher token comes before the
        # check, the request is refused. If the claim comes after the check, the claim waits for the request.
        done: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        requests = self._under_way.setdefault(sender, set())
        requests.add(done)
        try:
            return await self._marked(request, sender, _operation_id(request))
        finally:
            requests.remove(done)
            if not requests:
                del self._under_way[sender]
            done.set_result(None)

    async def _marked(self, request: HttpRequest, sender: FenceHeaders, operation_id: str) -> HttpAnswer:
        digest = _digest(request)
        mark = await self._durably(
            lambda: self._store.mark(sender, operation_id, digest, time.time_ns(), again_ns=self._again_ns)
        )
        if isinstance(mark, StoredResponse):
            return _answer_of(mark, replayed=True)
        if mark is MarkState.MARKED and operation_id in self._sent:
            raise Busy(f"{operation_id!r} is under way", next_step="retry with the same id")
        if mark is not None:
            raise OutcomeUnknown(
                f"{operation_id!r} was sent before, and its answer never arrived: it is not sent again",
                next_step="ask the API whether it was applied",
            )
        self._sent.add(operation_id)
        try:
            await self._wait_for_lower_tokens(sender)
            return await self._forward(request, operation_id)
        finally:
            self._sent.discard(operation_id)

    async def _forward(self, request: HttpRequest, operation_id: str) -> HttpAnswer:
        """Forward a request that is already recorded as sent, and store its outcome before responding."""
        settle: Callable[[], None]
        try:
            reply = await self._send(request)
        except NotSent as error:
            await self._settled(operation_id, lambda: self._store.released(operation_id))
            raise _not_sent(error) from error
        except NoAnswer as error:
            await self._settled(operation_id, lambda: self._store.lost(operation_id))
            raise OutcomeUnknown(f"{_NO_ANSWER} ({error})", next_step="ask the API whether it was applied") from error
        stored = self._stored(reply)
        if reply.status in (401, 407) or is_busy(reply):
            # The API did not execute the request, so the same operation id may be sent again.
            settle = partial(self._store.released, operation_id)
        elif self._keyed and (reply.status == 409 or reply.status >= 500):
            # The API deduplicates, so a retry is safe and may get a final response.
            settle = partial(self._store.lost, operation_id)
        else:
            settle = partial(self._store.answered, operation_id, stored, time.time_ns())
        await self._settled(operation_id, settle)
        return _answer_of(stored)

    async def _settled(self, operation_id: str, settle: Callable[[], None]) -> None:
        try:
            await self._durably(settle)
        except sqlite3.Error as error:
            # The file still records the request as sent without an outcome, so a retry will find the request in doubt.
            _LOG.error("outcome_not_stored", operation=operation_id, error=str(error))
            raise OutcomeUnknown(f"the outcome of {operation_id!r} could not be stored: {error}") from error

    async def _wait_for_lower_tokens(self, sender: FenceHeaders) -> None:
        """Wait for the requests in flight that carry lower tokens.

        The wait is bounded, because each request has a timeout and the fence refuses new requests with those tokens.
        """
        scope, token = sender.scope, sender.token
        lower = [requests for each, requests in self._under_way.items() if each.scope == scope and each.token < token]
        if lower:
            await asyncio.wait(set().union(*lower))

    # -- the upstream API ---------------------------------------------------------------------------

    async def _send(self, request: HttpRequest) -> Reply:
        lines = [value for name, value in request.headers if name == "connection"]
        named = {each.strip().lower() for each in ",".join(lines).split(",")} - _KEPT
        headers: dict[str, str] = {}
        for name, value in request.headers:
            if name not in _HOP_BY_HOP and (name not in named or name.startswith("x-fencepost-")):
                headers[name] = f"{headers[name]}, {value}" if name in headers else value
        if self.authorization:
            headers["authorization"] = self.authorization
        return await self._client.request(
            request.method, self._upstream + request.target, headers=headers, content=request.body or None, whole=False
        )

    def _stored(self, reply: Reply) -> StoredResponse:
        all_headers = reply.headers.lines  # Keep repeated headers apart, because joining them would corrupt Set-Cookie.
        named = {each.strip().lower() for each in reply.headers.get("Connection", "").split(",")}
        dropped = _DROPPED_FROM_ANSWERS | named
        headers = [(name, value) for name, value in all_headers if name.lower() not in dropped]
        kind = next((value for name, value in all_headers if name.lower() == "content-type"), "")
        headers.append(("Content-Type", kind or "application/octet-stream"))
        if len(reply.body) >= self._answer_bytes_max:
            headers.append(("X-Fencepost-Cut", "true"))
        return StoredResponse(reply.status, headers, reply.body)


_STATUS: tuple[tuple[type[FencepostError], int], ...] = (
    (TokenMissing, 428),
    (WrongCluster, 403),
    (FenceError, 412),
    (OperationIdReused, 422),
    (Busy, 409),
    (OutcomeUnknown, 504),
    (ResourceUnavailable, 503),
    (NotFound, 404),
)


def _not_sent(error: NotSent) -> FencepostError:
    if isinstance(error, InvalidRequest):
        return CommandInvalid(f"nothing was sent: {error}")
    return ResourceUnavailable(f"the API cannot be reached, nothing was sent: {error}")


def _refusal(error: FencepostError) -> HttpAnswer:
    status = next((number for kind, number in _STATUS if isinstance(error, kind)), 400)
    answer = problem_of(error, status)
    more = ((PROXY_HEADER, error.code), *((("Retry-After", "1"),) if status in (409, 503) else ()))
    if isinstance(error, StaleLeader) and error.fence_token:
        more = (*more, (FENCE_HEADER, str(error.fence_token)))
    return answer._replace(headers=more)


def _answer_of(stored: StoredResponse, *, replayed: bool = False) -> HttpAnswer:
    headers = [each for each in stored.headers if each[0] != "Content-Type"]
    if replayed:
        headers = [each for each in headers if each[0].lower() != "idempotent-replayed"]
        headers.append(("Idempotent-Replayed", "true"))
    return HttpAnswer(stored.status, stored.body, dict(stored.headers)["Content-Type"], tuple(headers))


def _fence_headers(request: HttpRequest) -> FenceHeaders | None:
    """Parse the token headers; None if there are none. Raises :class:`CommandInvalid` if they are invalid."""
    shown = [request.header(f"x-fencepost-{name}") for name in ("cluster", "token", "holder")]
    scope = quote(unquote_to_bytes(request.header("x-fencepost-scope").encode("latin-1")))  # Normalise escaping.
    if scope and shown[2]:
        raise CommandInvalid("send X-Fencepost-Scope with a scope's token, or X-Fencepost-Holder with an executor's")
    shown[2] = shown[2] or scope
    if not any(shown):
        return None
    found = _TOKEN.fullmatch(shown[1])
    if not all(shown) or found is None or max(int(found[1]), int(found[2])) >= 1 << 63:
        raise CommandInvalid(
            "X-Fencepost-Cluster, X-Fencepost-Token (incarnation.term, decimal) and X-Fencepost-Holder are all needed; "
            "with a scope's token, send X-Fencepost-Scope instead of X-Fencepost-Holder"
        )
    return FenceHeaders(shown[0], FencingToken(int(found[1]), int(found[2])), shown[2], scope)


def _operation_id(request: HttpRequest) -> str:
    value = idempotency_key(request.header("idempotency-key"))
    if not 0 < len(value) <= 512:
        raise CommandInvalid("a request with a token needs an Idempotency-Key of 1 to 512 characters")
    return value


def _digest(request: HttpRequest) -> bytes:
    digest = hashlib.blake2b(digest_size=16)
    for part in (request.method, request.target, request.header("content-type")):
        digest.update(part.encode("latin-1") + b"\n")
    digest.update(request.body)
    return digest.digest()
