"""Iterates over the paginated replies of the admin method ``command.list``."""

from __future__ import annotations

from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable

from ...raft.api.commands import LIST_LIMIT_MAX, CommandPage, CommandSummary, ListCommands


class Listing(AsyncIterator[CommandSummary]):
    """At most ``limit`` commands that match ``query``. Each page is fetched when it is needed."""

    def __init__(
        self, ask: Callable[[ListCommands], Awaitable[CommandPage]], query: ListCommands, limit: int | None
    ) -> None:
        self._ask = ask
        self._query = query
        self._left = float("inf") if limit is None else limit
        self._rows: deque[CommandSummary] = deque()

    async def next_page(self) -> list[CommandSummary]:
        """The next commands, or none at the end. A page from a node may be empty without being the last."""
        query, rows = self._query, list[CommandSummary]()
        while self._left > 0 and not rows:
            query.limit = int(min(self._left, LIST_LIMIT_MAX))
            page = await self._ask(query)
            rows, query.after_index = [row for row in page.commands if query.matches(row)], page.next_after
            self._left = self._left - len(rows) if page.next_after else 0
        return rows

    async def __anext__(self) -> CommandSummary:
        if not self._rows:
            self._rows.extend(await self.next_page())
        if not self._rows:
            raise StopAsyncIteration
        return self._rows.popleft()
