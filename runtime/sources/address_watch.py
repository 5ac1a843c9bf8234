"""Notices that a source's address has moved to another server. Runs on the relay's thread.

An open connection cannot tell: it hangs if the old server is silent, and goes on working if that server stays up. So
a new connection asks now and then which server answers.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress

from ...base.logs import get_logger
from ...base.units import SECOND
from ...outbox.state.codec import TIME_NS_MAX
from .table import Table

_LOG = get_logger("fencepost.sources")

ASK_S = 5.0
ANSWER_S = 5.0
REST_S = 0.25
"""The shortest pause between two questions, each of which costs the server a new process."""


class AddressWatch:
    def __init__(
        self, name: str, table: Table, survey_table: Table, connect: Callable[[], Table], now_ns: Callable[[], int]
    ) -> None:
        self._name = name
        self._table, self._survey_table = table, survey_table
        self._connect = connect
        self._now_ns = now_ns
        self._woken = asyncio.Event()
        self.surveying = asyncio.Lock()
        """Held by whoever uses the survey's connection. The watch renews that one, so that it seldom needs a third."""
        self._asked: tuple[str, int] = ("", 0)
        self._reconnected_ns = 0
        self.on_answer: Callable[[], object] | None = None
        """Called once, after the next question. Any thread may set it."""

    def unmoved_ns(self, server: str) -> int:
        """A time at which the address has led to no other server than this one, or 0. For any thread."""
        found, asked_ns = self._asked
        return TIME_NS_MAX if not server else asked_ns if found in ("", server) else 0

    def wake(self) -> None:
        self._woken.set()

    async def watch(self, read_ns: Callable[[], int], interrupted: Callable[[], None]) -> None:
        """Wait until it is time, and ask once. ``read_ns`` tells when the table was last read."""
        await asyncio.sleep(REST_S)
        with suppress(TimeoutError):
            async with asyncio.timeout(ASK_S - REST_S):
                await self._woken.wait()
        self._woken.clear()
        if not self._table.server:
            return
        asked_ns, server = self._now_ns(), ""
        with suppress(Exception):  # The relay and the survey report an outage.
            async with asyncio.timeout(ANSWER_S):
                server = await self._ask()
        has_moved = server not in ("", self._table.server)
        hangs = not server and read_ns() < self._now_ns() - ASK_S * SECOND
        is_news, self._asked = has_moved and server != self._asked[0], (server, asked_ns)
        if is_news:
            _LOG.warning("source_server_changed", source=self._name, server=server, before=self._table.server)
        # The relay needs time to claim the table on the new server, however often the watch is woken meanwhile.
        if is_news or ((has_moved or hangs) and asked_ns >= self._reconnected_ns + ASK_S * SECOND):
            self._reconnected_ns = asked_ns
            interrupted()
            self._table.reconnect()
            self._survey_table.reconnect()
        if on_answer := self.on_answer:
            self.on_answer = None
            on_answer()

    async def _ask(self) -> str:
        if not self.surveying.locked():
            async with self.surveying:
                return await self._survey_table.addressed_server()
        third = self._connect()
        try:
            return await third.addressed_server()
        finally:
            await third.close()
