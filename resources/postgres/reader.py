"""Looks successes up on a spare connection, so that the lookup and the batches do not wait for each other."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

from ...base.errors import FencepostError
from ...outbox.capabilities import Success
from ..common.errors import as_outage
from ..common.sql.successes import check_primary, ids_of, lanes_of
from . import tables
from .connection import PostgresConnection


class LedgerReader:
    """``writer`` is the connection of the resource's batches, which may be used only under ``writer_lock``."""

    def __init__(
        self, name: str, spare: PostgresConnection, writer: PostgresConnection, writer_lock: asyncio.Lock
    ) -> None:
        self._name = name
        self._spare, self._spare_lock = spare, asyncio.Lock()
        self._writer, self._writer_lock = writer, writer_lock
        self._writer_session = 0

    async def find_missing(self, successes: Sequence[Success]) -> Any:
        """The rows of ``FIND_MISSING``, or None if there is no ledger. Raises :class:`ResourceUnavailable`."""
        async with self._spare_lock:
            if self._writer_session != self._writer.sessions_opened:
                # The writer has reconnected, perhaps to a new primary, while the old primary may still be running.
                self._writer_session = self._writer.sessions_opened
                self._spare.drop()
            with suppress(FencepostError):
                return await self._read(self._spare, successes)
            # The spare connection has died, or the role may open no second connection.
            with as_outage():
                async with self._writer_lock:
                    return await self._read(self._writer, successes)

    async def _read(self, connection: PostgresConnection, successes: Sequence[Success]) -> Any:
        async with connection.transaction() as session:
            read_only, has_ledger, *_ = await session.fetchrow(tables.BEFORE_FIND_MISSING)
            if read_only:
                connection.drop()  # The next connection looks for the primary.
            check_primary(self._name, read_only)
            if not has_ledger:
                return None
            return await session.fetch(tables.FIND_MISSING, self._name, ids_of(successes), lanes_of(successes))

    async def close(self) -> None:
        async with self._spare_lock:
            await self._spare.close()
