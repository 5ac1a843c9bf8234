"""One attempt of a command: the transaction around its handler, and what a failure of it means."""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from ....outbox.handlers import EffectContext
from ....outbox.resource import Attempt, AttemptOutcome, AttemptStatus
from ....resources.common.outcomes import succeeded
from ....resources.python.runner import Leader
from .ledger import DatabaseLedger
from .transaction import Transaction


@dataclass
class Execution:
    """One attempt, which is called in place of the handler. With a blocking driver, its thread may outlive it."""

    ledger: DatabaseLedger
    handler: Callable[..., Any]
    encode: Callable[[EffectContext, Any], bytes]
    leader: Leader
    attempt: Attempt
    outcome: AttemptOutcome | None = None
    """Set once the transaction has committed, whether the ledger or the handler has decided the attempt."""
    entered: bool = False
    """A thread was free, and no around hook raised before the transaction."""
    started: bool = False
    """The ledger had no record of the command, and the handler was called."""
    committing: bool = False
    abandoned: bool = False
    """The attempt has ended, so it must not commit any more."""
    raised: bool = False
    """It ended in an exception, and not in a timeout."""
    rolled_back: bool = False
    """The handler's SQL has rolled the transaction back, so its later statements may have committed by themselves."""

    error: Exception | None = None

    async def __call__(self, context: EffectContext, payload: Any) -> None:
        self.entered = True
        try:
            await self._apply(context, payload)
        except Exception as error:  # Only noted, because settle() decides by the ledger.
            self.raised, self.error = not self.abandoned, error
            raise
        finally:
            if self.rolled_back and self.abandoned:  # It has timed out, so settle() may have left no record.
                await self.ledger.leave_unfinished(self.leader, self.attempt)

    async def _apply(self, context: EffectContext, payload: Any) -> None:
        leader, attempt = self.leader, self.attempt
        await self.ledger.ensure_claimed(leader, attempt)
        async with self.ledger.transaction() as opened:
            outcome = await opened.admit(leader, attempt, context.deadline - time.monotonic())
            outcome = outcome or await self._call_handler(opened, context, payload)
        self.outcome = outcome

    async def _call_handler(self, opened: Transaction, context: EffectContext, payload: Any) -> AttemptOutcome:
        if self.abandoned:
            raise TimeoutError
        self.started = True
        try:
            result = self.encode(context, await opened.lend(self.handler, context, payload))
            await opened.record(self.leader, self.attempt, result)
        finally:
            self.rolled_back = opened.rolled_back
        # This method and settle() each set their flag before they read the other's. So settle() either knows of the
        # commit, or has prevented it.
        self.committing = True
        if self.abandoned:
            raise TimeoutError
        return succeeded(result)

    async def settle(self, ordinary: AttemptOutcome) -> AttemptOutcome:
        """The attempt's outcome. ``ordinary`` is what its end would mean for a handler without a transaction.

        Drivers disagree on which errors mean an outage or a lost commit, so errors are not classified. Instead, the
        ledger is asked: if it answers, the database is up, and its record shows whether the commit took place. Raises
        :class:`ResourceUnavailable` or :class:`FenceError` only if nothing was applied.
        """
        self.abandoned = True
        if self.outcome:
            return self.outcome
        if not self.entered and ordinary.status is not AttemptStatus.NOT_ATTEMPTED:
            self.started = self.raised = True  # An around hook's exception counts as the handler's.
        return await self.ledger.settle(
            self.leader,
            self.attempt,
            ordinary,
            started=self.started,
            raised=self.raised,
            committing=self.committing,
            rolled_back=self.rolled_back,
            error=self.error,
        )
