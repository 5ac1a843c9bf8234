"""Carries out the actions of ``step`` for one relay: the comparison of its table with the log, and then the stamps."""

import asyncio
from collections.abc import Callable, Collection, Iterable, Sequence

from ...base.errors import ConfigurationError, NotLeader, WrongCluster
from ...outbox.capabilities import overlooks_repeats
from ...outbox.dispatch.sources import Leadership
from ...outbox.state.codec import TIME_NS_MAX
from ...outbox.state.receipt import receipt_encoder, table_number
from ...outbox.state.retention import forgotten_until_ns
from ...outbox.status import Cause
from ...raft.node.apply.counterparts import Counterpart, Loss
from ..endings import EndingKeeper
from ..kept import KeptRows
from ..pruning import KeptPruner, pause_s
from ..shortfall import shortfall
from ..table import Owner, Row, SourceState, Stamp, Table, TableChanged, run_on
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
from .store import CounterpartStore

POLL_S = 0.05
REFRESH_S = 1.0
"""How long the source's count of unfinished commands may be out of date, if no row is deleted meanwhile."""
PRUNE_S = 10.0
"""The least pause between two passes over the kept rows, and how often a missing table is looked for."""
LEDGER_WAIT_S = 3.0
"""How long a relay whose database has gone back waits for the ledgers to report lost effects, before it takes rows."""


class Exchange:
    """Runs on the relay's thread, except for the methods under the heading "on the node's loop"."""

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
        self.endings = EndingKeeper(records.machine, tenure.token.incarnation, self._now_ns, kept)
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
        self.shortfall: Cause | None = None
        """What the tables lack for keeping rows and endings."""
        self._pruner: KeptPruner | None = None
        self.hurry = False
        """Set when the node is about to stop. An outdated stamp is then replaced without waiting for ``REFRESH_S``."""
        self._keeps = False
        self._compared_at = (0, 0)
        self._stored: tuple[int, ...] = ()
        self._issued: tuple[int, ...] = ()
        """The log's activity when the stored stamp was issued, and when the latest one was."""
        self._refresh_at = self._prune_at = self._look_at = 0.0

    async def begin(self, table: Table, owner: Owner, effects: Collection[str]) -> None:
        """Compare the two sides, and claim the table. Raises a ``FencepostError`` if no row may be taken."""
        started_ns, resources = self._now_ns(), set[str]()
        try:
            source = await table.state()
            self.offered = source.offered
            actions = await run_on(self._node_loop, self._compare, source, None)
            while actions:
                match actions.pop(0):
                    case Claim():
                        await table.claim(owner, effects, source)
                        source = source._replace(owner=owner)
                    case ReadKeptRows(since):
                        recovered = await self._read_back(table, source, since)
                        actions += await run_on(self._node_loop, self._compare, source, recovered)
                    case CheckRows(went_back=went_back) as wanted:
                        check = RowCheck(self._name, wanted, self._records, self._tenure)
                        await check.run(table, self._hold_dispatch)
                        resources = check.resources if went_back else set()
                    case RenewStamp():
                        await self.settle(table, [], [], stamp := await self.issue(table, 0))
                        if table.stamp.incarnation != stamp.incarnation:
                            raise TableChanged  # The stamp was not stored, because SQLite was locked.
        except TableChanged, NotLeader:  # These are no outage of the source, so they are not reported as one.
            raise
        except Exception:
            self._node_loop.call_soon_threadsafe(self._compared, started_ns, False)
            raise
        before, self.server = self.server, table.server
        self._is_awaited, self.is_compared = False, True
        if self.server != before:  # A ledger may await this comparison or be on the old server, so check them again.
            self._node_loop.call_soon_threadsafe(self._tenure.check_ledgers)
        self._node_loop.call_soon_threadsafe(self._compared, started_ns, True)
        # Wait for every source's kept rows, or a cancellation could be deleted before its command is entered.
        while self._gate.unread:  # noqa: ASYNC110 - only after a restore
            await asyncio.sleep(POLL_S)
        if resources:
            await run_on(self._node_loop, self._await_ledgers, resources)

    async def _read_back(self, table: Table, source: SourceState, since: int) -> int:
        """Returns the number of deleted rows that a restored log has got back."""
        if self._is_awaited and source.can_keep:
            return await self._kept.read(table, since, source.offered)
        if source.offered:
            self._node_loop.call_soon_threadsafe(self._hold_dispatch)
            await self._kept.read_offered(table, source.offered)
        return 0

    def interrupted(self) -> None:
        """Call when the table has failed or changed. The ledgers are checked again, as they may share its database."""
        if self.is_compared:
            self.is_compared = False
            self._node_loop.call_soon_threadsafe(self._tenure.check_ledgers)

    def receipts(self, table: Table) -> Callable[[int, float], bytes]:
        """A function that makes the receipt for the id and the time of a row that was read since the last stamp."""
        self.endings.tables.add(number := table_number(table.stamp.history or self._name))
        return receipt_encoder(number, self._serial)

    async def offer(self, table: Table, rows: Sequence[Row], undeleted: Iterable[int]) -> bool:
        """Note in the table which rows are about to be submitted, so that a restore knows that they may have run.

        The note costs a commit. Without ``keep_rows``, it is written only if a resource would not recognise a repeat.
        Returns whether it was written.
        """
        if not rows or not (self._keeps or self._would_repeat({row.resource for row in rows})):
            return False
        await table.offer({*(row.id for row in rows), *undeleted}, insist=self._keeps)
        return True

    def _would_repeat(self, names: Collection[str]) -> bool:
        return any(overlooks_repeats(each) for name, each in self._records.effects.resources.items() if name in names)

    async def issue(self, table: Table, rows: int, *, deferred: bool = False) -> Stamp:
        """Issue the stamp to store when this many rows are deleted. Their commands must be committed already."""
        return await run_on(self._node_loop, self._issue, table.stamp, rows, deferred)

    async def settle(
        self, table: Table, done: Sequence[Row], refused: Sequence[tuple[Row, str]], stamp: Stamp | None
    ) -> set[int]:
        if not (done or refused or stamp) or (stamp and not await self.endings.write(table)):
            return set()
        before = table.stamp
        settled = await table.settle(done, refused, stamp, keep=self._keeps)
        if stamp and (after := table.stamp).serial >= stamp.serial:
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
        if self.hurry or now >= self._refresh_at:
            self._refresh_at = now + REFRESH_S
            if await run_on(self._node_loop, self.is_outdated):
                await self.settle(table, [], [], await self.issue(table, 0))
        if self.shortfall and now >= self._look_at:
            self._look_at = now + PRUNE_S
            if shortfall(self._name, await table.state()) != self.shortfall:
                raise TableChanged
        if self._pruner and now >= self._prune_at:
            more = await run_on(self._node_loop, self._may_prune) and await self._pruner.step(table)
            self._prune_at = now if more else now + max(PRUNE_S, pause_s(self.keep_ns))

    # -- on the node's loop -----------------------------------------------------------------------

    async def is_outdated(self) -> bool:
        """Whether commands have come or advanced since the stored stamp was issued."""
        # While the stored stamp is the evidence of a disagreement, it is replaced only in order to take rows. As long
        # as it stays, the operator can end the disagreement by bringing back the right data.
        undecided = any(not each.lasting for each in self._records.latest(self._key).disagreements)
        return not undecided and self._records.activity() != self._stored

    async def is_complete(self) -> bool:
        """Whether the table has all endings and a current stamp, and the log has confirmed that stamp."""
        if self.endings.is_behind or await self.is_outdated():
            return False
        await asyncio.sleep(0)  # Let a ``_confirm`` run first that the relay's thread has just scheduled.
        applied = self._records.applied.get(self._key, Counterpart())
        return applied.confirmed >= self._records.latest(self._key).confirmed

    async def _may_prune(self) -> bool:
        """A log that is behind must not prune: it would take the commands that it lacks for finished ones."""
        records = self._records.applied.values()
        return not any(found.loss is Loss.LOG for each in records for found in each.disagreements)

    async def _compare(self, source: SourceState, recovered: int | None) -> list[Action]:
        records, machine, stamp = self._records, self._records.machine, source.stamp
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
        for _ in range(round(LEDGER_WAIT_S / POLL_S)):
            if not any(map(self._tenure.is_checking_ledger, resources)):
                return
            await asyncio.sleep(POLL_S)

    def _plan(self, source: SourceState) -> None:
        self._keeps = source.can_keep and bool(self.keep_ns)
        names = self._name, source.stamp.history, self._records.latest(self._key).history
        self.endings.tables.update(map(table_number, filter(None, names)))
        self.endings.begin(keeps=(keeps_endings := self._keeps and source.can_keep_endings))
        parts = self.keep_ns, self._records.machine, self._now_ns, self._node_loop
        self._pruner = KeptPruner(*parts, self.endings.ending_of if keeps_endings else None) if self._keeps else None
        self._stored, self._refresh_at = (), 0
        self.shortfall = shortfall(self._name, source) if self.keep_ns else None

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
