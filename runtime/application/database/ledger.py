"""A resource's ledger in the application's database, as one process uses it."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractAsyncContextManager, suppress
from typing import Any, TypeVar, cast

from ....base.errors import ConfigurationError, FenceError, FencepostError
from ....base.logs import get_logger
from ....base.mailbox import Mailbox
from ....base.token import FencingToken
from ....outbox.capabilities import Success
from ....outbox.resource import Attempt, AttemptOutcome, AttemptStatus, Found, StoredFence
from ....resources.common.errors import as_outage, misconfigured, unavailable
from ....resources.common.handlers import CLAIM_TIMEOUT_S
from ....resources.common.ledger.records import log_refusal
from ....resources.common.outcomes import again, doubt, replay, unknown, waits
from ....resources.common.sql.successes import judge_successes
from ....resources.postgres import sequences
from ....resources.python.call import Call, run_blocking
from ....resources.python.endings import Interrupted, described
from ....resources.python.handler import HandlerRecord
from ....resources.python.runner import Leader
from ...sources.drivers import Steps
from .durability import NEVER_SYNCED, never_syncs
from .schema import GRANTS
from .scripts import is_conflict, sqlstate
from .steps import ENDED, UNFINISHED, LedgerSteps
from .transaction import Transaction, transaction

T = TypeVar("T")

ROLLBACK_S = 0.5
"""How long a cancelled call waits for its rollback, which goes on in the background if the database does not answer."""

GRACE_S = 0.5
"""How long the ledger's own transaction may go on when its node stops.

A driver that is cancelled while it opens or closes a connection may not clean up: aiosqlite leaves its thread behind.
"""

_CHECK_DATABASE = "check the database; commands wait"
_GRANT = (
    "let the database's owner create the ledger in a migration, with fencepost.add_tables or the app fencepost.django, "
    f"and then run: {GRANTS.format(role='your_role')}"
)
_INSUFFICIENT_PRIVILEGE = "42501"
_REMEDIES = {_INSUFFICIENT_PRIVILEGE: _GRANT, sequences.BEHIND: sequences.BEHIND_STEP}

_log = get_logger(__name__)


class DatabaseLedger:
    """``awaits`` says whether ``connect`` belongs to an asyncio driver."""

    def __init__(self, name: str, connect: Callable[[], Any], threads: int, *, awaits: bool) -> None:
        self.awaits = awaits
        self.is_sqlite = False
        self.role = "none"
        """On PostgreSQL, the setting ``role`` in the ledger's own transactions, which no hook surrounds."""
        self.warning = ""
        """Why the guarantee is weaker than it should be. Readable from any thread."""
        self.claimed: Leader | None = None
        """The leader for whom this process has claimed the ledger."""
        self._name = name
        self._connect = connect
        self._threads_max = threads
        self._threads: ThreadPoolExecutor | None = None
        """Separate from the handlers' threads, so that hung handlers cannot hold up a claim."""
        self._installed = False
        self._pruned = 0

    def stop(self) -> None:
        threads, self._threads = self._threads, None
        if threads is not None:
            threads.shutdown(wait=False)

    async def fence(self) -> StoredFence | None:
        return await self.call(LedgerSteps.fence)

    async def claim(self, leader: Leader, *attempts: Attempt) -> StoredFence | None:
        """Raise the fence, and return the previous one. If it refuses, the record of that names ``attempts``."""
        return self._judged(await self.call(LedgerSteps.claim, leader, attempts), leader, len(attempts))

    async def release(self, leader: Leader, owner: str) -> bool:
        return await self.call(LedgerSteps.release, leader, owner)

    async def rule_out(self, leader: Leader, attempt: Attempt) -> None:
        await self.call(LedgerSteps.rule_out, leader, attempt)

    async def forget(self, leader: Leader, below: int, limit: int) -> bool:
        pruned = await self.call(LedgerSteps.forget, leader, below, limit, self._pruned)
        self._pruned = pruned.begin
        return pruned.more

    async def look_up_successes(
        self, cluster: str, claimed: FencingToken | None, successes: Sequence[Success]
    ) -> list[Found]:
        """Raises only :class:`ResourceUnavailable`. It creates no tables, since a restore may be about to do so."""

        async def read() -> list[Found]:
            async with transaction(self._name, self._connect, awaits=self.awaits, reading=True) as opened:
                await opened.run(LedgerSteps.prepare)
                rows = await opened.run(LedgerSteps.find_missing, successes)
            return judge_successes(successes, rows, cluster, claimed)

        with as_outage():
            try:
                return await self._call(read)
            except FencepostError as error:
                if isinstance(error.__cause__, Interrupted):
                    raise
            return await self._call(read)  # A pool discards a dead connection only after that connection has failed.

    async def call(self, steps: Callable[..., Steps[T]], *arguments: Any) -> T:
        """From the event loop, run steps in a transaction of their own. Raises only :class:`FencepostError`."""
        return await self._call(lambda: self._transact(steps, *arguments))

    async def _call(self, transact: Callable[[], Coroutine[Any, Any, T]]) -> T:
        def work(_: None) -> Any:
            return transact() if self.awaits else run_blocking(transact())

        threads = self._threads = self._threads or ThreadPoolExecutor(self._threads_max, f"ledger-{self._name}")
        handler, mailbox = HandlerRecord(work, self.awaits, CLAIM_TIMEOUT_S), Mailbox(asyncio.get_running_loop())
        call = Call(handler, None, mailbox=mailbox, threads=threads, timeout_s=handler.timeout_s, cleanup_s=ROLLBACK_S)
        call.start()
        _, result, error = await call.answer(grace_s=GRACE_S if self.awaits else 0)
        if error is None:
            return cast(T, result)
        if not isinstance(error, FenceError):
            # The database may have been restored or recreated, so install and claim again before the next attempt.
            self._installed, self.claimed = False, None
        if isinstance(error, ConfigurationError):
            raise misconfigured(self._name, error.message, error.next_step)
        if isinstance(error, FencepostError):
            raise error
        remedy = _REMEDIES.get(sqlstate(error), _CHECK_DATABASE)
        raise unavailable(self._name, described(error).partition("\n")[0], remedy) from error

    async def settle(
        self,
        leader: Leader,
        attempt: Attempt,
        ordinary: AttemptOutcome,
        *,
        started: bool,
        raised: bool,
        committing: bool,
        rolled_back: bool,
        error: BaseException | None,
    ) -> AttemptOutcome:
        """The outcome of an attempt that has failed. ``ordinary`` is what that would mean without a transaction.

        Drivers disagree on which errors mean an outage or a lost commit. So the ledger is asked: if it answers, the
        database is up, and its record shows whether the commit took place. Raises :class:`ResourceUnavailable` or
        :class:`FenceError` only if nothing was applied.
        """
        try:
            if rolled_back:
                await self.call(LedgerSteps.leave_unfinished, leader, attempt)
            if (raised or committing) and (known := await self.call(LedgerSteps.look_up, leader, attempt)):
                return (
                    doubt(f"{ENDED.error}: {ordinary.error}") if known.result == UNFINISHED else replay(attempt, known)
                )
        except FencepostError:
            if not (rolled_back or committing):
                raise
            return ENDED if rolled_back else unknown(f"its commit is unconfirmed: {ordinary.error}")
        if started and ordinary.status in (AttemptStatus.FAILED, AttemptStatus.RETRY):
            return ordinary
        return again(ordinary.error) if started and not is_conflict(error) else waits(ordinary.error)

    # -- where the driver may be used: on the event loop if it is async, and otherwise on a thread -----

    def transaction(self) -> AbstractAsyncContextManager[Transaction]:
        return transaction(self._name, self._connect, awaits=self.awaits)

    async def claim_for(self, leader: Leader, attempt: Attempt) -> None:
        """Claim before this process's first attempt of a term, since the leader's claim reaches only one worker."""
        self._judged(await self._transact(LedgerSteps.claim, leader, [attempt]), leader, 1)

    async def leave_unfinished(self, leader: Leader, attempt: Attempt) -> None:
        """Try to record that the command may be partly applied, so that its handler is not called again."""
        with suppress(Exception):  # The attempt has ended, and nobody waits for this.
            await self._transact(LedgerSteps.leave_unfinished, leader, attempt)

    async def _transact(self, steps: Callable[..., Steps[T]], *arguments: Any) -> T:
        if not self._installed:
            await self._install()
        async with self.transaction() as opened:
            await opened.run(LedgerSteps.prepare)
            return await opened.run(steps, *arguments)

    async def _install(self) -> None:
        async with self.transaction() as opened:
            await opened.run(LedgerSteps.prepare)
            await opened.run(LedgerSteps.install)
            self.role = await opened.run(LedgerSteps.role)
            unsafe = opened.is_sqlite and await opened.run(lambda _: never_syncs())
        if unsafe and not self.warning:
            _log.warning("commits_not_synced", resource=self._name, reason=NEVER_SYNCED)
        self.is_sqlite, self.warning, self._installed = opened.is_sqlite, NEVER_SYNCED if unsafe else "", True

    def _judged(self, found: StoredFence | FenceError | None, leader: Leader, attempts: int) -> StoredFence | None:
        if isinstance(found, FenceError):
            log_refusal(self._name, found.code, leader.token, attempts)
            raise found
        self.claimed, self._pruned = leader, 0
        return found
