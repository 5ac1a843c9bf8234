"""Handlers in the user's own service, called over HTTP (docs/resources/service.md)."""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING

import msgspec

from ...base import values
from ...base.errors import ResourceUnavailable
from ...base.logs import get_logger
from ...base.metadata import trace_context
from ...base.settings import DURATION, setting
from ...base.token import FencingToken
from ...outbox.resource import Attempt, AttemptOutcome, AttemptStatus, Fence, Found, Guarantee
from ..common.errors import unavailable
from ..common.handlers import CLAIM_TIMEOUT_S, TIMEOUT_NS, HandlerAdapter
from ..common.http.client import HttpClient, uses_tls
from ..common.http.request import NoAnswer, NotSent
from ..common.http.secrets import origin
from ..common.ledger.query import Lookup
from ..common.ledger.records import check_fence
from ..common.outcomes import RESULT_BYTES_MAX, failed, succeeded, unknown, unknown_effect
from . import protocol
from .protocol import Action, Command, Reply, Token, WorkerCall

if TYPE_CHECKING:
    from .settings import Settings

DESCRIBE_INTERVAL_S = 5.0
"""How often a leader asks which effects the service has, so that the resource's status reflects new deployments."""
GRACE_S = 1.5
"""Added to a call's timeout, so that the worker's own report of the timeout arrives first."""

_SPARE_CONNECTIONS = 4
"""Extra connections for claims, queries and descriptions, which do not count towards ``concurrency``."""
_CHECK_SERVICE = "check that the workers run, that url leads to them, and that they have the secret; commands wait"
_REPLIES = msgspec.json.Decoder(Reply)
_log = get_logger(__name__)


@dataclass(frozen=True)
class ServiceEffect:
    timeout_ns: int = setting(
        "timeout", DURATION, "the longest that one call may take; if unset, the handler's own timeout", default=0
    )


class ServiceResource(HandlerAdapter):
    """A resource of kind ``service``.

    Any copy of the service may answer any call, so the workers keep no fence. As with ``python``, tokens are compared
    in this process and by the handlers' target.
    """

    kind = "service"

    def __init__(self, settings: Settings, cluster_id: str, environment: Mapping[str, str]) -> None:
        name, url, effects = settings.name, settings.url, settings.effects
        super().__init__(
            name,
            effects,
            cluster_id,
            settings.concurrency,
            settings.guarantee,
            settings.allow_duplicates,
            settings.horizon_ns,
        )
        # End the path with a slash, because web frameworks would otherwise answer with a redirect.
        path, mark, query = url.partition("?")
        self._url = f"{path.rstrip('/')}/{mark}{query}"
        self._secrets = settings.secrets(environment)
        self._configured_s: dict[str, float] = {effect: each.timeout_ns / 1e9 for effect, each in effects.items()}
        self._described_s: dict[str, float | None] = {}
        self._client = HttpClient(
            name,
            self.kind,
            url,
            connect_ns=settings.connect_timeout_ns,
            answer_ns=TIMEOUT_NS,
            connections=settings.concurrency + _SPARE_CONNECTIONS,
            body_bytes_max=protocol.REPLY_BYTES_MAX,
            tls=settings.client_tls(name, encrypted=uses_tls(url)),
        )
        self._answering = True
        """False after a call that no worker answered, until a worker answers again."""
        self._watcher: asyncio.Task[None] | None = None
        self.missing_effects: frozenset[str] = frozenset()
        """The configured effects that the most recently asked worker did not have. Readable from any thread."""

    def remedy(self, error: str) -> str:
        return _CHECK_SERVICE if error.startswith(("no answer from a worker", "the worker refuses")) else ""

    async def open(self) -> None:
        """Prepare the client without connecting. Raises :class:`ConfigurationError` for a missing library or file."""
        await self._client.open()

    async def close(self) -> None:
        """Close the connections. Calls in flight are cut off and may have been applied. Safe to call twice."""
        await self._stop_watching()
        await self._client.close()

    async def claim(self, token: FencingToken, holder: str) -> Fence | None:
        """Claim the resource, which requires that a worker answers.

        If the resource is fenced and has a claim hook, that hook must succeed too.
        """
        check_fence(self.name, self._fence, self._cluster_id, token, holder)
        await self._describe(token, holder)
        if self.guarantee is Guarantee.FENCED:
            self.absence_is_final = (await self._require("claim", token, holder, "done", "missing")).outcome == "done"
        before = await super().claim(token, holder)
        await self._stop_watching()
        if self._revoked is None or token > self._revoked:
            self._watcher = asyncio.create_task(self._watch(token, holder))
        return before

    async def revoke(self, token: FencingToken) -> None:
        """Make no new calls under ``token``. Calls in flight go on, since disconnecting would not stop them."""
        await super().revoke(token)
        if self._fence is None or self._fence.token <= token:
            self.missing_effects = frozenset()
            await self._stop_watching()

    # -- what the service has ------------------------------------------------------------------------

    async def _describe(self, token: FencingToken, holder: str) -> None:
        effects = (await self._require("describe", token, holder, "done")).effects or {}
        self._described_s.update((name, each.timeout_s) for name, each in effects.items() if name in self.effects)
        self.missing_effects = self.effects.difference(effects)

    async def _watch(self, token: FencingToken, holder: str) -> None:
        while True:
            await asyncio.sleep(DESCRIBE_INTERVAL_S)
            with suppress(ResourceUnavailable):  # Ignore an outage here, because the next attempt reports it.
                await self._describe(token, holder)

    async def _stop_watching(self) -> None:
        watcher, self._watcher = self._watcher, None
        if watcher is not None:
            watcher.cancel()
            await asyncio.wait([watcher])

    # -- one attempt ---------------------------------------------------------------------------------

    async def _attempt(self, token: FencingToken, holder: str, attempt: Attempt) -> AttemptOutcome:
        if attempt.effect not in self.effects:
            return unknown_effect(attempt)
        if not self._answering:
            # A load balancer without workers answers every call with an error, which would give each attempt an unknown
            # outcome. So first make a call that has no effect. If it fails, the commands wait.
            await self._describe(token, holder)
        return await super()._attempt(token, holder, attempt)

    async def _call_handler(self, token: FencingToken, holder: str, attempt: Attempt) -> AttemptOutcome:
        try:
            reply = await self._send("execute", token, holder, attempt)
        except values.InvalidValue as error:
            return failed(f"payload: {error}")
        except NotSent as error:
            raise self._unreachable(error) from error
        except NoAnswer as error:
            return unknown(f"no answer from a worker: {error}")
        if reply.outcome == "missing":
            self.missing_effects |= {attempt.effect}
            reply.error = f"the service has no effect {attempt.effect!r} yet; the command waits for a deploy"
        status = protocol.STATUSES.get(reply.outcome, AttemptStatus.UNKNOWN)
        if status is AttemptStatus.SUCCEEDED:
            return succeeded(self._result(reply, attempt))
        if status is AttemptStatus.FAILED:
            return failed(_reason(reply), final=reply.final)
        pause_ns = int(reply.after_s * 1e9) if status is AttemptStatus.RETRY else 0
        return AttemptOutcome(status, b"", _reason(reply), False, pause_ns)

    async def _call_query(self, token: FencingToken, holder: str, attempt: Attempt) -> Lookup:
        try:
            reply = await self._send("query", token, holder, attempt)
        except values.InvalidValue as error:
            return Lookup(error=f"payload: {error}")
        except (NotSent, NoAnswer) as error:
            return Lookup(error=f"no answer from a worker: {error}", transient=True)
        if reply.outcome == "done":
            return Lookup(Found.APPLIED, self._result(reply, attempt))
        if reply.outcome == "not_applied":
            return Lookup(Found.NOT_APPLIED)
        return Lookup(error=reply.error, transient=reply.outcome in ("missing", "not_attempted"))

    def _result(self, reply: Reply, attempt: Attempt) -> bytes:
        """The result as canonical JSON, or null if it cannot be stored: the effect has succeeded anyway."""
        with suppress(values.InvalidValue):
            result = values.encode(values.parse(bytes(reply.result) or b"null"))
            if len(result) <= RESULT_BYTES_MAX:
                return result
        _log.warning("result_not_kept", resource=self.name, operation=attempt.operation_id, bytes=len(reply.result))
        return b"null"

    # -- one call ------------------------------------------------------------------------------------

    async def _require(self, action: Action, token: FencingToken, holder: str, *outcomes: str) -> Reply:
        """Make a call that applies no effect. Raises :class:`ResourceUnavailable` for any other outcome."""
        try:
            reply = await self._send(action, token, holder)
        except (NotSent, NoAnswer) as error:
            raise self._unreachable(error) from error
        if reply.outcome not in outcomes:
            why = _reason(reply).removeprefix(f"resource {self.name!r}: ")
            raise unavailable(self.name, why, "see the log of the workers; the call is retried, and commands wait")
        return reply

    def _unreachable(self, error: Exception) -> ResourceUnavailable:
        return unavailable(self.name, f"no worker answers at {origin(self._url)}: {error}", _CHECK_SERVICE)

    async def _send(self, action: Action, token: FencingToken, holder: str, attempt: Attempt | None = None) -> Reply:
        """Send one call to a worker and return its reply.

        Raises :class:`NotSent`, :class:`NoAnswer`, :class:`InvalidValue`, or the target's :class:`FenceError`.
        """
        timeout_s = CLAIM_TIMEOUT_S if attempt is None else self._timeout_s(attempt.effect)
        call = WorkerCall(
            action=action,
            time=int(time.time()),
            resource=self.name,
            guarantee=self.guarantee,
            cluster_id=self._cluster_id,
            token=Token(str(token.incarnation), str(token.term)),
            holder=holder,
            timeout_s=timeout_s,
            command=None if attempt is None else Command.of(attempt),
        )
        body, call_id = msgspec.json.encode(call), os.urandom(12).hex()
        headers = {"Content-Type": "application/json", protocol.CALL_HEADER: call_id}
        if attempt is not None:
            headers.update(trace_context(attempt.metadata))
        if self._secrets:
            headers[protocol.SIGNATURE_HEADER] = ",".join(protocol.signatures(self._secrets, body))
        try:
            response = await self._client.request(
                "POST", self._url, headers=headers, content=body, answer_s=timeout_s + GRACE_S
            )
            reply = _reply_to(call_id, response.status, response.body)
        except NoAnswer:
            self._answering = False
            raise
        self._answering = True
        if action != "describe" and reply.outcome in protocol.REJECTIONS:
            raise protocol.REJECTIONS[reply.outcome](_reason(reply))
        return reply

    def _timeout_s(self, effect: str) -> float:
        return self._configured_s.get(effect) or self._described_s.get(effect) or TIMEOUT_NS / 1e9


def _reply_to(call_id: str, status: int, body: bytes) -> Reply:
    """Decode a worker's reply. The HTTP status is ignored, because a load balancer may have produced it."""
    try:
        reply = _REPLIES.decode(body)
    except (ValueError, msgspec.DecodeError, RecursionError) as error:
        detail = f" ({error})" if call_id.encode() in body else ""
        raise NoAnswer(f"HTTP {status} with a body that is not a worker's reply{detail}") from None
    if reply.call != call_id:
        raise NoAnswer(f"HTTP {status} with a reply to another call")
    return reply


def _reason(reply: Reply) -> str:
    return reply.error or f"the worker answered {reply.outcome!r}"
