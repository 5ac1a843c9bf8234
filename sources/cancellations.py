"""Delivers one source's cancellations to the log during one term of leadership. Runs on the node's loop.

A cancellation is a row of the outbox table (docs/scheduling.md#cancel). The relay handles it in two steps:

1. It *delivers* the cancellation as soon as it reads it. The command is cancelled if it is in the log, or else when it
   arrives there. A scheduled command waits for this step: it starts only after a read that began when it was due.
2. It *sweeps* the table for the rows with that operation id, which takes a scan and is therefore done for many ids at
   once. A command that is still a row is entered in the log and cancelled, so that it has a record and a follow-up.
   If a read meets such a row in a lane, that happens at once, before the rows behind it are submitted.
   A row that was written after the cancellation is refused instead (see ``late_rows``).

The cancellation is deleted last. After any interruption, the next relay therefore finds it and repeats both steps.
"""

import asyncio
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from itertools import islice
from operator import itemgetter
from typing import Any

from ..base.logs import get_logger
from ..outbox.dispatch.proposing import propose
from ..outbox.dispatch.sources import Leadership
from ..outbox.row_errors import stored_error
from ..outbox.service.submissions import ClientService
from ..outbox.state.codec import (
    CANCEL,
    ONLY_TO_CANCEL_NS,
    Cancel,
    Command,
    OutboxEntry,
    encode,
    entry_type_of,
    with_metadata,
    with_receipt,
)
from ..outbox.state.machine import OutboxMachine, SubmitResult
from ..outbox.state.record import TERMINAL, CommandRecord
from ..raft.core.entry import Entry, EntryKind
from ..raft.node.loop import RaftLoop
from .agreement.reused_ids import successors_in_use
from .late_rows import LateRows
from .rows import Reason, notes_of
from .table import FIRST_ID, Row

_LOG = get_logger("fencepost.sources")

WAIT_S = 5
"""How long due commands wait for a source that is not read, unless it has ``wait_for_cancellations``."""
SWEPT_AT_ONCE = 5000
PROPOSED_AT_ONCE = 256


class Cancellations:
    def __init__(
        self,
        source: str,
        tenure: Leadership,
        loop: RaftLoop,
        machine: OutboxMachine,
        service: ClientService,
        no_repeat: Callable[[Row], tuple[str, str] | None],
        takes_new_rows: Callable[[], bool],
        late: LateRows,
    ) -> None:
        self.late = late
        self._no_repeat = no_repeat
        self._takes_new_rows = takes_new_rows
        self._source = source
        self._tenure = tenure
        self._loop = loop
        self._machine = machine
        self._service = service
        self.notes: dict[str, Reason] = {}
        """The cancellations that were read and are still in the table: a note for the history, by operation id."""
        self._row_ids: dict[str, int] = {}
        """For each operation id in ``notes``, the highest row id among its cancellations."""
        # Sweep recently cancelled commands too, because the previous leader may not have deleted their rows yet.
        recent = islice(reversed(machine.ended), SWEPT_AT_ONCE)
        self.unswept = dict.fromkeys(each.operation_id for each in recent if each.cancel_ns)
        """The operation ids whose rows are to be swept, in that order."""
        self.read_ns = 0
        """Every cancellation that committed before this cluster time has been delivered."""
        self.awaited_since: int | None = None
        """The monotonic time since which the next read has been awaited, for a due command or after a failure."""

    async def deliver(self, found: Sequence[Sequence[Any]], rows: list[Row], read_ns: int, is_complete: bool) -> None:
        """Cancel the commands of these (row id, operation id, error). ``rows`` has those that were read in full.

        ``read_ns`` is the cluster time before the read that found the cancellations. ``is_complete`` says that the
        table has no others. It may have lost some that were delivered earlier.
        """
        notes = self._with_successors(notes_of(self._source, found))
        row_ids = self._with_successors({name: row_id for row_id, name, _ in sorted(found, key=itemgetter(0))})
        for name in self.notes.keys() - notes.keys() if is_complete else ():
            del self.notes[name]
        if is_complete:
            self._row_ids.clear()
        self._row_ids |= {name: max(row_ids[name], self._row_ids.get(name, FIRST_ID)) for name in notes}
        self.notes.update(notes)
        self.late.date(rows)
        self.unswept.update(dict.fromkeys(notes))
        await self._cancel(list(notes))
        self.read_ns, self.awaited_since = read_ns, None
        self._loop.wake()

    async def repeat(self, notes: Mapping[str, Reason]) -> None:
        """Cancel commands of a restored log. Unlike :meth:`deliver`, this does not affect rows that come later."""
        self.notes.update(notes := self._with_successors(notes))
        try:
            await self._cancel(list(notes))
            await self._cancel_archived(list(notes))
        finally:
            for name in notes:
                self._forget(name)

    def _forget(self, name: str) -> None:
        self.notes.pop(name, None)
        self._row_ids.pop(name, None)

    def withdraws(self, row: Row) -> bool:
        """Whether this row is a delivered cancellation, or comes before one for its id. Safe on the relay's thread."""
        return row.operation_id in self._row_ids and row.id <= self._row_ids[row.operation_id]

    def why_refused(self, row: Row) -> tuple[str, str] | None:
        """The code and the text of the error for a row that must be neither submitted nor deleted as a repeat."""
        return self._no_repeat(row) or (self.late.error(row) if self._is_late(row) else None)

    def _is_late(self, row: Row) -> bool:
        return self.late.is_late(row, self._row_ids.get(row.operation_id))

    async def late_among(self, rows: Sequence[Row]) -> dict[Row, str]:
        """The rows that were written after their id's cancellation, with the error to store, if there is one."""
        late = {}
        for row in rows:
            if self._service.is_archived(row.operation_id):
                await asyncio.sleep(0)  # Yield, so that a turn of the loop reads the archive at most once.
            if self._is_late(row):
                # Store no error yet if the id is that of a lost row or a lost effect. The relay's next read handles
                # such a row, and may have to rename it.
                late[row] = "" if row.was_late or self._no_repeat(row) else stored_error(*self.late.error(row))
        return late

    def _with_successors[T](self, notes: Mapping[str, T]) -> Mapping[str, T]:
        """Extend each cancellation to the new ids of renamed rows, since the application knows only the original id."""
        successors = partial(successors_in_use, self._machine, takes_new_rows=self._takes_new_rows())
        return {each: note for name, note in notes.items() for each in (name, *successors(name))}

    def applied(self, entries: list[Entry], results: list[Any]) -> None:
        """Cancel the commands that these entries have added or changed, if that is asked for, before any can start."""
        changed: list[CommandRecord] = []
        for entry, result in zip(entries, results, strict=True):
            if type(result) is SubmitResult and self.notes:
                changed.append(result.record)
            elif (
                type(result) is list
                and entry.kind == EntryKind.OUTBOX
                and (self.notes or entry_type_of(entry.data) == CANCEL)
            ):
                changed += result
        for command in changed:
            if command.cancel_ns and command.operation_id not in self.notes:
                # Sweep for the command's row. If a failover has left it, it would run once the id is forgotten.
                self.unswept[command.operation_id] = None
        # Cancel again, because a command may have arrived after its cancellation, or be about to retry after doubt.
        if cancels := self._cancels(each.operation_id for each in changed if each.operation_id in self.notes):
            propose(self._loop, *cancels)

    async def to_sweep(self) -> list[str]:
        """The ids for the next sweep. They move to the end of ``unswept``, so that stuck ones starve no others."""
        names = list(islice(self.unswept, SWEPT_AT_ONCE))
        for name in names:
            self.unswept[name] = self.unswept.pop(name)
        await self._cancel(names)
        await self._cancel_archived(names)
        return names

    async def enter(self, commands: Mapping[Row, Command], receipt: Callable[[int, float], bytes]) -> list[Row]:
        """Enter these rows' commands in the log, cancelled. Backlog limits do not apply, since they end at once.

        Returns the rows that may now be deleted.
        """
        entries: list[OutboxEntry | bytes] = []
        done = []
        for row, command in commands.items():
            name = row.operation_id
            if self._service.is_archived(name):
                await asyncio.sleep(0)  # Yield, so that a turn of the loop reads the archive at most once.
            if self._service.knows(name):
                # A row that is no repeat is deleted only if its id has a cancellation. Any other row with a known id is
                # deleted if it matches its command, and is otherwise left for the relay to refuse.
                is_settled = name in self.notes if self._no_repeat(row) else not self._service.refusal(command)
                if is_settled:
                    done.append(row)
            elif name in self.notes:
                entries += self._entries(command, receipt(row.id, row.created_s))
                done.append(row)
        await self._commit(entries)
        return done

    def _entries(self, command: Command, receipt: bytes) -> list[OutboxEntry | bytes]:
        # A failover may keep the submission and lose the cancellation. The command would then overtake the earlier rows
        # of its lane, so it is scheduled for never, and the next leader cancels it.
        command = with_metadata(Command(*command[:5], ONLY_TO_CANCEL_NS), command.metadata or None)
        if len(data := encode(command)) > (bytes_max := self._loop.raft.options.entry_bytes_max):
            return []
        note, causes = self.notes[command.operation_id]
        cancel = Cancel(command.operation_id, self._tenure.token, False, note, causes=causes)
        return [with_receipt(data, receipt, bytes_max), cancel]

    async def honoured(self, names: Iterable[str]) -> set[str]:
        """The ids whose cancellations may be deleted, because their commands are cancelled, finished or unknown."""
        if not self._tenure.authority.valid():
            return set()  # Delete none, because a newer leader may have a command that this node does not know.
        found = ((name, self._machine.by_id.get(name)) for name in names)
        return {name for name, command in found if not command or command.cancel_ns or command.state in TERMINAL}

    async def swept(self, names: Iterable[str]) -> None:
        for name in names:
            self.unswept.pop(name, None)
            self._forget(name)

    async def _cancel(self, names: Sequence[str]) -> None:
        # Go from the last command of a lane to the first, so that cancelling one does not let the next one start.
        positions = {name: each.lane_position for name in names if (each := self._machine.by_id.get(name))}
        names = sorted(positions, key=positions.__getitem__, reverse=True)
        for first in range(0, len(names), PROPOSED_AT_ONCE):
            await self._commit(self._cancels(names[first : first + PROPOSED_AT_ONCE]))

    async def _cancel_archived(self, names: Sequence[str]) -> None:
        """Record the cancellation on archived commands too, since it affects a redrive, a redo or a later row."""
        cancels = []
        for name in names:
            if name in self.notes and self._service.is_archived(name):
                await asyncio.sleep(0)  # Yield, so that a turn of the loop reads the archive at most once.
                cancels += self._cancels([name], archived=True)
        for cancel in cancels:  # Commit them one by one, because applying each reads the archive again.
            await self._commit([cancel])

    def _cancels(self, names: Iterable[str], *, archived: bool = False) -> list[Cancel]:
        """The entries that cancel these commands. Until they are applied, no attempt of the commands starts."""
        cancels = []
        for name in dict.fromkeys(names):
            command = (self._machine.commands if archived else self._machine.by_id).get(name)
            if command and name in self.notes and not command.cancel_ns:
                self._tenure.prepare_to_cancel(command)
                note, causes = self.notes[name]
                cancels.append(Cancel(name, self._tenure.token, False, note, True, causes))
        return cancels

    async def _commit(self, entries: Sequence[OutboxEntry | bytes]) -> None:
        """Wait until the entries are applied. If leadership ends first, this waits until the relay is stopped."""
        if entries:
            applied = asyncio.Event()
            if not self._tenure.authority.revoked:
                propose(self._loop, *entries, applied=applied.set)
            await applied.wait()
            names = [each.operation_id for each in entries if isinstance(each, Cancel)]
            _LOG.info("cancellations_delivered", source=self._source, ids=names)
