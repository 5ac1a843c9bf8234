"""Calls a database's handlers, each in a fenced transaction, in a node or a worker."""

from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor

from ...outbox.resource import Attempt, AttemptOutcome, Guarantee
from ...outbox.state.codec import digest_fields
from ...resources.common.ledger.query import Lookup, answer
from ...resources.common.outcomes import waits
from ...resources.python.around import AroundHook
from ...resources.python.call import Call
from ...resources.python.handler import PythonEffect, is_async
from ...resources.python.runner import HandlerRunner, Leader
from .attempt import AttemptTransaction
from .ledger import ROLLBACK_S, DatabaseLedger
from .lender import Lender
from .steps import UNFINISHED, LedgerSteps
from .watch import Watch


class DatabaseRunner(HandlerRunner):
    """Calls one resource's handlers as ``handler(context, payload, connection)``."""

    cleanup_s = ROLLBACK_S

    def __init__(
        self, name: str, effects: Mapping[str, PythonEffect], lender: Lender, around: Sequence[AroundHook] = ()
    ) -> None:
        super().__init__(name, effects, guarantee=Guarantee.FENCED, concurrency=lender.concurrency, around=around)
        self.has_claim_hook = True
        self.ledger = DatabaseLedger(name, lender, awaits=any(is_async(each.handler) for each in effects.values()))
        self._lender = lender

    @property
    def concurrency(self) -> int:
        """How many handlers may run at once. With SQLite it is one, because there is only one writer."""
        return 1 if self.ledger.is_sqlite else self._concurrency

    def start(self) -> ThreadPoolExecutor:
        self._threads = self._lender.slots.threads(self)
        return self._threads

    def stop(self) -> None:
        self._threads = None
        self._lender.slots.stop_threads(self)

    async def execute(
        self,
        leader: Leader,
        attempt: Attempt,
        wait_s: float,
        begin: Callable[[AttemptTransaction], Call | AttemptOutcome],
    ) -> AttemptOutcome:
        """Wait for a slot, and then let ``begin`` start the handler's call. Raises as :meth:`finish` does."""
        attempt, slots = self._with_digest(attempt), self._lender.slots
        if (slot := await slots.take(wait_s)) is None:
            return waits(self.hung or f"all {slots.limit} slots of the resource are busy")
        transaction, call = AttemptTransaction(self.ledger, leader, attempt, slot, Watch(self._lender.watches)), None
        try:
            slot.call_begins(on_thread=not self.ledger.awaits)
            call = begin(transaction)
            return await self.finish(call) if isinstance(call, Call) else call
        finally:
            if not isinstance(call, Call):
                slot.call_ended()
            transaction.leave()

    async def claim(self, leader: Leader, timeout_s: float) -> None:
        await self.ledger.claim(leader)

    async def query(self, leader: Leader, attempt: Attempt, timeout_s: float) -> Lookup:
        known = await self.ledger.call(LedgerSteps.look_up, leader, attempt, server=attempt._server)
        if known and known.result == UNFINISHED:
            return Lookup()
        return Lookup(*answer(self._with_digest(attempt), known, leader.token))

    async def earlier_outcome(self, leader: Leader, attempt: Attempt, timeout_s: float) -> AttemptOutcome | None:
        """Wait for the thread of an earlier attempt. Its result is ignored, since only the ledger knows the outcome."""
        outcome = await super().earlier_outcome(leader, attempt, timeout_s)
        return None if outcome is None else waits(outcome.error)

    def _with_digest(self, attempt: Attempt) -> Attempt:
        """The leader sends no digest until it has learnt that the workers keep a ledger, as just after a deploy.

        A record without one would say that the command was not applied, so compute the one that the cluster has.
        """
        if attempt.digest:
            return attempt
        return attempt._replace(digest=digest_fields(self.name, attempt.effect, attempt.lane, attempt.payload))
