"""A SQLite database as a fenced resource: fence, dedupe and effect in one transaction.

What it promises: each operation takes effect exactly once, as long as the
file keeps its fence, whatever leaders die or sleep. The order within one ``BEGIN IMMEDIATE`` is
cluster, fence, dedupe, lane, effect. An old and a new leader in two processes meet at SQLite's
write lock, and whoever comes second sees what the first one left.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import sqlite3
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import ClassVar, TypeVar

from ...raft.core.errors import ConfigurationError, FenceError, Outcome, ResourceUnavailable
from ...raft.core.token import FencingToken
from ...raft.logs import get_logger
from ...raft.ports import Answered, Attempt, AttemptOutcome, Fence, FenceMode, Guarantee, ModeReport
from ..common.asking import UNTOLD, answer
from ..common.ledger import StoredFence, check_fence, check_release
from ..common.modes import check_step
from ..common.outcomes import Known
from ..common.sql_ledger import Again, BatchRefused, Claim, OneByOne, refusable
from .batch import Batch
from .connection import SqliteConnection
from .effect import SqliteEffect, Statement, check_all
from .guard import Guard
from .records import delete_operations, write_operations, write_refusal
from .tables import (
    READ_FENCE,
    READ_LANES,
    READ_OPERATION,
    READ_OPERATIONS,
    RELEASE,
    WRITE_CLAIM,
    WRITE_FENCE,
    WRITE_LANE,
)

__all__ = ["SqliteEffect", "SqliteResource"]

T = TypeVar("T")

_log = get_logger(__name__)


class SqliteResource:
    """A resource of kind ``sqlite`` (``raft.ports.Resource``).

    ``schema`` is SQL run at every open, so it must be idempotent (``CREATE TABLE IF NOT EXISTS``).
    ``busy_timeout_ms`` bounds every wait for another process's lock. ``pause`` and ``time_ns`` are
    the thread's sleep (seconds) and the wall clock for stamps; tests pass their own.

    One limit is SQLite's own: a process that is frozen *inside* a transaction keeps the write lock
    until it wakes or dies. Nothing is applied twice for it, but nobody else can claim meanwhile.

    ``ResourceUnavailable`` from here has outcome ``retry`` where certainly nothing was applied, and
    ``unknown`` only where a commit failed half-way; either way the same attempts may be sent again,
    because the ledger knows what it has done.
    """

    kind: ClassVar[str] = "sqlite"
    dedupes_by_place: ClassVar[bool] = False
    refusal_tells: ClassVar[bool] = True

    def __init__(
        self,
        name: str,
        path: Path | str,
        effects: Mapping[str, SqliteEffect],
        *,
        cluster_id: str,
        schema: str = "",
        foreign_keys: bool = False,
        batch_limit: int = 512,
        busy_timeout_ms: int = 2_000,
        pause: Callable[[float], None] = time.sleep,
        time_ns: Callable[[], int] = time.time_ns,
    ) -> None:
        if not cluster_id:
            raise ConfigurationError(f"resource {name!r} has no cluster id to fence by")
        self.name = name
        self.effects = frozenset(effects)
        self.batch_limit = batch_limit
        self.concurrency = 1  # SQLite has one writer; side by side they would only wait for it.
        self._cluster_id = cluster_id
        self._effects = dict(effects)
        self._statements = {effect: Statement(name, effect, definition.sql) for effect, definition in effects.items()}
        self._connection = SqliteConnection(
            name, Path(path).absolute(), schema=schema, busy_timeout_ms=busy_timeout_ms, foreign_keys=foreign_keys
        )
        self._pause = pause
        self._time_ns = time_ns
        self._claimed_generation = 0
        self._claimed = Claim(name, cluster_id)
        self._guard = Guard(name)
        # One thread of its own: sqlite3 blocks, and must block neither a loop nor the default pool.
        self._thread: ThreadPoolExecutor | None = None

    @property
    def guarantee(self) -> Guarantee:
        return Guarantee.KEYED if self.guarantee_reason else Guarantee.FENCED

    @property
    def guarantee_reason(self) -> str:
        """Why it is not ``fenced``; empty if it is."""
        return self._connection.shortfall

    @property
    def absence_is_final(self) -> bool:
        return self.guarantee is Guarantee.FENCED

    # -- the port: a thin asyncio shell ---------------------------------------------------------------

    async def open(self) -> None:
        """Open or create the file, run the schema, check every statement.

        Raises :class:`ConfigurationError` (a statement or the schema is wrong, the directory is
        missing, the file is no database) or :class:`ResourceUnavailable` (locked, disk trouble).
        """
        if self._thread is None:
            self._thread = ThreadPoolExecutor(1, thread_name_prefix=f"resource-{self.name}")
        missing = await self._call(self._open)
        for effect, why in missing.items():
            _log.warning("effect waits for its table", resource=self.name, effect=effect, reason=why)

    async def claim(self, token: FencingToken, holder: str) -> Fence | None:
        return await self._call(lambda: self._claim(token, holder))

    async def execute(self, token: FencingToken, holder: str, attempts: Sequence[Attempt]) -> list[AttemptOutcome]:
        if len(attempts) > self.batch_limit:
            raise AssertionError(f"{len(attempts)} attempts for a batch limit of {self.batch_limit}")
        return await self._call(lambda: self._execute(token, holder, attempts))

    async def fence(self) -> Fence | None:
        stored = await self._call(self._read_fence)
        return None if stored is None else Fence(stored.token, stored.holder)

    async def foreign_fence(self) -> StoredFence | None:
        stored = await self._call(self._read_fence)
        return None if stored is None or stored.cluster == self._cluster_id else stored

    async def release(self, token: FencingToken, holder: str, owner: str) -> bool:
        return await self._call(lambda: self._release(token, holder, owner))

    async def query(self, attempt: Attempt) -> Answered:
        return await self._call(lambda: self._query(attempt))

    async def forget(self, token: FencingToken, holder: str, below: int, limit: int) -> bool:
        return await self._call(lambda: self._forget(token, holder, below, limit))

    # -- modes (``effects.modes.ModalResource``) -----------------------------------------------------

    @property
    def mode_seen(self) -> ModeReport:
        return self._guard.seen

    async def mode(self) -> ModeReport:
        return await self._call(self._read_mode)

    async def set_mode(self, token: FencingToken, holder: str, mode: FenceMode, quiet_ns: int) -> ModeReport:
        return await self._call(lambda: self._set_mode(token, holder, mode, quiet_ns))

    async def close(self) -> None:
        """Let what is under way end, then release the file. Safe to call twice."""
        thread, self._thread = self._thread, None
        if thread is None:
            return
        await asyncio.get_running_loop().run_in_executor(thread, self._connection.drop)
        thread.shutdown(wait=False)

    async def _call(self, work: Callable[[], T]) -> T:
        if self._thread is None:
            raise ResourceUnavailable(f"resource {self.name!r} is not open", outcome=Outcome.RETRY)
        # Cancelling the wait does not stop the thread: the effect under way ends, and the next call
        # queues behind it. Nothing of one resource ever runs side by side.
        return await asyncio.get_running_loop().run_in_executor(self._thread, work)

    # -- on the thread -----------------------------------------------------------------------------

    def _open(self) -> dict[str, str]:
        connection = self._connection.open(create=self._connection.generation == 0)
        return check_all(connection, self._statements.values())

    def _read_fence(self) -> StoredFence | None:
        with self._connection.snapshot() as connection:
            return self._stored_fence(connection)[0]

    def _release(self, token: FencingToken, holder: str, owner: str) -> bool:
        with self._connection.transaction() as connection:
            stored, newest = self._stored_fence(connection)
            if not check_release(self.name, stored, self._cluster_id, owner):
                return False
            for statement in RELEASE:
                connection.execute(statement, (self.name,))
            self._pass_fence(connection, None, token, holder)
        self._claimed.made(token, holder, newest)
        return True

    def _query(self, attempt: Attempt) -> Answered:
        with self._connection.snapshot() as connection:
            self._check_claimed()
            claimed = self._claimed.held(*self._stored_fence(connection))
            known = self._known(connection, [attempt]).get(attempt.operation_id)
        return UNTOLD if claimed is None else answer(attempt, known, claimed)

    def _forget(self, token: FencingToken, holder: str, below: int, limit: int) -> bool:
        with self._fenced(token, holder) as (connection, _, _):
            sifted = delete_operations(
                connection, self.name, token.incarnation, below=below, begin=self._claimed.pruned, limit=limit
            )
        self._claimed.pruned = sifted.begin
        return sifted.more

    def _tables(self) -> frozenset[str]:
        """What the effects write to, as far as their statements could be checked so far."""
        return frozenset().union(*(statement.tables for statement in self._statements.values()))

    def _read_mode(self) -> ModeReport:
        with self._connection.snapshot() as connection:
            return self._guard.report(connection, self._tables())

    def _set_mode(self, token: FencingToken, holder: str, mode: FenceMode, quiet_ns: int) -> ModeReport:
        with self._fenced(token, holder) as (connection, _, _):
            now_ns = self._time_ns()
            if check_step(self.name, self._guard.read(connection), mode, quiet_ns, now_ns):
                self._guard.set(connection, mode, now_ns)
                self._guard.stand(connection, self._tables())
        report = self._read_mode()
        _log.info("fence mode", resource=self.name, mode=report.mode.value, guarded=report.guarded)
        return report

    def _stored_fence(self, connection: sqlite3.Connection) -> tuple[StoredFence | None, int]:
        """The fence, and the sequence number of the file's newest operation."""
        row = connection.execute(READ_FENCE, (self.name,)).fetchone()
        if row is None:
            return None, 0
        cluster, incarnation, term, holder, newest = row
        return StoredFence(self.name, cluster, FencingToken(incarnation, term), holder), newest

    def _claim(self, token: FencingToken, holder: str) -> Fence | None:
        with self._fenced(token, holder, claiming=True) as (connection, stored, newest):
            # A table that was recreated has lost its guards.
            self._guard.forget()
            if self._guard.enter(connection, self._tables()):
                self._guard.leave(connection)
        self._claimed_generation = self._connection.generation
        self._claimed.made(token, holder, newest)
        return None if stored is None else Fence(stored.token, stored.holder)

    def _execute(self, token: FencingToken, holder: str, attempts: Sequence[Attempt]) -> list[AttemptOutcome]:
        self._think(attempts)
        try:
            return self._settle(token, holder, attempts)
        except BatchRefused:
            singly = OneByOne(attempts)
        for attempt in singly:
            with singly.deciding():
                singly.outcomes += self._settle(token, holder, [attempt])
        return singly.outcomes

    def _think(self, attempts: Sequence[Attempt]) -> None:
        """The declared pause, before the transaction: a frozen holder must not hold the write lock."""
        known = self._effects
        pause_ns = max((known[attempt.effect].think_ns for attempt in attempts if attempt.effect in known), default=0)
        if pause_ns:
            self._pause(pause_ns / 1e9)

    def _settle(self, token: FencingToken, holder: str, attempts: Sequence[Attempt]) -> list[AttemptOutcome]:
        """Repeat the transaction until it commits. Each careful round that does not has decided an attempt."""
        batch = Batch(attempts, self._statements, careful=False)
        while True:
            try:
                return self._transact(token, holder, batch)
            except Again:
                batch.careful = True

    def _transact(self, token: FencingToken, holder: str, batch: Batch) -> list[AttemptOutcome]:
        """One transaction over the batch. Raises :class:`Again` if it must be repeated."""
        try:
            with self._fenced(token, holder, batch.attempts) as (connection, _, newest):
                known = self._known(connection, batch.attempts)
                passes = self._guard.enter(connection, self._tables())
                batch.run(connection, token, known, self._lane_marks(connection, batch.attempts))
                if passes:
                    self._guard.leave(connection)
                self._record(connection, token, holder, batch)
        except BaseException:
            self._guard.forget()
            raise
        self._claimed.newest = newest + len(batch.applied)  # Each new rowid is the largest plus one.
        return batch.outcomes

    @contextlib.contextmanager
    def _fenced(
        self, token: FencingToken, holder: str, attempts: Sequence[Attempt] = (), *, claiming: bool = False
    ) -> Iterator[tuple[sqlite3.Connection, StoredFence | None, int]]:
        """A transaction that has passed the fence, with the fence and the newest operation that it found."""
        with refusable(self.name, token, len(attempts)) as refusal, self._connection.transaction() as connection:
            if not claiming:
                self._check_claimed()
            stored, newest = self._stored_fence(connection)
            self._claimed.check(stored, newest, claiming=claiming)
            try:
                self._pass_fence(connection, stored, token, holder)
            except FenceError as error:
                refusal.append(error)
                if stored is not None and stored.cluster == self._cluster_id:
                    operations = [attempt.operation_id for attempt in attempts]
                    write_refusal(connection, stored, token, holder, operations, error.code, self._time_ns())
            else:
                yield connection, stored, newest

    def _check_claimed(self) -> None:
        """A file that took the place of the one in use must be claimed again first (rule 5)."""
        if self._connection.generation > max(self._claimed_generation, 1):
            raise ResourceUnavailable(
                f"resource {self.name!r}: its file was replaced, and has not been claimed since",
                next_step="nothing: it is claimed again before it is used",
                outcome=Outcome.RETRY,
            )

    # -- the parts of the transaction --------------------------------------------------------------

    def _pass_fence(
        self, connection: sqlite3.Connection, stored: StoredFence | None, token: FencingToken, holder: str
    ) -> None:
        if check_fence(self.name, stored, self._cluster_id, token, holder):
            connection.execute(WRITE_FENCE, (self.name, self._cluster_id, *token, holder))
            connection.execute(WRITE_CLAIM, (self.name, *token, holder, self._time_ns()))

    def _known(self, connection: sqlite3.Connection, attempts: Sequence[Attempt]) -> dict[str, Known]:
        """What is applied already, of all attempts at once."""
        if len(attempts) == 1:
            rows = connection.execute(READ_OPERATION, (attempts[0].operation_id, self.name))
        else:
            ids = json.dumps([attempt.operation_id for attempt in attempts])
            rows = connection.execute(READ_OPERATIONS, (ids, self.name))
        return {operation_id: Known(digest, result) for operation_id, digest, result in rows}

    def _lane_marks(self, connection: sqlite3.Connection, attempts: Sequence[Attempt]) -> dict[str, tuple[int, int]]:
        lanes = {attempt.lane for attempt in attempts if attempt.lane}
        if not lanes:
            return {}
        rows = connection.execute(READ_LANES, (self.name, json.dumps(list(lanes))))
        return {lane: (incarnation, log_index) for lane, incarnation, log_index in rows}

    def _record(self, connection: sqlite3.Connection, token: FencingToken, holder: str, batch: Batch) -> None:
        write_operations(connection, self.name, token, holder, batch.applied, self._time_ns())
        connection.executemany(WRITE_LANE, [(self.name, lane, *place) for lane, place in batch.lanes.items()])
