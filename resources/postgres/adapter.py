"""A PostgreSQL database as a fenced resource: fence, dedupe and effect in one transaction.

What it promises: each operation takes effect exactly once, as long as the database keeps its fence, whatever
leaders die or sleep. The order within one transaction is cluster, fence, dedupe, lane, effect. An old and a
new leader meet at the row lock of the fence, and whoever comes second sees what the first one left.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import time
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from typing import Any, ClassVar

from ...raft.core.errors import ConfigurationError, FenceError
from ...raft.core.token import FencingToken
from ...raft.logs import get_logger
from ...raft.ports import Answered, Attempt, AttemptOutcome, Fence, FenceMode, Guarantee, ModeReport
from ..common.asking import UNTOLD, answer
from ..common.ledger import StoredFence, check_fence, check_release
from ..common.outcomes import Known, again
from ..common.pruning import Row, sift
from ..common.sql_ledger import Again, BatchRefused, Claim, OneByOne, refusable
from .batch import Batch, LaneMark
from .catalog import Catalog, Migrated
from .connection import PostgresBounds, PostgresConnection, Session
from .effect import PostgresEffect, Statement
from .guard import Guard
from .tables import (
    DELETE_OPERATIONS,
    FIRST_FENCE,
    FORGET_LANES,
    FORGET_REFUSALS,
    LOCK_FENCE,
    LOCK_FIRST_FENCE,
    QUERY,
    RAISE_FENCE,
    READ_FENCE,
    READ_KNOWN,
    READ_OLDEST,
    READ_OPERATIONS,
    RELEASE,
    WRITE_CLAIM,
    WRITE_OPERATIONS,
    WRITE_OPERATIONS_AND_LANES,
    WRITE_REFUSAL,
    Dedupe,
)

__all__ = ["Dedupe", "PostgresBounds", "PostgresEffect", "PostgresResource"]

_log = get_logger(__name__)


LANES_COUNTED_MAX = 10_000
RELEASE_TIMEOUT_S = 600
"""Deleting a large ledger may take longer than a statement is otherwise allowed."""


def stored_fence(resource: str, row: Any) -> StoredFence:
    return StoredFence(resource, row["cluster"], FencingToken(row["incarnation"], row["term"]), row["holder"])


class PostgresResource:
    """A resource of kind ``postgres`` (``raft.ports.Resource``).

    ``url`` is ``postgresql://user:password@host:port/database``. ``schema`` is SQL run at every connection, so it
    must be idempotent. With ``dedupe = ordered-lane`` each lane keeps its latest ``lane_results`` operations.
    ``time_ns`` is the wall clock for stamps; tests pass their own.

    ``ResourceUnavailable`` from here has outcome ``retry`` where certainly nothing was applied, and ``unknown``
    only where the answer to COMMIT was lost; either way the same attempts may be sent again, because the ledger
    knows what it has done.
    """

    kind: ClassVar[str] = "postgres"
    refusal_tells: ClassVar[bool] = True

    def __init__(
        self,
        name: str,
        url: str,
        effects: Mapping[str, PostgresEffect],
        *,
        cluster_id: str,
        schema: str = "",
        dedupe: Dedupe = Dedupe.TABLE,
        lane_results: int = 256,
        batch_limit: int = 256,
        bounds: PostgresBounds | None = None,
        time_ns: Callable[[], int] = time.time_ns,
    ) -> None:
        if not cluster_id:
            raise ConfigurationError(f"resource {name!r} has no cluster id to fence by")
        self.name = name
        self.effects = frozenset(effects)
        self.batch_limit = batch_limit
        self.concurrency = 1  # All of them meet at the row of the fence; side by side they would only wait for it.
        self.dedupe = dedupe
        self._lane_results = lane_results
        self._cluster_id = cluster_id
        self._statements = {effect: Statement(name, effect, definition.sql) for effect, definition in effects.items()}
        self._connection = PostgresConnection(
            name,
            url,
            schema=schema,
            lanes_ordered=dedupe is Dedupe.ORDERED_LANE,
            bounds=bounds or PostgresBounds(),
        )
        self._time_ns = time_ns
        self._claim = Claim(name, cluster_id)
        self._catalog = Catalog(name, self._statements.values())
        self._grown: dict[str, int] = {}
        """By lane, what it has done here since it was last made to forget."""
        self._guard = Guard(name)
        self._lock = asyncio.Lock()

    @property
    def guarantee(self) -> Guarantee:
        """``fenced``, or ``keyed`` on a server that may forget what it has said: with it goes the fence."""
        return Guarantee.KEYED if self.guarantee_reason else Guarantee.FENCED

    @property
    def guarantee_reason(self) -> str:
        """Why it is not ``fenced``; empty if it is."""
        return "; ".join(filter(None, (self._connection.shortfall, self._catalog.shortfall)))

    @property
    def absence_is_final(self) -> bool:
        """With the fence goes what a claim has barred."""
        return self.guarantee is Guarantee.FENCED

    @property
    def dedupes_by_place(self) -> bool:
        return self.dedupe is Dedupe.ORDERED_LANE

    # -- the port ------------------------------------------------------------------------------------

    async def open(self) -> None:
        """Connect, make the tables, run the schema, let the server check every statement.

        Raises :class:`ConfigurationError` (a statement or the schema is wrong, the password, the database) or
        :class:`ResourceUnavailable` (out of reach, starting, a standby).
        """
        async with self._lock:
            await self._describe(strictly=True)

    async def _describe(self, *, strictly: bool = False) -> None:
        """Describe the statements after a reconnect or a migration, without holding the fence."""
        if await self._connection.open() is not self._catalog.described_on:
            async with self._connection.transaction() as connection:
                await self._catalog.describe(connection, strictly=strictly)

    async def claim(self, token: FencingToken, holder: str) -> Fence | None:
        async with self._lock, self._fenced(token, holder, claiming=True) as (connection, stored, newest):
            await self._guard.claimed(connection, self._statements.values())
        self._claim.made(token, holder, newest)
        return None if stored is None else Fence(stored.token, stored.holder)

    async def execute(self, token: FencingToken, holder: str, attempts: Sequence[Attempt]) -> list[AttemptOutcome]:
        if len(attempts) > self.batch_limit:
            raise AssertionError(f"{len(attempts)} attempts for a batch limit of {self.batch_limit}")
        async with self._lock:
            try:
                return await self._settle(token, holder, attempts)
            except BatchRefused:
                singly = OneByOne(attempts)
            for attempt in singly:
                with singly.deciding():
                    singly.outcomes += await self._settle(token, holder, [attempt])
            return singly.outcomes

    async def query(self, attempt: Attempt) -> Answered:
        row = await self._look(QUERY, self.name, attempt.operation_id, attempt.lane)
        fence = None if row is None else stored_fence(self.name, row)
        claimed = self._claim.held(fence, 0 if row is None else row["newest"])
        if claimed is None:
            return UNTOLD
        known = None if row["digest"] is None else Known(row["digest"], row["result"])
        return answer(attempt, known, claimed, (row["forgotten_incarnation"], row["forgotten_index"]))

    async def forget(self, token: FencingToken, holder: str, below: int, limit: int) -> bool:
        """Of ordered lanes it keeps what :meth:`_forget` leaves: a lane's mark says what it holds no longer."""
        async with self._lock, self._fenced(token, holder) as (connection, _, newest):
            begin, in_lanes = self._claim.pruned, self.dedupe is Dedupe.TABLE
            found = await connection.fetch(READ_OLDEST, self.name, token.incarnation, begin, limit, in_lanes)
            sifted = sift([Row(*row) for row in found], below=below, newest=newest, begin=begin, limit=limit)
            await connection.execute(DELETE_OPERATIONS, self.name, sifted.gone)
        self._claim.pruned = sifted.begin
        return sifted.more

    async def fence(self) -> Fence | None:
        row = await self._look(READ_FENCE, self.name)
        return None if row is None else Fence(FencingToken(row["incarnation"], row["term"]), row["holder"])

    async def _look(self, statement: str, *parameters: Any) -> Any:
        async with self._lock, self._connection.transaction() as connection:
            return await connection.fetchrow(statement, *parameters)

    async def foreign_fence(self) -> StoredFence | None:
        row = await self._look(READ_FENCE, self.name)
        return None if row is None or row["cluster"] == self._cluster_id else stored_fence(self.name, row)

    async def release(self, token: FencingToken, holder: str, owner: str) -> bool:
        async with self._lock, self._connection.transaction() as connection:
            stored, _ = await self._locked_fence(connection)
            if not check_release(self.name, stored, self._cluster_id, owner):
                return False
            await connection.execute(f"SET LOCAL statement_timeout = '{RELEASE_TIMEOUT_S}s'")
            await connection.driver.execute(
                RELEASE, self.name, self._cluster_id, *token, holder, timeout=RELEASE_TIMEOUT_S
            )
            await connection.execute(WRITE_CLAIM, self.name, *token, holder, self._time_ns())
        self._claim.made(token, holder, 0)
        return True

    # -- modes (``effects.modes.ModalResource``) -----------------------------------------------------

    @property
    def mode_seen(self) -> ModeReport:
        return self._guard.seen

    async def mode(self) -> ModeReport:
        async with self._lock, self._connection.transaction() as connection:
            return await self._guard.read(connection)

    async def set_mode(self, token: FencingToken, holder: str, mode: FenceMode, quiet_ns: int) -> ModeReport:
        async with self._lock:
            self._guard.forget()
            async with self._fenced(token, holder) as (connection, _, _):
                await self._guard.step(connection, self._statements.values(), mode, quiet_ns, self._time_ns)
        report = await self.mode()
        _log.info("fence mode", resource=self.name, mode=report.mode.value, guarded=report.guarded)
        return report

    async def close(self) -> None:
        """Let what is under way end, then hang up. Safe to call twice."""
        async with self._lock:
            await self._connection.close()

    # -- one transaction ---------------------------------------------------------------------------

    async def _settle(self, token: FencingToken, holder: str, attempts: Sequence[Attempt]) -> list[AttemptOutcome]:
        """Commit the attempts in one transaction. Raises :class:`BatchRefused`."""
        for _ in range(2):
            with contextlib.suppress(Migrated):
                try:
                    return await self._transact(token, holder, Batch(attempts, self._statements, careful=False))
                except Again as error:
                    batch = Batch(attempts, self._statements, careful=True, alone=error.contended)
                return await self._transact(token, holder, batch)
        raise BatchRefused(again("a table or function was altered while the statement executed"))

    async def _transact(self, token: FencingToken, holder: str, batch: Batch) -> list[AttemptOutcome]:
        """One transaction over the batch. Raises :class:`Again` or :class:`Migrated` if it must be repeated."""
        try:
            async with self._fenced(token, holder, batch.attempts) as (connection, _, _):
                if batch.careful:
                    await self._catalog.verify(connection)
                known, marks = await self._known(connection, batch.attempts)
                await batch.run(connection, token, known, marks)
                await self._guard.batch_done(connection)
                await self._catalog.executed(connection, {attempt.effect for attempt, _ in batch.applied})
                await self._record(connection, token, holder, batch)
                newest = await self._catalog.verify(connection)
        except BaseException:
            self._guard.forget()
            raise
        self._claim.newest = newest
        return batch.outcomes

    @contextlib.asynccontextmanager
    async def _fenced(
        self, token: FencingToken, holder: str, attempts: Sequence[Attempt] = (), *, claiming: bool = False
    ) -> AsyncIterator[tuple[Session, StoredFence | None, int]]:
        """A transaction that has passed the fence, with the fence and the newest operation that it found."""
        await self._describe()
        with refusable(self.name, token, len(attempts)) as refusal:
            async with self._connection.transaction(of_batch=bool(attempts)) as connection:
                stored, newest = await self._locked_fence(connection)
                self._claim.check(stored, newest, claiming=claiming)
                try:
                    await self._pass_fence(connection, stored, token, holder)
                except FenceError as error:
                    refusal.append(error)
                    operations = [attempt.operation_id for attempt in attempts]
                    await self._record_refusal(connection, error, token, holder, stored, operations)
                else:
                    yield connection, stored, newest

    # -- the parts of the transaction --------------------------------------------------------------

    async def _locked_fence(self, connection: Session) -> tuple[StoredFence | None, int]:
        """The fence, locked until the transaction ends, and the sequence number of the newest operation."""
        row = await connection.fetchrow(LOCK_FENCE, self.name)
        if row is None:
            # No row to lock yet: two leaders that come for the first time must still meet.
            await connection.execute(LOCK_FIRST_FENCE, self.name)
            row = await connection.fetchrow(LOCK_FENCE, self.name)
        return (None, 0) if row is None else (stored_fence(self.name, row), row["newest"])

    async def _pass_fence(
        self, connection: Session, stored: StoredFence | None, token: FencingToken, holder: str
    ) -> None:
        rises = check_fence(self.name, stored, self._cluster_id, token, holder)
        if not rises:
            return
        if stored is not None:
            await connection.execute(RAISE_FENCE, self.name, *token, holder)
        else:
            await connection.execute(FIRST_FENCE, self.name, self._cluster_id, *token, holder)
        await connection.execute(WRITE_CLAIM, self.name, *token, holder, self._time_ns())

    async def _known(
        self, connection: Session, attempts: Sequence[Attempt]
    ) -> tuple[dict[str, Known], dict[str, LaneMark]]:
        """What is applied already, and how far the lanes have come, of all attempts at once."""
        known: dict[str, Known] = {}
        marks: dict[str, LaneMark] = {}
        operation_ids = [attempt.operation_id for attempt in attempts]
        lanes = list(dict.fromkeys(attempt.lane for attempt in attempts if attempt.lane))
        seqscan = self._connection.seqscan
        if not lanes:
            for row in await connection.fetch(READ_OPERATIONS, operation_ids, self.name, seqscan):
                known[row[0]] = Known(row[1], row[2])
            return known, marks
        for row in await connection.fetch(READ_KNOWN, operation_ids, self.name, seqscan, lanes):
            operation_id, digest, result, lane, *places = row
            if lane is None:
                known[operation_id] = Known(digest, result)
            else:
                marks[lane] = LaneMark((places[0], places[1]), (places[2], places[3]))
        return known, marks

    async def _record(self, connection: Session, token: FencingToken, holder: str, batch: Batch) -> None:
        if not batch.applied:
            return
        columns = zip(
            *(
                (each.operation_id, each.digest, each.effect, each.lane, each.index, each.number, result)
                for each, result in batch.applied
            ),
            strict=True,
        )
        row = (self.name, *token, holder, self._time_ns(), *map(list, columns))
        if not batch.lanes:
            await connection.execute(WRITE_OPERATIONS, *row)
            return
        await connection.execute(WRITE_OPERATIONS_AND_LANES, *row, list(batch.lanes), list(batch.lanes.values()))
        if self.dedupe is Dedupe.ORDERED_LANE:
            await self._forget(connection, batch)

    async def _forget(self, connection: Session, batch: Batch) -> None:
        """Give up what lanes hold beyond their latest results: not at every step, which would cost as much as the
        step, but when a lane has gone on by half of them."""
        grown = self._grown
        for attempt, _ in batch.applied:
            if attempt.lane:
                grown[attempt.lane] = grown.get(attempt.lane, 0) + 1
        due = [lane for lane in batch.lanes if grown[lane] * 2 >= self._lane_results]
        if len(grown) > LANES_COUNTED_MAX:
            due = list(grown)
        if due:
            await connection.execute(FORGET_LANES, self.name, due, self._lane_results)
            for lane in due:
                del grown[lane]

    async def _record_refusal(
        self,
        connection: Session,
        error: FenceError,
        token: FencingToken,
        holder: str,
        stored: StoredFence | None,
        operations: list[str],
    ) -> None:
        """Keep the proof where the fence is. The refusal stands even if this cannot be written."""
        if stored is None or stored.cluster != self._cluster_id:
            return  # Another cluster's ledger is not ours to write into.
        await connection.execute(
            WRITE_REFUSAL,
            self.name,
            self._time_ns(),
            *token,
            holder,
            *stored.token,
            stored.holder,
            json.dumps(operations),
            error.code,
        )
        await connection.execute(FORGET_REFUSALS)
