"""Notices that a source's address has moved to another server. Runs on the relay's thread.

An open connection cannot tell: it hangs if the old server is silent, and goes on working if that server stays up. So
a new connection asks now and then which server answers.

The relay's connections are given up only if another server has answered. A connection that cannot be opened proves
nothing: the password may have expired, or the server may have no connection to spare, and the open ones still work.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import NamedTuple

from ..base.logs import get_logger
from .table import Table

_LOG = get_logger("fencepost.sources")

ASK_S = 5.0
ANSWER_S = 5.0
REST_S = 0.25
"""The shortest pause between two questions, each of which costs the server a new process."""


class AddressAnswer(NamedTuple):
    server: str = ""
    """The server that a new connection has reached; empty if none could be opened."""
    asked_ns: int = 0


class AddressWatch:
    def __init__(
        self, name: str, table: Table, survey_table: Table, now_ns: Callable[[], int], moved: Callable[[], None]
    ) -> None:
        """``moved`` is called if the address no longer leads to the server on which ``table`` was claimed."""
        self._name = name
        self._table, self._survey_table = table, survey_table
        self._now_ns = now_ns
        self._moved = moved
        self._woken = asyncio.Event()
        self.latest = AddressAnswer()
        """Any thread may read it."""

    def wake(self) -> None:
        self._woken.set()

    async def watch(self, probe: Table) -> None:
        """Wait until the next check is due, and then ask which server answers, on a new connection of ``probe``."""
        await asyncio.sleep(REST_S)
        with suppress(TimeoutError):
            async with asyncio.timeout(ASK_S - REST_S):
                await self._woken.wait()
        self._woken.clear()
        if not self._table.server:
            return
        asked_ns, server = self._now_ns(), ""
        with suppress(Exception):  # The relay reports an outage, so this task can ignore it.
            async with asyncio.timeout(ANSWER_S):
                server = await probe.addressed_server()
        if server:
            self._follow(server)
        self.latest = AddressAnswer(server, asked_ns)
        await probe.close()

    def _follow(self, server: str) -> None:
        if server != self._table.server:
            if server != self.latest.server:
                _LOG.warning("source_server_changed", source=self._name, server=server, before=self._table.server)
            self._moved()
            self._table.follow(server)
        # Do this in any case: the relay may have reconnected by itself, while the survey still uses the old server.
        self._survey_table.follow(server)
