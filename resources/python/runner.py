"""Calls the user's functions for one resource, in a node or a worker, and turns the results into attempt outcomes."""

from __future__ import annotations

import asyncio
import importlib
import inspect
import math
import time
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass
from typing import Any, NamedTuple

from ...base import values
from ...base.errors import ConfigurationError, FenceError, Outcome, ResourceUnavailable
from ...base.logs import get_logger
from ...base.token import FencingToken
from ...outbox.handlers import ClaimContext, EffectContext, Permanent, Retryable
from ...outbox.resource import Attempt, AttemptOutcome, Found
from ..common.errors import unavailable
from ..common.handlers import TIMEOUT_NS
from ..common.ledger.query import Lookup
from ..common.outcomes import RESULT_BYTES_MAX, again, failed, replayed, succeeded, unknown, waits
from .around import AroundHook
from .call import HandlerCall, HandlerCrashed, Interrupted, TooLate, check_callable, printable

Handler = Callable[[EffectContext, Any], Any]
"""``handler(context, payload)``, plain or async. The payload is decoded JSON, or else bytes. The result must be
JSON-serialisable.

A query takes the same arguments and is read-only. It returns None if unknown, False if not applied, or the result.
"""

ClaimHook = Callable[[ClaimContext], Any]
"""``claim(context)``, plain or async. It durably raises the target's fence to the token, or raises ``StaleLeader``,
``DuplicateGeneration`` or ``WrongCluster``. Its result is ignored."""

OVERRUN_POLL_S = 0.02
"""How often a retry checks whether the handler of an earlier attempt has returned.

Polling is used because each retry would leak a callback if the handler's thread hangs forever.
"""

OVERRUNS_KEPT = 1024

TOO_LATE = waits("the worker did not start the handler, because the call had waited for half of its timeout")

_log = get_logger("fencepost.resources.python.adapter")


@dataclass(frozen=True, slots=True)
class PythonEffect:
    """``handler`` and ``query`` are ``"module:function"`` or the function itself; ``timeout_ns`` bounds one call."""

    handler: str | Handler
    timeout_ns: int = TIMEOUT_NS
    query: str | Handler = ""


class Leader(NamedTuple):
    """The leader on whose behalf a function is called."""

    cluster_id: str
    token: FencingToken
    holder: str


class HandlerRunner:
    """Calls one resource's handlers, without checking tokens.

    Async functions run on the caller's event loop, and synchronous functions on ``concurrency`` threads.
    """

    def __init__(
        self,
        name: str,
        effects: Mapping[str, PythonEffect],
        *,
        concurrency: int,
        claim: str | ClaimHook = "",
        around: Sequence[str | AroundHook] = (),
        log: Any = None,
    ) -> None:
        self.name = name
        self.effects = dict(effects)
        self.has_claim_hook = bool(claim)
        self._concurrency = concurrency
        self._named_claim, self._named_around = claim, around
        self._log = _log if log is None else log
        self._claim: ClaimHook | None = None
        self._around: list[AroundHook] = []
        self._handlers: dict[str, Handler] = {}
        self._queries: dict[str, Handler] = {}
        self._threads: ThreadPoolExecutor | None = None
        self._calls: dict[HandlerCall, FencingToken] = {}
        self._on_threads: dict[str, Future[Any]] = {}
        """The synchronous handlers and queries that are still running, by operation id. They may outlive their call."""
        self._overruns: dict[tuple[str, str, int], Future[Any]] = {}
        """The synchronous handlers that were still running when their attempt ended.

        The key is the cluster, operation id and log index. The command's next attempt uses the handler's result.
        """
        self._hung: set[Future[Any]] = set()
        """The functions that still occupy one of the threads after their call has ended."""

    def load(self) -> None:
        """Import every function. Raises :class:`ConfigurationError`, naming resource and effect."""
        for effect, each in self.effects.items():
            self._handlers[effect] = self._function(f", effect {effect!r}: handler", each.handler)
            check_callable(self._handlers[effect])
            if each.query:
                self._queries[effect] = self._function(f", effect {effect!r}: query", each.query)
        if self._named_claim:
            self._claim = self._function(": claim hook", self._named_claim)
        self._around = [self._function(": around hook", each) for each in self._named_around]

    def start(self) -> ThreadPoolExecutor:
        """Create the thread pool, whose threads start on demand. Safe to call twice."""
        self._threads = self._threads or ThreadPoolExecutor(self._concurrency, f"resource-{self.name}")
        return self._threads

    def stop(self) -> None:
        """Shut the thread pool down without waiting for running handlers. Safe to call twice."""
        threads, self._threads = self._threads, None
        if threads is not None:
            threads.shutdown(wait=False, cancel_futures=True)

    def take_over(self, previous: HandlerRunner) -> None:
        """Inherit the handlers that still run after their attempt timed out, so that retries wait for them."""
        self._on_threads, self._overruns = previous._on_threads, previous._overruns

    def open_threads(self) -> ThreadPoolExecutor:
        """Return the thread pool. Raises :class:`ResourceUnavailable` unless the runner has been started."""
        if self._threads is None:
            raise unavailable(self.name, "it is not open")
        return self._threads

    @property
    def hung(self) -> str:
        """Says so if every thread is in a function whose call has timed out. Otherwise it is empty."""
        if len(self._hung) < self._concurrency:
            return ""
        return f"all {self._concurrency} threads of resource {self.name!r} hang in handlers that have timed out"

    @property
    def overdue(self) -> str:
        """The operation id of a call that its timeout has not ended, if any. Readable from any thread."""
        return next((call.context.operation_id for call in self._calls.copy() if call.is_overdue), "")

    def cancel(self, token: FencingToken) -> None:
        """Cancel the async handlers that run under ``token`` or a lower one."""
        for call, own in self._calls.items():
            if own <= token:
                call.revoke()

    async def claim(self, leader: Leader, timeout_s: float) -> None:
        """Call the claim hook. Its exceptions, other than :class:`FenceError`, become :class:`ResourceUnavailable`."""
        if self._threads is None or self._claim is None:
            raise ResourceUnavailable(f"resource {self.name!r} is not open", outcome=Outcome.RETRY)
        log = self._log.bind(resource=self.name, token=str(leader.token))
        context = ClaimContext(leader.token, leader.holder, leader.cluster_id, time.monotonic() + timeout_s, log)
        try:
            await self._run(self._submit(self._claim, context, timeout_s=timeout_s))
        except FenceError:
            raise
        except Exception as error:
            raise ResourceUnavailable(
                f"resource {self.name!r}: its claim hook raised {_described(error)}",
                next_step="none needed if the target is down: the hook is retried",
                outcome=Outcome.UNKNOWN,
            ) from error

    def has_earlier_call(self, leader: Leader, attempt: Attempt) -> bool:
        """False if :meth:`earlier_outcome` would return None at once."""
        key = leader.cluster_id, attempt.operation_id, attempt.index
        return attempt.operation_id in self._on_threads or key in self._overruns

    async def earlier_outcome(self, leader: Leader, attempt: Attempt, timeout_s: float) -> AttemptOutcome | None:
        """The outcome that an earlier call of the handler gives this attempt, or None if the handler must be called.

        A thread cannot be stopped. If the handler of an earlier attempt is still running, this attempt waits for it, so
        that two calls for one command never overlap.
        """
        deadline = time.monotonic() + timeout_s
        while attempt.operation_id in self._on_threads:
            if time.monotonic() >= deadline:
                return unknown("an earlier attempt's handler is still running")
            await asyncio.sleep(OVERRUN_POLL_S)
        late = self._overruns.pop((leader.cluster_id, attempt.operation_id, attempt.index), None)
        if late and late.done() and late.exception() is None and not inspect.isawaitable(late.result()):
            return replayed(self._encode(self._context(leader, attempt, timeout_s), late.result()))
        return None

    async def execute(self, leader: Leader, attempt: Attempt, timeout_s: float) -> AttemptOutcome:
        """Call the handler and return the attempt's outcome. A :class:`FenceError` from the handler is passed on."""
        call = self.begin(leader, attempt, timeout_s)
        return await self.finish(leader, attempt, call) if isinstance(call, HandlerCall) else call

    def begin(
        self, leader: Leader, attempt: Attempt, timeout_s: float, start_by: float = math.inf
    ) -> HandlerCall | AttemptOutcome:
        """The first half of :meth:`execute`. Returns the call for :meth:`finish`, or the outcome if none is made."""
        try:
            payload = _decode(attempt.payload)
        except values.InvalidValue as error:
            return failed(f"payload: {error}")
        context, handler = self._context(leader, attempt, timeout_s), self._handler(leader, attempt)
        try:
            call = self._submit(handler, context, payload, timeout_s=timeout_s, start_by=start_by)
        except RuntimeError as error:
            return waits(f"the process has no thread for the handler: {error}")
        self._track(attempt.operation_id, call.thread)
        return call

    async def finish(self, leader: Leader, attempt: Attempt, call: HandlerCall) -> AttemptOutcome:
        """The second half of :meth:`execute`."""
        context = call.context
        self._calls[call] = leader.token
        try:
            result = await self._run(call)
        except TooLate:
            return TOO_LATE
        except Retryable as error:
            return again(error.message)._replace(pause_ns=int(getattr(error, "after_s", 0) * 1e9))
        except Permanent as error:
            return failed(error.message, final=error.final is True)
        except (Interrupted, HandlerCrashed) as error:
            if call.thread is not None and call.thread.cancelled():
                return waits(self.hung or f"all {self._concurrency} threads of the resource are busy")
            # The effect may have been applied. Depending on the resource's guarantee, the dispatcher retries the
            # command or puts it in doubt.
            if isinstance(error, HandlerCrashed):
                context.log.warning("handler raised", exc_info=error.__cause__)
            elif call.thread is not None:
                self._overruns[leader.cluster_id, attempt.operation_id, attempt.index] = call.thread
                if len(self._overruns) > OVERRUNS_KEPT:
                    del self._overruns[next(iter(self._overruns))]
            return unknown(str(error))
        finally:
            del self._calls[call]
        return succeeded(self._encode(context, result))

    async def query(self, leader: Leader, attempt: Attempt, timeout_s: float) -> Lookup:
        """Call the effect's query, if it has one. Of its exceptions, only a :class:`FenceError` is passed on."""
        query = self._queries.get(attempt.effect)
        if query is None or self._threads is None:
            return Lookup()
        # A failed query is repeated, so one that hangs would otherwise take all threads in the end.
        if (key := f"query\n{attempt.operation_id}") in self._on_threads:
            return Lookup(error="an earlier query is still running")
        context = self._context(leader, attempt, timeout_s)
        try:
            call = self._submit(query, context, _decode(attempt.payload), timeout_s=timeout_s)
            self._track(key, call.thread)
            answer = await self._run(call)
        except FenceError:
            raise
        except Exception as error:
            context.log.warning("query_raised", exc_info=error)
            return Lookup(error=_described(error))
        if answer is None or answer is False:
            return Lookup(Found.UNKNOWN if answer is None else Found.NOT_APPLIED)
        return Lookup(Found.APPLIED, self._encode(context, answer))

    def _handler(self, leader: Leader, attempt: Attempt) -> Handler:
        return self._handlers[attempt.effect]

    def _submit(
        self, function: Callable[..., Any], *arguments: Any, timeout_s: float, start_by: float = math.inf
    ) -> HandlerCall:
        call = HandlerCall(function, *arguments, timeout_s=timeout_s, around=self._around, start_by=start_by)
        call.submit(self.open_threads())
        return call

    async def _run(self, call: HandlerCall) -> Any:
        try:
            return await call.run()
        finally:
            if call.thread is not None and not call.thread.done():
                self._hung.add(call.thread)
                call.thread.add_done_callback(self._hung.discard)
                if self.hung:
                    step = "give the handlers' own requests a timeout; restart the process if they never return"
                    self._log.error("threads_hung", resource=self.name, threads=self._concurrency, next_step=step)

    def _track(self, key: str, thread: Future[Any] | None) -> None:
        if thread is not None:
            self._on_threads[key] = thread
            thread.add_done_callback(lambda _: self._on_threads.pop(key, None))

    def _context(self, leader: Leader, attempt: Attempt, timeout_s: float) -> EffectContext:
        return EffectContext(
            operation_id=attempt.operation_id,
            index=attempt.index,
            entry_term=attempt.entry_term,
            token=leader.token,
            attempt=attempt.number,
            deadline=time.monotonic() + timeout_s,
            log=self._log.bind(
                resource=self.name, effect=attempt.effect, operation=attempt.operation_id, attempt=attempt.number
            ),
            effect=attempt.effect,
            lane=attempt.lane,
            holder=leader.holder,
            cluster_id=leader.cluster_id,
            metadata=dict(attempt.metadata),
        )

    @staticmethod
    def _encode(context: EffectContext, result: Any) -> bytes:
        """The result as JSON, or null if it cannot be stored: the effect has succeeded anyway."""
        try:
            encoded = values.encode(result)
        except Exception as error:  # Encoding may execute the result's own code.
            context.log.warning("result_not_json", error=printable(error))
            return b"null"
        if len(encoded) > RESULT_BYTES_MAX:
            context.log.warning("result_too_large", bytes=len(encoded), limit=RESULT_BYTES_MAX)
            return b"null"
        return encoded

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
