"""Stops a bulk run when someone cancels a selection of its rows, and cancels the rows that the selection has missed.

A selection has only the commands that were unfinished when it was listed. The run has sent others since.
"""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import ExitStack, asynccontextmanager, suppress

from ...api.commands import ListCommands
from ...api.many import CancelMany, GetCancellations
from ...api.status import GetStatus
from ...base.errors import FencepostError
from ...client.api import Client
from ...client.listing import Listing
from ...outbox.requests import Answer, Wait
from ...outbox.state.codec import Command
from ...outbox.state.command_state import CommandState
from ...outbox.state.record import AT_REST
from ..app import in_background
from ..commands.outbox.request_batch import RequestBatch
from ..replays import Sender
from .scratch import scratch_database
from .summary import Summary
from .target import LOOKUP_S

POLL_S = 0.1
SINGLES_MAX = 3
"""So many rows may be cancelled one by one. More are taken for a selection, through which a program is looping."""


class WatchingSender(Sender):
    """Remembers which commands are the run's. A row's id is not enough, because another file may have used it."""

    def __init__(self, client: Client, warn: Callable[[str], None], summary: Summary, stack: ExitStack) -> None:
        super().__init__(client, warn)
        self._summary = summary
        self._in_flight: dict[str, Command] = {}
        self._newest: Command | None = None
        """The command that was answered last, which may be only accepted."""
        self._answered: list[tuple[str]] = []
        """The ids that the next poll moves to the database."""
        self._database = scratch_database("CREATE TABLE answered (id TEXT PRIMARY KEY) WITHOUT ROWID", stack)
        self._cancelled: set[str] = set()
        self._is_over = asyncio.Event()

    async def submit(self, command: Command, *, wait: Wait, timeout_s: float | None = None) -> Answer:
        self._in_flight[command.operation_id] = command
        try:
            answer = await super().submit(command, wait=wait)
        finally:
            self._in_flight.pop(command.operation_id, None)
        self._answered.append((command.operation_id,))
        self._newest = command
        return answer

    def note_cancelled(self, operation_id: str, *, is_selected: bool = False) -> None:
        """A selection of one row among many in flight, as with one tick on the status page, means only that row."""
        self._cancelled.add(operation_id)
        if len(self._cancelled) > (int(len(self._in_flight) > 1) if is_selected else SINGLES_MAX):
            self._summary.stop_as_cancelled()
            self._is_over.set()

    @asynccontextmanager
    async def watching(self, resource: str, effect: str) -> AsyncIterator[None]:
        """Watch while the block runs. Its end waits for a last poll, and for the cancellations that follow from it."""
        async with in_background(self._watch(GetCancellations(resource, effect))) as task:
            yield
            self._is_over.set()
            await task

    async def _watch(self, request: GetCancellations) -> None:
        is_last = False
        while not (is_last or self._summary.is_cancelled):
            is_last = self._is_over.is_set()
            with suppress(FencepostError):  # The submissions report an outage, and an older leader lacks the method.
                found = await self._client.ask(request, timeout_s=LOOKUP_S)
                request.after = found.position
                for operation_id, is_selected in found.commands:
                    if operation_id in self._in_flight or self._is_own(operation_id):
                        self.note_cancelled(operation_id, is_selected=is_selected)
            self._store()
            with suppress(TimeoutError):
                await asyncio.wait_for(self._is_over.wait(), POLL_S)
        if self._summary.is_cancelled:
            try:
                await self._withdraw(request.resource, request.effect)
            except FencepostError as error:
                self._warn(f"the run has stopped, but cannot cancel the rows that it has sent: {error.message}")

    def _store(self) -> None:
        self._database.executemany("INSERT OR IGNORE INTO answered VALUES (?)", self._answered)
        self._answered.clear()

    def _is_own(self, operation_id: str) -> bool:
        self._store()
        return bool(self._database.execute("SELECT 1 FROM answered WHERE id = ?", (operation_id,)).fetchone())

    async def _withdraw(self, resource: str, effect: str) -> None:
        # Once these repeats are answered, all that the run has sent is refused, or is in the listing.
        sent = filter(None, (*self._in_flight.values(), self._newest))
        await asyncio.gather(*(self.submit(each, wait=Wait.COMMITTED) for each in sent), return_exceptions=True)
        status = await self._client.ask(GetStatus())
        query = ListCommands(states=tuple({*CommandState} - AT_REST), resource=resource, effect=effect, brief=True)
        rows = [row for row in await Listing(self._client, query, None).all_rows() if self._is_own(row.id)]
        batch = RequestBatch(CancelMany([], "a cancellation has stopped its bulk run"), rows, status)
        await batch.run(self._client)
        if batch.stopped:
            raise batch.errors[0]
        self._summary.withdrawn = sum(each["did"] != "refused" for each in batch.answers.values())
