"""One attempt of a command: the transaction around its handler, and what a failure of it means."""

from __future__ import annotations

import asyncio
import sqlite3
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from ....base.errors import FencepostError
from ....outbox.handlers import EffectContext
from ....outbox.resource import Attempt, AttemptOutcome, AttemptStatus
from ....resources.common.handlers import CLAIM_TIMEOUT_S
from ....resources.common.outcomes import again, replay, succeeded, unknown, waits
from ....resources.python.call import printable
from ....resources.python.runner import Leader
from ....resources.sqlite.connection import primary_code
from .ledger import DatabaseLedger
from .steps import ENDED, MUST_NOT_COMMIT, UNFINISHED, LedgerSteps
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

    async def __call__(self, context: EffectContext, payload: Any) -> None:
        self.entered = True
        try:
            await self._apply(context, payload)
        except Exception:  # Only noted, because settle() decides by the ledger and not by the kind of error.
            self.raised = not self.abandoned
            raise
        finally:
            if self.rolled_back and self.abandoned:  # It has timed out, so settle() may have left no record.
                with suppress(Exception):
                    async with self.ledger.transaction() as opened:
                        await opened.run(LedgerSteps.begin, self.leader, self.attempt, CLAIM_TIMEOUT_S)

    async def _apply(self, context: EffectContext, payload: Any) -> None:
        leader, attempt = self.leader, self.attempt
        await self.ledger.ensure_claimed(leader, attempt)
        async with self.ledger.transaction() as opened:
            outcome = await opened.run(LedgerSteps.begin, leader, attempt, context.deadline - time.monotonic())
            outcome = outcome or await self._call_handler(opened, context, payload)
        self.outcome = outcome

    async def _call_handler(self, opened: Transaction, context: EffectContext, payload: Any) -> AttemptOutcome:
        leader, attempt = self.leader, self.attempt
        await opened.run(LedgerSteps.before_handler)
        if self.abandoned:
            raise TimeoutError
        self.started = True
        try:
            result = self.encode(context, await opened.lend(self.handler, context, payload))
        except (Exception, asyncio.CancelledError) as error:
            if not _explains_a_rollback(error):
                with suppress(Exception):  # A transaction that has failed refuses to read.
                    self.rolled_back = await opened.run(LedgerSteps.has_ended, attempt)
            raise
        self.rolled_back = await opened.run(LedgerSteps.has_ended, attempt)
        await opened.run(LedgerSteps.finish, leader, attempt, result)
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
        try:
            if self.rolled_back:  # Leave an unfinished record, so that the handler is not called again.
                await self.ledger.call(LedgerSteps.begin, self.leader, self.attempt, CLAIM_TIMEOUT_S)
            if self.raised or self.committing:
                known = await self.ledger.call(LedgerSteps.look_up, self.leader, self.attempt)
                if known:
                    return ENDED if known.result == UNFINISHED else replay(self.attempt, known)
        except FencepostError:
            if not (self.rolled_back or self.committing):
                raise
            return ENDED if self.rolled_back else unknown(f"its commit is unconfirmed: {ordinary.error}")
        if not self.started:
            return waits(ordinary.error)
        return ordinary if ordinary.status in (AttemptStatus.FAILED, AttemptStatus.RETRY) else again(ordinary.error)


def _explains_a_rollback(error: BaseException) -> bool:
    """Whether the transaction has ended with this very error: a refused commit, or a disk that fails under SQLite."""
    code = primary_code(error.__cause__ or error)
    return code in (sqlite3.SQLITE_FULL, sqlite3.SQLITE_IOERR) or MUST_NOT_COMMIT in printable(error)
