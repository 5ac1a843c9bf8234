"""Reads the rows that a source has kept back into a restored log.

Until a leader has read all sources, no resource is activated and no deadline is enforced. The reading may therefore be
interrupted at any point: the next leader starts it again.
"""

import asyncio
from collections.abc import Collection, Sequence

from ..base.errors import CommandInvalid
from ..base.logs import get_logger
from ..base.units import SECOND
from ..outbox.service.submissions import ClientService
from ..outbox.state.codec import Command, digest, encode, with_metadata
from ..outbox.state.command_state import CommandState
from ..raft.node.loop import RaftLoop
from .cancellations import Cancellations
from .ending_rows import decode
from .restoration import Reading, Restoration, RowTrace
from .rows import command_of, notes_of
from .table import BATCH_ROWS, CANCELLED, NOT_DELETED, Kept, Skipped, Table, run_on

_LOG = get_logger("fencepost.sources")


def endings_after(since: int) -> int:
    """The serial after which to read, in order to get all endings that were stored since the stamp ``since``."""
    # Start a little earlier: while serials are ahead of cluster time, an ending can get a serial just below ``since``.
    return max(since - SECOND // 1000, 0)


class KeptRows:
    def __init__(
        self,
        source: str,
        restoration: Restoration,
        loop: RaftLoop,
        service: ClientService,
        cancellations: Cancellations,
    ) -> None:
        self._source = source
        self._restoration = restoration
        self._loop = loop
        self._service = service
        self._cancellations = cancellations
        self.entered = set[tuple[str, bytes]]()
        """The id and the digest of each command that was entered. Such a command has no receipt."""

    async def read(self, table: Table, since: int, offered: Collection[int]) -> int:
        """Enter the rows that were deleted after the stamp ``since``, and the ``offered`` rows that still exist.

        Runs on the relay's thread, and returns only when the other sources have been read too. The result is the number
        of deleted rows that the log now has.
        """
        node_loop, restoration, recovered, last = self._loop.event_loop, self._restoration, 0, None
        reading, blocked = Reading(), set[tuple[str, str]]()
        await run_on(node_loop, restoration.begin)
        await self._read_endings(table, since, plain=False)
        while page := await table.kept(since, offered, last):
            last, commands = page[-1], list[Kept]()
            for kept in page:
                row, name = kept.row, kept.row.operation_id
                if row.is_cancellation or (kept.error or "").startswith(CANCELLED):
                    reading.cancels[name] = kept
                if not row.is_cancellation:
                    commands.append(kept)
                    reading.rows.setdefault(name, []).append(RowTrace(row.id, kept.serial, row.created_s))
            await run_on(node_loop, restoration.mark, await run_on(node_loop, self._enter, commands, blocked, reading))
            recovered += sum(each.serial != NOT_DELETED for each in page)
        await run_on(node_loop, restoration.entered, self._source, reading)
        await self._read_endings(table, since, plain=True)
        recovered -= await run_on(node_loop, restoration.complete, reading, self._cancellations)
        await self._repeat_cancellations(table)
        _LOG.info("kept_rows_read", source=self._source, rows=recovered)
        return recovered

    async def read_offered(self, table: Table, offered: Collection[int]) -> None:
        """For a source that keeps no rows: enter those that the old cluster may have executed without deleting them."""
        node_loop, wanted, blocked, more = self._loop.event_loop, set(offered), set[tuple[str, str]](), True
        table.rewind()
        while more:
            rows, more = await table.read(Skipped())
            more = more and rows[-1].id < max(wanted)
            found = [Kept(row, NOT_DELETED, None) for row in rows if row.id in wanted and not row.is_cancellation]
            entered = await run_on(node_loop, self._enter, found, blocked, Reading())
            await run_on(node_loop, self._restoration.mark_now, entered)
        await self._repeat_cancellations(table)

    async def _repeat_cancellations(self, table: Table) -> None:
        """The cancellations that are still in the outbox table must also take effect before the first dispatch."""
        waiting = notes_of(self._source, await table.cancellations(again=True))
        await run_on(self._loop.event_loop, self._cancellations.repeat, waiting)

    async def _read_endings(self, table: Table, since: int, *, plain: bool) -> None:
        """Pass on the endings that were stored after the stamp ``since`` was issued."""
        after = endings_after(since)
        while page := await table.endings(after):
            after, endings = page[-1][0], [each for _, text in page for each in decode(text, plain=plain)]
            for first in range(0, len(endings), BATCH_ROWS):
                await run_on(self._loop.event_loop, self._restoration.add, endings[first : first + BATCH_ROWS])

    async def _enter(self, rows: Sequence[Kept], blocked: set[tuple[str, str]], reading: Reading) -> list[str]:
        """Commit the rows' commands, ignoring the backlog limits. Returns their ids.

        ``blocked`` collects each (resource, lane) with a refused row in the outbox table, which later rows wait for.
        """
        commands = dict[str, Command]()
        for kept in rows:
            row, deleted = kept.row, kept.serial != NOT_DELETED
            if not deleted and row.lane and (row.resource, row.lane) in blocked:
                continue
            if row.operation_id in self._restoration.forgotten:
                continue  # Entered again, the command would end again and get a second follow-up.
            if self._service.is_archived(row.operation_id):
                await asyncio.sleep(0)  # Yield, so that a turn of the loop reads the archive at most once.
            command = self._command(kept)
            refused = command is not None and (
                self._service.refusal(command) is not None
                or commands.setdefault(row.operation_id, command)[:5] != command[:5]
            )
            # An invalid row does not count as lost, because a relay deletes such a row only if it was cancelled.
            if deleted and refused and command:
                reading.refused[RowTrace(row.id, kept.serial, row.created_s)] = row.operation_id, digest(command)
            if not deleted and (refused or command is None):
                blocked.add((row.resource, row.lane))
        self.entered.update((name, digest(each)) for name, each in commands.items())
        await self._restoration.commit(*commands.values())
        return list(commands)

    def _command(self, kept: Kept) -> Command | None:
        try:
            command = command_of(kept.row)
        except CommandInvalid:
            return None
        deadline_ns = command.deadline_ns
        ending = self._restoration.endings.find(command.operation_id, digest(command)) if deadline_ns else None
        if ending and ending.state in (CommandState.FAILED, CommandState.DEAD):
            # Drop the deadline, or the ending could not be recorded. A redrive would drop it anyway.
            deadline_ns = 0
        # The horizon must count from when the row was written, so that time becomes the command's not-before time.
        since_ns = min(int(kept.row.created_s * 1e9), kept.serial, self._loop.cluster_time_ns())
        since_ns = max(min(since_ns, deadline_ns - 1) if deadline_ns else since_ns, 1)
        due = Command(*command[:5], max(command.not_before_ns, since_ns), deadline_ns)
        command = with_metadata(due, command.metadata or None)
        return command if len(encode(command)) <= self._loop.raft.options.entry_bytes_max else None
