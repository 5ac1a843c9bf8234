"""Finds the payloads that a statement cannot take, for ``resource.bind``.

It uses the connection of the batches. Only that session has the settings that the resource's ``schema`` has made, and
another connection could take the last one that the role is allowed. So it works in short turns, between batches.
"""

import asyncio
import time
from collections.abc import Callable, Sequence
from contextlib import AbstractAsyncContextManager
from typing import Any

from ...base.errors import FencepostError
from ...outbox.capabilities import Binding
from ...outbox.resource import Attempt
from ..common.binding import aside, misfit_of
from .catalog import Migrated
from .connection import Session
from .effect import Statement
from .errors import Cause, cause_of
from .probe import Probe

READ_ONLY = "SET TRANSACTION READ ONLY; SET LOCAL lock_timeout = 250"
"""Begins a turn. The short lock timeout keeps a locked table from holding up the batches that share the connection."""
TURN_S = 0.05
"""After this time, a turn starts nothing more."""
TRIAL_S = 8.0

Turn = Callable[[], AbstractAsyncContextManager[Session]]
"""Waits for the connection, and begins a transaction with ``READ_ONLY``. Raises :class:`Migrated`."""


class _Undecided(Exception):
    """The server has reported an error that is not caused by a payload's values."""


class Trial:
    def __init__(self, statement: Statement, attempts: Sequence[Attempt], turn: Turn) -> None:
        self._statement = statement
        self._attempts = attempts
        self._turn = turn
        self._misfits: list[str] = []
        self._rows: dict[int, list[Any]] = {}
        """The parameters of the attempts that have passed the local checks, by position."""
        self._groups: list[list[int]] = []
        """The positions that the server has yet to accept. A group that it refuses is split."""
        self._is_screened = False
        self._unchecked = ""

    async def run(self) -> Binding:
        try:
            async with asyncio.timeout(TRIAL_S):
                try:
                    await self._run()
                except Migrated:
                    await self._run()
            return Binding(self._misfits, self._unchecked)
        except TimeoutError:
            why = f"it took longer than {TRIAL_S:g} s"
        except Migrated:
            why = "a table or function was altered meanwhile"
        except FencepostError as error:
            why = error.message
        except _Undecided as error:
            why = str(error)
        if not self._misfits:
            await aside(self._bind, self._statement.binder())
        return Binding(self._misfits, f"PostgreSQL has not checked all values: {why}")

    async def _run(self) -> None:
        async with self._turn() as session:
            if not self._statement.is_prepared and (error := await self._statement.describe(session)):
                raise _Undecided(self._statement.explain(error))
            bind = self._statement.binder()
        await aside(self._bind, bind)
        self._groups, self._is_screened = [list(self._rows)], False
        while any(self._groups):
            async with self._turn() as session:
                await self._take_turn(session)

    def _bind(self, bind: Callable[[Attempt], list[Any]]) -> None:
        rows: list[list[Any]] = []
        misfits = [misfit_of(lambda attempt: rows.append(bind(attempt)), each) for each in self._attempts]
        self._rows = dict(zip((at for at, misfit in enumerate(misfits) if not misfit), rows, strict=True))
        self._misfits = misfits

    async def _take_turn(self, session: Session) -> None:
        probe, until_s = Probe(session, self._statement), time.monotonic() + TURN_S
        if error := await session.in_savepoint(probe.prepare):
            raise _Undecided(self._statement.explain(error))
        self._unchecked = probe.unchecked
        await self._try_group(session, probe)
        while any(self._groups) and time.monotonic() < until_s:
            await self._try_group(session, probe)

    async def _try_group(self, session: Session, probe: Probe) -> None:
        group = self._groups.pop()
        error = await session.in_savepoint(probe.send, [self._rows[at] for at in group])
        if error is None:
            return
        if cause_of(error) is not Cause.ATTEMPT:
            raise _Undecided(self._statement.explain(error))
        if len(group) == 1:
            self._misfits[group[0]] = " ".join(self._statement.explain(error).split())
        elif self._is_screened:
            self._groups += [group[len(group) // 2 :], group[: len(group) // 2]]
        else:
            # The server's error does not name the row, and often many rows are wrong, so check them all in one DO
            # block. If that fails, for example because the role may not use PL/pgSQL, splitting finds the same rows.
            self._is_screened = True
            await session.in_savepoint(probe.screen, self._rows, self._misfits)
            self._groups = [[at for at in group if not self._misfits[at]]]
