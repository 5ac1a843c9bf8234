"""Looks successes up on a spare connection, so that the lookup and the batches do not wait for each other."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any

from ...base.errors import FencepostError
from ...outbox.capabilities import Success
from ..common.errors import as_outage
from ..common.sql.successes import check_primary, ids_of, lanes_of
from . import tables
from .connection import PostgresConnection
from .server import SERVER


class LedgerReader:
    """``writer`` is the connection of the resource's batches, which may be used only under ``writer_lock``."""

    def __init__(
        self, name: str, spare: PostgresConnection, writer: PostgresConnection, writer_lock: asyncio.Lock
    ) -> None:
        self._name = name
        self._spare, self._spare_lock = spare, asyncio.Lock()
        self._writer, self._writer_lock = writer, writer_lock
        self._writer_session = 0

    async def find_server(self, left: str) -> str:
        """The server to which the address leads now. Connections to any other one are dropped, even during a batch."""
        for each in (self._spare, self._writer):
            if each.server == left:
                each.drop()
        server = await self._ask(self._read_server, anew=True)
        if self._writer.server != server:
            self._writer.drop()
        return server

    async def find_missing(self, successes: Sequence[Success], server: str) -> Any:
        """The rows of ``FIND_MISSING``, or None if there is no ledger."""
        return await self._ask(partial(self._read_missing, successes, server))

    async def _ask[T](self, read: Callable[[PostgresConnection], Awaitable[T]], *, anew: bool = False) -> T:
        """Raises only :class:`ResourceUnavailable`."""
        async with self._spare_lock:
            if anew or self._writer_session != self._writer.sessions_opened:
                # The writer has reconnected, perhaps to a new primary, while the old primary may still be running.
                self._writer_session = self._writer.sessions_opened
                self._spare.drop()
            with suppress(FencepostError):
                return await read(self._spare)
            # The spare connection has died, or the role may open no second connection.
            with as_outage():
                async with self._writer_lock:
                    return await read(self._writer)

    async def _read_server(self, connection: PostgresConnection) -> str:
        async with connection.transaction() as session:
            connection.server = str(await session.fetchval(tables.READ_SERVER))
        return connection.server

    async def _read_missing(self, successes: Sequence[Success], server: str, connection: PostgresConnection) -> Any:
        async with connection.transaction() as session:
            read_only, has_ledger, *_, found = await session.fetchrow(f"{tables.BEFORE_FIND_MISSING}, {SERVER}")
            connection.confirm_server(found, server)
            if read_only:
                connection.drop()  # The next connection looks for the primary.
            check_primary(self._name, read_only)
            if not has_ledger:
                return None
            return await session.fetch(tables.FIND_MISSING, self._name, ids_of(successes), lanes_of(successes))

    async def close(self) -> None:
        async with self._spare_lock:
            await self._spare.close()
