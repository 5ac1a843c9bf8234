"""A worker's side of the protocol: checks a call, runs the function that it names, and builds the reply."""

from __future__ import annotations

import time
from collections.abc import Callable

import msgspec

from ...base.errors import FenceError, ResourceUnavailable
from ...base.forks import reset_signals_in_children
from ...base.logs import get_logger
from ...base.token import FencingToken
from ...outbox.dispatch.calls.batch import storable
from ...outbox.resource import Attempt, AttemptStatus, Found, Guarantee
from ...resources.python.runner import HandlerRunner, Leader
from ...resources.service import protocol
from ...resources.service.protocol import EffectDescription, Reply, WorkerCall
from ...transport.http.messages import HttpAnswer
from ..embedding.outbox import Outbox
from .secrets import WorkerSecrets

_CALLS = msgspec.json.Decoder(WorkerCall)
_OUTCOMES = {status: outcome for outcome, status in protocol.STATUSES.items() if outcome != "missing"}
_FINDINGS = {Found.APPLIED: "done", Found.NOT_APPLIED: "not_applied", Found.UNKNOWN: "unknown"}
_WEAKEST_FIRST = (Guarantee.NAKED, Guarantee.KEYED, Guarantee.FENCED)
_LOG = get_logger("fencepost.worker")


class _Refused(Exception):
    """The call was rejected before any handler ran."""

    def __init__(self, status: int, why: str) -> None:
        super().__init__(why)
        self.status = status


class CallHandler:
    """Answers HTTP requests, whichever server has received them."""

    def __init__(self, outbox: Outbox, secrets: WorkerSecrets) -> None:
        reset_signals_in_children()
        self._outbox = outbox
        self._secrets = secrets
        self._runners: dict[str, HandlerRunner] = {}

    def close(self) -> None:
        while self._runners:
            self._runners.popitem()[1].stop()

    async def answer(self, method: str, header: Callable[[str], str], body: bytes) -> HttpAnswer:
        """Answer one HTTP request. ``header(name)`` returns the value of a request header, or an empty string."""
        if method in ("GET", "HEAD"):  # A load balancer's health check.
            return HttpAnswer(200, b'{"worker":"ready"}' if method == "GET" else b"")
        status = 200
        try:
            reply = await self._reply(self._accepted(method, header, body))
        except _Refused as error:
            _LOG.warning("call_refused", status=error.status, error=str(error))
            status, reply = error.status, Reply(outcome="not_attempted", error=f"the worker refuses the call: {error}")
        except FenceError as error:
            outcomes = (name for name, rejection in protocol.REJECTIONS.items() if isinstance(error, rejection))
            reply = Reply(outcome=next(outcomes, "not_attempted"), error=error.message)
        except ResourceUnavailable as error:
            reply = Reply(outcome="unknown", error=error.message)
        reply.call, reply.error = storable(header(protocol.CALL_HEADER)), storable(reply.error)
        return HttpAnswer(status, msgspec.json.encode(reply))

    def _accepted(self, method: str, header: Callable[[str], str], body: bytes) -> WorkerCall:
        if method != "POST":
            raise _Refused(405, "it is not a POST")
        if len(body) > protocol.CALL_BYTES_MAX:
            raise _Refused(413, f"it is larger than {protocol.CALL_BYTES_MAX} bytes")
        if secrets := self._secrets.current():
            if not protocol.is_signed(secrets, body, header(protocol.SIGNATURE_HEADER)):
                raise _Refused(401, "it is not signed with one of the worker's secrets")
        elif header("Origin"):
            # Any web page can make a browser send a request to a loopback address.
            raise _Refused(403, "it comes from a browser")
        try:
            call = _CALLS.decode(body)
        except (ValueError, msgspec.DecodeError, RecursionError) as error:
            raise _Refused(400, str(error)) from None
        if abs(call.time - int(time.time())) > protocol.CLOCK_SKEW_MAX_S:
            raise _Refused(401, f"its time differs from the worker's clock by more than {protocol.CLOCK_SKEW_MAX_S} s")
        return call

    def _runner(self, call: WorkerCall) -> HandlerRunner | None:
        """The runner for the call's resource, or None if this worker does not serve that resource.

        Runners are created on first use, so handlers can be registered late and threads start only after a server has
        forked.
        """
        guarantee = self._outbox._guarantees().get(call.resource)
        if guarantee is None:
            return None
        if _WEAKEST_FIRST.index(guarantee) < _WEAKEST_FIRST.index(call.guarantee):
            # The cluster assumes a stronger guarantee than the handlers declare, so it would retry effects unsafely.
            raise _Refused(
                409, f"the cluster takes the resource for {call.guarantee}, but its handlers are {guarantee}"
            )
        if call.resource not in self._runners:
            runner = self._outbox._runner(call.resource)
            runner.load()
            runner.start()
            self._runners[call.resource] = runner
        return self._runners[call.resource]

    async def _reply(self, call: WorkerCall) -> Reply:
        runner = self._runner(call)
        if call.action == "describe":
            effects = {} if runner is None else runner.effects
            described = {name: EffectDescription(each.timeout_ns / 1e9) for name, each in effects.items()}
            return Reply(outcome="done", effects=described)
        if runner is None:
            # For a claim, "missing" would wrongly say that the resource has no claim hook.
            outcome = "not_attempted" if call.action == "claim" else "missing"
            return Reply(outcome=outcome, error=f"the service has no resource {call.resource!r}")
        leader = Leader(call.cluster_id, FencingToken(int(call.token.incarnation), int(call.token.term)), call.holder)
        if call.action == "claim":
            if not runner.has_claim_hook:
                return Reply(outcome="missing")
            await runner.claim(leader, call.timeout_s)
            return Reply(outcome="done")
        attempt = _attempt_of(call)
        if attempt.effect not in runner.effects:
            return Reply(outcome="missing")
        timeout_s = min(call.timeout_s, runner.effects[attempt.effect].timeout_ns / 1e9)
        if call.action == "query":
            lookup = await runner.query(leader, attempt, timeout_s)
            return Reply(outcome=_FINDINGS[lookup.found], result=msgspec.Raw(lookup.result or b"null"))
        return await _execute(runner, leader, attempt, timeout_s)


def _attempt_of(call: WorkerCall) -> Attempt:
    if call.command is None:
        raise _Refused(400, "it has no command")
    try:
        return call.command.as_attempt()
    except ValueError as error:
        raise _Refused(400, f"payload_base64: {error}") from None


async def _execute(runner: HandlerRunner, leader: Leader, attempt: Attempt, timeout_s: float) -> Reply:
    began = time.monotonic()
    outcome = await runner.earlier_outcome(leader, attempt, timeout_s)
    # The leader waits only timeout_s in total, so subtract the time spent waiting for an earlier call.
    outcome = outcome or await runner.execute(leader, attempt, timeout_s - round(time.monotonic() - began, 1))
    if outcome.status is AttemptStatus.SUCCEEDED:
        return Reply(outcome="done", result=msgspec.Raw(outcome.result))
    after_s = min(outcome.pause_ns / 1e9, 1e9)
    return Reply(outcome=_OUTCOMES[outcome.status], error=outcome.error, after_s=after_s, final=outcome.final)
