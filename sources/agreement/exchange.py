"""Carries out the actions of ``step`` for one relay: the comparison of its table with the log, and then the stamps."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Coroutine, Iterable, Sequence
from typing import Any, TypeVar

from ...base.errors import ConfigurationError, NotLeader, WrongCluster
from ...base.levels import RECEIPTS_LEVEL, STAMPS_LEVEL
from ...outbox.capabilities import overlooks_repeats
from ...outbox.dispatch.sources import Leadership
from ...outbox.state.codec import TIME_NS_MAX
from ...outbox.state.receipt import receipt_encoder, table_number
from ...outbox.state.retention import forgotten_until_ns
from ...raft.node.apply.counterparts import Counterpart
from ..endings import EndingKeeper
from ..kept import KeptRows
from ..table import Owner, Row, SourceState, Stamp, Table, TableChanged, how_to_migrate, run_on
from .events import (
    Action,
    CheckRows,
    Claim,
    ReadKeptRows,
    Refuse,
    RenewStamp,
    SourceRead,
    StampStored,
    StampWanted,
    UseStamp,
    Why,
    source_key,
)
from .gate import AgreementGate
from .row_check import RowCheck
from .step import step
from .store import LEVEL_POLL_S, CounterpartStore

T = TypeVar("T")

REFRESH_S = 1.0
"""How long the source's count of unfinished commands may be out of date, if no row is deleted meanwhile."""
PRUNE_S = 10.0
LEDGER_WAIT_S = 3.0
"""How long the rows that have come back wait for the news that their effects are lost."""


class Exchange:
    """Runs on the relay's thread, except for the last group of methods."""

    def __init__(
        self,
        name: str,
        keep_ns: int,
        records: CounterpartStore,
        tenure: Leadership,
        gate: AgreementGate,
        kept: KeptRows,
    ) -> None:
        self._name, self._key = name, source_key(name)
        self.keep_ns = keep_ns
        self._records = records
        self._tenure = tenure
        self._gate = gate
        self._now_ns = records.effects.now_ns
        self._kept, self._is_awaited = kept, name in gate.unread
        self.endings = EndingKeeper(records.machine, tenure.token.incarnation, self._now_ns)
        self._node_loop = asyncio.get_running_loop()
        self.is_compared = False
        """Whether the table was compared with the log, and has not failed or changed since."""
        self.server = ""
        """The server on which the table was last compared."""
        self.tried_ns = 0
        """When the latest comparison began that has succeeded or failed."""
        self.offered: Collection[int] = ()
        """``SourceState.offered`` as of the latest comparison."""
        self._serial = 0
        """The highest serial that the table may have."""
        self.missing_migration = ""
        """What an operator has to do before stamps are stored, and rows and endings kept."""
        self.lacks_only_endings = False
        self.hurry = False
        """Whether the node is about to stop, so that an outdated stamp is to be replaced at once."""
        self._stamps = self._keeps = False
        self._compared_at = (0, 0)
        self._stored: tuple[int, ...] = ()
        self._issued: tuple[int, ...] = ()
        """The log's activity when the stored stamp was issued, and when the latest one was."""
        self._refresh_at = self._prune_at = 0.0

    async def begin(self, table: Table, owner: Owner, effects: Collection[str]) -> None:
        """Compare the two sides, and claim the table. Raises a ``FencepostError`` if no row may be taken."""
        started_ns, resources = self._now_ns(), set[str]()
        try:
            source = await table.state()
            self.offered = source.offered
            actions = await self._on_node(self._compare, source, None)
            while actions:
                match actions.pop(0):
                    case Claim():
                        await table.claim(owner, effects, source)
                        source = source._replace(owner=owner)
                    case ReadKeptRows(since):
                        recovered = await self._read_back(table, source, since)
                        actions += await self._on_node(self._compare, source, recovered)
                    case CheckRows(went_back=went_back) as wanted:
                        check = RowCheck(self._name, wanted, self._records, self._tenure)
                        await check.run(table, self._hold_dispatch)
                        resources = check.resources if went_back else set()
                    case RenewStamp(fallback):
                        await self.settle(table, [], [], stamp := await self.issue(table, 0) or fallback)
                        if stamp and table.stamp and table.stamp.incarnation != stamp.incarnation:
                            raise TableChanged  # The application held SQLite's write lock.
        except (TableChanged, NotLeader):  # Neither says that the source is unavailable.
            raise
        except Exception:
            self._node_loop.call_soon_threadsafe(self._compared, started_ns, False)
            raise
        before, self.server = self.server, table.server
        self._is_awaited, self.is_compared = False, True
        if self.server != before:  # A ledger may be waiting for this, or may still be on the old server.
            self._node_loop.call_soon_threadsafe(self._tenure.check_ledgers)
        self._node_loop.call_soon_threadsafe(self._compared, started_ns, True)
        # The relay could otherwise delete a cancellation whose command is among the kept rows of another source.
        while self._gate.unread:  # noqa: ASYNC110 - only after a restore
            await asyncio.sleep(LEVEL_POLL_S)
        if resources:
            await self._on_node(self._await_ledgers, resources)

    async def _read_back(self, table: Table, source: SourceState, since: int) -> int:
        """Returns the number of deleted rows that a restored log has got back."""
        if self._is_awaited and source.can_keep:
            return await self._kept.read(table, since, source.offered)
        if source.offered:
            self._node_loop.call_soon_threadsafe(self._hold_dispatch)
            await self._kept.read_offered(table, source.offered)
        return 0

    def interrupted(self) -> None:
        """Call when the table has failed or changed. A ledger in the same database may have lost records."""
        if self.is_compared:
            self.is_compared = False
            self._node_loop.call_soon_threadsafe(self._tenure.check_ledgers)

    def receipts(self, table: Table) -> Callable[[int, float], bytes]:
        """A function that makes the receipt for the id and the time of a row that was read since the last stamp."""
        if table.stamp is None or self._compared_at[0] < RECEIPTS_LEVEL:
            return lambda row_id, created_s: b""
        return receipt_encoder(table_number(table.stamp.history or self._name), self._serial)

    async def offer(self, table: Table, rows: Sequence[Row], undeleted: Iterable[int]) -> bool:
        """Call before rows are submitted. They can be executed before they are deleted, which a restore must know.

        That costs a commit. Without ``keep_rows``, it is spent only if a resource would not recognise a repeat.
        Returns whether it was.
        """
        if not rows or not (self._keeps or (self._stamps and self._would_repeat({row.resource for row in rows}))):
            return False
        await table.offer({*(row.id for row in rows), *undeleted}, insist=self._keeps)
        return True

    def _would_repeat(self, names: Collection[str]) -> bool:
        return any(overlooks_repeats(each) for name, each in self._records.effects.resources.items() if name in names)

    async def issue(self, table: Table, rows: int, *, deferred: bool = False) -> Stamp | None:
        """The stamp with which this many rows may be deleted, whose commands are committed."""
        return await self._on_node(self._issue, table.stamp, rows, deferred) if self._stamps else None

    async def settle(
        self, table: Table, done: Sequence[Row], refused: Sequence[tuple[Row, str]], stamp: Stamp | None
    ) -> set[int]:
        if not (done or refused or stamp) or (stamp and not await self.endings.write(table)):
            return set()
        before = table.stamp
        settled = await table.settle(done, refused, stamp, keep=self._keeps)
        if stamp and before and (after := table.stamp) and after.serial >= stamp.serial:
            if after.taken > before.taken:
                self._node_loop.call_soon_threadsafe(self._confirm, after)
            self._stored, self._refresh_at = self._issued, asyncio.get_running_loop().time() + REFRESH_S
        return settled

    async def tend(self, table: Table) -> None:
        """Refresh the stamp and prune kept rows, if that is due. Raises :class:`TableChanged` for a new comparison."""
        now = asyncio.get_running_loop().time()
        if not self.is_compared or self._compared_at != (self._records.levels.level, self._records.repairs):
            raise TableChanged  # A higher feature level and an operator's repair call for a new comparison too.
        await self.endings.write_paced(table)
        if self._stamps and (self.hurry or now >= self._refresh_at):
            self._refresh_at = now + REFRESH_S
            if await self._on_node(self.is_outdated):
                await self.settle(table, [], [], await self.issue(table, 0))
        if self.keep_ns and self._stamps and now >= self._prune_at:
            if self.missing_migration:
                source = await table.state()
                if source.can_keep_endings if self._keeps else source.can_keep:
                    raise TableChanged
            more = self._keeps and await table.prune(self._now_ns() - self.keep_ns)
            self._prune_at = now if more else now + PRUNE_S

    async def _on_node(self, work: Callable[..., Coroutine[Any, Any, T]], *arguments: Any) -> T:
        return await run_on(self._node_loop, work, *arguments)

    # -- on the node's loop -----------------------------------------------------------------------

    async def is_outdated(self) -> bool:
        """Whether commands have come or advanced since the stored stamp was issued."""
        # A stamp that proves a disagreement is replaced only in order to take rows. As long as that stamp stays, the
        # return of the right data ends the disagreement.
        undecided = any(not each.lasting for each in self._records.latest(self._key).disagreements)
        return self._stamps and not undecided and self._records.activity() != self._stored

    async def is_complete(self) -> bool:
        """Whether a stop would leave both sides up to date."""
        if self.endings.is_behind or await self.is_outdated():
            return False
        await asyncio.sleep(0)  # The relay's thread may have just asked for a confirmation.
        applied = self._records.applied.get(self._key, Counterpart())
        return applied.confirmed >= self._records.latest(self._key).confirmed

    async def _compare(self, source: SourceState, recovered: int | None) -> list[Action]:
        records, machine, stamp = self._records, self._records.machine, source.stamp or Stamp()
        while (stamp.history or self.keep_ns) and records.level_is_rising():  # noqa: ASYNC110 - rare and brief
            await asyncio.sleep(LEVEL_POLL_S)
        self._compared_at = records.levels.level, records.repairs
        self._plan(source)
        firsts = (next(iter(each.values())).submitted_ns for each in machine.pending.values() if each)
        facts = records.inherited(), min(firsts, default=TIME_NS_MAX), forgotten_until_ns(machine), recovered
        actions = await records.decide(self._tenure, SourceRead(self._name, source, *facts))
        self._serial = max(records.latest(self._key).issued, stamp.serial)
        for action in actions:
            if isinstance(action, Refuse):
                message, remedy = records.messages().refusal(action)
                raise (WrongCluster if action.why is Why.OTHER_CLUSTER else ConfigurationError)(
                    message, next_step=remedy
                )
            if isinstance(action, ReadKeptRows) and not self._tenure.authority.revoked:
                self._tenure.earlier_incarnation_reached(stamp.serial)
            if isinstance(action, CheckRows) and action.went_back:
                self._hold_dispatch()
        return actions

    def _hold_dispatch(self) -> None:
        if not self._tenure.authority.revoked:
            self._gate.checking.add(self._name)
            self._tenure.check_ledgers()

    def _compared(self, started_ns: int, succeeded: bool) -> None:
        self.tried_ns = started_ns
        self._gate.compared(self._tenure.token, self._name, succeeded)

    async def _await_ledgers(self, resources: Collection[str]) -> None:
        for _ in range(round(LEDGER_WAIT_S / LEVEL_POLL_S)):
            if not any(map(self._tenure.is_checking_ledger, resources)):
                return
            await asyncio.sleep(LEVEL_POLL_S)

    def _plan(self, source: SourceState) -> None:
        self._stamps = source.stamp is not None and self._records.levels.level >= STAMPS_LEVEL
        self._keeps = self._stamps and source.can_keep and bool(self.keep_ns)
        self.lacks_only_endings = self._keeps and not source.can_keep_endings
        self.endings.begin(keeps=self._keeps and source.can_keep_endings)
        self._stored, self._refresh_at, self.missing_migration = (), 0, ""
        if source.stamp is None:
            self.missing_migration = how_to_migrate(self._name)
        elif not self._stamps:
            self.missing_migration = "raise the feature level:  fencepost cluster upgrade"
        elif self.keep_ns and not self._keeps:
            self.missing_migration = "create fencepost_kept, and GRANT SELECT, INSERT, DELETE on it to the nodes' role"
        elif self.lacks_only_endings:
            self.missing_migration = (
                "if the table fencepost_endings exists, GRANT SELECT, INSERT, DELETE on it to the nodes' role; "
                f"otherwise {how_to_migrate(self._name)}"
            )

    async def _issue(self, stored: Stamp, rows: int, deferred: bool) -> Stamp:
        self._issued, holder = self._records.activity(), self._tenure.authority.holder
        remembers_from = self._records.machine.remembers_from() if self.keep_ns else 0
        wanted = StampWanted(self._name, stored, rows, self._issued[0], holder, self.keep_ns, remembers_from)
        *_, use = await self._records.decide(self._tenure, wanted, deferred=deferred)
        assert isinstance(use, UseStamp)
        self._serial = use.stamp.serial
        return use.stamp

    def _confirm(self, stored: Stamp) -> None:
        self._records.write(self._tenure, step(self._records.state(), StampStored(self._name, stored)), deferred=True)
