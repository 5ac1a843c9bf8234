"""Reads the rows that a held cluster will take from a source after its release. It neither claims nor writes."""

from collections.abc import AsyncGenerator, Collection
from contextlib import aclosing
from typing import NamedTuple

from ...base.errors import CommandInvalid
from ...outbox.state.codec import Command
from ...sources.ending_rows import KeptEnding, decode
from ...sources.kept import endings_after
from ...sources.rows import command_of
from ...sources.table import CANCELLED, FIRST_ID, Row, SourceState, Table


class Coming(NamedTuple):
    """A valid row that the cluster will take."""

    row: Row
    command: Command
    was_taken: bool
    """Whether the earlier incarnation may have executed it."""


class SourceReader:
    """Reads one source. ``since`` is the serial of the last stamp that the log issued. Call :meth:`begin` first."""

    def __init__(self, table: Table, since: int, *, keeps: bool) -> None:
        self._table = table
        self._since = since
        self._keeps = keeps
        self._state = SourceState()
        self.cancelled: set[str] = set()
        """The operation ids that the source has cancelled. The set is complete once :meth:`rows` has ended."""

    async def begin(self) -> None:
        self._state = await self._table.look()
        self._keeps &= self._state.can_keep
        self.cancelled = {name for _, name, _ in await self._table.cancellations(again=True)}

    async def rows(self, only: str = "") -> AsyncGenerator[Coming]:
        """The kept rows, and then those that wait in the table. With ``only``, just the rows with that id."""
        last, after, offered = None, FIRST_ID, set(self._state.offered)
        kept_cancels = set[str]()  # A kept cancellation does not affect a later row with the same id.
        while self._keeps and (page := await self._table.kept(self._since, (), last)):
            last = page[-1]
            for row, _, error in page:
                if row.is_cancellation or (error or "").startswith(CANCELLED):
                    kept_cancels.add(row.operation_id)
                elif coming := _coming(row, only, was_taken=True):
                    kept_cancels.discard(row.operation_id)
                    yield coming
        while rows := await self._table.unrefused(after):
            after = rows[-1].id
            for row in rows:
                if not row.is_cancellation and (coming := _coming(row, only, was_taken=row.id in offered)):
                    kept_cancels.discard(row.operation_id)
                    yield coming
        self.cancelled |= kept_cancels

    async def find(self, operation_id: str) -> Coming | None:
        async with aclosing(self.rows(operation_id)) as rows:
            return await anext(rows, None)

    async def add_endings(self, wanted: Collection[str], latest: dict[str, KeptEnding]) -> None:
        """Put the latest ending of each of these ids into ``latest``, unless that has a later one."""
        after = endings_after(self._since)
        while self._keeps and (page := await self._table.endings(after)):
            after = page[-1][0]
            for ending in (each for _, text in page for plain in (False, True) for each in decode(text, plain=plain)):
                if ending.id in wanted and latest.get(ending.id, ending).order <= ending.order:
                    latest[ending.id] = ending


def _coming(row: Row, only: str, *, was_taken: bool) -> Coming | None:
    if only and row.operation_id != only:
        return None
    try:
        return Coming(row, command_of(row), was_taken)
    except CommandInvalid:
        return None
