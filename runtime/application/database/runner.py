"""Calls a database's handlers, each in a fenced transaction, in a node or a worker."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, cast

from ....base.errors import FenceError, ResourceUnavailable
from ....outbox.resource import Attempt, AttemptOutcome
from ....outbox.state.codec import digest_fields
from ....resources.common.ledger.query import Lookup, answer
from ....resources.common.outcomes import unknown, waits
from ....resources.python.around import AroundHook
from ....resources.python.call import HandlerCall
from ....resources.python.runner import Handler, HandlerRunner, Leader, PythonEffect
from .attempt import Execution
from .ledger import DatabaseLedger
from .steps import UNFINISHED, LedgerSteps
from .transaction import as_handler


class DatabaseRunner(HandlerRunner):
    """Calls one resource's handlers as ``handler(context, payload, connection)``."""

    def __init__(
        self,
        name: str,
        effects: Mapping[str, PythonEffect],
        connect: Callable[[], Any],
        concurrency: int,
        around: Sequence[AroundHook] = (),
    ) -> None:
        super().__init__(name, effects, concurrency=concurrency, around=around)
        self.has_claim_hook = True
        awaits = any(inspect.iscoroutinefunction(each.handler) for each in effects.values())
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
        return None if outcome is None or outcome.replayed else waits(outcome.error)

    async def finish(self, leader: Leader, attempt: Attempt, call: HandlerCall) -> AttemptOutcome:
        execution: Execution = cast("partial[Any]", call.function).args[0]
        try:
            ordinary = await super().finish(leader, attempt, call)
        except FenceError as error:
            if not execution.committing:
                if self.ledger.claimed == leader:
                    with suppress(ResourceUnavailable):
                        await self.ledger.claim(leader, attempt)  # It is refused too, and records that.
                raise
            ordinary = unknown(error.message)  # A hook has raised it, perhaps after the commit.
        finally:
            execution.abandoned = True
        return await execution.settle(ordinary)

    def _handler(self, leader: Leader, attempt: Attempt) -> Handler:
        handler = self._handlers[attempt.effect]
        execution = Execution(self.ledger, handler, self._encode, leader, self._with_digest(attempt))
        return as_handler(execution, awaits=self.ledger.awaits)

    def _with_digest(self, attempt: Attempt) -> Attempt:
        """An older leader sends its workers no digest, so compute the one that the cluster has."""
        digest = attempt.digest or digest_fields(self.name, attempt.effect, attempt.lane, attempt.payload)
        return attempt._replace(digest=digest)
