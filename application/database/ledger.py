"""A resource's ledger in the application's database, as one process uses it."""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from contextlib import AbstractAsyncContextManager, suppress
from functools import partial
from typing import Any, cast

from ...base.errors import ConfigurationError, FenceError, FencepostError, Outcome, ResourceUnavailable
from ...base.mailbox import Mailbox
from ...base.token import FencingToken
from ...outbox.capabilities import Occupied, Success
from ...outbox.first_use import FirstUse
from ...outbox.resource import Attempt, AttemptOutcome, AttemptStatus, Guarantee, QueryStatus, StoredFence
from ...outbox.sighting import Sighting
from ...outbox.status import Exposure
from ...resources.common.errors import OtherServer, as_outage, misconfigured, other_server, unavailable
from ...resources.common.handlers import CLAIM_TIMEOUT_S
from ...resources.common.ledger.records import log_refusal
from ...resources.common.outcomes import again, doubt, replay, unknown, waits
from ...resources.common.sql.successes import judge_successes
from ...resources.postgres import sequences
from ...resources.python.call import Call, run_blocking
from ...resources.python.endings import Interrupted, Phase, described
from ...resources.python.handler import HandlerRecord
from ...resources.python.runner import Leader
from ...sources.drivers import Steps
from .connections import resolved
from .durability import never_syncs
from .lender import Lender
from .schema import GRANTS
from .scripts import is_conflict, sqlstate
from .sighting import sight
from .slots import Slot
from .steps import ENDED, UNFINISHED, LedgerSteps
from .transaction import Transaction, transaction
from .watch import Watch

type _Work[T] = Callable[[Transaction, str], Awaitable[T]]
"""A function that gets a prepared transaction and the name of its server."""

ROLLBACK_S = 0.5
"""How long a cancelled call waits for its rollback, which goes on in the background if the database does not answer."""

GRACE_S = 0.5
"""How long the ledger's own transaction may go on when its node stops.

A driver that is cancelled while it opens or closes a connection may not clean up: aiosqlite leaves its thread behind.
"""

SLOT_WAIT_S = 5.0
"""How long the ledger's own work waits for a slot. It is below the leader's timeout, which would report an outage."""

DISCARDS_MAX = 8
"""After a failover, one call discards at most this many connections to the old server. A pooler may have more."""

_CHECK_DATABASE = "check the database; commands wait"
_GRANT = (
    "let the database's owner create the ledger in a migration, with fencepost.add_tables or the app fencepost.django, "
    f"and then run: {GRANTS.format(role='your_role')}"
)
_INSUFFICIENT_PRIVILEGE = "42501"
_REMEDIES = {_INSUFFICIENT_PRIVILEGE: _GRANT, sequences.BEHIND: sequences.BEHIND_STEP}


class DatabaseLedger:
    """``awaits`` says whether ``connect`` belongs to an asyncio driver."""

    def __init__(self, name: str, lender: Lender, *, awaits: bool) -> None:
        self.awaits = awaits
        self.is_sqlite = False
        self.role = "none"
        """On PostgreSQL, the setting ``role`` in the ledger's own transactions, which no hook surrounds."""
        self.claimed: Leader | None = None
        """The leader for whom this process has claimed the ledger."""
        self.first_use = FirstUse(name, Guarantee.FENCED)
        self._name = name
        self._connect, self._slots, self._watches = lender.connect, lender.slots, lender.watches
        self._installed = False
        self._pruned = 0

    async def fence(self) -> StoredFence | None:
        return await self.call(LedgerSteps.fence)

    async def exposures(self) -> list[Exposure]:
        return [] if self.is_sqlite else await self.call(LedgerSteps.exposures)

    async def claim(self, leader: Leader, *attempts: Attempt) -> StoredFence | None:
        """Raise the fence, and return the previous one. A refusal is recorded with ``attempts``, and raised."""
        return self._judged(await self.call(self._claim, leader, attempts), leader, len(attempts))

    def _claim(
        self, steps: LedgerSteps, leader: Leader, attempts: Sequence[Attempt]
    ) -> Steps[StoredFence | FenceError | None]:
        """Claim, unless the SQLite file was lost. ``connect`` creates it anew, so only a missing fence shows that."""
        if self.is_sqlite and self.first_use.needs_fence and (yield from steps.claimed_fence()) is None:
            raise self.first_use.refusal("its SQLite file is a new or another database, without this resource's fence")
        return (yield from steps.claim(leader, attempts))

    async def release(self, leader: Leader, owner: str) -> bool:
        return await self.call(LedgerSteps.release, leader, owner)

    async def rule_out(self, leader: Leader, attempt: Attempt) -> None:
        await self.call(LedgerSteps.rule_out, leader, attempt, server=attempt._server)

    async def forget(self, leader: Leader, below: int, limit: int) -> bool:
        pruned = await self.call(LedgerSteps.forget, leader, below, limit, self._pruned)
        self._pruned = pruned.begin
        return pruned.more

    def note_left(self, left: str) -> None:
        """Note a server that was left. Every call repeats it, since the leader's question reaches only one worker."""
        self._watches.leave(left)

    async def find_server(self, left: str) -> str:
        """See ``Capabilities._find_server``."""
        if self.is_sqlite:
            return ""
        self._watches.leave(left or self._watches.left)
        server: str = await self._read("", lambda _, server: resolved(server))
        if not left and server == self._watches.left:  # The address leads to that server again, so use it.
            self._watches.leave("")
        return server

    async def look_up_successes(
        self, cluster: str, claimed: FencingToken | None, successes: Sequence[Success], server: str = ""
    ) -> list[QueryStatus]:
        rows = await self._read(server, lambda opened, _: opened.run(LedgerSteps.find_missing, successes))
        return judge_successes(successes, rows, cluster, claimed)

    async def _read[T](self, server: str, work: _Work[T]) -> T:
        """Raises only :class:`ResourceUnavailable`. It creates no tables, since a restore may be about to do so."""
        read = partial(self._run, work=work, server=server, reading=True)
        with as_outage():
            try:
                return await self._call(read)
            except FencepostError as error:
                if isinstance(error.__cause__, Interrupted | None):
                    raise
            return await self._call(read)  # Try again, now that a pool has dropped a dead connection.

    async def sight(self, *, watch: bool) -> Sighting:
        return await self._read("", lambda opened, _: sight(self._name, opened, watch=watch))

    async def call[T](
        self, steps: Callable[..., Steps[T]], *arguments: Any, server: str = "", slot: Slot | None = None
    ) -> T:
        """From the event loop, run steps in a transaction of their own. Raises only :class:`FencepostError`."""
        return await self._call(lambda watch: self._transact(watch, server, steps, *arguments), slot)

    async def _call[T](self, transact: Callable[[Watch], Coroutine[Any, Any, T]], slot: Slot | None = None) -> T:
        """Run ``transact`` in a slot. The caller may pass one of its own, if no call is using it."""
        if slot is None:
            if (slot := await self._slots.take(SLOT_WAIT_S, first=True)) is None:
                raise self._no_slot()
            try:
                return await self._call(transact, slot)
            finally:
                slot.leave()

        def work(_: None) -> Any:
            return transact(watch) if self.awaits else run_blocking(transact(watch))

        watch = Watch(self._watches)
        call = Call(
            HandlerRecord(work, self.awaits, CLAIM_TIMEOUT_S),
            None,
            mailbox=Mailbox(asyncio.get_running_loop()),
            threads=self._slots.threads(),
            timeout_s=CLAIM_TIMEOUT_S,
            cleanup_s=ROLLBACK_S,
            on_end=slot.call_ended,
        )
        slot.call_begins(on_thread=not self.awaits)
        call.start()
        try:
            _, result, error = await call.answer(grace_s=GRACE_S if self.awaits else 0)
        finally:
            if call.phase is not Phase.ENDED:
                watch.give_up()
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

    def _no_slot(self) -> ResourceUnavailable:
        why = f"all {self._slots.limit} of its slots are taken"
        if self._slots.are_hung:
            step = "give the handlers' own requests a timeout; restart the process if they never return"
            return unavailable(self._name, f"{why} by calls that have timed out", step)
        return Occupied(f"resource {self._name!r}: {why}", next_step="wait for a handler to end", outcome=Outcome.RETRY)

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
        slot: Slot | None,
    ) -> AttemptOutcome:
        """The outcome of an attempt that has failed. ``ordinary`` is what that would mean without a transaction.

        Drivers disagree on which errors mean an outage or a lost commit. So the ledger is asked: if it answers, the
        database is up, and its record shows whether the commit took place. Raises :class:`ResourceUnavailable` or
        :class:`FenceError` only if nothing was applied, or else with the outcome ``UNKNOWN``.
        """
        look_up = partial(self.call, LedgerSteps.look_up, leader, attempt, server=attempt._server, slot=slot)
        try:
            if rolled_back:
                await self.call(LedgerSteps.leave_unfinished, leader, attempt, slot=slot)
            if (raised or committing) and (known := await look_up()):
                return (
                    doubt(f"{ENDED.error}: {ordinary.error}") if known.result == UNFINISHED else replay(attempt, known)
                )
        except FencepostError as failure:
            if not (rolled_back or committing):
                raise
            if isinstance(failure, OtherServer) and not rolled_back:  # This server cannot know of the commit.
                raise other_server(f"{failure.message}, and a commit is unconfirmed", Outcome.UNKNOWN) from failure
            return ENDED if rolled_back else unknown(f"its commit is unconfirmed: {ordinary.error}")
        if not started or ordinary.status in (AttemptStatus.FAILED, AttemptStatus.RETRY):
            return ordinary
        return waits(ordinary.error) if is_conflict(error) else again(ordinary.error)

    # -- where the driver may be used: on the event loop if it is async, and otherwise on a thread -----

    def transaction(self, watch: Watch, *, reading: bool = False) -> AbstractAsyncContextManager[Transaction]:
        return transaction(self._name, self._connect, watch, awaits=self.awaits, reading=reading)

    async def claim_for(self, watch: Watch, leader: Leader, attempt: Attempt) -> None:
        """Claim before this process's first attempt of a term, since the leader's claim reaches only one worker."""
        self._judged(await self._transact(watch, attempt._server, self._claim, leader, [attempt]), leader, 1)

    async def leave_unfinished(self, watch: Watch, leader: Leader, attempt: Attempt) -> None:
        """Try to record that the command may be partly applied, so that its handler is not called again."""
        with suppress(Exception):  # The attempt has ended, and nobody waits for this.
            await self._transact(watch, "", LedgerSteps.leave_unfinished, leader, attempt)

    async def _transact[T](self, watch: Watch, server: str, steps: Callable[..., Steps[T]], *arguments: Any) -> T:
        if not self._installed:
            await self._install(watch, server)
        return await self._run(watch, lambda opened, _: opened.run(steps, *arguments), server)

    async def _run[T](self, watch: Watch, work: _Work[T], server: str, *, reading: bool = False) -> T:
        """Run a transaction without a handler. If its connection is discarded before the work begins, take another."""
        while True:
            discards = watch.discards
            try:
                async with self.transaction(watch, reading=reading) as opened:
                    self.is_sqlite = opened.is_sqlite
                    if not opened.is_sqlite:
                        self._slots.widen()
                    return await work(opened, await opened.prepare(server, discards=discards < DISCARDS_MAX))
            except Exception:  # Try again only if we have caused the error by discarding the connection.
                if watch.discards == discards or discards >= DISCARDS_MAX or watch.is_given_up:
                    raise

    async def _install(self, watch: Watch, server: str) -> None:
        async def install(opened: Transaction, _: str) -> bool:
            await opened.run(LedgerSteps.install)
            self.role = await opened.run(LedgerSteps.role)
            return opened.is_sqlite and await opened.run(lambda _: never_syncs())

        if await self._run(watch, install, server):
            why = "its SQLite connection has synchronous=OFF, so a power failure could undo commands that succeeded"
            raise unavailable(self._name, why, "set PRAGMA synchronous=NORMAL")
        self._installed = True

    def _judged(self, found: StoredFence | FenceError | None, leader: Leader, attempts: int) -> StoredFence | None:
        if isinstance(found, FenceError):
            log_refusal(self._name, found.code, leader.token, attempts)
            raise found
        self.claimed, self._pruned = leader, 0
        return found
