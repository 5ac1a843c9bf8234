"""Gives a restored log the endings and cancellations that its sources have kept. Runs on the node's loop.

One source may have kept a command, and another its cancellation. So this waits until ``kept`` has entered the rows of
all sources. No source stores a new stamp before this has finished, so the next leader repeats whatever is interrupted.
"""

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Collection, Iterable, Iterator
from dataclasses import dataclass, field
from itertools import chain
from typing import NamedTuple

from ..base.errors import NotLeader
from ..outbox.dispatch.proposing import propose
from ..outbox.dispatch.sources import Leadership
from ..outbox.state.codec import Losses, OutboxEntry, Tick
from ..outbox.state.follow_up_ids import incarnation_of
from ..outbox.state.loss_table import LossStatus, Lost
from ..outbox.state.machine import OutboxMachine
from ..outbox.state.on_end import is_follow_up_id
from ..outbox.state.record import FINAL, CommandRecord
from ..raft.node.loop import RaftLoop
from .agreement.gate import AgreementGate
from .cancellations import PROPOSED_AT_ONCE, Cancellations
from .ending_entries import abandon, cancel_unapplied, entries_for, joined
from .ending_rows import KeptEnding
from .kept_endings import KeptEndings, report_in
from .rows import Reason, notes_of
from .table import Kept

POLL_S = 0.02
READ_COST_MAX = 1000
"""About how many microseconds one turn of the loop spends on reading the archive."""


class RowTrace(NamedTuple):
    """What is needed of a command's kept row to tell whether it came before a cancellation."""

    id: int
    serial: int
    created_s: float


@dataclass
class Reading:
    """What one source has kept since the backup, by operation id."""

    rows: dict[str, list[RowTrace]] = field(default_factory=dict)
    cancels: dict[str, Kept] = field(default_factory=dict)
    refused: dict[RowTrace, tuple[str, bytes]] = field(default_factory=dict)
    """The operation id and the digest of each deleted row that the log has refused."""
    has_endings: bool = False
    """Whether all its endings were passed to :meth:`Restoration.add`."""
    is_applied: bool = False


class Restoration:
    """Shared by all sources during one term of leadership."""

    def __init__(self, tenure: Leadership, loop: RaftLoop, machine: OutboxMachine, gate: AgreementGate) -> None:
        self._tenure = tenure
        self._loop = loop
        self._machine = machine
        self._gate = gate
        self._readings: dict[str, Reading] = {}
        self._applying = asyncio.Lock()
        self._unmarked = deque[Collection[str]]()
        self.endings = KeptEndings(machine, self._written_ns)
        self.forgotten: set[str] = set()
        """The ids not to enter again: an interrupted restoration ended them, and only a follow-up is left."""

    async def begin(self) -> None:
        await self._await_follow_ups()
        async for command in self._paced(self._unfinished()):
            if (report := report_in(command)) and report.command_id not in self._machine.commands:
                self.endings.wanted.add(report.command_id)
                if incarnation_of(self._machine, command) == self._tenure.token.incarnation:
                    self.forgotten.add(report.command_id)

    async def add(self, endings: list[KeptEnding]) -> None:
        self.endings.add(endings)

    async def entered(self, source: str, reading: Reading) -> None:
        """Wait for all sources' rows, because only then does the log show which successes are needed."""
        self._readings[source] = reading
        self._gate.entered.add(source)
        self.endings.wanted.update(name for name, _ in reading.refused.values())
        while self._gate.unread - self._readings.keys():  # noqa: ASYNC110 - only after a restore
            await asyncio.sleep(POLL_S)

    async def complete(self, reading: Reading, cancellations: Cancellations) -> int:
        """Wait for the other sources' endings, and apply all readings. Returns how many rows of this one are lost."""
        reading.has_endings = True
        while self._gate.unread - self._complete().keys():  # noqa: ASYNC110 - only after a restore
            await asyncio.sleep(POLL_S)
        async with self._applying:
            if not reading.is_applied:
                await self._apply(self._complete(), cancellations)
        return sum([not self.endings.is_done(*each) async for each in self._paced(reading.refused.values())])

    def _complete(self) -> dict[str, Reading]:
        return {name: each for name, each in self._readings.items() if each.has_endings}

    async def _apply(self, readings: dict[str, Reading], cancellations: Cancellations) -> None:
        notes = await self._end(self._own_endings())
        while self._unmarked:
            await self.mark_now(self._unmarked.popleft())
        for name, each in readings.items():
            notes |= await self._end_if_never_due(name, each)
        ended, count = set[int](), -1
        while count < (count := len(ended)):  # Repeat, because ending a follow-up can create another.
            await cancellations.repeat(notes)
            await self._await_follow_ups()
            notes = await self._end(self._endings_of_follow_ups(ended))
        await self._record_lost_endings()
        for each in readings.values():
            each.is_applied = True

    async def _record_lost_endings(self) -> None:
        lost = [each async for name in self._paced(list(self.endings.eventful)) if (each := self.endings.lost(name))]
        for first in range(0, len(lost), PROPOSED_AT_ONCE):
            await self.commit(*lost[first : first + PROPOSED_AT_ONCE])

    async def _own_endings(self) -> AsyncIterator[tuple[CommandRecord, KeptEnding]]:
        """Yield each command with its ending. Unfinished ones come in lane order, so that their follow-ups do too."""
        machine, others = self._machine, dict(self.endings.eventful)
        async for command in self._paced(self._unfinished()):
            others.pop(command.operation_id, None)
            if ending := self.endings.own(command):
                yield command, ending
        async for name in self._paced(others):
            if (ended := machine.commands.get(name)) and (ending := self.endings.own(ended)):
                yield ended, ending

    async def _endings_of_follow_ups(self, ended: set[int]) -> AsyncIterator[tuple[CommandRecord, KeptEnding]]:
        """``ended`` collects the indexes of the follow-ups that were yielded."""
        async for command in self._paced(self._unfinished()):
            is_new = command.index not in ended and is_follow_up_id(command.operation_id)
            if is_new and (ending := self.endings.of_follow_up(command)):
                ended.add(command.index)
                yield command, ending

    def _unfinished(self) -> list[CommandRecord]:
        machine = self._machine
        tables = *machine.dead.values(), *machine.failed_follow_ups.values(), *machine.pending.values()
        return list(chain(*map(dict.values, tables)))

    async def _paced[T](self, items: Iterable[T]) -> AsyncIterator[T]:
        """Bounds the work that the caller does for these items in one turn of the loop."""
        archive, cost = self._machine.archive, self._machine.archive.read_cost
        for number, item in enumerate(items, 1):
            yield item
            if not number % PROPOSED_AT_ONCE or archive.read_cost >= cost + READ_COST_MAX:
                await asyncio.sleep(0)
                cost = archive.read_cost

    async def _await_follow_ups(self) -> None:
        """Wait until the follow-ups of all endings so far have become commands."""
        await self.commit()
        machine, now_ns = self._machine, self._machine.cluster_time_ns
        while (first := next(iter(machine.index_queue.values()), None)) and first.time_ns <= now_ns:
            await self.commit()

    async def _end(self, endings: AsyncIterator[tuple[CommandRecord, KeptEnding]]) -> dict[str, Reason]:
        """Give each command its ending. Returns notes for the commands that are still to be cancelled."""
        notes, entries, token = dict[str, Reason](), list[OutboxEntry](), self._tenure.token
        async for command, ending in endings:
            name = command.operation_id
            if ending.cancel:
                notes[name] = Reason("cancelled before the restore")
            if ending.abandoned_in:
                entries += abandon(ending, command, token)
            entries += entries_for(ending, command, token)
            if ending.effect_lost:
                entries.append(Losses(Lost.EFFECT, command.resource, LossStatus.OPEN, [name]))
            if len(entries) >= PROPOSED_AT_ONCE:
                await self.commit(*joined(entries))
                entries.clear()
        await self.commit(*joined(entries))
        return notes

    async def _end_if_never_due(self, source: str, reading: Reading) -> dict[str, Reason]:
        """End the commands that were cancelled before they were due. Returns the notes of all valid cancellations.

        The serial of a kept cancellation is a time by which the earlier incarnation had applied it.
        """
        cancels = [each for each in reading.cancels.values() if self._follows_its_command(each, reading)]
        notes = notes_of(source, [(each.row.id, each.row.operation_id, each.error) for each in cancels])
        entries: list[OutboxEntry] = []
        for name, note in notes.items():
            command, serial = self._machine.by_id.get(name), reading.cancels[name].serial
            all_taken = all(row.serial <= serial for _, row in self._rows(name))
            if command and all_taken and not command.attempt and serial < command.not_before_ns:
                entries += cancel_unapplied(command, self._tenure.token, note, "it was cancelled before it was due")
        for first in range(0, len(entries), PROPOSED_AT_ONCE):
            await self.commit(*entries[first : first + PROPOSED_AT_ONCE])
        return notes

    def _follows_its_command(self, cancel: Kept, reading: Reading) -> bool:
        """False if the cancellation was deleted before the command's first row was written, and so had no effect."""
        rows, command = list(self._rows(name := cancel.row.operation_id)), self._machine.by_id.get(name)
        if not rows or not command:
            return True
        if command.term < self._tenure.token.term and command.submitted_ns <= cancel.serial:
            return True  # The command came from the backup and precedes this cancellation, so the cancellation applies.
        return any(
            row.serial <= cancel.serial
            or (row.id <= cancel.row.id if origin is reading else row.created_s <= cancel.row.created_s)
            for origin, row in rows
        )

    def _rows(self, operation_id: str) -> Iterator[tuple[Reading, RowTrace]]:
        return ((each, row) for each in self._readings.values() for row in each.rows.get(operation_id, ()))

    def _written_ns(self, operation_id: str) -> int:
        taken = (row for reading, row in self._rows(operation_id) if row not in reading.refused)
        return max((max(int(row.created_s * 1e9), 1) for row in taken), default=0)

    async def mark(self, operation_ids: Collection[str]) -> None:
        """Note that the earlier incarnation may have executed these commands, which come from kept rows.

        They are marked only after the endings are applied, or a finished command could be reported as in doubt.
        """
        self._unmarked.append(operation_ids)

    async def mark_now(self, operation_ids: Collection[str]) -> None:
        commands = filter(None, map(self._machine.by_id.get, operation_ids))
        self._tenure.mark_unrecorded([each for each in commands if each.state not in FINAL])
        await self.commit()

    async def commit(self, *entries: OutboxEntry) -> None:
        """Wait until these entries, and all that were proposed before them, are applied."""
        ended: asyncio.Queue[bool] = asyncio.Queue()
        if not self._tenure.authority.revoked:
            tell = ended.put_nowait
            propose(self._loop, *entries, Tick(), applied=lambda: tell(True), failed=lambda: tell(False))
            if await ended.get() and not self._tenure.authority.revoked:
                return
        raise NotLeader("this node no longer leads")
