"""A worker's side of the protocol: checks a call, runs the function that it names, and builds the reply."""

import socket
import time
from collections.abc import Callable

import msgspec

from ...base.errors import FenceError, FencepostError, ResourceUnavailable
from ...base.field_kinds import unknown_kinds
from ...base.forks import reset_signals_in_children
from ...base.logs import get_logger
from ...outbox.capabilities import Occupied
from ...outbox.dispatch.calls.batch import storable
from ...outbox.health.facts import Facts, ResourceFacts
from ...outbox.health.findings import assess
from ...outbox.resource import Guarantee
from ...outbox.state.codec import OMITTED_RESULT
from ...resources.common.handlers import TIMEOUT_NS
from ...resources.python.runner import HandlerRunner, Leader
from ...resources.service import protocol
from ...resources.service.protocol import Command, EffectDescription, Reply, Verdict, WorkerCall, WorkerClock
from ...server.process.accepted_secrets import AcceptedSecrets
from ...transport.http.messages import HttpAnswer
from ..database.runner import DatabaseRunner
from ..outbox import Outbox
from .commands import Job, execute_all, explained, rejection_of

REFUSAL = "fencepost.refusal"
"""The key in a request's ASGI state under which ``fencepost worker`` says why this caller needs a secret."""
_CALLS = msgspec.json.Decoder(WorkerCall)
_FINDINGS = {found: outcome for outcome, found in protocol.FINDINGS.items()}
_WEAKEST_FIRST = (Guarantee.NAKED, Guarantee.KEYED, Guarantee.FENCED)
_LOG = get_logger("fencepost.worker")


class _Refused(Exception):
    """The call was rejected before any handler ran."""

    def __init__(self, status: int, why: str) -> None:
        super().__init__(why)
        self.status = status


class CallHandler:
    """Answers HTTP requests, whichever server has received them."""

    def __init__(self, outbox: Outbox, secrets: AcceptedSecrets) -> None:
        reset_signals_in_children()
        self._outbox = outbox
        self._secrets = secrets
        self._runners: dict[str, HandlerRunner] = {}
        self._clock_name = socket.gethostname()

    def close(self) -> None:
        while self._runners:
            self._runners.popitem()[1].stop()

    async def answer(
        self, method: str, header: Callable[[str], str], body: bytes, refusal: FencepostError | None = None
    ) -> HttpAnswer:
        """Answer one HTTP request. ``header(name)`` returns the value of a request header, or an empty string."""
        if method in ("GET", "HEAD"):  # This is a load balancer's health check.
            resources = {each.name: ResourceFacts(hung=each.hung) for each in self._runners.values()}
            hung = "; ".join(each.message for each in assess(Facts(resources=resources)))
            health = {"worker": "hung", "error": hung} if hung else {"worker": "ready"}
            return HttpAnswer(503 if hung else 200, msgspec.json.encode(health) if method == "GET" else b"")
        status, received = 200, time.time()
        try:
            reply = await self._reply(self._accepted(method, header, body, refusal))
        except _Refused as error:
            _LOG.warning("call_refused", status=error.status, error=error)
            why = f"the worker refuses the call: {error}"
            status, reply = error.status, Reply(outcome="not_attempted", error=why, cause=protocol.REFUSED)
        except FenceError as error:
            reply = Reply(**msgspec.structs.asdict(rejection_of(error)))
        except Occupied as error:
            reply = Reply(outcome="unknown", error=explained(error), cause=protocol.OCCUPIED)
        except FencepostError as error:
            reply = Reply(outcome="unknown", error=explained(error))
            _LOG.warning("call_failed", error=error, next_step=error.next_step)
        reply.call, reply.error = storable(header(protocol.CALL_HEADER)), storable(reply.error)
        reply.clock = WorkerClock(self._clock_name, received, time.time())
        return HttpAnswer(status, msgspec.json.encode(reply))

    def _accepted(
        self, method: str, header: Callable[[str], str], body: bytes, refusal: FencepostError | None
    ) -> WorkerCall:
        if method != "POST":
            raise _Refused(405, "it is not a POST")
        if len(body) > protocol.CALL_BYTES_MAX:
            raise _Refused(413, f"it is larger than {protocol.CALL_BYTES_MAX} bytes")
        if secrets := self._secrets.current():
            if not protocol.is_signed(secrets, body, header(protocol.SIGNATURE_HEADER)):
                raise _Refused(401, "it is not signed with one of the worker's secrets")
        elif refusal:
            raise _Refused(401, explained(refusal))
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
            described = {
                name: EffectDescription(
                    protocol.seconds_of(each.timeout_ns),
                    each._shapes(),
                    {} if (kinds := each._field_kinds()) == unknown_kinds() else kinds,
                )
                for name, each in effects.items()
            }
            ledger = isinstance(runner, DatabaseRunner)
            return Reply(
                outcome="done", effects=described, batch_limit=protocol.BATCH_LIMIT_MAX, ledger=ledger, look_up=ledger
            )
        if runner is None:
            # For a claim, "missing" would wrongly say that the resource has no claim hook.
            outcome = "not_attempted" if call.action == "claim" else "missing"
            return Reply(outcome=outcome, error=f"the service has no resource {call.resource!r}")
        leader = Leader(call.cluster_id, call.token.parsed(), call.holder)
        if isinstance(runner, DatabaseRunner):
            if call.sight:  # A drill only looks, so it returns before ``note_left`` changes anything.
                return Reply(outcome="done", sighting=await runner.ledger.sight(watch=call.sight == "users"))
            runner.ledger.note_left(call.left)
        if call.action == "claim":
            if not runner.has_claim_hook:
                return Reply(outcome="missing")
            await runner.claim(leader, call.timeout_s)
            return Reply(outcome="done")
        if isinstance(runner, DatabaseRunner) and call.action in ("fence", "forget", "release", "look_up"):
            return await _of_ledger(runner, leader, call)
        if isinstance(runner, DatabaseRunner) and call.action == "rule_out" and call.command:
            call.command.payload_base64 = None  # Drop the unneeded payload, so that a bad one cannot fail this.
            await runner.ledger.rule_out(leader, call.command.as_attempt())
            return Reply(outcome="done")
        if call.action == "execute_batch":
            known = [each for each in call.commands if each.effect in runner.effects]
            verdicts = iter(await execute_all(runner, leader, self._jobs(call, known)))
            missing = Verdict(outcome="missing")
            outcomes = [next(verdicts) if each.effect in runner.effects else missing for each in call.commands]
            return Reply(outcome="done", outcomes=outcomes)
        if call.command is None or call.action not in ("execute", "query"):
            raise _Refused(400, "it has no command")
        if call.command.effect not in runner.effects:
            return Reply(outcome="missing")
        (job,) = self._jobs(call, [call.command])
        if call.action == "query":
            try:
                lookup = await runner.query(leader, job.attempt, job.timeout_s)
            except ResourceUnavailable as error:
                return Reply(outcome="not_attempted", error=explained(error))
            result, omitted = msgspec.Raw(lookup.result or b"null"), lookup.result == OMITTED_RESULT
            return Reply(outcome=_FINDINGS[lookup.found], result=result, result_omitted=omitted, error=lookup.error)
        (verdict,) = await execute_all(runner, leader, [job])
        return Reply(**msgspec.structs.asdict(verdict))

    def _jobs(self, call: WorkerCall, commands: list[Command]) -> list[Job]:
        began, offset_s = time.monotonic(), call.clock_offsets.get(self._clock_name, 0)
        if call.deadline is not None:
            # Deduct the time that the call has waited, for example in a server's queue or while this process froze.
            left_s = call.deadline + offset_s - time.time()
            began -= max(call.timeout_s - left_s, 0)
        # The cluster's timeout replaces the default, but can only shorten one that the handler has set for itself.
        own, default_s = self._outbox._effects.get(call.resource, {}), TIMEOUT_NS / 1e9
        limits = ((each.timeout_s, own[each.effect].timeout_s) for each in commands)
        timeouts = (min(filter(None, each), default=default_s) for each in limits)
        try:
            return [
                Job(each.as_attempt(offset_s), min(timeout_s, call.timeout_s), began)
                for each, timeout_s in zip(commands, timeouts, strict=True)
            ]
        except ValueError as error:
            raise _Refused(400, f"payload_base64: {error}") from None


async def _of_ledger(runner: DatabaseRunner, leader: Leader, call: WorkerCall) -> Reply:
    if call.action == "fence":
        stored = await runner.ledger.fence()
        fence = stored and protocol.LedgerFence(stored.cluster, protocol.Token.of(stored.token), stored.holder)
        return Reply(outcome="done", fence=fence)
    if call.action == "look_up" and call.find_server:
        return Reply(outcome="done", server=await runner.ledger.find_server(call.left))
    if call.action == "look_up":
        successes = [each.parsed() for each in call.successes]
        found = await runner.ledger.look_up_successes(leader.cluster_id, leader.token, successes, call.server)
        return Reply(outcome="done", found=[_FINDINGS[each] for each in found])
    if call.action == "forget":
        result = await runner.ledger.forget(leader, call.below, call.limit)
    else:
        result = await runner.ledger.release(leader, call.owner)
    return Reply(outcome="done", result=msgspec.Raw(msgspec.json.encode(result)))
