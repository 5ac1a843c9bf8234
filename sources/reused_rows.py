"""Carries out the rules of ``agreement/reused_ids.py`` for one relay."""

import asyncio
from collections.abc import Collection, Sequence
from contextlib import suppress
from typing import NamedTuple

from ..base.errors import CommandInvalid
from ..base.logs import get_logger
from ..outbox.dispatch.sources import Leadership
from ..outbox.state.codec import Losses
from ..outbox.state.loss_table import Lost
from .agreement.events import Action, Rename, Repeat, ReusedIdRead
from .agreement.step import step
from .agreement.store import CounterpartStore
from .handler_rows import redone_index
from .rows import command_of
from .table import Row, run_on

_LOG = get_logger("fencepost.sources")


class Sorted(NamedTuple):
    repeats: list[Row]
    """The rows that are to be deleted without a submission."""
    renamed: dict[Row, str]


class ReusedRows:
    def __init__(self, records: CounterpartStore, tenure: Leadership) -> None:
        self._records = records
        self._machine = records.machine
        self._tenure = tenure

    async def sort(self, rows: Sequence[Row], cancelled: Collection[str] = ()) -> Sorted:
        """Pick out the repeats and the rows to rename. Runs on the relay's thread, and seldom needs the node."""
        lost = self._machine.losses.by_id[Lost.ROW]
        reused = [row for row in rows if row.operation_id in lost or redone_index(row.metadata)]
        if not reused:
            return Sorted([], {})
        return await run_on(self._records.loop.event_loop, self._sort, reused, cancelled)

    async def _sort(self, rows: Sequence[Row], cancelled: Collection[str]) -> Sorted:
        result, found = Sorted([], {}), list[Action]()
        for row in rows:
            await asyncio.sleep(0)  # Yield, so that a turn of the loop reads the archive at most once.
            if (command := self._machine.commands.get(name := row.operation_id)) is None:
                continue
            with suppress(CommandInvalid):
                is_same = command.is_command(command_of(row))
                event = ReusedIdRead(command, is_same, redone_index(row.metadata), name in cancelled)
                for action in step(self._records.state(committed=True), event):
                    if isinstance(action, Rename):
                        result.renamed[row] = action.operation_id
                    elif isinstance(action, Repeat):
                        result.repeats.append(row)
                        if not is_same:
                            _LOG.warning("repeated_row_differs", operation=name, effect=row.effect, lane=row.lane)
                    elif isinstance(action, Losses):
                        found.append(action)
        await self._records.commit(self._tenure, found)
        return result
