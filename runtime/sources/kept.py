"""Reads the rows that a source has kept back into a restored log.

No resource is active meanwhile, and no deadline is enforced. That lasts until the reading has finished in some term, so
it may be interrupted anywhere, and the next leader begins it again.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Sequence

from ...base.errors import CommandInvalid, NotLeader
from ...base.logs import get_logger
from ...outbox.dispatch.proposing import propose
from ...outbox.dispatch.sources import Leadership
from ...outbox.service.submissions import ClientService
from ...outbox.state.codec import Cancel, Command, OutboxEntry, Resolve, Tick, encode, with_metadata
from ...outbox.state.machine import OutboxMachine
from ...outbox.state.transitions import Finding
from ...raft.node.apply.counterparts import STAMPS_LEVEL
from ...raft.node.loop import RaftLoop
from .cancellations import PROPOSED_AT_ONCE, Cancellations
from .rows import command_of, notes_of
from .table import CANCELLED, NOT_DELETED, Kept, Table, run_on

_LOG = get_logger("fencepost.sources")


class KeptRows:
    def __init__(
        self,
        source: str,
        tenure: Leadership,
        loop: RaftLoop,
        machine: OutboxMachine,
        service: ClientService,
        cancellations: Cancellations,
    ) -> None:
        self._source = source
        self._tenure = tenure
        self._loop = loop
        self._machine = machine
        self._service = service
        self._cancellations = cancellations

    async def read(self, table: Table, since: int, offered: Collection[int]) -> int:
        """Enter the rows that were deleted after the stamp ``since``, and those that were ``offered`` and still exist.

        Runs on the relay's thread. Returns how many of the deleted rows the log now has.
        """
        node_loop, recovered, last = self._loop.event_loop, 0, None
        cancels: dict[str, Kept] = {}
        serials: dict[str, int] = {}
        blocked: set[tuple[str, str]] = set()
        while page := await table.kept(since, offered, last):
            last, commands = page[-1], list[Kept]()
            for kept in page:
                name = kept.row.operation_id
                if kept.row.is_cancellation or (kept.error or "").startswith(CANCELLED):
                    cancels[name] = kept
                elif name in cancels and cancels[name].serial < kept.serial:
                    # That cancellation was finished before this row came, and applies only to an earlier command.
                    await self._cancel([cancels.pop(name)], commands, blocked)
                if not kept.row.is_cancellation:
                    commands.append(kept)
                    serials[name] = max(kept.serial, serials.get(name, 0))
            lost = await run_on(node_loop, self._enter, commands, blocked)
            recovered += sum(each.serial != NOT_DELETED for each in page) - lost
        delivered = [each for name, each in cancels.items() if serials.get(name, 0) <= each.serial]
        for first in range(0, len(delivered), PROPOSED_AT_ONCE):
            await run_on(node_loop, self._end_if_never_due, delivered[first : first + PROPOSED_AT_ONCE])
        await self._cancel(cancels.values(), [], blocked)
        # Those that are still in the table were not delivered either, and must not lose against the first dispatch.
        await run_on(
            node_loop, self._cancellations.repeat, notes_of(self._source, await table.cancellations(again=True))
        )
        _LOG.warning("kept_rows_read", source=self._source, rows=recovered)
        return recovered

    def _notes(self, cancels: Collection[Kept]) -> dict[str, str]:
        return notes_of(self._source, [(each.row.id, each.row.operation_id, each.error) for each in cancels])

    async def _end_if_never_due(self, cancels: Sequence[Kept]) -> None:
        """The old cluster had applied a cancellation by the time in its serial. A command due later has never run."""
        notes, token, entries = self._notes(cancels), self._tenure.token, list[OutboxEntry]()
        for kept in cancels if self._machine.level >= STAMPS_LEVEL else ():
            command = self._machine.by_id.get(name := kept.row.operation_id)
            if command and name in notes and not command.attempt and kept.serial < command.not_before_ns:
                # The second entry counts only for a command that its mark has put in doubt.
                entries.append(Cancel(name, token, True, notes[name], True))
                entries.append(Resolve(name, Finding.ABSENT, 0, token, b"", "it was cancelled before it was due"))
        await self._commit(*entries, Tick())

    async def _cancel(self, cancels: Collection[Kept], before: Sequence[Kept], blocked: set[tuple[str, str]]) -> None:
        await run_on(self._loop.event_loop, self._enter, before, set(blocked))
        await run_on(self._loop.event_loop, self._cancellations.repeat, self._notes(cancels))

    async def _enter(self, rows: Sequence[Kept], blocked: set[tuple[str, str]]) -> int:
        """Commit the commands as possibly applied, whatever the backlog. Returns how many deleted rows were refused."""
        commands, lost = dict[str, Command](), 0
        for kept in rows:
            row, deleted = kept.row, kept.serial != NOT_DELETED
            if not deleted and row.lane and (row.resource, row.lane) in blocked:
                continue
            if self._service.is_archived(row.operation_id):
                await asyncio.sleep(0)  # One turn of the event loop reads the archive at most once.
            command = self._command(kept)
            refused = command is not None and (
                self._service.refusal(command) is not None
                or commands.setdefault(row.operation_id, command)[:5] != command[:5]
            )
            # An invalid row was deleted only because it had been cancelled, so it is no loss.
            lost += deleted and refused
            if not deleted and (refused or command is None):
                blocked.add((row.resource, row.lane))
        await self._commit(*commands.values(), Tick())
        self._tenure.mark_unrecorded([record for name in commands if (record := self._machine.by_id.get(name))])
        await self._commit(Tick())
        return lost

    def _command(self, kept: Kept) -> Command | None:
        try:
            command = command_of(kept.row)
        except CommandInvalid:
            return None
        # The command has been due since its row was written, and its horizon must count from then.
        since_ns = min(int(kept.row.created_s * 1e9), kept.serial, self._loop.cluster_time_ns())
        since_ns = max(min(since_ns, command.deadline_ns - 1) if command.deadline_ns else since_ns, 1)
        due = Command(*command[:5], max(command.not_before_ns, since_ns), command.deadline_ns)
        command = with_metadata(due, command.metadata or None)
        return command if len(encode(command)) <= self._loop.raft.options.entry_bytes_max else None

    async def _commit(self, *entries: OutboxEntry) -> None:
        ended: asyncio.Queue[bool] = asyncio.Queue()
        if not self._tenure.authority.revoked:
            propose(
                self._loop, *entries, applied=lambda: ended.put_nowait(True), failed=lambda: ended.put_nowait(False)
            )
            if await ended.get() and not self._tenure.authority.revoked:
                return
        raise NotLeader("this node no longer leads")
