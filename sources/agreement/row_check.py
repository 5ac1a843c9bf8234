"""Carries out :class:`CheckRows`: looks in the table for what the log has taken since the stamp that the table holds.

A row is deleted only together with a stamp that was issued after the row was read. So each of these rows is either
still in the table, or the database has lost the transaction that inserted it.
"""

from collections.abc import AsyncIterator, Callable, Iterator, Mapping
from itertools import islice

from ...outbox.dispatch.sources import Leadership
from ...outbox.state.causes import Cause
from ...outbox.state.command_state import CommandState
from ...outbox.state.listing import Filter, latest_finished, scan
from ...outbox.state.loss_table import Lost
from ...outbox.state.losses import NAMED_AT_ONCE
from ...outbox.state.on_end import is_follow_up_id
from ...outbox.state.receipt import Receipt, enqueuing_entry, is_of_row
from ...outbox.state.record import CommandRecord
from ...outbox.state.related_ids import original_of
from ..table import Table, TableChanged, run_on
from .events import CheckRows, Event, LossesReviewed, RowsChecked
from .store import CounterpartStore

SCANNED_AT_ONCE = 1000


class RowCheck:
    """The coroutines run on the relay's thread. The generators run on the node's loop, a page in each turn."""

    def __init__(self, name: str, check: CheckRows, records: CounterpartStore, tenure: Leadership) -> None:
        self._name = name
        self._check = check
        self._records = records
        self._machine = records.machine
        self._tenure = tenure
        self.resources: set[str] = set()
        """The resources of the commands that were checked."""

    async def run(self, table: Table, on_loss: Callable[[], None]) -> None:
        """``on_loss`` is called on the node's loop before a lost row is recorded."""
        async for reviewed in self._on_node(self._earlier_losses()):
            await self._decide(reviewed)
        async for receipts in self._on_node(self._taken()):
            created = await table.created([each.row_id for each in receipts.values()]) if receipts else {}
            # Compare by original ids, because a restored database may have a renamed row under its old id again.
            created = {(row_id, original_of(name)): time_s for (row_id, name), time_s in created.items()}
            present = {
                name: each.is_for(created.get((each.row_id, original_of(name)))) for name, each in receipts.items()
            }
            if not all(present.values()):
                self._records.loop.event_loop.call_soon_threadsafe(on_loss)
            await self._report(table, Lost.ROW, present)
        if names := [name async for page in self._on_node(self._cancelled()) for name in page]:
            waiting = {name for _, name, _ in await table.cancellations(again=True)}
            await self._report(table, Lost.CANCELLATION, {name: name in waiting for name in names})

    async def _report(self, table: Table, lost: Lost, present: Mapping[str, bool]) -> None:
        # If the stamp has changed, an earlier relay's deletion may explain the missing rows, so compare again.
        if not all(present.values()) and (await table.state()).stamp != table.stamp:
            raise TableChanged
        items = iter(present.items())
        while part := dict(islice(items, NAMED_AT_ONCE)):
            await self._decide(RowsChecked(self._name, lost, part))

    async def _decide(self, event: Event) -> None:
        await run_on(self._records.loop.event_loop, self._records.decide, self._tenure, event)

    async def _on_node[T](self, pages: Iterator[T]) -> AsyncIterator[T]:
        async def turn() -> T | None:
            return next(pages, None)

        while (page := await run_on(self._records.loop.event_loop, turn)) is not None:
            yield page

    def _taken(self) -> Iterator[dict[str, Receipt]]:
        check, before, is_recent = self._check, 0, True
        while is_recent:
            page, is_recent = {}, False
            for index, command, _ in islice(scan(self._machine, Filter(), before, newest_first=True), SCANNED_AT_ONCE):
                if command is None:
                    before, is_recent = index, True
                    continue
                # A queued command has the older time of the entry that caused it, so its time must not end the scan.
                was_queued = is_follow_up_id(command.operation_id) or bool(enqueuing_entry(command.receipt))
                before, is_recent = index, command.submitted_ns >= check.since_ns or was_queued
                if not is_recent:
                    break
                receipt = Receipt.decode(command.receipt) if is_of_row(command.receipt) else None
                if receipt and receipt.table in check.tables and receipt.serial >= check.serial:
                    page[command.operation_id] = receipt
                    self.resources.add(command.resource)
            yield page

    def _cancelled(self) -> Iterator[list[str]]:
        """The commands that this source has cancelled since the stamp.

        A client's command can be cancelled on arrival, just as the cancellation is deleted with that stamp. So such
        commands count only if the source is known to have gone back.
        """
        cause, serial = (Cause.BY_SOURCE, self._name), self._check.serial
        for page in latest_finished(self._machine, CommandState.CANCELLED, since_ns=serial):
            recent = (
                each for each in page if each.cancel_ns > serial and (self._check.went_back or self._is_own(each))
            )
            yield [each.operation_id for each in recent if any(cause in row.causes for row in each.rows)]

    def _is_own(self, command: CommandRecord) -> bool:
        return is_of_row(command.receipt) and Receipt.decode(command.receipt).table in self._check.tables

    def _earlier_losses(self) -> Iterator[LossesReviewed]:
        serial = self._check.serial
        for losses, _ in self._machine.losses.pages(SCANNED_AT_ONCE):
            reviewed = []
            for loss in [each for each in losses if each.name == self._name and serial <= each.issued]:
                command = self._machine.commands.get(loss.operation_id)
                if command and loss.lost is Lost.CANCELLATION:
                    reviewed.append((loss, command.cancel_ns))
                elif command and loss.lost is Lost.ROW and is_of_row(command.receipt):
                    reviewed.append((loss, Receipt.decode(command.receipt).serial))
                if len(reviewed) == NAMED_AT_ONCE:
                    yield LossesReviewed(self._name, serial, reviewed)
                    reviewed = []
            yield LossesReviewed(self._name, serial, reviewed)
