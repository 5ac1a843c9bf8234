"""Copies to a source with ``keep_rows`` how commands have ended, unless they have simply succeeded.

A resource remembers only successes. Without these copies, a restored log would execute a command that had failed for
good or was cancelled. ``restoration`` reads them back.

One rule must always hold: a stamp is stored only after every earlier ending. A new leader therefore has to look only at
what has changed since the stored stamp.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Callable, Iterable, Iterator
from itertools import chain, islice
from typing import Any

import msgspec

from ...outbox.state import codec
from ...outbox.state.command_state import CommandState
from ...outbox.state.loss_table import LossStatus, Lost
from ...outbox.state.machine import OutboxMachine
from ...outbox.state.record import CommandRecord
from ...raft.core.entry import Entry, EntryKind
from .table import Table, run_on

UNWRITTEN_MAX = 100_000
"""If more endings wait for an unavailable source, the further ones are later looked up in the state."""
ROW_CHARACTERS = 1 << 18
"""A row of ``fencepost_endings`` ends with the ending that reaches this size."""
PAUSE_S = 0.01
"""The pause between two writes, so that a flood of failures leaves the database to the application."""
VISITED_AT_ONCE = 1000
_GIVEN_UP = frozenset({CommandState.FAILED, CommandState.DEAD, CommandState.CANCELLED})


class Ending(msgspec.Struct, frozen=True):
    """The state of a command that was given up or was to be cancelled. A redrive or redo makes it unfinished."""

    id: str
    digest: bytes
    incarnation: int
    time_ns: int
    index: int
    """With ``incarnation`` and ``time_ns``, the point in the log at which the command had this state."""
    state: CommandState
    error: str = ""
    cancel: bool = False
    """Whether somebody had asked to cancel the command."""
    discarded: bool = False
    result: bytes = b""
    abandoned_in: str = ""
    """The source that has lost the command's row, if an operator has therefore cancelled it without follow-ups."""
    effect_lost: bool = False
    """Whether the resource has lost the effect. Only then does a success keep a request to cancel it."""

    @property
    def order(self) -> tuple[int, int, int]:
        return self.incarnation, self.time_ns, self.index


def encode(endings: Iterable[Ending]) -> Iterator[str]:
    """The texts of the rows that store these endings. They are ASCII, which a database of any encoding can hold."""
    text = ""
    for ending in endings:
        text += json.dumps(msgspec.to_builtins(ending)) + "\n"
        if len(text) >= ROW_CHARACTERS:
            yield text
            text = ""
    if text:
        yield text


decode = msgspec.json.Decoder(Ending).decode_lines


class EndingKeeper:
    """Serves one relay. The two methods that write run on the relay's thread, and the rest on the node's loop."""

    def __init__(self, machine: OutboxMachine, incarnation: int, now_ns: Callable[[], int]) -> None:
        self._machine = machine
        self._incarnation = incarnation
        self._now_ns = now_ns
        self._node_loop = asyncio.get_running_loop()
        self._unwritten: dict[str, Ending] = {}
        self._written_at = 0.0
        self._keeps = False
        self._has_gap = False
        """Whether an ending since the stored stamp may be neither in the table nor in ``_unwritten``."""

    @property
    def is_behind(self) -> bool:
        return self._keeps and (self._has_gap or bool(self._unwritten))

    def begin(self, *, keeps: bool) -> None:
        """Call at each comparison, because another leader or an older database may have left a gap."""
        self._keeps = self._has_gap = keeps

    async def write_paced(self, table: Table) -> None:
        if self.is_behind:
            time = asyncio.get_running_loop().time
            await asyncio.sleep(self._written_at + PAUSE_S - time())
            await self.write(table)
            self._written_at = time()

    async def write(self, table: Table) -> bool:
        """Store all endings so far. Returns False if the database is locked; no stamp may be stored then."""
        if not self.is_behind or table.stamp is None:
            return True
        endings = await run_on(self._node_loop, self._collect, table.stamp.serial)
        for text in encode(endings):
            if not await table.keep_endings(text, max(self._now_ns(), table.stamp.serial)):
                return False
        await run_on(self._node_loop, self._written, endings)
        return True

    def applied(self, entries: list[Entry], results: list[Any]) -> bool:
        """Note the endings that these entries have made or undone. Returns whether there are any."""
        changed: list[CommandRecord] = []
        for entry, result in zip(entries, results, strict=True) if self._keeps else ():
            if type(result) is not list or entry.kind != EntryKind.OUTBOX or entry.data[1] == codec.DISPATCH:
                continue
            changed += [each for each in result if each.stored_digest and _has_changed(each, entry.time_ns)]
            if entry.data[1] in (codec.CANCEL, codec.ABANDON):
                # A failed command or a dead letter records the request without appearing in the result.
                request = codec.decode(entry.data)
                names = request.ids if isinstance(request, codec.Abandon) else []
                if isinstance(request, codec.Cancel) and not result:
                    names = [request.operation_id]
                changed += [each for each in map(self._machine.commands.get, names) if each and each.cancel_ns]
        if changed and len(self._unwritten) >= UNWRITTEN_MAX:
            self._has_gap = True
        else:
            self._unwritten.update((each.operation_id, self._ending(each)) for each in changed)
        return bool(changed)

    async def _collect(self, stamp_ns: int) -> list[Ending]:
        if self._has_gap:
            self._has_gap = False
            # A serial that is ahead of cluster time does not tell when its stamp was stored.
            since_ns = stamp_ns if stamp_ns <= self._now_ns() else 0
            for part in _candidates(self._machine, since_ns):
                for name in [each.operation_id for each in part if _has_changed(each, since_ns)]:
                    if command := self._machine.commands.get(name):  # The candidate may be an outdated copy.
                        self._unwritten[name] = self._ending(command)
                await asyncio.sleep(0)
        return list(self._unwritten.values())

    async def _written(self, endings: list[Ending]) -> None:
        for ending in endings:
            if self._unwritten.get(ending.id) is ending:
                del self._unwritten[ending.id]

    def _ending(self, command: CommandRecord) -> Ending:
        loss = self._machine.losses.by_id[Lost.ROW].get(command.operation_id)
        return Ending(
            id=command.operation_id,
            digest=command.digest,
            incarnation=self._incarnation,
            time_ns=self._machine.cluster_time_ns,
            index=self._machine.last_applied,
            state=command.state,
            error=command.error,
            cancel=bool(command.cancel_ns),
            discarded=command.state is CommandState.FAILED and command.rows[-2].state == CommandState.DEAD,
            result=command.result,
            abandoned_in=loss.name if loss and loss.status is LossStatus.ABANDONED and command.cancel_ns else "",
            effect_lost=command.operation_id in self._machine.losses.by_id[Lost.EFFECT],
        )


def _has_changed(command: CommandRecord, since_ns: int) -> bool:
    """Whether the command was given up or run again since this time, or has changed under a request to cancel it."""
    rows = command.rows
    if command.cancel_ns:
        return max(command.cancel_ns, rows[-1].time_ns) >= since_ns
    if not rows or rows[-1].time_ns < since_ns:
        return False
    for row in reversed(rows):
        if row.state in _GIVEN_UP or (row.state == CommandState.SUCCEEDED and row is not rows[-1]):
            return True
        if row.time_ns < since_ns:
            break
    # The rows of a redrive may have been trimmed from a long history.
    return command.index < command.lane_position <= rows[1].index


def _candidates(machine: OutboxMachine, since_ns: int) -> Iterator[list[CommandRecord]]:
    """Yield in parts the commands in memory, and the commands that were archived since this time."""
    archive = machine.archive
    numbers = range(archive.first, archive.next_number)
    tables = *machine.pending.values(), *machine.dead.values(), *machine.failed_follow_ups.values()
    resident = iter(list(chain(machine.ended, *map(dict.values, tables))))
    while part := list(islice(resident, VISITED_AT_ONCE)):
        yield part
    for number in reversed(numbers):
        if number < archive.first:
            return
        members = list(archive.members(number))
        # Only plain successes share a run.
        yield [archive.record(number, at) for *_, run, at in members if run.length == 1 and run.finished_ns >= since_ns]
        if any(run.finished_ns < since_ns for *_, run, _ in members):
            return
