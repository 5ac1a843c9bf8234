"""Calls a database's handlers, each in a fenced transaction, in a node or a worker."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any

from ....outbox.resource import Attempt, AttemptOutcome, Guarantee
from ....outbox.state.codec import digest_fields
from ....resources.common.ledger.query import Lookup, answer
from ....resources.common.outcomes import waits
from ....resources.python.around import AroundHook
from ....resources.python.handler import PythonEffect, is_async
from ....resources.python.runner import HandlerRunner, Leader
from .attempt import AttemptTransaction
from .ledger import ROLLBACK_S, DatabaseLedger
from .steps import UNFINISHED, LedgerSteps


class DatabaseRunner(HandlerRunner):
    """Calls one resource's handlers as ``handler(context, payload, connection)``."""

    cleanup_s = ROLLBACK_S

    def __init__(
        self,
        name: str,
        effects: Mapping[str, PythonEffect],
        connect: Callable[[], Any],
        concurrency: int,
        around: Sequence[AroundHook] = (),
    ) -> None:
        super().__init__(name, effects, guarantee=Guarantee.FENCED, concurrency=concurrency, around=around)
        self.has_claim_hook = True
        awaits = any(is_async(each.handler) for each in effects.values())
        self.ledger = DatabaseLedger(name, connect, concurrency, awaits=awaits)

    @property
    def concurrency(self) -> int:
        """How many handlers can usefully run at once. SQLite has only one writer."""
        return 1 if self.ledger.is_sqlite else self._concurrency

    def stop(self) -> None:
        super().stop()
        self.ledger.stop()

    async def claim(self, leader: Leader, timeout_s: float) -> None:
        await self.ledger.claim(leader)

    async def query(self, leader: Leader, attempt: Attempt, timeout_s: float) -> Lookup:
        known = await self.ledger.call(LedgerSteps.look_up, leader, attempt)
        if known and known.result == UNFINISHED:
            return Lookup()
        return Lookup(*answer(self._with_digest(attempt), known, leader.token))

    async def earlier_outcome(self, leader: Leader, attempt: Attempt, timeout_s: float) -> AttemptOutcome | None:
        """Wait for the thread of an earlier attempt. Its result is ignored, since only the ledger knows the outcome."""
        outcome = await super().earlier_outcome(leader, attempt, timeout_s)
        return None if outcome is None else waits(outcome.error)

    def _transaction(self, leader: Leader, attempt: Attempt) -> AttemptTransaction:
        return AttemptTransaction(self.ledger, leader, self._with_digest(attempt))

    def _with_digest(self, attempt: Attempt) -> Attempt:
        """An older leader sends its workers no digest, so compute the one that the cluster has."""
        digest = attempt.digest or digest_fields(self.name, attempt.effect, attempt.lane, attempt.payload)
        return attempt._replace(digest=digest)
