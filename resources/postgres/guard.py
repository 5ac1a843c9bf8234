"""Detects writes without a token, using triggers on the tables that effects write to.

Locking the fence row also sets a transaction-local variable. A statement trigger on each guarded table counts or
refuses statements that lack it, whichever program sends them.

CREATE TRIGGER waits for current writers and blocks new ones. So at a mode change every earlier write has been
counted, and every later one fires the new trigger.

This catches forgotten programs, not attackers, who could drop the triggers.
"""

import hashlib
from collections.abc import Callable, Iterable
from typing import Any

from ...base.errors import ConfigurationError
from ...base.logs import get_logger
from ...outbox.resource import OFF, FenceMode, ModeReport
from ..common.ledger.modes import check_step
from .effect import Statement
from .errors import Cause, cause_of, sqlstate
from .guard_tables import (
    FOLD,
    FORMAT,
    HAS_GUARDS,
    PATIENCE_MS,
    QUOTE,
    READ_COUNTS,
    READ_MODE,
    READ_TABLES,
    READ_WRITTEN,
    SCHEMA,
    WRITE_FORMAT,
    WRITE_MODE,
    WRITE_TABLES,
)
from .tables import REVOKE_TRIGGERS, SCHEMA_LOCK

FOLD_AT = 1_000
"""Each write without a token adds a row. Once there are this many rows, the next batch sums them into totals.

A claim sums them however few there are.
"""
_NAME_BYTES_MAX = 63

_log = get_logger(__name__)


class Guard:
    """Manages one resource's guards: the triggers that count or refuse writes without a token.

    Its methods are called one at a time, on the resource's connection.
    """

    def __init__(self, resource: str) -> None:
        self._resource = resource
        self._tables: frozenset[str] = frozenset()
        """The tables that effects are known to write to, with their partitions."""
        self._stale = False
        self.seen = OFF

    def forget(self) -> None:
        """Drop what is cached about the guard triggers, because the transaction that made them may have rolled back."""
        self._stale = True

    async def read(self, connection: Any) -> ModeReport:
        """Read the fence mode, the counts of writes without a token, and which tables have guard triggers."""
        row = await connection.fetchrow(READ_MODE, self._resource) if await connection.fetchval(HAS_GUARDS) else None
        self._stale = False
        if row is None:
            self.seen = OFF
            return OFF
        mode = FenceMode(row["mode"])
        self.seen = ModeReport(mode, row["since_ns"], row["observed_ns"], 0, 0, 0, [], [])
        await self._count(connection)
        await self._read_guarded(connection, mode, frozenset(row["tables"]))
        return self.seen

    async def claimed(self, connection: Any, statements: Iterable[Statement]) -> None:
        """Recreate missing guard triggers, inside a claim's transaction. A table loses them when it is recreated.

        A table that cannot be locked now is reported as unguarded, and does not delay the claim.
        """
        report = await self.read(connection)
        if report.mode is FenceMode.OFF:
            return
        await connection.execute(FOLD, self._resource)
        await connection.execute(f"SET LOCAL lock_timeout = {PATIENCE_MS}")
        await self._install_triggers(connection, report.mode, self._tables | await _planned(connection, statements))

    async def step(
        self,
        connection: Any,
        statements: Iterable[Statement],
        wanted: FenceMode,
        quiet_ns: int,
        time_ns: Callable[[], int],
    ) -> None:
        """Change the fence mode. The caller's transaction must have locked the fence.

        Raises :class:`ModeRefused`, or :class:`ConfigurationError` for a missing privilege.
        """
        try:
            await self._upgrade(connection)
            found = (await self.read(connection)).mode
            # Check the mode change now, before other writers are blocked. It is checked again once they have committed.
            check_step(self._resource, self.seen, wanted, quiet_ns, time_ns())
            tables = self._tables | await _planned(connection, statements)
            await self._install_triggers(connection, wanted, tables, strictly=True)
            await self._count(connection)
            now_ns = time_ns()
            if check_step(self._resource, self.seen._replace(mode=found), wanted, quiet_ns, now_ns):
                await connection.execute(WRITE_MODE, self._resource, wanted.value, now_ns)
                await connection.execute(WRITE_FORMAT, FORMAT)
            await connection.execute(WRITE_TABLES, self._resource, sorted(self._tables))
            await connection.execute(FOLD, self._resource)
        except Exception as error:
            if sqlstate(error) != "42501":
                raise
            raise ConfigurationError(
                f"resource {self._resource!r}: the database denies what its mode needs: {error}",
                next_step="let the role own the schema fencepost; its tables need the TRIGGER privilege",
            ) from error

    async def batch_done(self, connection: Any) -> None:
        """Add guard triggers to the tables that a batch has written, and refresh the counts of unfenced writes.

        Call this after the batch's effects, in the same transaction.
        """
        if self._stale:
            await self.read(connection)
        if self.seen.mode is FenceMode.OFF:
            return
        written = {row["name"] for row in await connection.fetch(READ_WRITTEN)}
        if not written <= self._tables:
            await connection.execute(f"SET LOCAL lock_timeout = {PATIENCE_MS}")
            await self._install_triggers(connection, self.seen.mode, self._tables | written)
        if await self._count(connection) >= FOLD_AT:
            await connection.execute(FOLD, self._resource)

    # -- inside ----------------------------------------------------------------------------------------

    async def _upgrade(self, connection: Any) -> None:
        if await connection.fetchval(HAS_GUARDS):
            return
        await connection.execute(f"SELECT pg_advisory_xact_lock({SCHEMA_LOCK})")
        if not await connection.fetchval(HAS_GUARDS):
            await connection.execute(SCHEMA + REVOKE_TRIGGERS)

    async def _count(self, connection: Any) -> int:
        """Refresh the counts of writes without a token. Returns how many such writes are not yet summed into totals."""
        row = await connection.fetchrow(READ_COUNTS, self._resource)
        self.seen = self.seen._replace(
            unfenced=row["unfenced"], would_reject=row["would_reject"], last_unfenced_ns=row["last_ns"]
        )
        return int(row["fresh"])

    async def _install_triggers(
        self, connection: Any, mode: FenceMode, tables: frozenset[str], *, strictly: bool = False
    ) -> None:
        """Create the missing triggers of ``mode``.

        Triggers of the observe mode may stay. Triggers fire in order of name, so the enforcing one refuses a statement
        before the observing one could count it.
        """
        name = _trigger_name(self._resource, mode)
        for row in await connection.fetch(READ_TABLES, sorted(tables), name):
            if not row["guardable"] or row["guarded"]:
                continue
            error = await connection.in_savepoint(connection.execute, _trigger(row["name"], name, self._resource, mode))
            if error is None:
                continue
            if strictly and sqlstate(error) != "42501":
                raise error
            _log.warning("table_not_guarded", resource=self._resource, table=row["name"], reason=str(error))
        before = self._tables
        await self._read_guarded(connection, mode, tables)
        if self._tables != before and not strictly:
            await connection.execute(WRITE_TABLES, self._resource, sorted(self._tables))

    async def _read_guarded(self, connection: Any, mode: FenceMode, tables: frozenset[str]) -> None:
        rows = await connection.fetch(READ_TABLES, sorted(tables), _trigger_name(self._resource, mode))
        self._tables = tables | {row["name"] for row in rows}
        self.seen = self.seen._replace(
            guarded=[row["name"] for row in rows if row["awake"]],
            unguarded=[row["name"] for row in rows if not row["awake"]],
        )


async def _planned(connection: Any, statements: Iterable[Statement]) -> frozenset[str]:
    """The tables that the statements modify directly, according to EXPLAIN.

    A statement that cannot be planned yet is skipped. Its tables are found when it executes.
    """
    found: set[tuple[str, str]] = set()
    for statement in statements:
        await connection.execute("SAVEPOINT plan")
        try:
            found |= await statement.targets(connection)
        except Exception as error:
            if cause_of(error) is Cause.SERVER:
                raise
        # Roll back to release the locks that planning takes.
        await connection.execute("ROLLBACK TO SAVEPOINT plan; RELEASE SAVEPOINT plan")
    schemas, names = [schema for schema, _ in found], [name for _, name in found]
    return frozenset(row["name"] for row in await connection.fetch(QUOTE, schemas, names))


def _trigger_name(resource: str, mode: FenceMode) -> str:
    name = f"fencepost_{mode.value}_{resource}"
    if len(name.encode()) <= _NAME_BYTES_MAX:
        return name
    return f"fencepost_{mode.value}_{hashlib.sha256(resource.encode()).hexdigest()[:32]}"


def _trigger(table: str, name: str, resource: str, mode: FenceMode) -> str:
    """The SQL for a guard trigger. It fires BEFORE, so that a refused statement fires no row triggers."""
    quoted = '"' + name.replace('"', '""') + '"'
    argument = "'" + resource.replace("'", "''") + "'"
    return f"""CREATE TRIGGER {quoted} BEFORE INSERT OR UPDATE OR DELETE OR TRUNCATE ON {table} FOR EACH STATEMENT
        WHEN (pg_catalog.current_setting('fencepost.pass', true) IS DISTINCT FROM pg_catalog.txid_current()::text)
        EXECUTE FUNCTION fencepost.guard({argument}, '{mode.value}')"""
