"""Copies to a source with ``keep_rows`` how commands have ended.

Without these copies, a restored log would execute a command that had failed for good or was cancelled, or put one in
doubt that had succeeded. ``restoration`` reads them back.

One rule must always hold: a stamp is stored only after every earlier ending. A new leader therefore has to look only at
what has changed since the stored stamp.
"""

import asyncio
from collections.abc import Callable, Iterator, Sequence
from itertools import batched, chain, pairwise
from typing import Any

from msgspec.structs import replace

from ..outbox.state import codec
from ..outbox.state.causes import Cause, kind_of
from ..outbox.state.command_state import CommandState
from ..outbox.state.follow_up_ids import follow_up_id_of
from ..outbox.state.follow_ups import origin_of
from ..outbox.state.loss_table import LossStatus, Lost
from ..outbox.state.machine import OutboxMachine
from ..outbox.state.on_end import FOLLOW_UP_PREFIX, MACHINE
from ..outbox.state.phrases import error_for
from ..outbox.state.receipt import Receipt, enqueuing_entry, is_of_row
from ..outbox.state.record import AT_REST, CommandRecord
from ..outbox.state.runs import run_index
from ..raft.core.entry import Entry, EntryKind
from .ending_rows import DIGEST_BYTES, WITHHELD, KeptEnding, encode
from .kept import KeptRows
from .table import Table, run_on

HOLD_S = 2.0
"""How long follow-ups wait for a source that stores no ending, and does not fail either."""
UNWRITTEN_MAX = 100_000
"""With this many endings unwritten, further ones are not queued. The next write finds them by scanning the state."""
PAUSE_S = 0.01
"""The pause between two writes, so that a flood of endings leaves the database to the application."""
SUCCESS_PAUSE_S = 0.1
"""The longer pause if only plain successes without follow-ups wait. Under load, each new stamp writes them anyway."""
BUSY_ENDINGS = 8
"""After a write of this many endings, successes with follow-ups take the longer pause too, unless those wait for it."""
SCANNED_AT_ONCE = 4096
"""While a gap is being filled, endings are written in batches of about this many."""
VISITED_AT_ONCE = 1000
_SUCCEEDED = CommandState.SUCCEEDED
_NO_RESULTS = (b"", b"null")
_LASTING = frozenset({
    Cause.ID_REUSED, Cause.KEY_REUSED, Cause.SUPERSEDED, Cause.LANE_MOVED, Cause.STORED_ANSWER, Cause.BY_SOURCE,
    Cause.EXPIRED, Cause.DISMISSED, Cause.REPLACED, Cause.PASSED, Cause.DROPPED, Cause.ROW_LOST,
})  # fmt: skip
"""The causes that belong to an ending, and not only to one step in this log."""
_WITHHELD = "its error was not kept, because the command did not come from a source that keeps rows"
_NAMING = (codec.CANCEL, codec.ABANDON, codec.DISCARD, codec.LOSSES)
"""The entry types that can change an ended command without returning it, so that it has to be looked up by id."""


class WaitForEndings:
    """Delays a follow-up until a source has stored its command's ending.

    If the follow-up ran earlier, a restored log would not know of it, and could repeat or contradict it.
    """

    def __init__(self, node_loop: asyncio.AbstractEventLoop) -> None:
        self._node_loop = node_loop
        self._stored_ns = 0
        self._waiting: tuple[asyncio.TimerHandle, Callable[[], None]] | None = None
        """The timer that ends the wait if no write does, and the function to call when the wait has ended."""
        self._is_late = False
        self.is_needed = False
        """Whether the follow-up of a success has had to wait."""

    def unkept_from_ns(self, succeeded: bool, then: Callable[[], None]) -> int:
        """The time up to which endings have been stored. ``then`` is called when that time changes."""
        self.is_needed |= succeeded
        if self._is_late:
            return codec.TIME_NS_MAX
        self._waiting = self._waiting or (self._node_loop.call_later(HOLD_S, self._end, True), then)
        return self._stored_ns

    def stored(self, until_ns: int) -> None:
        self._stored_ns = until_ns
        self._end(False)

    def _end(self, is_late: bool) -> None:
        self._is_late = is_late
        if self._waiting:
            (timer, then), self._waiting = self._waiting, None
            timer.cancel()
            then()


class EndingKeeper:
    """Serves one relay. The two methods that write run on the relay's thread, and the rest on the node's loop."""

    def __init__(self, machine: OutboxMachine, incarnation: int, now_ns: Callable[[], int], kept: KeptRows) -> None:
        self._machine, self._entered = machine, kept.entered
        self._incarnation = incarnation
        self._now_ns = now_ns
        self._node_loop = asyncio.get_running_loop()
        self._unwritten: dict[str, KeptEnding] = {}
        self._writing: list[KeptEnding] = []
        """The endings of the current write, or of one that has failed."""
        self._written_at = self._wake_at = 0.0
        self._keeps = self._is_urgent = self._is_busy = False
        self._has_gap = False
        """Whether an ending since the stored stamp may be neither in the table nor on its way there."""
        self._scan: Iterator[list[KeptEnding]] | None = None
        """Yields the endings that fill a gap."""
        self._collected_ns = 0
        """The endings before this time are stored, or are part of the write in progress."""
        self.tables: set[int] = set()
        """The numbers by which receipts name this source's table."""
        self.wait = WaitForEndings(self._node_loop)

    @property
    def is_behind(self) -> bool:
        return self._keeps and bool(self._has_gap or self._scan or self._unwritten or self._writing)

    def begin(self, *, keeps: bool) -> None:
        """Call at each comparison. The next write then fills any gap left by another leader or an older database."""
        self._keeps = self._has_gap = self._is_urgent = keeps

    async def write_paced(self, table: Table) -> None:
        """Write if the pause is over, and wake the relay when the next write is due. Rows do not wait for the pause."""
        loop = asyncio.get_running_loop()
        if self.is_behind and loop.time() >= self._due_at():
            await self.write(table)
        if self.is_behind and not loop.time() < self._wake_at <= self._due_at():
            self._wake_at = self._due_at()
            loop.call_at(self._wake_at + PAUSE_S / 10, table.wake)

    def _due_at(self) -> float:
        return self._written_at + (PAUSE_S if self._is_urgent else SUCCESS_PAUSE_S)

    async def write(self, table: Table) -> bool:
        """Store all endings so far. Returns False if the database is locked; no stamp may be stored then."""
        is_last = False
        while self.is_behind and not is_last:
            is_last = await run_on(self._node_loop, self._collect, table.stamp.serial)
            endings, self._written_at = self._writing, asyncio.get_running_loop().time()
            for text in encode(endings):
                if not await table.keep_endings(text, max(self._now_ns(), table.stamp.serial)):
                    return False
            self._written_at = asyncio.get_running_loop().time()
            await run_on(self._node_loop, self._written)
        return True

    def applied(self, entries: list[Entry], results: list[Any]) -> bool:
        """Note the endings that these entries have made or undone. Returns whether the relay has to be woken."""
        if not self._keeps:
            return False
        endings: list[KeptEnding] = []
        for entry, result in zip(entries, results, strict=True):
            if entry.kind != EntryKind.OUTBOX:
                continue
            if type(result) is list and entry.data[1] != codec.DISPATCH:
                endings += self._endings(result, entry.time_ns)
            if codec.entry_type_of(entry.data) in _NAMING:
                endings += map(self.ending_of, self._named(entry, result))
        if not endings:
            return False
        before = bool(self._unwritten), self._is_urgent
        with_follow_ups = self.wait.is_needed or not self._is_busy
        self._is_urgent = self._is_urgent or any(_is_urgent(each, with_follow_ups) for each in endings)
        if len(self._unwritten) >= UNWRITTEN_MAX:
            self._has_gap = True
        else:
            self._unwritten.update((each.id, each) for each in endings)
        return before != (True, self._is_urgent)

    def _named(self, entry: Entry, changed: list[CommandRecord]) -> list[CommandRecord]:
        match codec.decode(entry.data):
            case codec.Cancel(operation_id=name) | codec.Discard(operation_id=name):
                names = [name]
            case codec.Many(ids=ids):
                # Skip the commands that are in the entry's result, because looking them up again would read the
                # archive.
                known = {each.operation_id for each in changed}
                names = [name for name in ids if name not in known]
            case codec.Abandon(ids=names) | codec.Losses(lost=Lost.EFFECT, ids=names):
                pass
            case _:
                return []
        return [each for each in map(self._machine.commands.get, names) if each and each.state in AT_REST]

    async def _collect(self, stamp_ns: int) -> bool:
        """Choose the endings for the next write. Returns whether they are the last ones."""
        if self._writing:
            return False
        if self._has_gap:
            # If the serial is ahead of cluster time, it does not tell when the stamp was stored, so scan everything.
            self._scan = self._changed_since(stamp_ns if stamp_ns <= self._now_ns() else 0)
            self._has_gap = False
        for part in self._scan or ():
            self._writing += part
            if len(self._writing) >= SCANNED_AT_ONCE:
                return False
            await asyncio.sleep(0)
        self._writing += self._unwritten.values()
        self._scan, self._unwritten, self._is_urgent = None, {}, False
        if not self._has_gap:
            self._collected_ns = self._machine.cluster_time_ns
        return not self._has_gap

    async def _written(self) -> None:
        self._writing, self._is_busy = [], len(self._writing) >= BUSY_ENDINGS
        self.wait.stored(self._collected_ns)

    def _changed_since(self, since_ns: int) -> Iterator[list[KeptEnding]]:
        machine = self._machine
        for part in _candidates(machine, since_ns):
            # A candidate may be outdated, so look it up again. A plain success need not be: a later ending outranks it.
            changed = (each for each in part if _has_changed(each, since_ns))
            current = (each if _is_plain(each) else machine.commands.get(each.operation_id) for each in changed)
            yield self._endings(list(filter(None, current)), 0)
        for command in filter(None, map(machine.commands.get, list(machine.losses.by_id[Lost.EFFECT]))):
            yield [self.ending_of(command)]

    def _endings(self, commands: list[CommandRecord], since_ns: int) -> list[KeptEnding]:
        return [
            self._success(each) if _is_plain(each) else self.ending_of(each)
            for each in commands
            if _has_changed(each, since_ns)
        ]

    def _is_own(self, command: CommandRecord) -> bool:
        """Whether the command comes from this source's table, or is a follow-up of one that does.

        Any other may be another application's, so this database gets neither its result nor its error.
        """
        while (name := origin_of(command)) and (origin := self._machine.commands.get(name)):
            if origin.index >= command.index:
                break  # The id has been used again.
            command = origin
        if is_of_row(command.receipt):
            return Receipt.decode(command.receipt).table in self.tables
        return bool(self._entered) and (command.operation_id, command.digest) in self._entered

    def _success(self, command: CommandRecord) -> KeptEnding:
        on_end, row = self._machine.on_end.get((command.resource, command.effect)), command.rows[-1]
        return KeptEnding(
            command.operation_id,
            command.digest[:DIGEST_BYTES],
            self._incarnation,
            row.time_ns,
            0,
            _SUCCEEDED,
            result=command.result if command.result in _NO_RESULTS or self._is_own(command) else WITHHELD,
            follow_up=follow_up_id_of(self._machine, command, row) if on_end and _SUCCEEDED in on_end.states else "",
        )

    def ending_of(self, command: CommandRecord) -> KeptEnding:
        machine, name = self._machine, command.operation_id
        loss, effect = machine.losses.by_id[Lost.ROW].get(name), machine.losses.status(Lost.EFFECT, name)
        on_end = machine.on_end.get((command.resource, command.effect))
        changes = [row for before, row in pairwise(command.history) if row.state != before.state]
        reported = next((row for row in reversed(changes) if on_end and row.state in on_end.states), None)
        start = run_index(command)
        causes = (*(each for row in command.rows if row.index > start for each in row.causes), *command.causes)
        ending = KeptEnding(
            id=name,
            digest=command.digest,
            incarnation=self._incarnation,
            time_ns=machine.cluster_time_ns,
            index=machine.last_applied,
            state=command.state,
            error=command.error,
            cancel=bool(command.cancel_ns),
            discarded=command.state is CommandState.FAILED and command.rows[-2].state == CommandState.DEAD,
            result=command.result,
            abandoned_in=loss.name if loss and loss.status is LossStatus.ABANDONED and command.cancel_ns else "",
            effect_lost=effect is LossStatus.OPEN or bool(effect and command.cancel_ns),
            follow_up=follow_up_id_of(machine, command, reported) if reported else "",
            reported=CommandState(reported.state) if reported else _SUCCEEDED,
            enqueued=enqueuing_entry(command.receipt) is not None and command.resource != MACHINE,
            stated=tuple(dict.fromkeys(each for each in causes if kind_of(each) in _LASTING)),
        )
        if self._is_own(command):
            return ending
        result = ending.result if ending.result in _NO_RESULTS else WITHHELD
        error = ending.error and error_for(ending.causes, _WITHHELD, name)
        return replace(ending, result=result, error=error, withheld=True)


def _is_urgent(ending: KeptEnding, with_follow_ups: bool) -> bool:
    return not ending.is_plain or (with_follow_ups and bool(ending.follow_up or ending.id.startswith(FOLLOW_UP_PREFIX)))


def _is_plain(command: CommandRecord) -> bool:
    """Whether the command has succeeded, and has had no other ending and no request to cancel it."""
    if command.state is not _SUCCEEDED or not command.stored_digest:
        return command.state is _SUCCEEDED
    is_first = command.lane_position == command.index and not any(row.state in AT_REST for row in command.rows[:-1])
    return is_first and not command.cancel_ns


def _has_changed(command: CommandRecord, since_ns: int) -> bool:
    """Whether the command has ended or run again since this time, or has changed under a request to cancel it."""
    rows = command.rows
    if command.cancel_ns:
        return max(command.cancel_ns, rows[-1].time_ns) >= since_ns
    if command.state in AT_REST:
        return max(command.finished_ns, rows[-1].time_ns) >= since_ns
    if not command.stored_digest or rows[-1].time_ns < since_ns:
        return False
    for row in reversed(rows):
        if row.state in AT_REST:
            return True
        if row.time_ns < since_ns:
            break
    # Trimming may have removed a redrive from a long history, so detect it by the command's new lane position.
    return command.index < command.lane_position <= rows[1].index


def _candidates(machine: OutboxMachine, since_ns: int) -> Iterator[Sequence[CommandRecord]]:
    """Yield in parts the commands in memory, and the commands that were archived since this time.

    A success comes after whatever ended before it, so an interrupted write leaves no hole in a lane.
    """
    archive, ended = machine.archive, list(machine.ended)
    first = end = archive.next_number
    tables = *machine.pending.values(), *machine.dead.values(), *machine.failed_follow_ups.values()
    yield from batched(list(chain(*map(dict.values, tables))), VISITED_AT_ONCE, strict=False)
    while first > archive.first:
        first -= 1
        if any(run.finished_ns < since_ns for *_, run, _ in archive.members(first)):
            break
        yield []
    for number in range(first, end):
        members = list(archive.members(number)) if number >= archive.first else []
        yield [archive.record(number, at) for *_, run, at in members if run.finished_ns >= since_ns]
    yield from batched(ended, VISITED_AT_ONCE, strict=False)
