"""Iterates over the paginated replies of the admin method ``command.list``."""

from collections import deque
from collections.abc import AsyncIterator, Sequence
from typing import Protocol, cast

from ..api.commands import LIST_LIMIT_MAX, BriefCommand, CommandSummary, ListCommands
from ..api.method import Request
from ..base.times import Duration

type Row = CommandSummary | BriefCommand


class _Client(Protocol):
    async def ask[R](self, request: Request[R], *, timeout_s: Duration | None) -> R: ...


class Listing(AsyncIterator[CommandSummary]):
    """At most ``limit`` commands that match ``query``. Each page is fetched when it is needed."""

    def __init__(
        self, client: _Client, query: ListCommands, limit: int | None, timeout_s: Duration | None = None
    ) -> None:
        self._client = client
        self._timeout_s = timeout_s
        self._query = query
        self._left = float("inf") if limit is None else limit
        self._rows: deque[CommandSummary] = deque()

    async def next_rows(self) -> Sequence[Row]:
        """The next commands, or none at the end. A page from a node may be empty without being the last."""
        query = self._query
        rows: Sequence[Row] = ()
        while self._left > 0 and not rows:
            query.limit = int(min(self._left, LIST_LIMIT_MAX))
            page = await self._client.ask(query, timeout_s=self._timeout_s)
            rows, query.after_index = page.brief or page.commands, page.next_after
            # A leader that does not know the field ignores it, and a request for these rows would hit other commands.
            rows = [row for row in rows if row.id.startswith(query.prefix)]
            self._left = self._left - len(rows) if page.next_after else 0
        return rows

    async def all_rows(self) -> list[Row]:
        rows: list[Row] = []
        while page := await self.next_rows():
            rows += page
        return rows

    async def next_page(self) -> list[CommandSummary]:
        """:meth:`next_rows` for a query that is not ``brief``."""
        return cast("list[CommandSummary]", list(await self.next_rows()))

    async def __anext__(self) -> CommandSummary:
        if not self._rows:
            self._rows.extend(await self.next_page())
        if not self._rows:
            raise StopAsyncIteration
        return self._rows.popleft()
