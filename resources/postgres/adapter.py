"""A PostgreSQL database as a ``fenced`` resource.

One transaction checks the cluster, token, operation id and lane order, then executes the effect. The lock on the fence
row serialises old and new leaders.
"""

import asyncio
import contextlib
import time
from collections import Counter
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from typing import Any, ClassVar

from ...base.errors import FenceError
from ...base.field_kinds import FieldKinds
from ...base.logs import get_logger
from ...base.token import FencingToken
from ...outbox.capabilities import Binding, Success
from ...outbox.resource import Attempt, AttemptOutcome, Fence, FenceMode, ModeReport, QueryResult, QueryStatus
from ...outbox.sighting import Sighting
from ..common.adapter import LedgerAdapter, fence_of
from ..common.errors import unavailable, unsafe_target
from ..common.ledger.decisions import Decisions
from ..common.ledger.pruning import Row, choose_pruned
from ..common.ledger.query import UNKNOWN, answer
from ..common.ledger.records import StoredFence, check_fence, check_release
from ..common.outcomes import Known, again
from ..common.sql.ledger import (
    BatchRefused,
    Lookups,
    OneByOne,
    RetryWithSavepoints,
    fence_in,
    operation_rows,
    refusable,
    refusal_row,
)
from ..common.sql.successes import judge_successes
from . import definers, tables
from .batch import Batch
from .catalog import Catalog, Migrated
from .connection import PostgresBounds, PostgresConnection, Session
from .effect import Statement
from .errors import Cause, cause_of, sqlstate
from .guard import Guard
from .ledger_connection import LedgerConnection
from .reader import LedgerReader
from .sighting import sight
from .tables import Dedupe
from .trial import READ_ONLY, Trial
lazy from .settings import Settings

_log = get_logger(__name__)


UNIQUE_VIOLATION = "23505"
LANES_COUNTED_MAX = 10_000
RELEASE_TIMEOUT_S = 600
"""Deleting a large ledger may take longer than a statement is otherwise allowed."""


class PostgresResource(LedgerAdapter):
    """A resource of kind ``postgres``."""

    kind: ClassVar[str] = "postgres"

    def __init__(
        self,
        settings: Settings,
        cluster_id: str,
        environment: Mapping[str, str],
        *,
        time_ns: Callable[[], int] = time.time_ns,
    ) -> None:
        super().__init__(settings.name, settings.effects, cluster_id, settings.batch_limit, time_ns)
        self._settings = settings
        name = self.name
        self.dedupes_by_position = settings.dedupe == Dedupe.ORDERED_LANE.value
        self._statements = {effect: Statement(name, effect, each.sql) for effect, each in settings.effects.items()}
        url = settings.address(environment)
        bounds = PostgresBounds(
            settings.connect_timeout_ns,
            settings.statement_timeout_ns,
            settings.lock_timeout_ns,
            settings.idle_timeout_ns,
        )
        self._connection = LedgerConnection(
            name,
            url,
            schema=settings.schema,
            statements=[statement.sql for statement in self._statements.values()],
            lanes_ordered=self.dedupes_by_position,
            bounds=bounds,
            tls=settings,
        )
        self._catalog = Catalog(name, self._statements.values())
        self._grown: Counter[str] = Counter()
        """For each lane, the number of commands applied since it was last pruned."""
        self._guard = Guard(name)
        self._lookups = Lookups()
        self._lock = asyncio.Lock()
        self._is_closed = False
        spare = self._spare = PostgresConnection(name, url, bounds=bounds, tls=settings)
        self._reader = LedgerReader(name, spare, self._connection, self._lock)

    @property
    def guarantee_reason(self) -> str:
        return "; ".join(filter(None, (self._connection.shortfall, self._catalog.shortfall)))

    @property
    def _has_ledger(self) -> bool:  # type: ignore[override]  # Nothing sets it.
        return self.absence_is_final

    # -- the port ------------------------------------------------------------------------------------

    def _field_kinds(self, effect: str) -> FieldKinds:
        return self._statements[effect].field_kinds()

    async def _try_binding(self, effect: str, attempts: Sequence[Attempt]) -> Binding:
        return await Trial(self._statements[effect], attempts, self._read_only_turn).run()

    @contextlib.asynccontextmanager
    async def _read_only_turn(self) -> AsyncIterator[Session]:
        async with self._lock:
            if self._is_closed:  # A reload has replaced this adapter, so nobody would close a new connection.
                raise unavailable(self.name, "it is not open")
            await self._describe()
            async with self._connection.transaction() as connection:
                await connection.execute(READ_ONLY)
                await self._catalog.verify(connection)
                yield connection

    async def open(self) -> None:
        """Connect, create the ledger, execute the schema and check every statement.

        Raises :class:`ConfigurationError` or :class:`ResourceUnavailable`. It raises :class:`EffectUnusable` only after
        everything else has succeeded.
        """
        async with self._lock:
            self._is_closed = False
            if self.unusable_effects and await self._connection.open() is self._catalog.described_on:
                async with self._connection.transaction() as connection:
                    for effect in self.unusable_effects:
                        await self._statements[effect].describe(connection)
            await self._describe()
            self._note_unusable()
        for each in self._statements.values():
            if each.problem and cause_of(each.problem) is not Cause.MISSING:
                raise each.error(self.unusable_effects[each.effect]) from each.problem

    def _note_unusable(self) -> None:
        statements = self._statements.items()
        self.unusable_effects = {effect: each.explain(each.problem) for effect, each in statements if each.problem}

    async def _describe(self) -> None:
        """Ask the server for the statements' parameter types again, after a reconnect or a migration.

        The fence row is not locked meanwhile.
        """
        if await self._connection.open() is not self._catalog.described_on:
            async with self._connection.transaction() as connection:
                await self._catalog.describe(connection)

    async def _sight(self, *, watch: bool) -> Sighting:
        return await sight(self._connection, watch=watch)

    def _mark_as_drill(self) -> None:
        self._connection.mark_as_drill()
        self._spare.mark_as_drill()

    async def claim(self, token: FencingToken, holder: str) -> Fence | None:
        async with self._lock, self._fenced(token, holder, claiming=True) as (connection, stored, newest):
            await self._guard.claimed(connection, self._statements.values())
            self._exposures = definers.exposures(await connection.fetch(definers.READ_EXPOSURES))
        self._claimed.made(token, holder, newest)
        return fence_of(stored)

    async def _batch(self, token: FencingToken, holder: str, attempts: Sequence[Attempt]) -> list[AttemptOutcome]:
        async with self._lock:
            try:
                return await self._settle(token, holder, attempts)
            except BatchRefused:
                singly = OneByOne(attempts)
            finally:
                self._note_unusable()  # The batch may have found that a table was altered or dropped.
            for attempt in singly:
                with singly.deciding():
                    singly.outcomes += await self._settle(token, holder, [attempt])
            return singly.outcomes

    async def query(self, attempt: Attempt) -> QueryResult:
        row = await self._fetch_row(tables.QUERY, self.name, attempt.operation_id, attempt.lane, server=attempt._server)
        stored, newest = fence_in(self.name, row)
        self._claimed.check(stored, newest)
        claimed = self._claimed.held(stored)
        if claimed is None:
            return UNKNOWN
        known = None if row["digest"] is None else Known(row["digest"], row["result"])
        if known and attempt._reuse:
            retire = (tables.RETIRE, attempt.operation_id, self.name, *attempt._reuse)
            known = None if await self._fetch_row(*retire, server=attempt._server) else known
        if known:
            # A commit whose wait for a synchronous standby was cancelled is visible. Locking a row makes us wait too.
            await self._fetch_row(f"{tables.READ_FENCE} FOR SHARE", self.name, server=attempt._server)
        return answer(attempt, known, claimed, (row["forgotten_incarnation"], row["forgotten_index"]))

    async def _find_server(self, left: str = "") -> str:
        return await self._reader.find_server(left)

    async def _look_up_successes(self, successes: Sequence[Success], server: str = "") -> list[QueryStatus]:
        rows = await self._reader.find_missing(successes, server)
        return judge_successes(successes, rows, self._cluster_id, self._claimed.token)

    async def forget(self, token: FencingToken, holder: str, below: int, limit: int) -> bool:
        """Delete the ledger's records of commands that the cluster has forgotten.

        With ``ordered-lane`` deduplication, :meth:`_forget` prunes the records of lanes, because it also notes how far
        each lane was pruned.
        """
        async with self._lock, self._fenced(token, holder) as (connection, _, newest):
            begin, in_lanes = self._claimed.pruned, not self.dedupes_by_position
            found = await connection.fetch(tables.READ_OLDEST, self.name, token.incarnation, begin, limit, in_lanes)
            pruned = choose_pruned([Row(*row) for row in found], below=below, newest=newest, begin=begin, limit=limit)
            await connection.execute(tables.DELETE_OPERATIONS, self.name, pruned.expired, token.incarnation, below)
        self._claimed.pruned = pruned.begin
        return pruned.more

    async def _read_fence(self) -> StoredFence | None:
        return fence_in(self.name, await self._fetch_row(tables.READ_FENCE, self.name))[0]

    async def _fetch_row(self, statement: str, *parameters: Any, server: str = "") -> Any:
        async with self._lock, self._connection.transaction() as connection:
            if server:
                self._connection.confirm_server(await connection.fetchval(tables.READ_SERVER), server)
            return await connection.fetchrow(statement, *parameters)

    async def release(self, token: FencingToken, holder: str, owner: str) -> bool:
        async with self._lock, self._connection.transaction() as connection:
            stored, _ = await self._locked_fence(connection)
            if not check_release(self.name, stored, self._cluster_id, owner):
                return False
            await connection.execute(f"SET LOCAL statement_timeout = '{RELEASE_TIMEOUT_S}s'")
            await connection.driver.execute(
                tables.RELEASE, self.name, self._cluster_id, *token, holder, timeout=RELEASE_TIMEOUT_S
            )
            await connection.execute(tables.WRITE_CLAIM, self.name, *token, holder, self._time_ns())
        self._claimed.made(token, holder, 0)
        return True

    # -- modes (``outbox.resource.ModalResource``) -----------------------------------------------------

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
        _log.info("fence_mode_set", resource=self.name, mode=report.mode.value, guarded=report.guarded)
        return report

    async def close(self) -> None:
        """Wait for the current call, then disconnect. Safe to call twice."""
        await self._reader.close()
        async with self._lock:
            self._is_closed = True
            await self._connection.close()

    # -- one transaction ---------------------------------------------------------------------------

    async def _settle(self, token: FencingToken, holder: str, attempts: Sequence[Attempt]) -> list[AttemptOutcome]:
        """Commit the attempts in one transaction. Raises :class:`BatchRefused`."""
        for _ in range(2):
            with contextlib.suppress(Migrated):
                try:
                    return await self._transact(token, holder, attempts)
                except RetryWithSavepoints as error:
                    return await self._transact(token, holder, attempts, careful=True, alone=error.contended)
        raise BatchRefused(again("a table or function was altered while the statement executed"))

    async def _transact(
        self, token: FencingToken, holder: str, attempts: Sequence[Attempt], careful: bool = False, alone: bool = False
    ) -> list[AttemptOutcome]:
        """Execute the batch in one transaction.

        Raises :class:`RetryWithSavepoints` or :class:`Migrated` if the caller must repeat the transaction.
        """
        batch = Decisions(attempts, token.incarnation)
        # Commands with a lane need a round trip to read the lane's position, so looking up their ids costs nothing
        # extra.
        look_up = self._lookups.needed(token, attempts) or any(attempt.lane for attempt in attempts)
        lock = tables.LOCK_FENCE if look_up else tables.LOCK_FENCE_WITHOUT_LOOKUP
        try:
            async with self._fenced(token, holder, attempts, lock=lock) as (connection, _, newest):
                if careful:
                    await self._catalog.verify(connection)
                if look_up:
                    await self._read_known(connection, batch)
                await Batch(connection, batch, careful=careful, alone=alone).run(self._statements)
                if not (look_up or batch.all_applied):
                    raise RetryWithSavepoints
                await self._guard.batch_done(connection)
                await self._catalog.executed(connection, {attempt.effect for attempt, _ in batch.applied})
                self._check_safe()
                try:
                    last = await self._record(connection, token, holder, batch)
                except Exception as error:
                    if look_up or sqlstate(error) != UNIQUE_VIOLATION:
                        raise
                    raise RetryWithSavepoints from error
                if last and last - len(batch.applied) < newest:  # The database has moved since the claim.
                    why = "the sequence of its ledger has started over"
                    raise unavailable(self.name, why, "none needed: the next claim advances the sequence")
        except BaseException:
            self._guard.forget()
            raise
        self._claimed.newest = last or newest
        self._lookups.committed(token, batch)
        return batch.outcomes

    @contextlib.asynccontextmanager
    async def _fenced(
        self,
        token: FencingToken,
        holder: str,
        attempts: Sequence[Attempt] = (),
        *,
        claiming: bool = False,
        lock: str = tables.LOCK_FENCE,
    ) -> AsyncIterator[tuple[Session, StoredFence | None, int]]:
        """Begin a transaction, and check the token against the fence.

        Yields the session, the stored fence, and the sequence number of the ledger's newest record.
        """
        await self._describe()
        self._check_safe()
        with refusable(self.name, token, len(attempts)) as refusal:
            async with self._connection.transaction(of_batch=bool(attempts)) as connection:
                if claiming:
                    await connection.execute(tables.ADVANCE_SEQUENCES)
                stored, newest = await self._locked_fence(connection, lock, attempts)
                self._claimed.check(stored, newest, claiming=claiming)
                try:
                    await self._pass_fence(connection, stored, token, holder)
                except FenceError as error:
                    refusal.append(error)
                    if row := refusal_row(stored, token, holder, attempts, error):
                        await connection.execute(tables.WRITE_REFUSAL, self.name, self._time_ns(), *row)
                        await connection.execute(tables.FORGET_REFUSALS)
                else:
                    yield connection, stored, newest

    def _check_safe(self) -> None:
        if self.guarantee_reason and not self._settings.allow_keyed:
            self._connection.drop()  # That ends the transaction. The next connection examines everything again.
            remedy = "turn fsync and full_page_writes on, and make the effects' tables LOGGED"
            raise unsafe_target(self.name, self._connection.place, self.guarantee_reason, remedy)

    # -- the parts of the transaction --------------------------------------------------------------

    async def _locked_fence(
        self, connection: Session, lock: str = tables.LOCK_FENCE, attempts: Sequence[Attempt] = ()
    ) -> tuple[StoredFence | None, int]:
        """The fence, locked until the transaction ends, and the sequence number of the newest record."""
        row = await connection.fetchrow(lock, self.name)
        if row is None:
            # There is no row to lock yet, so an advisory lock serialises the first claims.
            await connection.execute(tables.LOCK_FIRST_FENCE, self.name)
            row = await connection.fetchrow(lock, self.name)
        found = (row or await connection.fetchrow(tables.READ_SERVER))["server"]
        for wanted in {each._server for each in attempts} or [""]:
            self._connection.confirm_server(found, wanted)
        return fence_in(self.name, row)

    async def _pass_fence(
        self, connection: Session, stored: StoredFence | None, token: FencingToken, holder: str
    ) -> None:
        rises = check_fence(self.name, stored, self._cluster_id, token, holder)
        if not rises:
            return
        if stored is not None:
            await connection.execute(tables.RAISE_FENCE, self.name, *token, holder)
        else:
            await connection.execute(tables.FIRST_FENCE, self.name, self._cluster_id, *token, holder)
        await connection.execute(tables.WRITE_CLAIM, self.name, *token, holder, self._time_ns())

    async def _read_known(self, connection: Session, batch: Decisions) -> None:
        """Read the records of the batch's commands and the lane positions in one round trip."""
        lanes = list({attempt.lane for attempt in batch.attempts if attempt.lane})
        wanted = ([attempt.operation_id for attempt in batch.attempts], self.name, self._connection.seqscan)
        query = (tables.READ_KNOWN, *wanted, lanes) if lanes else (tables.READ_OPERATIONS, *wanted)
        for row in await connection.fetch(*query):
            if row["operation_id"] is None:
                batch.reached[row["lane"]], batch.forgotten[row["lane"]] = row[4:6], row[6:8]
            else:
                batch.known[row["operation_id"]] = Known(row["digest"], row["result"])
        for each in batch.attempts if batch.known else ():
            reuse = each.operation_id in batch.known and each._reuse
            if reuse and await connection.fetch(tables.RETIRE, each.operation_id, self.name, *reuse):
                del batch.known[each.operation_id]

    async def _record(self, connection: Session, token: FencingToken, holder: str, batch: Decisions) -> int:
        """Record the applied commands in the ledger, and check that no table definition has changed.

        Returns the sequence number of the last new record, or 0 if there is none.
        """
        if not batch.applied:
            return await self._catalog.verify(connection)
        row = (self.name, *token, holder, self._time_ns(), *zip(*operation_rows(batch), strict=True))
        if not batch.moved:
            return await self._catalog.verify(connection, tables.WRITE_OPERATIONS, *row)
        lanes = list(batch.moved), list(batch.moved.values())
        newest = await self._catalog.verify(connection, tables.WRITE_OPERATIONS_AND_LANES, *row, *lanes)
        if self.dedupes_by_position:
            await self._forget(connection, batch)
        return newest

    async def _forget(self, connection: Session, batch: Decisions) -> None:
        """Delete a lane's oldest results once it has one and a half times as many as it should keep.

        Pruning in every batch would double the cost of a batch.
        """
        grown = self._grown
        grown.update(attempt.lane for attempt, _ in batch.applied if attempt.lane)
        due = [lane for lane in batch.moved if grown[lane] * 2 >= self._settings.lane_results]
        if len(grown) > LANES_COUNTED_MAX:
            due = list(grown)
        if due:
            await connection.execute(tables.FORGET_LANES, self.name, due, self._settings.lane_results)
            for lane in due:
                del grown[lane]
