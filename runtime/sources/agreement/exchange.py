"""One relay's exchange of stamps between its table and the log. ``comparison`` explains the protocol."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Coroutine, Sequence
from typing import Any, TypeVar

from msgspec.structs import replace

from ....base.errors import ConfigurationError, NotLeader
from ....outbox.dispatch.tenure import Tenure
from ....raft.node.apply.counterparts import Counterpart, Loss
from ..kept import KeptRows
from ..table import Owner, Row, SourceState, Stamp, Table, TableChanged, run_on
from .comparison import Log, compare, follows_restore, is_overtaken
from .records import LEVEL_POLL_S, Records, source_key

T = TypeVar("T")

REFRESH_S = 1.0
"""How long the source's count of unfinished commands may be out of date, if no row is deleted meanwhile."""
PRUNE_S = 10.0


class Exchange:
    """The public methods run on the relay's thread, unless they say otherwise, and the private ones on the node's."""

    def __init__(
        self,
        name: str,
        keep_ns: int,
        records: Records,
        tenure: Tenure,
        now_ns: Callable[[], int],
        kept: KeptRows | None,
        compared: Callable[[bool], None],
    ) -> None:
        """``kept`` is given if the cluster waits for this source's kept rows.

        ``compared`` is called on the node's loop after each attempt to begin, with whether it succeeded.
        """
        self._name, self._key = name, source_key(name)
        self.keep_ns = keep_ns
        self._records = records
        self._tenure = tenure
        self._now_ns = now_ns
        self._kept = kept
        self._node_loop = asyncio.get_running_loop()
        self._compared = compared
        self.missing_migration = ""
        """What an operator has to do before stamps are stored, and rows kept."""
        self.hurry = False
        """Whether the node is about to stop, so that an outdated stamp is to be replaced at once."""
        self._stamps = self._keeps = False
        self._compared_at = (False, 0)
        self._stored: tuple[int, ...] = ()
        self._issued: tuple[int, ...] = ()
        """The log's activity when the stored stamp was issued, and when the latest one was."""
        self._refresh_at = self._prune_at = 0.0

    async def begin(self, table: Table, owner: Owner, effects: Collection[str]) -> None:
        """Compare the two sides, and claim the table. Raises a ``FencepostError`` if no row may be taken."""
        try:
            memory = await table.state()
            log = await self._on_node(self._log, memory)
            if restored := follows_restore(memory, log):
                await table.claim(owner, effects, memory)  # The old cluster must take no more rows from here on.
                memory = memory._replace(owner=owner)
                if self._kept and memory.can_keep:
                    log = log._replace(recovered=await self._kept.read(table, log.record.issued, memory.offered))
            if (suspects := log.record.suspects) and suspects.last_row is None:
                suspects = replace(suspects, last_row=await table.last_id())
                log = log._replace(record=replace(log.record, suspects=suspects))
            agrees = await self._on_node(self._compare, memory, log)
            await table.claim(owner, effects, memory)
            if restored:  # A stamp of this incarnation keeps later comparisons from counting the kept rows as lost.
                # Below feature level 5 the log can issue none. One without a history says that it lacks nothing.
                blank = Stamp(incarnation=owner.incarnation) if agrees else None
                stamp = await self.issue(table, 0) or blank
                await self.settle(table, [], [], stamp)
                if stamp and table.stamp and table.stamp.incarnation != stamp.incarnation:
                    raise TableChanged  # The application held SQLite's write lock.
        except (TableChanged, NotLeader):  # Neither says that the source is unavailable.
            raise
        except Exception:
            self._node_loop.call_soon_threadsafe(self._compared, False)
            raise
        self._kept = None
        self._node_loop.call_soon_threadsafe(self._compared, True)

    async def offer(self, table: Table, row_ids: Collection[int]) -> None:
        """Call before rows are submitted. They can then be executed, but are kept only once they are deleted."""
        if self._keeps:
            await table.offer(row_ids)

    async def issue(self, table: Table, rows: int, *, deferred: bool = False) -> Stamp | None:
        """The stamp with which this many rows may be deleted, whose commands are committed."""
        return await self._on_node(self._issue, table.stamp, rows, deferred) if self._stamps else None

    async def settle(
        self, table: Table, done: Sequence[Row], refused: Sequence[tuple[Row, str]], stamp: Stamp | None
    ) -> set[int]:
        if not (done or refused or stamp):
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
        self._check_current()
        if self._stamps and (self.hurry or now >= self._refresh_at):
            self._refresh_at = now + REFRESH_S
            if await self._on_node(self.is_outdated):
                await self.settle(table, [], [], await self.issue(table, 0))
        if self.keep_ns and self._stamps and now >= self._prune_at:
            if not self._keeps and (await table.state()).can_keep:
                raise TableChanged
            more = self._keeps and await table.prune(self._now_ns() - self.keep_ns)
            self._prune_at = now if more else now + PRUNE_S

    def _check_current(self) -> None:
        """On either thread: a higher feature level and an operator's acceptance both call for a new comparison."""
        if self._compared_at != (self._records.replicated, self._records.acceptances):
            raise TableChanged

    async def _on_node(self, work: Callable[..., Coroutine[Any, Any, T]], *arguments: Any) -> T:
        return await run_on(self._node_loop, work, *arguments)

    # -- on the node's loop -----------------------------------------------------------------------

    async def is_outdated(self) -> bool:
        """Whether commands have come or advanced since the stored stamp was issued. Runs on the node's loop."""
        # Evidence is overwritten only to take rows. Until then, the return of the right data ends a disagreement.
        undecided = any(not each.lasting for each in self._records.latest(self._key).disagreements)
        return self._stamps and not undecided and self._records.activity() != self._stored

    async def is_complete(self) -> bool:
        """Whether a stop would leave both sides up to date. Runs on the node's loop."""
        if await self.is_outdated():
            return False
        await asyncio.sleep(0)  # The relay's thread may have just asked for a confirmation.
        applied = self._records.applied.get(self._key, Counterpart())
        return applied.confirmed >= self._records.latest(self._key).confirmed

    async def _log(self, memory: SourceState) -> Log:
        records, stamp = self._records, memory.stamp or Stamp()
        while (stamp.history or self.keep_ns) and records.level_is_rising():  # noqa: ASYNC110 - rare and brief
            await asyncio.sleep(LEVEL_POLL_S)
        self._compared_at = records.replicated, records.acceptances
        record = records.latest(self._key)
        if stamp.history and record.history not in ("", stamp.history):
            # The name now leads to another table, perhaps by mistake. The earlier one must be known when it returns.
            key, earlier = f"table {record.history}", replace(record, disagreements=(), retired=True)
            if not records.is_stored(key, earlier):
                records.write(self._tenure, key, earlier)
        # The table may have had another name, or have two.
        for key in list(records.applied) if stamp.history else ():
            other = records.latest(key)
            if key != self._key and other.history == stamp.history:
                if record.history != stamp.history:
                    record = replace(other, confirmed=0, disagreements=(), accepted=())
                record = replace(record, issued=max(record.issued, other.issued))
                if key in map(source_key, records.vanished()):
                    records.write(self._tenure, key, replace(other, retired=True))
        # A serial is a time. Without a stamp, only the record shows that this log has served the table before.
        served = self._key in records.applied if not stamp.history else record.history == stamp.history
        return records.log(self._tenure, record, has_served=served or records.has_work_from_before(stamp.serial))

    async def _compare(self, memory: SourceState, log: Log) -> bool:
        """Record what the comparison finds, and return whether that is nothing. Raises if no row may be taken."""
        records, latest = self._records, self._records.latest(self._key)
        self._check_current()
        self._plan(memory)
        found = compare(self._name, memory, log)
        current = {each.loss: each for each in latest.disagreements if each.lasting}
        if found and found.evidence in latest.accepted:
            found = None
        elif found:
            earlier = [
                each for each in latest.disagreements if (each.loss, each.evidence) == (found.loss, found.evidence)
            ]
            new = replace(found, lasting=found.lasting or found.loss in current)
            current[found.loss] = earlier[0] if earlier else new
        record: Counterpart = replace(
            log.record, disagreements=tuple(current.values()), accepted=latest.accepted, retired=False
        )
        if not found and memory.stamp and record.confirmed < memory.stamp.serial <= record.issued:
            record = replace(record, confirmed=memory.stamp.serial)  # The last leader may not have got to that.
        overtaken = is_overtaken(memory, log.owner)
        yields = overtaken and found is not None and found.loss is Loss.LOG
        # Before it replaces a higher token, this node commits an entry, which proves that it has no successor.
        if not records.is_stored(self._key, record) or (overtaken and not yields):
            await records.commit(self._tenure, self._key, record)
        if found and yields:
            raise ConfigurationError(found.message, next_step=found.remedy)
        if halt := records.halt():
            raise ConfigurationError(halt.message, next_step=halt.remedy)
        return found is None

    def _plan(self, memory: SourceState) -> None:
        self._stamps = memory.stamp is not None and self._records.replicated
        self._keeps = self._stamps and memory.can_keep and bool(self.keep_ns)
        self._stored, self._refresh_at, self.missing_migration = (), 0, ""
        if memory.stamp is None:
            self.missing_migration = (
                "run Django's migration, autogenerate Alembic's with add_tables(metadata, version=2), "
                "start with create_tables=True, or run  "
                f"fencepost source init {self._name} --config FILE"
            )
        elif not self._stamps:
            self.missing_migration = "raise the feature level:  fencepost cluster upgrade"
        elif self.keep_ns and not self._keeps:
            self.missing_migration = "create fencepost_kept, and GRANT SELECT, INSERT, DELETE on it to the nodes' role"

    async def _issue(self, stored: Stamp, rows: int, deferred: bool) -> Stamp:
        record, token = self._records.latest(self._key), self._tenure.token
        self._issued = self._records.activity()
        # A serial is the cluster time if it can be. Two logs then never issue the same one, and it dates kept rows.
        serial = max(record.issued + 1, stored.serial + 1, self._now_ns())
        history = stored.history or record.history or f"{self._tenure.authority.holder}/{self._name}"
        stamp = Stamp(history, token.incarnation, serial, self._issued[0], stored.taken + rows)
        record = Counterpart(
            history=history,
            incarnation=token.incarnation,
            issued=serial,
            confirmed=min(record.confirmed, stored.serial),
            taken=stamp.taken,
            suspects=record.suspects,
            forgetting=self._records.forgetting(record, self.keep_ns) if self.keep_ns else None,
            disagreements=tuple(replace(each, lasting=True) for each in record.disagreements),
        )
        await self._records.commit(self._tenure, self._key, record, deferred=deferred)
        return stamp

    def _confirm(self, stored: Stamp) -> None:
        record = replace(self._records.latest(self._key), confirmed=stored.serial, taken=stored.taken)
        self._records.write(self._tenure, self._key, record, deferred=True)
