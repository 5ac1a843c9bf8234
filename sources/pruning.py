"""Deletes the kept rows and endings that are older than ``keep_rows``, except those of unfinished commands.

A row stays while its command, or a follow-up of it, is unfinished. A restore that read such a row without its endings
would execute a dead letter or repeat a follow-up, so these are stored again before the old endings are deleted.
"""

import asyncio
from collections.abc import Callable, Collection
from itertools import chain

from ..base.units import SECOND
from ..outbox.state.follow_ups import follow_ups_of, origin_of
from ..outbox.state.machine import OutboxMachine
from ..outbox.state.record import AT_REST, FINAL, CommandRecord
from .ending_rows import KeptEnding, encode
from .table import FIRST_ID, PRUNED_AT_ONCE, Table, run_on

PAUSE_MAX_S = 3600.0
VISITED_AT_ONCE = 1000


def pause_s(keep_ns: int) -> float:
    """The pause between two passes. It is long, because each pass reads all old rows of unfinished commands."""
    return min(keep_ns / 100 / SECOND, PAUSE_MAX_S)


class KeptPruner:
    """Serves one comparison of a table. :meth:`step` runs on the relay's thread, and the rest on the node's loop."""

    def __init__(
        self,
        keep_ns: int,
        machine: OutboxMachine,
        now_ns: Callable[[], int],
        node_loop: asyncio.AbstractEventLoop,
        ending_of: Callable[[CommandRecord], KeptEnding] | None,
    ) -> None:
        """``ending_of`` is None if the table keeps no endings."""
        self._keep_ns = keep_ns
        self._machine = machine
        self._now_ns = now_ns
        self._node_loop = node_loop
        self._ending_of = ending_of
        self._before = 0
        """The current pass deletes what has a lower serial. It is 0 between two passes."""
        self._after: tuple[int, int] | None = None
        """The serial and id of the last row that this pass has dealt with; None once it has reached the endings."""
        self._origins: set[str] | None = None
        self._renewed_ns: dict[str, int] = {}
        """When the endings were stored again, by the operation id of their row."""

    async def step(self, table: Table) -> bool:
        """Deal with one batch. Returns whether the pass goes on."""
        if not self._before:
            self._before, self._after, self._origins = self._now_ns() - self._keep_ns, (0, FIRST_ID), None
            self._renewed_ns = {name: at for name, at in self._renewed_ns.items() if at >= self._before}
        if self._after:
            await self._prune_rows(table, self._after)
        # Endings go last, so that a restore finds no row whose ending has been pruned.
        if self._after or (self._ending_of and await table.prune_endings(self._before)):
            return True
        self._before = 0
        return False

    async def _prune_rows(self, table: Table, after: tuple[int, int]) -> None:
        """Prune one batch of rows. If the database is locked, the next step tries the same batch again."""
        if rows := await table.kept_before(self._before, after):
            endings = await run_on(self._node_loop, self._needed, [name for *_, name in rows])
            now_ns = self._now_ns()
            for text in encode(chain(*endings.values())):
                if not await table.keep_endings(text, max(now_ns, table.stamp.serial)):
                    return
            self._renewed_ns |= {name: now_ns for name in endings if endings[name]}
            finished = [(serial, row_id) for serial, row_id, name in rows if name not in endings]
            if finished and not await table.prune_rows(finished):
                return
        self._after = (rows[-1][0], rows[-1][1]) if len(rows) == PRUNED_AT_ONCE else None

    async def _needed(self, names: Collection[str]) -> dict[str, list[KeptEnding]]:
        """Those of these operation ids whose rows have to stay, each with the endings that must be stored again."""
        if self._origins is None:
            self._origins = await self._unfinished_origins()
        needed = {name: list[KeptEnding]() for name in names if name in self._origins or self._is_recent(name)}
        for name, endings in needed.items():
            commands = [] if name in self._renewed_ns else [await self._command(name)]
            for command in filter(None, commands):  # The loop appends the follow-ups, and so visits them too.
                if self._ending_of and (command.state in AT_REST or command.cancel_ns):
                    endings.append(self._ending_of(command))
                if any(row.state in AT_REST for row in command.rows):
                    commands += (each for _, each in follow_ups_of(self._machine, command))
                    await asyncio.sleep(0)  # Yield, because the look-up may have read the archive.
        return needed

    def _is_recent(self, name: str) -> bool:
        """Whether the command is unfinished, or has ended so lately that its follow-up may not be a command yet."""
        command = self._machine.by_id.get(name)
        return command is not None and (command.state not in FINAL or command.finished_ns >= self._before)

    async def _unfinished_origins(self) -> set[str]:
        """The ids of the commands that have led to an unfinished follow-up."""
        machine, found = self._machine, set[str]()
        tables = *machine.pending.values(), *machine.dead.values(), *machine.failed_follow_ups.values()
        for number, command in enumerate(list(chain(*map(dict.values, tables))), 1):
            origin: CommandRecord | None = command
            while origin and (name := origin_of(origin)) and name not in found:
                if origin := await self._command(name):
                    found.add(name)
            if not number % VISITED_AT_ONCE:
                await asyncio.sleep(0)
        return found

    async def _command(self, name: str) -> CommandRecord | None:
        if name not in self._machine.by_id:
            await asyncio.sleep(0)  # Yield, so that a turn of the loop reads the archive at most once.
        return self._machine.commands.get(name)
