"""Calls the user's functions for one resource, in a node or a worker, and turns the results into attempt outcomes."""

import asyncio
import time
from collections import OrderedDict
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import cache, partial
from typing import Any, NamedTuple

from ...base.errors import ConfigurationError, FenceError, Outcome, ResourceUnavailable
from ...base.logs import get_logger
from ...base.mailbox import Mailbox
from ...base.shapes import COLUMNS_KEY
from ...base.token import FencingToken
from ...outbox import failures
from ...outbox.capabilities import EffectUnusable
from ...outbox.handlers import ClaimContext, EffectContext, Permanent, Retryable
from ...outbox.resource import Attempt, AttemptOutcome, Guarantee, Overrun
from ..common.errors import reason_of, unavailable
from ..common.handlers import CLAIM_TIMEOUT_S
from ..common.ledger.query import Lookup
from ..common.outcomes import replayed, succeeded, unknown, waits
from .around import AroundHook
from .call import ANY_TIME, Call, StartBy, TransactionStep
from .endings import CallEnd, Interrupted, NotStarted, Phase, described, outcome_of, refusal_in
from .generators import check_callable
from .handler import ClaimHook, HandlerRecord, PythonEffect, is_async, load_handler
from .hook_locals import locals_of
from .live_calls import CallKey, LiveCalls

OVERRUN_POLL_S = 0.02
"""How often a retry checks whether the handler of an earlier attempt has returned.

Polling is used because each retry would leak a callback if the handler's thread hangs forever.
"""

OVERRUNS_KEPT = 1024

PAST_DEADLINE = "its deadline passed before its handler could start"

_log = get_logger("fencepost.resources.python.adapter")


class Leader(NamedTuple):
    """The leader on whose behalf a function is called."""

    cluster_id: str
    token: FencingToken
    holder: str


class HandlerRunner:
    """Calls one resource's handlers, without checking tokens.

    Async functions run on the caller's event loop, and plain functions on ``concurrency`` threads.
    """

    cleanup_s: float | None = None

    def __init__(
        self,
        name: str,
        effects: Mapping[str, PythonEffect],
        *,
        guarantee: Guarantee,
        concurrency: int,
        claim: str | ClaimHook = "",
        around: Sequence[str | AroundHook] = (),
        log: Any = None,
    ) -> None:
        self.name = name
        self.effects = dict(effects)
        self.has_claim_hook = bool(claim)
        self.live = LiveCalls()
        self.unusable: dict[str, str] = {}
        """The effects whose functions :meth:`load` could not import, each with the reason."""
        self._guarantee = guarantee
        self._concurrency = concurrency
        self._named_claim, self._named_around = claim, around
        self._log = _log if log is None else log
        self._claim: HandlerRecord | None = None
        self._around: list[AroundHook] = []
        self._hook_locals = cache(partial(locals_of, self._around))
        self._handlers: dict[str, HandlerRecord] = {}
        self._queries: dict[str, HandlerRecord] = {}
        self._threads: ThreadPoolExecutor | None = None
        self._mailbox: Mailbox | None = None
        self._late_results: OrderedDict[tuple[str, str], tuple[int, bytes]] = OrderedDict()
        """The results of handlers that returned after their timeout, kept so that a retry can use them. Maps (cluster
        id, operation id) to (log index, result)."""

    def load(self) -> None:
        """Import every function. Raises :class:`ConfigurationError`, naming resource and effect.

        If only effects are at fault, the error is :class:`EffectUnusable`, and the other effects can be called.
        """
        if self._named_claim:
            claim = self._function(": claim hook", self._named_claim)
            self._claim = HandlerRecord(claim, is_async(claim), CLAIM_TIMEOUT_S)
        self._around[:] = [self._function(": around hook", each) for each in self._named_around]
        errors = {}
        for effect, each in self.effects.items():
            try:
                self._load_effect(effect, each)
            except ConfigurationError as error:
                errors[effect] = error
        self.unusable = {effect: reason_of(error, self.name, effect) for effect, error in errors.items()}
        if first := next(iter(errors.values()), None):
            raise EffectUnusable(first.message, next_step=first.next_step) from first

    def _load_effect(self, name: str, effect: PythonEffect) -> None:
        handler = self._function(f", effect {name!r}: handler", effect.handler)
        check_callable(handler)
        self._handlers[name] = effect._record(handler)
        if effect.query:
            query = self._function(f", effect {name!r}: query", effect.query)
            self._queries[name] = effect._record(query, is_query=True)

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
        self.live, self._late_results = previous.live, previous._late_results

    def open_threads(self) -> ThreadPoolExecutor:
        """Return the thread pool. Raises :class:`ResourceUnavailable` unless the runner has been started."""
        if self._threads is None:
            raise unavailable(self.name, "it is not open")
        return self._threads

    @property
    def concurrency(self) -> int:
        """How many handlers can run at once."""
        return self._concurrency

    @property
    def hung(self) -> str:
        """Says so if every thread is in a function whose call has timed out. Otherwise it is empty."""
        if self.live.hung_on(self._threads) < self.concurrency:
            return ""
        return f"all {self.concurrency} threads of resource {self.name!r} hang in handlers that have timed out"

    def needs_thread(self, effect: str) -> bool:
        return not self._handlers[effect].on_loop

    def cancel(self, token: FencingToken) -> None:
        """Cancel the handlers of ``token`` or a lower one. Those on threads go on, and their results are still used."""
        for call in self.live.handlers():
            if call.context.token <= token and call.is_cancellable:
                call.interrupt("its leader was deposed")

    # -- handlers -----------------------------------------------------------------------------------

    def has_earlier_call(self, leader: Leader, attempt: Attempt) -> bool:
        """False if :meth:`earlier_outcome` would return None at once."""
        running = self.live.occupies_thread(("handler", attempt.operation_id))
        return running or (leader.cluster_id, attempt.operation_id) in self._late_results

    async def earlier_outcome(self, leader: Leader, attempt: Attempt, timeout_s: float) -> AttemptOutcome | None:
        """The outcome that an earlier call of the handler gives this attempt, or None if the handler must be called.

        A thread cannot be stopped. If the handler of an earlier attempt is still running, this attempt waits for it, so
        that two calls for one command never overlap.
        """
        deadline = time.monotonic() + timeout_s
        while self.live.occupies_thread(("handler", attempt.operation_id)):
            if time.monotonic() >= deadline:
                return unknown("an earlier attempt's handler is still running")
            await asyncio.sleep(OVERRUN_POLL_S)
        key = leader.cluster_id, attempt.operation_id
        if (late := self._late_results.get(key)) is None or late[0] != attempt.index:
            return None
        self._late_results.pop(key, None)
        return replayed(late[1])

    def drop_late_result(self, leader: Leader, attempt: Attempt) -> bool:
        """Forget what a handler has returned late under this operation id. Returns whether there was anything."""
        return self._late_results.pop((leader.cluster_id, attempt.operation_id), None) is not None

    def begin(
        self,
        leader: Leader,
        attempt: Attempt,
        timeout_s: float | None = None,
        start_by: StartBy = ANY_TIME,
        transaction: TransactionStep | None = None,
    ) -> Call:
        """Start the handler's call, to be passed to :meth:`finish`. A worker's leader may replace the timeout."""
        handler = self._handlers[attempt.effect]
        timeout_s = handler.timeout_s if timeout_s is None else timeout_s
        if attempt._start_by < start_by.time:
            start_by = StartBy(attempt._start_by, PAST_DEADLINE)
        key: CallKey = "handler", attempt.operation_id
        context = self._context(leader, attempt, timeout_s)
        return self._call(key, handler, context, timeout_s, attempt, start_by, transaction)

    async def finish(self, call: Call) -> AttemptOutcome:
        """Wait for the attempt's outcome. Raises :class:`FenceError` if the resource has refused the leader's token."""
        end = await self._answer(call)
        if end.error is None:
            return end.value if call.transaction else succeeded(end.value)
        outcome = outcome_of(end.phase, end.error, self._guarantee)
        if call.threads and end.phase is Phase.QUEUED and isinstance(end.error, Interrupted):
            outcome = waits(self.hung or f"all {self._concurrency} threads of the resource are busy")
        if call.transaction:
            # The ledger is this resource's fence. It is asked, whatever the handler has raised.
            ordinary = unknown(described(outcome)) if isinstance(outcome, FenceError) else outcome
            return await call.transaction.settle(end, ordinary)
        if isinstance(outcome, FenceError):
            raise outcome
        if call.late_result is not None and isinstance(end.error, Interrupted):
            return Overrun.of(outcome, call.late_result)
        return outcome

    # -- queries and claims -------------------------------------------------------------------------

    async def query(self, leader: Leader, attempt: Attempt, timeout_s: float) -> Lookup:
        """Call the effect's query, if it has one. Raises :class:`FenceError` as :meth:`finish` does."""
        key: CallKey = "query", attempt.operation_id
        query = self._queries.get(attempt.effect)
        if query is None or self._threads is None:
            return Lookup()
        # A failed query is repeated, so one that hangs would otherwise take all threads in the end.
        if self.live.occupies_thread(key):
            return Lookup(error="an earlier query is still running")
        context = self._context(leader, attempt, timeout_s)
        end = await self._answer(self._call(key, query, context, timeout_s, attempt))
        if isinstance(end.error, Interrupted):
            context.log.warning("query_raised", error=str(end.error))
        lookup: Lookup = end.value if end.error is None else Lookup(error=self._unless_refused(end.error))
        return lookup

    async def claim(self, leader: Leader, timeout_s: float) -> None:
        """Call the claim hook. Its exceptions, other than :class:`FenceError`, become :class:`ResourceUnavailable`."""
        if self._threads is None or self._claim is None:
            raise ResourceUnavailable(f"resource {self.name!r} is not open", outcome=Outcome.RETRY)
        log = self._log.bind(resource=self.name, token=str(leader.token))
        context = ClaimContext(leader.token, leader.holder, leader.cluster_id, time.monotonic() + timeout_s, log)
        end = await self._answer(self._call(("claim", ""), self._claim, context, timeout_s))
        if end.error is not None:
            raise ResourceUnavailable(
                f"resource {self.name!r}: its claim hook raised {self._unless_refused(end.error)}",
                next_step="none needed if the target is down: the hook is retried",
                outcome=Outcome.UNKNOWN,
            ) from end.error

    def _unless_refused(self, error: BaseException) -> str:
        """Describe the error, or raise it if it is the resource's refusal of the token."""
        if refusal_in(error, self._guarantee):
            raise error
        return f"TimeoutError: {error}" if isinstance(error, Interrupted) else described(error)

    # -- any call -----------------------------------------------------------------------------------

    def _call(
        self,
        key: CallKey,
        handler: HandlerRecord,
        context: EffectContext | ClaimContext,
        timeout_s: float,
        attempt: Attempt | None = None,
        start_by: StartBy = ANY_TIME,
        transaction: TransactionStep | None = None,
    ) -> Call:
        loop, mailbox = asyncio.get_running_loop(), self._mailbox
        if mailbox is None or mailbox.loop is not loop:  # A worker may be mounted in several servers.
            mailbox = self._mailbox = Mailbox(loop)
        call = Call(
            handler,
            context,
            attempt,
            mailbox=mailbox,
            threads=self.open_threads(),
            timeout_s=timeout_s,
            start_by=start_by,
            hooks=self._around,
            hook_locals=self._hook_locals,
            transaction=transaction,
            cleanup_s=self.cleanup_s,
            on_end=partial(self._ended, key),
        )
        self.live.add(key, call)
        call.start()
        return call

    async def _answer(self, call: Call) -> CallEnd:
        end = await call.answer()
        if call.phase is not Phase.ENDED and self.hung:
            step = "give the handlers' own requests a timeout; restart the process if they never return"
            self._log.error("threads_hung", resource=self.name, threads=self.concurrency, next_step=step)
        return end

    def _ended(self, key: CallKey, call: Call, end: CallEnd) -> None:
        """Runs on the call's thread. A late result is stored first, so that a retry finds either it or the call."""
        (role, operation_id), context, error = key, call.context, end.error
        if call.interruption and error is None and role == "handler" and not call.transaction:
            self._late_results[context.cluster_id, operation_id] = context.index, end.value
            if len(self._late_results) > OVERRUNS_KEPT:
                self._late_results.popitem(last=False)
        self.live.remove(key, call)
        if error is None or isinstance(error, Interrupted | NotStarted) or refusal_in(error, self._guarantee):
            return
        if role == "query":
            context.log.warning("query_raised", exc_info=error)
        elif role == "handler":
            failures.remember(operation_id, error)
            if not isinstance(error, Retryable | Permanent) and failures.is_logged(context.attempt):
                context.log.warning("handler raised", exc_info=error)

    def _context(self, leader: Leader, attempt: Attempt, timeout_s: float) -> EffectContext:
        metadata = dict(attempt.metadata)
        metadata.pop(COLUMNS_KEY, None)  # A handler may pass its metadata on to commands of its own.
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
            metadata=metadata,
        )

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
