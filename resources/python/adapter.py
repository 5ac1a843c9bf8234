"""Python handlers as a resource. Their author declares the guarantee; it cannot be checked (docs/guarantees.md)."""

from __future__ import annotations

import asyncio
import importlib
import inspect
import time
from collections.abc import Callable, Mapping
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from typing import Any

from ...raft import values
from ...raft.core.errors import ConfigurationError, FenceError, Outcome, ResourceUnavailable
from ...raft.core.token import FencingToken
from ...raft.handlers import ClaimContext, EffectContext, Permanent, Retryable
from ...raft.logs import get_logger
from ...raft.ports import Answered, Attempt, AttemptOutcome, Fence, Found, Guarantee
from ..common.adapter import LocalFenceAdapter
from ..common.asking import UNTOLD, Lookup, past_horizon
from ..common.errors import unavailable
from ..common.ledger import check_fence
from ..common.outcomes import (
    RESULT_BYTES_MAX,
    again,
    failed,
    replayed,
    succeeded,
    unknown,
    unknown_effect,
    waits,
)
from .call import Call, HandlerCrashed, Interrupted, printable

Handler = Callable[[EffectContext, Any], Any]
"""``handler(context, payload)``, plain or async. The payload is decoded JSON, or else bytes. The result must be
JSON-serialisable.

A query takes the same arguments and is read-only. It returns None if unknown, False if not applied, or the result.
"""

ClaimHook = Callable[[ClaimContext], Any]
"""``claim(context)``, plain or async. It durably raises the target's fence to the token, or raises ``StaleLeader``,
``DuplicateGeneration`` or ``WrongCluster``. Its result is ignored."""

CLAIM_TIMEOUT_S = 8.0
"""Shorter than the leader's own claim timeout, so that the error names the hook."""

OVERRUN_POLL_S = 0.02
"""Polled, since callbacks cannot be taken off the future of a thread that hangs for good."""

OVERRUNS_KEPT = 1024

HORIZON_NS = 23 * 3_600_000_000_000
"""Many APIs forget a key after a day."""

_log = get_logger(__name__)


@dataclass(frozen=True, slots=True)
class PythonEffect:
    """``handler`` and ``query`` are ``"module:function"`` or the function itself; ``timeout_ns`` bounds one call."""

    handler: str | Handler
    timeout_ns: int = 30_000_000_000
    query: str | Handler = ""


class PythonResource(LocalFenceAdapter):
    """A resource of kind ``python`` (``raft.ports.Resource``).

    Async handlers run on the effects loop, plain ones on this resource's own ``concurrency``
    threads. Each call carries one attempt, so that a slow one holds up nothing but its lane.

    Without the ``claim`` hook, the target first sees a token with the first effect. With it (``fenced`` only),
    the target sees the token beforehand, so an operation it has not applied can no longer arrive.

    ``horizon_ns`` (``keyed`` only) is how long an operation is retried before its key may have expired; 0 is no
    limit.
    """

    kind = "python"
    no_modes = (
        "fencepost cannot see what its handlers write to",
        "pass the token and operation id to a system that checks them",
    )

    def __init__(
        self,
        name: str,
        effects: Mapping[str, PythonEffect],
        *,
        guarantee: Guarantee,
        cluster_id: str = "",
        allow_duplicates: bool = False,
        concurrency: int = 16,
        horizon_ns: int = HORIZON_NS,
        claim: str | ClaimHook = "",
    ) -> None:
        if guarantee is Guarantee.NAKED and not allow_duplicates:
            raise ConfigurationError(
                f"resource {name!r} is naked: its target cannot detect a repeated effect",
                next_step=f"pass the operation id on as a key and declare it keyed, or set allow_duplicates = true "
                f"under [resources.{name}]",
            )
        if claim and guarantee is not Guarantee.FENCED:
            raise ConfigurationError(
                f"resource {name!r} has a claim hook and is {guarantee}: its target does not check tokens",
                next_step="declare it fenced, if the target checks tokens, or remove the hook",
            )
        super().__init__(name, effects, cluster_id, concurrency)
        self.guarantee = guarantee
        self.absence_is_final = bool(claim)  # Without the hook, an older attempt may still arrive at the target.
        self._definitions = dict(effects)
        self._horizon_ns = horizon_ns if guarantee is Guarantee.KEYED else 0
        self.retry_horizon_ns = (horizon_ns or HORIZON_NS) if guarantee is Guarantee.KEYED else 0
        self._claim_hook = claim
        self._hook: ClaimHook | None = None
        self._handlers: dict[str, Handler] = {}
        self._queries: dict[str, Handler] = {}
        self._threads: ThreadPoolExecutor | None = None
        self._revoked: FencingToken | None = None
        self._calls: dict[Call, FencingToken] = {}
        self._on_threads: dict[str, Future[Any]] = {}
        """Plain handlers that have not returned, by operation id. They may outlive their attempt."""
        self._overruns: dict[tuple[str, int], Future[Any]] = {}
        """Those that did, by operation id and log index. The next attempt takes the result."""

    async def open(self) -> None:
        """Import every function. Raises :class:`ConfigurationError`, naming resource and effect."""
        if self._threads is None:
            self._threads = ThreadPoolExecutor(self.concurrency, thread_name_prefix=f"resource-{self.name}")
        # Imports execute user code and may block.
        await asyncio.get_running_loop().run_in_executor(self._threads, self._load)

    def take_over(self, previous: PythonResource) -> None:
        """Handlers that have outlived their attempt keep running through a reload, and their retries must know."""
        self._on_threads, self._overruns = previous._on_threads, previous._overruns

    async def close(self) -> None:
        """Does not wait for running plain handlers, since a thread cannot be stopped. Safe to call twice."""
        threads, self._threads = self._threads, None
        if threads is not None:
            threads.shutdown(wait=False, cancel_futures=True)

    async def claim(self, token: FencingToken, holder: str) -> Fence | None:
        """The hook's exceptions, other than :class:`FenceError`, become :class:`ResourceUnavailable`."""
        check_fence(self.name, self._fence, self._cluster_id, token, holder)
        if self._claim_hook:
            await self._call_hook(token, holder)
        return await super().claim(token, holder)

    async def _call_hook(self, token: FencingToken, holder: str) -> None:
        if self._threads is None or self._hook is None:
            raise ResourceUnavailable(f"resource {self.name!r} is not open", outcome=Outcome.RETRY)
        deadline = time.monotonic() + CLAIM_TIMEOUT_S
        log = _log.bind(resource=self.name, token=str(token))
        context = ClaimContext(token, holder, self._cluster_id, deadline, log)
        try:
            await Call(self._hook, context).run(self._threads, CLAIM_TIMEOUT_S)
        except FenceError:
            raise
        except Exception as error:
            raise ResourceUnavailable(
                f"resource {self.name!r}: its claim hook raised {_described(error)}",
                next_step="none needed if the target is down: the hook is retried",
                outcome=Outcome.UNKNOWN,
            ) from error

    async def revoke(self, token: FencingToken) -> None:
        """The leader of ``token`` was deposed: cancel its async handlers, which its successor will repeat.

        Those of a naked resource finish: nobody repeats them, so cancelling would leave the effect half done.
        """
        self._revoked = max(token, self._revoked or token)
        if self.guarantee is not Guarantee.NAKED:
            for call, own in self._calls.items():
                if own <= token:
                    call.revoke()

    async def query(self, attempt: Attempt) -> Answered:
        """Call the effect's query for an operation in doubt."""
        if self._threads is None or self._fence is None or attempt.effect not in self._queries:
            return UNTOLD
        timeout_s = self._definitions[attempt.effect].timeout_ns / 1e9
        context = self._context(self._fence.token, self._fence.holder, attempt, timeout_s)
        lookup = await self._ask(self._threads, context, attempt)
        return Answered(lookup.found, lookup.result)

    # -- one attempt -------------------------------------------------------------------------------

    async def _attempt(self, token: FencingToken, holder: str, attempt: Attempt) -> AttemptOutcome:
        threads = self._threads
        if threads is None:
            raise unavailable(self.name, "it is not open")
        handler = self._handlers.get(attempt.effect)
        if handler is None:
            return unknown_effect(attempt)
        timeout_s = self._definitions[attempt.effect].timeout_ns / 1e9
        try:
            payload = _decode(attempt.payload)
        except values.InvalidValue as error:
            return failed(f"payload: {error}")
        if not await self._earlier_call_ended(attempt.operation_id, timeout_s):
            return unknown("an earlier attempt's handler is still running")
        context = self._context(token, holder, attempt, timeout_s)
        late = self._overruns.pop((attempt.operation_id, attempt.index), None)
        if late and late.done() and late.exception() is None and not inspect.isawaitable(late.result()):
            return replayed(self._encode(context, late.result()))
        if self._horizon_ns and attempt.age_ns > self._horizon_ns:
            known = past_horizon(attempt, await self._ask(threads, context, attempt))
            if known is not None:
                return known
        if self._revoked is not None and token <= self._revoked:
            return waits("")
        call = Call(handler, context, payload)
        self._calls[call] = token
        try:
            result = await call.run(threads, timeout_s, partial(self._track, attempt.operation_id))
        except Retryable as error:
            return again(error.message)._replace(pause_ns=int(getattr(error, "after_s", 0) * 1e9))
        except Permanent as error:
            return failed(error.message)
        except (Interrupted, HandlerCrashed) as error:
            if call.thread is not None and call.thread.cancelled():
                return waits(f"all {self.concurrency} threads of the resource are busy")
            # The effect may have been applied. The dispatcher decides what follows, based on the guarantee.
            if isinstance(error, HandlerCrashed):
                context.log.warning("handler raised", exc_info=error.__cause__)
            elif call.thread is not None:
                self._overruns[attempt.operation_id, attempt.index] = call.thread
                if len(self._overruns) > OVERRUNS_KEPT:
                    del self._overruns[next(iter(self._overruns))]
            if self.guarantee is Guarantee.NAKED:
                # Only APPLIED is conclusive: the request may still be in flight.
                lookup = await self._ask(threads, context, attempt)
                if lookup.found is Found.APPLIED:
                    return replayed(lookup.result)
            return unknown(str(error))
        finally:
            del self._calls[call]
        return succeeded(self._encode(context, result))

    def _track(self, operation_id: str, thread: Future[Any]) -> None:
        self._on_threads[operation_id] = thread
        thread.add_done_callback(lambda _: self._on_threads.pop(operation_id, None))

    async def _earlier_call_ended(self, operation_id: str, timeout_s: float) -> bool:
        """A thread cannot be stopped, so the next attempt waits for it instead of running beside it."""
        deadline = time.monotonic() + timeout_s
        while operation_id in self._on_threads:
            if time.monotonic() >= deadline:
                return False
            await asyncio.sleep(OVERRUN_POLL_S)
        return True

    async def _ask(self, threads: ThreadPoolExecutor, context: EffectContext, attempt: Attempt) -> Lookup:
        query = self._queries.get(attempt.effect)
        if query is None:
            return Lookup()
        try:
            timeout_s = self._definitions[attempt.effect].timeout_ns / 1e9
            answer = await Call(query, context, _decode(attempt.payload)).run(threads, timeout_s)
        except FenceError:
            raise
        except Exception as error:
            context.log.warning("query raised", exc_info=error)
            return Lookup()
        if answer is None or answer is False:
            return Lookup(Found.UNKNOWN if answer is None else Found.NOT_APPLIED)
        return Lookup(Found.APPLIED, self._encode(context, answer))

    def _context(self, token: FencingToken, holder: str, attempt: Attempt, timeout_s: float) -> EffectContext:
        return EffectContext(
            operation_id=attempt.operation_id,
            index=attempt.index,
            entry_term=attempt.entry_term,
            token=token,
            attempt=attempt.number,
            deadline=time.monotonic() + timeout_s,
            log=_log.bind(
                resource=self.name, effect=attempt.effect, operation=attempt.operation_id, attempt=attempt.number
            ),
            effect=attempt.effect,
            lane=attempt.lane,
            holder=holder,
            cluster_id=self._cluster_id,
            metadata=dict(attempt.metadata),
        )

    @staticmethod
    def _encode(context: EffectContext, result: Any) -> bytes:
        """The result as JSON, or null if it cannot be stored: the effect has succeeded anyway."""
        try:
            encoded = values.encode(result)
        except Exception as error:  # Encoding may execute the result's own code.
            context.log.warning("result is not JSON and is not kept", error=printable(error))
            return b"null"
        if len(encoded) > RESULT_BYTES_MAX:
            context.log.warning("result is too large and is not kept", bytes=len(encoded), limit=RESULT_BYTES_MAX)
            return b"null"
        return encoded

    # -- loading -----------------------------------------------------------------------------------

    def _load(self) -> None:
        for effect, each in self._definitions.items():
            self._handlers[effect] = self._function(f", effect {effect!r}: handler", each.handler)
            if each.query:
                self._queries[effect] = self._function(f", effect {effect!r}: query", each.query)
        if self._claim_hook:
            self._hook = self._function(": claim hook", self._claim_hook)

    def _function(self, what: str, function: str | Callable[..., Any]) -> Callable[..., Any]:
        if not isinstance(function, str):
            return function
        try:
            return load_handler(function)
        except ValueError as error:
            raise ConfigurationError(
                f"resource {self.name!r}{what} {function!r} cannot be used: {error}",
                next_step="check the name, and that the module can be imported where the node runs (PYTHONPATH)",
            ) from error


def load_handler(handler: str) -> Handler:
    """Import ``"module:function"``. Raises ValueError that says what is wrong with it."""
    module_name, colon, function_name = handler.partition(":")
    if not (module_name and colon and function_name):
        raise ValueError("it must have the form module:function")
    try:
        found: Any = importlib.import_module(module_name)
    except (Exception, SystemExit) as error:  # Importing runs the user's code, which may raise anything.
        raise ValueError(f"{type(error).__name__}: {error}") from error
    for part in function_name.split("."):
        found = getattr(found, part, None)
    if not callable(found):
        raise ValueError(f"{module_name} has no function {function_name}")
    handler_found: Handler = found
    return handler_found


def _described(error: Exception) -> str:
    if isinstance(error, HandlerCrashed):
        return str(error)
    return f"{'TimeoutError' if isinstance(error, Interrupted) else type(error).__name__}: {printable(error)}"


def _decode(payload: bytes) -> Any:
    try:
        return values.parse(payload)
    except values.NotJson:
        return payload
