"""Handlers in the user's own service, called over HTTP (docs/resources/service.md)."""

import asyncio
import os
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, ClassVar

import msgspec

from ...base import values
from ...base.errors import CommandInvalid, FenceError, Outcome, ResourceUnavailable
from ...base.field_kinds import FieldKinds, unknown_kinds
from ...base.logs import get_logger
from ...base.metadata import trace_context
from ...base.redaction import Quoted
from ...base.settings import DURATION, setting
from ...base.shapes import Shape
from ...base.token import FencingToken
from ...outbox.capabilities import Binding, Occupied, Success
from ...outbox.resource import (
    Attempt,
    AttemptOutcome,
    AttemptStatus,
    CallLost,
    Fence,
    Guarantee,
    QueryStatus,
    StoredFence,
)
from ...outbox.sighting import Sighting
from ...outbox.state.causes import Cause
from ...outbox.state.codec import OMITTED_RESULT
from ...outbox.state.phrases import WORKER_LOST
from ..common.adapter import fence_of
from ..common.errors import OtherServer, as_outage, other_server, unavailable
from ..common.handlers import CLAIM_TIMEOUT_S, TIMEOUT_NS, HandlerAdapter
from ..common.http.client import HttpClient, uses_tls
from ..common.http.request import NoAnswer, NotSent, TimedOut
from ..common.http.secrets import origin
from ..common.ledger.query import Lookup
from ..common.ledger.records import check_fence, stale_leader
from ..common.outcomes import BEHIND, RESULT_BYTES_MAX, again, failed, replayed, succeeded, unknown, unknown_effect
from . import protocol
from .clocks import WorkerClocks
from .protocol import Action, Command, Reply, Succeeded, Token, Verdict, WorkerCall
lazy from .settings import Settings

DESCRIBE_INTERVAL_S = 5.0
"""How often a leader asks which effects the service has, so that the resource's status reflects new deployments."""
GRACE_S = protocol.TRANSIT_S + 0.5
"""Added to a call's timeout, so that the worker's own report of the timeout arrives first."""
BATCH_BYTES = 512 << 10
"""The most bytes of commands in a call that has several. Many load balancers refuse a body above 1 MiB."""
SPLIT_S = 1.0
"""For how long the parts of a batch that needs several calls are sent one after another.

The rest returns to the dispatcher, which checks again for a pause, a cancellation and the horizon.
"""

_SPARE_CONNECTIONS = 4
"""Extra connections for claims, queries and descriptions, which do not count towards ``concurrency``."""
_CHECK_SERVICE = "check that the workers run, that url leads to them, and that they have the secret; commands wait"
_RAISE_LIMIT = "raise the balancer's limit for request bodies, such as client_max_body_size in nginx"
_NOBODY = FencingToken(0, 0), ""
"""The token and holder of a call that only reads."""
_REPLIES = msgspec.json.Decoder(Reply)
_log = get_logger(__name__)


@dataclass(frozen=True)
class ServiceEffect:
    timeout_ns: int = setting(
        "timeout", DURATION, "the longest that one call may take; if unset, the handler's own timeout", default=0
    )


class _TooLarge(NotSent):
    """A server in front of the workers refused the call for its size."""


class ServiceResource(HandlerAdapter):
    """A resource of kind ``service``.

    Any copy of the service may answer any call, so the workers keep no fence. As with ``python``, tokens are compared
    in this process and by the handlers' target.
    """

    kind: ClassVar[str] = "service"
    one_per_lane = _has_workers = True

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
        self._configured_s = {effect: protocol.seconds_of(each.timeout_ns) for effect, each in effects.items()}
        self._described_s: dict[str, float | None] = {}
        self._described: Mapping[str, protocol.EffectDescription] = {}
        self._client = HttpClient(
            name,
            self.kind,
            url,
            connect_ns=settings.connect_timeout_ns,
            answer_ns=TIMEOUT_NS,
            connections=settings.concurrency + _SPARE_CONNECTIONS,
            body_bytes_max=protocol.REPLY_BYTES_MAX + (settings.batch_limit - 1) * protocol.OUTCOME_BYTES_MAX,
            tls=settings.client_tls(name, encrypted=uses_tls(url)),
        )
        self._configured_batch_limit = self.batch_limit = settings.batch_limit
        """``batch_limit`` is lowered to what the workers accept, according to the last one that answered."""
        self._batch_bytes = BATCH_BYTES
        self._rejections: dict[FencingToken, FenceError | OtherServer] = {}
        """An error that the next ``execute`` raises, because its own batch had outcomes to return."""
        self._fence_errors = protocol.REJECTIONS if self.guarantee is Guarantee.FENCED else {}
        """Any other resource has no fence at its target. Its handler has met the fence of something else, after doing
        an unknown part of its work.
        """
        self._clocks = WorkerClocks(name)
        self._workers_keep_ledger = False
        self._left = ""
        """The server that has lost the address of the workers' database. Every call names it, to reach them all."""
        self._answering = True
        """False after a call that no worker answered, until a worker answers again."""
        self._watcher: asyncio.Task[None] | None = None
        self.missing_effects: frozenset[str] = frozenset()
        """The configured effects that the most recently asked worker did not have. Readable from any thread."""

    @property
    def status_warning(self) -> str:
        return self._clocks.warning

    def _shapes(self, effect: str) -> list[Shape]:
        return self._described.get(effect, protocol.EffectDescription()).shapes

    def _required_fields(self, effect: str) -> tuple[()]:
        return ()  # A worker does not say which of its fields have defaults.

    def _field_kinds(self, effect: str) -> FieldKinds:
        return self._described.get(effect, protocol.EffectDescription()).kinds or unknown_kinds()

    async def _try_binding(self, effect: str, attempts: Sequence[Attempt]) -> Binding:
        return Binding([""] * len(attempts), "the handler runs in a worker, which alone knows the type of its payload")

    async def open(self) -> None:
        """Prepare the client without connecting. Raises :class:`ConfigurationError` for a missing library or file."""
        await self._client.open()

    async def close(self) -> None:
        """Close the connections. Calls in flight are cut off and may have been applied. Safe to call twice."""
        await self._stop_watching()
        await self._client.close()

    async def _reach(self) -> None:
        await self._describe(*_NOBODY)

    async def _sight(self, *, watch: bool) -> Sighting:
        await self.open()
        await self._describe(*_NOBODY)
        seen = (await self._look_up(sight="users" if watch else "database")).sighting if self._has_ledger else None
        return (seen or Sighting())._replace(address=self._url)

    async def claim(self, token: FencingToken, holder: str) -> Fence | None:
        """Claim the resource, which requires that a worker answers.

        If the resource is fenced and has a claim hook, that hook must succeed too.
        """
        check_fence(self.name, self._fence, self._cluster_id, token, holder)
        self._batch_bytes, self._rejections = BATCH_BYTES, {}
        await self._describe(token, holder)
        if self.guarantee is Guarantee.FENCED:
            self.absence_is_final = (await self._require("claim", token, holder, "done", "missing")).outcome == "done"
        before = await super().claim(token, holder)
        await self._stop_watching()
        if not self._is_revoked(token):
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
        reply = await self._require("describe", token, holder, "done")
        effects, self.batch_limit = reply.effects or {}, min(reply.batch_limit, self._configured_batch_limit)
        self._described_s.update((name, each.timeout_s) for name, each in effects.items() if name in self.effects)
        self._described = effects
        self.missing_effects, self._workers_keep_ledger = self.effects.difference(effects), reply.ledger
        self._has_ledger = reply.ledger and reply.look_up and self.guarantee is Guarantee.FENCED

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

    # -- the workers' ledger, if their resource is a database ------------------------------------------

    async def fence(self) -> Fence | None:
        return fence_of(await self._stored_fence()) if self._workers_keep_ledger else await super().fence()

    async def forget(self, token: FencingToken, holder: str, below: int, limit: int) -> bool:
        return self._workers_keep_ledger and await self._ask("forget", token, holder, below=below, limit=limit)

    async def foreign_fence(self) -> StoredFence | None:
        await self._describe(*_NOBODY)
        if not self._workers_keep_ledger:
            raise CommandInvalid(
                f"resource {self.name!r} is of kind service and has no ledger that fencepost can release",
                next_step="reset the fence in the system that stores it, or use another resource name",
            )
        stored = await self._stored_fence()
        return stored if stored and stored.cluster != self._cluster_id else None

    async def release(self, token: FencingToken, holder: str, owner: str) -> bool:
        return await self._ask("release", token, holder, owner=owner)

    async def _rule_out(self, token: FencingToken, holder: str, attempt: Attempt) -> bool:
        if not self._workers_keep_ledger:
            return False
        command = Command.of(attempt._replace(payload=b"null"))
        # The last two outcomes are those of a worker that does not know the action.
        reply = await self._require("rule_out", token, holder, "done", "not_attempted", "missing", commands=[command])
        return reply.outcome == "done"

    async def _find_server(self, left: str = "") -> str:
        if not self._has_ledger:
            return ""
        self._left = left or self._left
        server = (await self._look_up(find_server=True)).server
        if not left and server == self._left:  # The address has moved back.
            self._left = ""
        return server

    async def _look_up(self, **fields: Any) -> Reply:
        token, holder = fence_of(self._fence) or _NOBODY
        with as_outage():
            return await self._require("look_up", token, holder, "done", **fields)

    async def _look_up_successes(self, successes: Sequence[Success], server: str = "") -> list[QueryStatus]:
        """During a deploy, a worker may refuse the call. That counts as an outage, so the leader asks again."""
        if not self._has_ledger:
            return await super()._look_up_successes(successes)
        reply = await self._look_up(successes=list(map(Succeeded.of, successes)), server=server)
        if len(reply.found) != len(successes):
            why = f"a worker gave {len(reply.found)} answers for {len(successes)} commands"
            raise unavailable(self.name, why, "correct the worker's reply to the action look_up")
        return [protocol.FINDINGS.get(each, QueryStatus.UNKNOWN) for each in reply.found]

    async def _stored_fence(self) -> StoredFence | None:
        found = (await self._require("fence", *_NOBODY, "done")).fence
        return None if found is None else StoredFence(self.name, found.cluster_id, found.token.parsed(), found.holder)

    async def _ask(self, action: Action, token: FencingToken, holder: str, **fields: Any) -> bool:
        return bytes((await self._require(action, token, holder, "done", **fields)).result) == b"true"

    # -- batches -------------------------------------------------------------------------------------

    async def execute(self, token: FencingToken, holder: str, attempts: Sequence[Attempt]) -> list[AttemptOutcome]:
        """Execute the first attempt of each lane. A batch may exceed ``batch_limit``, which can fall at any time."""
        return await self._batch(token, holder, attempts)

    async def _batch(self, token: FencingToken, holder: str, attempts: Sequence[Attempt]) -> list[AttemptOutcome]:
        if token in self._rejections:
            raise self._rejections.pop(token)
        if len(attempts) == 1:
            return await super()._batch(token, holder, attempts)
        self._pass_fence(token, holder)
        firsts: dict[str | int, Attempt] = {}
        for position, each in enumerate(attempts):
            firsts.setdefault(each.lane or position, each)
        waiting = list(firsts.values())
        outcomes: dict[str, AttemptOutcome] = {}
        until = time.monotonic() + SPLIT_S
        try:
            while waiting and not (token in self._rejections or self._is_revoked(token)):
                if len(commands := self._next_call(waiting)) > 1:
                    part = await self._call_handlers(token, holder, commands, whole=len(commands) == len(attempts))
                else:
                    part = [await self._attempt(token, holder, waiting[0])]
                outcomes.update(zip([each.operation_id for each in waiting], part, strict=False))
                del waiting[: len(part)]
                if outcomes and time.monotonic() > until:
                    break
        except (FenceError, ResourceUnavailable) as error:
            # An exception speaks for the whole batch, so it would deny the outcomes of the earlier calls.
            if not outcomes:
                raise
            if isinstance(error, OtherServer) and error.outcome is Outcome.UNKNOWN:
                outcomes[waiting[0].operation_id] = unknown(error.message)
            if isinstance(error, FenceError | OtherServer):
                self._rejections[token] = error if isinstance(error, FenceError) else other_server(error.message)
        return [outcomes.get(each.operation_id, BEHIND) for each in attempts]

    def _next_call(self, attempts: Sequence[Attempt]) -> list[Command]:
        """The leading attempts that may share a call. They end before one that needs more than its handler's call."""
        commands: list[Command] = []
        room = self._batch_bytes
        with suppress(values.InvalidValue):
            for each in attempts[: self.batch_limit]:
                if each.effect not in self.effects or self._is_past_horizon(each):
                    break
                command = self._command(each)
                if (room := room - command.size()) < 0:
                    break
                commands.append(command)
        return commands

    async def _call_handlers(
        self, token: FencingToken, holder: str, commands: list[Command], *, whole: bool
    ) -> list[AttemptOutcome]:
        """Send several commands in one call. If they must be sent in smaller calls, returns no outcomes."""
        await self._await_answer(token, holder)
        try:
            reply = await self._send("execute_batch", token, holder, *commands)
            if reply.outcome in ("not_attempted", "missing"):
                # This worker does not know the action. If there is another cause, the single calls report it.
                self.batch_limit = 1
                return []
            if reply.outcome in ("failed", "retry"):
                reply.outcomes = [reply] * len(commands)
            elif reply.outcome != "done" or len(reply.outcomes) != len(commands):
                self.batch_limit = 1
                raise NoAnswer(reply.error or f"{len(reply.outcomes)} outcomes for {len(commands)} commands")
        except _TooLarge:
            self._batch_bytes = min(self._batch_bytes, sum(map(Command.size, commands)) // 2)
            return []
        except NotSent as error:
            raise self._unreachable(error) from error
        except NoAnswer as error:
            if whole:
                # The dispatcher retries the commands of a batch that raised alone. So one that kills its worker cannot
                # use up the attempts of the others.
                why = f"resource {self.name!r}: {WORKER_LOST}: {error}"
                raise CallLost(why, _cause_of(error), _CHECK_SERVICE) from error
            return [_lost(error)] * len(commands)
        if refused := [each for each in reply.outcomes if each.cause == protocol.OTHER_SERVER]:
            unconfirmed = [each for each in refused if each.outcome == "unknown"]
            # The ledger recognises a repeat, so an unknown outcome may speak for the other commands too.
            if whole and (unconfirmed or len(refused) == len(commands)):
                raise _other_server((unconfirmed or refused)[0])
            self._rejections[token] = other_server(refused[0].error)
        outcomes = []
        for command, verdict in zip(commands, reply.outcomes, strict=True):
            if rejected := verdict.outcome in self._fence_errors:
                self._rejections[token] = _rejection(verdict, token)
            outcomes.append(BEHIND if rejected else self._outcome(verdict, command))
        return outcomes

    # -- one attempt ---------------------------------------------------------------------------------

    async def _attempt(self, token: FencingToken, holder: str, attempt: Attempt) -> AttemptOutcome:
        if attempt.effect not in self.effects:
            return unknown_effect(attempt)
        await self._await_answer(token, holder)
        return await super()._attempt(token, holder, attempt)

    async def _await_answer(self, token: FencingToken, holder: str) -> None:
        if not self._answering:
            # A load balancer without workers answers every call with an error, which would give each attempt an unknown
            # outcome. So first make a call that has no effect. If it fails, the commands wait.
            await self._describe(token, holder)

    async def _call_handler(self, token: FencingToken, holder: str, attempt: Attempt) -> AttemptOutcome:
        try:
            command = self._command(attempt)
            reply = await self._send("execute", token, holder, command)
        except values.InvalidValue as error:
            return failed(f"payload: {error}")
        except _TooLarge as error:
            return again(error)._because(remedy=_RAISE_LIMIT)
        except NotSent as error:
            raise self._unreachable(error) from error
        except NoAnswer as error:
            return _lost(error)
        if reply.cause == protocol.OTHER_SERVER:
            raise _other_server(reply)
        return self._outcome(reply, command)

    def _command(self, attempt: Attempt) -> Command:
        command = Command.of(attempt, self._configured_s.get(attempt.effect) or None)
        if self._workers_keep_ledger:
            command.digest = attempt.digest
        return command

    def _outcome(self, verdict: Verdict, command: Command) -> AttemptOutcome:
        status = protocol.STATUSES.get(verdict.outcome, AttemptStatus.UNKNOWN)
        if status is AttemptStatus.SUCCEEDED:
            return (replayed if verdict.replayed else succeeded)(self._result(verdict, command.operation_id))
        causes = [cause] if (cause := protocol.CAUSES.get((verdict.outcome, verdict.cause))) else []
        if status is AttemptStatus.FAILED:
            return failed(_reason(verdict), final=verdict.final)._because(*causes)
        if verdict.outcome == "missing":
            self.missing_effects |= {command.effect}
            verdict.error = f"the service has no effect {command.effect!r} yet; the command waits for a deploy"
        pause_ns = int(verdict.after_s * 1e9) if status is AttemptStatus.RETRY else 0
        remedy = _CHECK_SERVICE if verdict.cause == protocol.REFUSED else ""
        return AttemptOutcome(status, b"", _reason(verdict), False, pause_ns)._because(*causes, remedy=remedy)

    async def _call_query(self, token: FencingToken, holder: str, attempt: Attempt) -> Lookup:
        try:
            reply = await self._send("query", token, holder, self._command(attempt))
        except values.InvalidValue as error:
            return Lookup(error=f"payload: {error}")
        except (NotSent, NoAnswer) as error:
            return Lookup(error=f"{WORKER_LOST}: {error}", transient=True)
        if reply.outcome == "done":
            return Lookup(QueryStatus.APPLIED, self._result(reply, attempt.operation_id))
        if reply.outcome == "not_applied":
            return Lookup(QueryStatus.NOT_APPLIED)
        return Lookup(error=reply.error, transient=reply.outcome in ("missing", "not_attempted"))

    def _result(self, reply: Verdict, operation_id: str) -> bytes:
        """The result as canonical JSON, or null if it cannot be stored: the effect has succeeded anyway."""
        if reply.result_omitted:
            return OMITTED_RESULT
        with suppress(values.InvalidValue):
            result = values.encode(values.parse(bytes(reply.result) or b"null"))
            if len(result) <= RESULT_BYTES_MAX:
                return result
        _log.warning("result_not_kept", resource=self.name, operation=operation_id, bytes=len(reply.result))
        return OMITTED_RESULT

    # -- one call ------------------------------------------------------------------------------------

    async def _require(
        self,
        action: Action,
        token: FencingToken,
        holder: str,
        *outcomes: str,
        commands: Sequence[Command] = (),
        **fields: Any,
    ) -> Reply:
        """Make a call that applies no effect. Raises :class:`ResourceUnavailable` for any other outcome."""
        try:
            reply = await self._send(action, token, holder, *commands, **fields)
        except (NotSent, NoAnswer) as error:
            raise self._unreachable(error) from error
        if reply.cause == protocol.OCCUPIED:
            raise Occupied(reply.error, outcome=Outcome.RETRY)
        if reply.outcome not in outcomes:
            why = _reason(reply).removeprefix(f"resource {self.name!r}: ")
            raise unavailable(
                self.name, why, "see the log of the workers; the call is retried, and commands wait"
            ) from Quoted(why)
        return reply

    def _unreachable(self, error: Exception) -> ResourceUnavailable:
        return unavailable(self.name, f"no worker answers at {origin(self._url)}: {error}", _CHECK_SERVICE)

    async def _send(self, action: Action, token: FencingToken, holder: str, *commands: Command, **fields: Any) -> Reply:
        """Send one call to a worker and return its reply.

        Raises :class:`NotSent`, :class:`NoAnswer`, :class:`InvalidValue`, or the target's :class:`FenceError`.
        """
        timeout_s = max(map(self._timeout_s, {each.effect for each in commands}), default=CLAIM_TIMEOUT_S)
        sent = time.time()
        call = WorkerCall(
            action=action,
            time=int(sent),
            resource=self.name,
            guarantee=self.guarantee,
            cluster_id=self._cluster_id,
            token=Token.of(token),
            holder=holder,
            timeout_s=timeout_s,
            deadline=sent + protocol.TRANSIT_S + timeout_s,
            clock_offsets=self._clocks.offsets,
            command=commands[0] if len(commands) == 1 else None,
            commands=list(commands) if len(commands) > 1 else [],
            left=self._left,
            **fields,
        )
        body, call_id = msgspec.json.encode(call), os.urandom(12).hex()
        headers = {"Content-Type": "application/json", protocol.CALL_HEADER: call_id}
        if call.command and call.command.metadata:
            headers.update(trace_context(call.command.metadata))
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
        if reply.clock:
            self._clocks.observe(reply.clock, sent, time.time())
        if action != "describe" and reply.outcome in self._fence_errors:
            raise _rejection(reply, token)
        return reply

    def _timeout_s(self, effect: str) -> float:
        return self._configured_s.get(effect) or self._described_s.get(effect) or TIMEOUT_NS / 1e9


def _reply_to(call_id: str, status: int, body: bytes) -> Reply:
    """Decode a worker's reply. Raises :class:`NoAnswer`, or :class:`NotSent` if the call cannot have arrived.

    A load balancer may have produced the HTTP status. Only 413 proves that it has not passed the call on.
    """
    if status == 413 and call_id.encode() not in body:
        raise _TooLarge("the call is too large for the load balancer (HTTP 413)")
    try:
        reply = _REPLIES.decode(body)
    except (ValueError, msgspec.DecodeError, RecursionError) as error:
        detail = f" ({error})" if call_id.encode() in body else ""
        kind = TimedOut if status == 504 else NoAnswer
        raise kind(f"HTTP {status} with a body that is not a worker's reply{detail}") from None
    if reply.call != call_id:
        raise NoAnswer(f"HTTP {status} with a reply to another call")
    return reply


def _cause_of(error: NoAnswer) -> Cause:
    return Cause.WORKER_SLOW if isinstance(error, TimedOut) else Cause.WORKER_LOST


def _lost(error: NoAnswer) -> AttemptOutcome:
    return unknown(f"{WORKER_LOST}: {error}")._because(_cause_of(error), remedy=_CHECK_SERVICE)


def _rejection(verdict: Verdict, token: FencingToken) -> FenceError:
    if verdict.outcome == "stale_leader" and verdict.fence_token:
        return stale_leader(_reason(verdict), token, verdict.fence_token.parsed())
    return protocol.REJECTIONS[verdict.outcome](_reason(verdict))


def _other_server(verdict: Verdict) -> OtherServer:
    return other_server(_reason(verdict), Outcome.UNKNOWN if verdict.outcome == "unknown" else Outcome.RETRY)


def _reason(reply: Verdict) -> str:
    return reply.error or f"the worker answered {reply.outcome!r}"
