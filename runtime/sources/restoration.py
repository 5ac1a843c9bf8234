"""Gives a restored log the endings and cancellations that its sources have kept. Runs on the node's loop.

One source may have kept a command, and another its cancellation. So this waits until ``kept`` has entered the rows of
all sources. No source stores a new stamp before this has finished, so the next leader repeats whatever is interrupted.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Iterator
from dataclasses import dataclass, field
from itertools import chain
from operator import attrgetter
from typing import NamedTuple

from ...base.errors import NotLeader
from ...base.levels import ENDINGS_LEVEL, RECEIPTS_LEVEL, STAMPS_LEVEL
from ...outbox.dispatch.proposing import propose
from ...outbox.dispatch.sources import Leadership
from ...outbox.state.codec import Losses, OutboxEntry, Tick
from ...outbox.state.command_state import CommandState
from ...outbox.state.loss_table import LossStatus, Lost
from ...outbox.state.machine import OutboxMachine
from ...outbox.state.record import TERMINAL
from ...raft.node.loop import RaftLoop
from .agreement.gate import AgreementGate
from .cancellations import PROPOSED_AT_ONCE, Cancellations
from .ending_entries import abandon, cancel_unapplied, concerns, entries_for
from .endings import Ending
from .rows import notes_of
from .table import Kept

POLL_S = 0.02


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
    endings: dict[str, Ending] = field(default_factory=dict)


class Restoration:
    """Shared by all sources during one term of leadership."""

    def __init__(self, tenure: Leadership, loop: RaftLoop, machine: OutboxMachine, gate: AgreementGate) -> None:
        self._tenure = tenure
        self._loop = loop
        self._machine = machine
        self._gate = gate
        self._readings: dict[str, Reading] = {}
        self._applying = asyncio.Lock()

    async def complete(self, source: str, reading: Reading, cancellations: Cancellations) -> None:
        """Wait for the other sources' readings, and apply them all."""
        self._readings[source] = reading
        self._gate.entered.add(source)
        while self._gate.unread - self._readings.keys():  # noqa: ASYNC110 - only after a restore
            await asyncio.sleep(POLL_S)
        async with self._applying:
            readings = dict(self._readings)
            notes = await self._end(readings.values())
            for name, each in readings.items():
                notes |= await self._end_if_never_due(name, each)
            await cancellations.repeat(notes)
            for each in readings.values():
                each.endings, each.cancels = {}, {}

    async def _end(self, readings: Collection[Reading]) -> dict[str, str]:
        """Give each command its latest ending. Returns notes for the commands that are still to be cancelled."""
        machine, notes, entries, read_back = self._machine, dict[str, str](), list[OutboxEntry](), list[str]()
        endings = sorted(chain.from_iterable(each.endings.values() for each in readings), key=attrgetter("order"))
        for name, ending in {each.id: each for each in endings}.items():
            if name not in machine.by_id:
                await asyncio.sleep(0)  # One turn of the event loop reads the archive at most once.
            if has_row := any(self._rows(name)):
                read_back.append(name)
            if not (command := machine.commands.get(name)) or not concerns(ending, command, read_back=has_row):
                continue
            if ending.cancel:
                notes[name] = "cancelled before the restore"
            if ending.abandoned_in and machine.level >= RECEIPTS_LEVEL:
                entries += abandon(ending, command, self._tenure.token)
            if machine.level >= ENDINGS_LEVEL or ending.state is CommandState.SUCCEEDED:
                entries += entries_for(ending, command, self._tenure.token)
            elif ending.state in TERMINAL:
                notes[name] = f"it was {ending.state} before the restore"
            if ending.effect_lost and ending.cancel and machine.level >= RECEIPTS_LEVEL:
                entries.append(Losses(Lost.EFFECT, command.resource, LossStatus.OPEN, [name]))
            if len(entries) >= PROPOSED_AT_ONCE:
                await self.commit(*entries)
                entries.clear()
        await self.commit(*entries)
        await self.mark(read_back)
        return notes

    async def _end_if_never_due(self, source: str, reading: Reading) -> dict[str, str]:
        """End the commands that were cancelled before they were due. Returns the notes of all valid cancellations.

        The serial of a kept cancellation is a time by which the earlier incarnation had applied it.
        """
        cancels = [each for each in reading.cancels.values() if self._follows_its_command(each, reading)]
        notes = notes_of(source, [(each.row.id, each.row.operation_id, each.error) for each in cancels])
        entries: list[OutboxEntry] = []
        for name, note in notes.items() if self._machine.level >= STAMPS_LEVEL else ():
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
            return True  # The backup has the command, and its rows are repeats.
        return any(
            row.serial <= cancel.serial
            or (row.id <= cancel.row.id if origin is reading else row.created_s <= cancel.row.created_s)
            for origin, row in rows
        )

    def _rows(self, operation_id: str) -> Iterator[tuple[Reading, RowTrace]]:
        return ((each, row) for each in self._readings.values() for row in each.rows.get(operation_id, ()))

    async def mark(self, operation_ids: Collection[str]) -> None:
        """Record that the earlier incarnation may have executed these commands, which come from kept rows."""
        self._tenure.mark_unrecorded([each for name in operation_ids if (each := self._machine.by_id.get(name))])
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
