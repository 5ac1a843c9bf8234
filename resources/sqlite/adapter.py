"""A SQLite database as a ``fenced`` resource.

One transaction checks the cluster, token, operation id and lane order, then executes the effect. SQLite's write lock
serialises old and new leaders.
"""

import contextlib
import json
import sqlite3
import time
from collections.abc import Callable, Iterator, Sequence
from typing import ClassVar

from ...base.errors import FenceError, FencepostError, Outcome, ResourceUnavailable
from ...base.field_kinds import FieldKinds
from ...base.logs import get_logger
from ...base.token import FencingToken
from ...outbox.capabilities import Binding, EffectUnusable, Success
from ...outbox.resource import Attempt, AttemptOutcome, Fence, FenceMode, ModeReport, QueryResult, QueryStatus
from ...outbox.sighting import Sighting
from ..common.adapter import LedgerAdapter, ResourceThread, fence_of
from ..common.binding import aside
from ..common.errors import as_outage, unsafe_target
from ..common.ledger.decisions import Decisions
from ..common.ledger.modes import check_step
from ..common.ledger.pruning import Row, choose_pruned
from ..common.ledger.query import UNKNOWN, answer
from ..common.ledger.records import StoredFence, check_fence, check_release
from ..common.outcomes import Known
from ..common.sql.ledger import (
    RETIRE,
    BatchRefused,
    Lookups,
    OneByOne,
    RetryWithSavepoints,
    fence_in,
    operation_rows,
    refusable,
    refusal_row,
)
from ..common.sql.successes import ids_of, judge_successes
from . import tables, trial
from .batch import Batch
from .connection import SqliteConnection
from .effect import TableMissing
from .guard import Guard
from .sighting import sight
lazy from .settings import Settings

_log = get_logger(__name__)


class SqliteResource(LedgerAdapter):
    """A resource of kind ``sqlite``.

    ``busy_timeout_ms`` limits each wait for a lock. A process that freezes inside a transaction keeps the write lock,
    and blocks its successor until it resumes or exits.
    """

    kind: ClassVar[str] = "sqlite"
    _has_own_thread = True

    def __init__(
        self,
        settings: Settings,
        cluster_id: str,
        *,
        busy_timeout_ms: int = 2_000,
        pause: Callable[[float], None] | None = None,
        time_ns: Callable[[], int] = time.time_ns,
    ) -> None:
        super().__init__(settings.name, settings.effects, cluster_id, settings.batch_limit, time_ns)
        self._settings = settings
        name = self.name
        self._statements = {key: settings.statement(key) for key in settings.effects}
        self._connection = SqliteConnection(
            name,
            settings.path.absolute(),
            schema=settings.schema,
            busy_timeout_ms=busy_timeout_ms,
            foreign_keys=None if settings.assumes_foreign_keys else bool(settings.foreign_keys),
        )
        self._first_use = self._connection.first_use
        self._pause = pause or time.sleep
        self._claimed_generation = 0
        self._guard = Guard(name)
        self._lookups = Lookups()
        self._thread = ResourceThread(name)

    @property
    def guarantee_reason(self) -> str:
        return self._connection.shortfall

    @property
    def _has_ledger(self) -> bool:  # type: ignore[override]  # Nothing sets it.
        return self.absence_is_final

    # -- the port: a thin asyncio shell ---------------------------------------------------------------

    def _field_kinds(self, effect: str) -> FieldKinds:
        return self._statements[effect].field_kinds()

    async def _try_binding(self, effect: str, attempts: Sequence[Attempt]) -> Binding:
        def read() -> list[str]:
            with self._connection.transaction(write=False) as connection:
                return [sql for (sql,) in connection.execute(trial.READ_SCHEMA)]

        try:
            schema = await self._thread.call(read)
        except FencepostError as error:
            return await aside(trial.without_schema, self._statements[effect], attempts, error.message)
        return await aside(trial.try_on_copy, self._statements[effect], schema, attempts)

    async def open(self) -> None:
        """Open or create the file, execute the schema and check every statement.

        Raises :class:`ConfigurationError` or :class:`ResourceUnavailable`. It raises :class:`EffectUnusable` only after
        everything else has succeeded.
        """
        self._thread.start()
        await self._thread.call(self._open)

    async def _sight(self, *, watch: bool) -> Sighting:
        self._thread.start()
        return await self._thread.call(lambda: sight(self.name, self._settings.path.absolute(), watch=watch))

    def _check_safe(self) -> None:
        if self.guarantee_reason and not self._settings.allow_keyed:
            remedy = "keep the file on a local disk, and leave its journal_mode at wal"
            raise unsafe_target(self.name, self._settings.path, self.guarantee_reason, remedy)

    async def claim(self, token: FencingToken, holder: str) -> Fence | None:
        return await self._thread.call(self._claim, token, holder)

    async def _batch(self, token: FencingToken, holder: str, attempts: Sequence[Attempt]) -> list[AttemptOutcome]:
        return await self._thread.call(self._execute, token, holder, attempts)

    async def _read_fence(self) -> StoredFence | None:
        def read() -> StoredFence | None:
            with self._connection.transaction(write=False) as connection:
                return self._stored_fence(connection)[0]

        return await self._thread.call(read)

    async def release(self, token: FencingToken, holder: str, owner: str) -> bool:
        return await self._thread.call(self._release, token, holder, owner)

    async def query(self, attempt: Attempt) -> QueryResult:
        return await self._thread.call(self._query, attempt)

    async def _look_up_successes(self, successes: Sequence[Success], server: str = "") -> list[QueryStatus]:
        """This waits for the current batch. A second connection could pair a replaced file with the old file's WAL."""

        def read() -> list[QueryStatus]:
            with self._connection.transaction(write=False) as connection:
                rows = connection.execute(tables.FIND_MISSING, (self.name, ids_of(successes), self.name)).fetchall()
            return judge_successes(successes, rows, self._cluster_id, self._claimed.token)

        with contextlib.suppress(ResourceUnavailable):  # If the file was replaced, the second call opens the new one.
            return await self._thread.call(read)
        with as_outage():
            return await self._thread.call(read)

    async def forget(self, token: FencingToken, holder: str, below: int, limit: int) -> bool:
        return await self._thread.call(self._forget, token, holder, below, limit)

    # -- modes (``outbox.resource.ModalResource``) -----------------------------------------------------

    @property
    def mode_seen(self) -> ModeReport:
        return self._guard.seen

    async def mode(self) -> ModeReport:
        return await self._thread.call(self._read_mode)

    async def set_mode(self, token: FencingToken, holder: str, mode: FenceMode, quiet_ns: int) -> ModeReport:
        return await self._thread.call(self._set_mode, token, holder, mode, quiet_ns)

    async def close(self) -> None:
        await self._thread.stop(self._connection.drop)

    # -- on the thread -----------------------------------------------------------------------------

    def _open(self) -> None:
        if self._first_use.starts_anew:
            self._connection.drop()  # It may still have a deleted file open.
        connection = self._connection.open(create=self._connection.generation == 0)
        if self.unusable_effects:
            # An operator may have repaired the effect by replacing the file. Only a transaction detects that.
            with self._connection.transaction(write=False) as reading:
                self._stored_fence(reading)
        errors = []
        for effect, statement in self._statements.items():
            try:
                if not statement.checked:
                    statement.check(connection)
            except TableMissing as error:
                if effect not in self.unusable_effects:
                    _log.warning("effect_waits_for_table", resource=self.name, effect=effect, reason=str(error))
            except EffectUnusable as error:
                errors.append(error)
        self._note_unusable()
        if errors:
            raise errors[0]

    def _note_unusable(self) -> None:
        self.unusable_effects = {effect: each.problem for effect, each in self._statements.items() if each.problem}

    def _release(self, token: FencingToken, holder: str, owner: str) -> bool:
        with self._connection.transaction() as connection:
            stored, newest = self._stored_fence(connection)
            if not check_release(self.name, stored, self._cluster_id, owner):
                return False
            for statement in tables.RELEASE:
                connection.execute(statement, (self.name,))
            self._pass_fence(connection, None, token, holder)
        self._claimed.made(token, holder, newest)
        return True

    def _query(self, attempt: Attempt) -> QueryResult:
        with self._connection.transaction(write=bool(attempt._reuse)) as connection:
            self._check_claimed()
            stored, newest = self._stored_fence(connection)
            self._claimed.check(stored, newest)
            claimed = self._claimed.held(stored)
            known = self._known(connection, [attempt]).get(attempt.operation_id) if claimed else None
        return UNKNOWN if claimed is None else answer(attempt, known, claimed)

    def _forget(self, token: FencingToken, holder: str, below: int, limit: int) -> bool:
        with self._fenced(token, holder) as (connection, _, newest):
            begin = self._claimed.pruned
            found = connection.execute(tables.READ_OLDEST, (self.name, token.incarnation, begin, limit))
            pruned = choose_pruned([Row(*row) for row in found], below=below, newest=newest, begin=begin, limit=limit)
            connection.execute(tables.DELETE_OPERATIONS, (json.dumps(pruned.expired),))
        self._claimed.pruned = pruned.begin
        return pruned.more

    def _tables(self) -> frozenset[str]:
        """The tables that the statements checked so far write to."""
        return frozenset().union(*(statement.tables for statement in self._statements.values()))

    def _read_mode(self) -> ModeReport:
        with self._connection.transaction(write=False) as connection:
            return self._guard.report(connection, self._tables())

    def _set_mode(self, token: FencingToken, holder: str, mode: FenceMode, quiet_ns: int) -> ModeReport:
        with self._fenced(token, holder) as (connection, _, _):
            now_ns = self._time_ns()
            if check_step(self.name, self._guard.read(connection), mode, quiet_ns, now_ns):
                self._guard.set(connection, mode, now_ns)
                self._guard.install_triggers(connection, self._tables())
        report = self._read_mode()
        _log.info("fence_mode_set", resource=self.name, mode=report.mode.value, guarded=report.guarded)
        return report

    def _stored_fence(self, connection: sqlite3.Connection) -> tuple[StoredFence | None, int]:
        """The fence, and the sequence number of the file's newest record."""
        return fence_in(self.name, connection.execute(tables.READ_FENCE, (self.name,)).fetchone())

    def _claim(self, token: FencingToken, holder: str) -> Fence | None:
        with self._fenced(token, holder, claiming=True) as (connection, stored, newest):
            # Check the guard triggers again, because a table that was dropped and recreated has lost them.
            self._guard.forget()
            if self._guard.enter(connection, self._tables()):
                self._guard.leave(connection)
        self._claimed_generation = self._connection.generation
        self._claimed.made(token, holder, newest)
        return fence_of(stored)

    def _execute(self, token: FencingToken, holder: str, attempts: Sequence[Attempt]) -> list[AttemptOutcome]:
        self._think(attempts)
        try:
            return self._settle(token, holder, attempts)
        except BatchRefused:
            singly = OneByOne(attempts)
        finally:
            self._note_unusable()  # The batch may have found that a table was altered or dropped.
        for attempt in singly:
            with singly.deciding():
                singly.outcomes += self._settle(token, holder, [attempt])
        return singly.outcomes

    def _think(self, attempts: Sequence[Attempt]) -> None:
        """Sleep for the effect's ``think`` time. This is done before the transaction, so that no lock is held."""
        effects = self._settings.effects.keys() & {attempt.effect for attempt in attempts}
        pause_ns = max((self._settings.effects[effect].think_ns for effect in effects), default=0)
        if pause_ns:
            self._pause(pause_ns / 1e9)

    def _settle(self, token: FencingToken, holder: str, attempts: Sequence[Attempt]) -> list[AttemptOutcome]:
        """Execute the batch, and repeat the transaction until it commits.

        The loop ends: once savepoints are in use, each further rollback fails one attempt, which is then left out.
        """
        batch = Batch(attempts, self._statements, self._settings.statement_timeout_ns)
        while True:
            try:
                return self._transact(token, holder, batch)
            except RetryWithSavepoints:
                batch.careful = True

    def _transact(self, token: FencingToken, holder: str, batch: Batch) -> list[AttemptOutcome]:
        """One transaction over the batch. Raises :class:`RetryWithSavepoints` if it must be repeated."""
        decisions = Decisions(batch.attempts, token.incarnation)
        look_up = self._lookups.needed(token, batch.attempts)
        try:
            with self._fenced(token, holder, batch.attempts) as (connection, _, newest):
                if look_up:
                    decisions.known = self._known(connection, batch.attempts)
                if lanes := list({attempt.lane for attempt in batch.attempts if attempt.lane}):
                    rows = connection.execute(tables.READ_LANES, (self.name, json.dumps(lanes)))
                    decisions.reached = {row[0]: row[1:] for row in rows}
                passes = self._guard.enter(connection, self._tables())
                batch.run(connection, decisions)
                if passes:
                    self._guard.leave(connection)
                if not (look_up or decisions.all_applied):
                    raise RetryWithSavepoints
                try:
                    self._record(connection, token, holder, decisions)
                except sqlite3.IntegrityError as error:
                    if look_up:
                        raise
                    raise RetryWithSavepoints from error
        except BaseException:
            self._guard.forget()
            raise
        self._claimed.newest = newest + len(decisions.applied)  # Each new rowid is the largest plus one.
        self._lookups.committed(token, decisions)
        return decisions.outcomes

    @contextlib.contextmanager
    def _fenced(
        self, token: FencingToken, holder: str, attempts: Sequence[Attempt] = (), *, claiming: bool = False
    ) -> Iterator[tuple[sqlite3.Connection, StoredFence | None, int]]:
        """Begin a transaction, and check the token against the fence.

        Yields the connection, the stored fence, and the sequence number of the ledger's newest record.
        """
        with refusable(self.name, token, len(attempts)) as refusal, self._connection.transaction() as connection:
            self._check_safe()
            if claiming:
                self._connection.check_fenced(connection)
            else:
                self._check_claimed()
            stored, newest = self._stored_fence(connection)
            self._claimed.check(stored, newest, claiming=claiming)
            try:
                self._pass_fence(connection, stored, token, holder)
            except FenceError as error:
                refusal.append(error)
                if row := refusal_row(stored, token, holder, attempts, error):
                    connection.execute(tables.WRITE_REFUSAL, (self.name, self._time_ns(), *row, len(attempts)))
                    connection.execute(tables.FORGET_REFUSALS)
            else:
                yield connection, stored, newest

    def _check_claimed(self) -> None:
        """Raise if the database file was replaced, and the new file has not been claimed yet."""
        if self._connection.generation > max(self._claimed_generation, 1):
            raise ResourceUnavailable(
                f"resource {self.name!r}: its file was replaced, and has not been claimed since",
                next_step="none needed: it is claimed again before use",
                outcome=Outcome.RETRY,
            )

    # -- the parts of the transaction --------------------------------------------------------------

    def _pass_fence(
        self, connection: sqlite3.Connection, stored: StoredFence | None, token: FencingToken, holder: str
    ) -> None:
        if check_fence(self.name, stored, self._cluster_id, token, holder):
            connection.execute(tables.WRITE_FENCE, (self.name, self._cluster_id, *token, holder))
            connection.execute(tables.WRITE_CLAIM, (self.name, *token, holder, self._time_ns()))

    def _known(self, connection: sqlite3.Connection, attempts: Sequence[Attempt]) -> dict[str, Known]:
        """The records of those attempts that are already applied."""
        if reused := [(each.operation_id, self.name, *each._reuse) for each in attempts if each._reuse]:
            connection.executemany(RETIRE, reused)
        if len(attempts) == 1:
            rows = connection.execute(tables.READ_OPERATION, (attempts[0].operation_id, self.name))
        else:
            ids = json.dumps([attempt.operation_id for attempt in attempts])
            rows = connection.execute(tables.READ_OPERATIONS, (ids, self.name))
        return {operation_id: Known(digest, result) for operation_id, digest, result in rows}

    def _record(self, connection: sqlite3.Connection, token: FencingToken, holder: str, batch: Decisions) -> None:
        rows = operation_rows(batch, bytearray)  # For bytes, sqlite3 first searches for an adapter, which is slow.
        tables.WRITE_OPERATIONS.execute(connection, rows, self.name, *token, holder, self._time_ns())
        if moved := [(self.name, lane, token.incarnation, index) for lane, index in batch.moved.items()]:
            connection.executemany(tables.WRITE_LANE, moved)
