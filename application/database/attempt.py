"""The transaction around a handler, as a step of its call."""

import time
from contextlib import suppress
from dataclasses import dataclass

from ...base.errors import FenceError, ResourceUnavailable
from ...outbox.handlers import Permanent, Retryable
from ...outbox.resource import Attempt, AttemptOutcome, AttemptStatus
from ...resources.common.errors import OtherServer
from ...resources.common.outcomes import succeeded
from ...resources.python.call import Call
from ...resources.python.endings import CallEnd, Interrupted, NotStarted, Phase
from ...resources.python.runner import Leader
from .ledger import DatabaseLedger
from .scripts import is_conflict
from .slots import Slot
from .transaction import Transaction
from .watch import Watch

CONFLICTS_MAX = 10
"""How often a call repeats a transaction that lost a conflict. After that, the command backs off."""


@dataclass
class AttemptTransaction:
    """Implements ``TransactionStep``. With a blocking driver, :meth:`run` may go on after :meth:`settle`."""

    ledger: DatabaseLedger
    leader: Leader
    attempt: Attempt
    slot: Slot
    watch: Watch
    opened: Transaction | None = None
    committed: AttemptOutcome | None = None
    """The outcome, once the transaction has committed. A hook that fails afterwards does not change it."""

    @property
    def _rolled_back(self) -> bool:
        """Whether the handler's SQL has ended the transaction, so that its later statements may have committed."""
        return self.opened is not None and self.opened.rolled_back

    @property
    def needs_claim(self) -> bool:
        return self.ledger.claimed != self.leader

    async def claim(self) -> None:
        await self.ledger.claim_for(self.watch, self.leader, self.attempt)

    async def run(self, call: Call) -> AttemptOutcome:
        for _ in range(CONFLICTS_MAX):
            try:
                return await self._transact(call)
            except Exception as error:  # Anything but a conflict is raised again.
                if not self._may_repeat(call, error):
                    raise
            call.advance(Phase.OPENING)
        return await self._transact(call)

    def _may_repeat(self, call: Call, error: Exception) -> bool:
        # Never repeat once the commit has begun, because it may have succeeded and only a callback have failed.
        if call.phase is Phase.COMMITTING or self._rolled_back or isinstance(error, Permanent | Retryable):
            return False
        return self.opened is not None and not self.opened.inherited and is_conflict(error)

    async def _transact(self, call: Call) -> AttemptOutcome:
        ledger, leader, attempt = self.ledger, self.leader, self.attempt
        try:
            async with ledger.transaction(self.watch) as self.opened:
                outcome = await self.opened.admit(leader, attempt, call.deadline - time.monotonic(), ledger.role)
                if outcome is None:
                    outcome = succeeded(call.encode(await self.opened.lend(call.invoke)))
                    await self.opened.record(leader, attempt, outcome.result)
                    call.advance(Phase.COMMITTING)
        finally:
            if self._rolled_back and call.interruption:  # Record the doubt here, since settle() may have run too early.
                await ledger.leave_unfinished(self.watch, leader, attempt)
        self.committed = outcome
        return outcome

    def ended(self) -> None:
        self.slot.call_ended()

    def leave(self) -> None:
        """Give the slot up. If the call still runs, the slot stays taken until it ends."""
        if self.slot.has_call:
            self.watch.give_up()
        self.slot.leave()

    async def settle(self, end: CallEnd, ordinary: AttemptOutcome) -> AttemptOutcome:
        """Find the outcome of the attempt. Raises as :meth:`DatabaseLedger.settle` does."""
        if self.committed:
            return self.committed
        if isinstance(refusal := self.opened.refusal if self.opened else end.error, OtherServer):
            raise refusal
        slot = None if self.slot.has_call else self.slot  # Reuse a free slot, so as to wait for no handler.
        if slot is None:
            self.leave()
        try:
            return await self.ledger.settle(
                self.leader,
                self.attempt,
                ordinary,
                started=ordinary.status is not AttemptStatus.NOT_ATTEMPTED,
                raised=not isinstance(end.error, Interrupted | NotStarted),
                committing=end.phase is Phase.COMMITTING,
                rolled_back=self._rolled_back,
                error=end.error,
                slot=slot,
            )
        except FenceError:
            self.slot.leave()
            if self.ledger.claimed == self.leader:
                with suppress(ResourceUnavailable):
                    await self.ledger.claim(self.leader, self.attempt)  # This fails too, and records the refusal.
            raise
