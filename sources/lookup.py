"""``source.find``: says why the row with an operation id is still in its table. Also cancels such a row."""

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any

from ..api.commands import CancelCommand
from ..api.method import serves
from ..api.sources import FindRows, WaitingRow, WaitingRows
from ..base.errors import Busy, FenceError, ResourceUnavailable
from ..base.replies import Reply
from ..outbox.dispatch.calls.batch import text_of
from ..outbox.health.findings import REFUSED_REMEDY
from ..outbox.state.codec import Command, check_command
from .coordinator import Source, SourceCoordinator, refused_row

LOOKUPS_MAX = 2
"""The most concurrent lookups. Each lookup opens a connection to the application's database and scans the table."""
TIMEOUT_S = 5.0


@dataclass
class RowCalls:
    coordinator: Callable[[], SourceCoordinator]
    require_leader: Callable[[], None]
    _running: int = 0

    @serves(FindRows)
    def find(self, request: FindRows, reply: Reply[WaitingRows]) -> None:
        self.require_leader()
        check_command(Command(request.id, "-", "-", "", b""))
        coordinator, found = self.coordinator(), WaitingRows([], {})
        sources = dict(coordinator.sources)
        if not sources:
            reply(found, None)
            return
        if self._running >= LOOKUPS_MAX:
            raise Busy("the sources are being searched already", next_step="retry")

        async def search_all() -> None:
            await asyncio.gather(*(_search(*each, request.id, found) for each in sources.items()))

        def done(_: None, error: BaseException | None) -> None:
            self._running -= 1
            reply(found, error)

        coordinator.runtime.run(search_all, done)
        self._running += 1

    def cancel(self, request: CancelCommand, found: WaitingRows, reply: Reply[None]) -> None:
        """Cancel the rows that :meth:`find` has just found, if they can become a command."""
        coordinator = self.coordinator()
        relays = [coordinator.relay(row.source) for row in found.rows]

        async def cancel_all() -> None:
            try:
                async with asyncio.timeout(2 * TIMEOUT_S):
                    for relay in relays:
                        await relay.cancel(request.id, request.note)
            except (TimeoutError, FenceError, ResourceUnavailable) as error:
                raise Busy(f"the row's cancellation has not finished: {text_of(error)}", next_step="retry") from error

        def done(_: None, error: BaseException | None) -> None:
            self._running -= 1
            reply(None, error)

        coordinator.runtime.run(cancel_all, done)
        self._running += 1


async def _search(name: str, source: Source, operation_id: str, found: WaitingRows) -> None:
    table = source.connect()
    try:
        async with asyncio.timeout(TIMEOUT_S):
            if rows := await table.find(operation_id):
                found.rows.append(_explained(name, rows))
    except Exception as error:  # Continue, because another source may have the row.
        found.errors[name] = text_of(error)
    finally:
        await table.close()


def _explained(source: str, rows: Sequence[Sequence[Any]]) -> WaitingRow:
    row, ahead = refused_row(*rows[0]), refused_row(*rows[-1])
    if rows[0][-1] is not None:
        why, remedy = f"it was refused: {row.error!r}", REFUSED_REMEDY
    elif len(rows) > 1:
        behind = f"row {ahead.id} ({ahead.operation_id!r}) in lane {row.lane!r}"
        why, remedy = f"it is behind {behind}, which was refused: {ahead.error!r}", REFUSED_REMEDY
    else:
        why = "the source fails, its resource or lane has many unfinished commands, or it or its lane is not due yet"
        remedy = "fencepost status"
    return WaitingRow(source, row.id, row.resource, row.lane, why, remedy)
