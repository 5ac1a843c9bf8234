"""Keeps what a resource knows about its tables current while they are migrated.

Describing each statement again in every transaction would be simplest. But the driver leaves that request open, and
while it is open no server timeout applies, so a frozen leader would hold the fence forever. Instead, each batch checks
that the definitions of the tables and functions that its statements name are unchanged. It checks after executing its
effects, whose locks keep a migration out until COMMIT.
"""

from collections.abc import Iterable
from typing import Any

from ...base.logs import get_logger
from .connection import Session
from .effect import Statement
from .errors import Cause, cause_of
from .values import FIRST_USER_OID, install_codecs

_log = get_logger(__name__)

_READ_DEFINITIONS = f"""ARRAY(
    SELECT concat(relname, relpersistence, ARRAY(
        SELECT (attname, atttypid, atttypmod) FROM pg_attribute
        WHERE attrelid = pg_class.oid AND attnum > 0 ORDER BY attnum
    )) FROM pg_class WHERE relname = ANY($1::name[]) AND relpersistence <> 't'
        AND (pg_table_is_visible(oid) OR btrim(relnamespace::regnamespace::text, '"') = ANY($1))
    UNION ALL SELECT (proname, proargtypes, proallargtypes, prorettype)::text FROM pg_proc
        WHERE proname = ANY($1::name[]) AND oid >= {FIRST_USER_OID}
)"""
"""Reads the definitions of the tables and functions that are named in ``$1``.

``$1`` is replaced with a literal, because with a real parameter the server would plan the query at every execution.
"""

_READ_UNLOGGED = """WITH RECURSIVE written AS (
        SELECT relation AS oid FROM pg_locks WHERE pid = pg_backend_pid() AND mode = 'RowExclusiveLock'
        UNION SELECT inhrelid FROM pg_inherits JOIN written ON inhparent = written.oid
    )
    SELECT oid::regclass::text FROM pg_class WHERE relkind = 'r' AND relpersistence = 'u'
        AND (oid IN (SELECT oid FROM written) OR relnamespace = to_regnamespace('fencepost'))
        AND relnamespace IS DISTINCT FROM to_regnamespace('fencepost_scopes')"""
"""Finds the UNLOGGED tables that this transaction writes to, by the locks that it holds.

Parsing a statement locks its target table. Tables that triggers and functions write to are locked only when the
statement executes. The UNLOGGED table of guards keeps no row beyond its transaction.
"""


class Migrated(Exception):
    """A table or function changed after the statements were described. Roll back and describe them again."""


class Catalog:
    """Tracks the definitions of the tables that the effects use. Call its methods inside a transaction."""

    def __init__(self, resource: str, statements: Iterable[Statement]) -> None:
        self._resource = resource
        self._statements = list(statements)
        names = sorted({name for statement in self._statements for name in statement.identifiers})
        literals = ", ".join("E'" + name.replace("\\", "\\\\").replace("'", "''") + "'" for name in names)
        self._read_definitions = _READ_DEFINITIONS.replace("$1", f"ARRAY[{literals}]::text[]")
        self._definitions: list[str] = []
        self._executed: set[str] = set()
        self.described_on: Session | None = None
        self.shortfall = ""
        """Why a server crash may lose committed effects; empty if there is no such risk."""
        self._unlogged: set[str] = set()

    async def describe(self, session: Session) -> None:
        """Ask the server for the parameter types of every statement."""
        await install_codecs(session.driver)
        self._definitions = sorted(await session.fetchval(f"SELECT {self._read_definitions}"))
        for statement in self._statements:
            error = await statement.describe(session)
            if error is not None and cause_of(error) in (Cause.MISSING, Cause.CONTENTION):
                _log.warning(
                    "effect_waits_for_table", resource=self._resource, effect=statement.effect, reason=str(error)
                )
        self._executed, self._unlogged = set(), set()
        await self._find_unlogged(session)
        self.described_on = session

    async def verify(self, session: Session, select: str = "SELECT 0", *parameters: Any) -> int:
        """Raise :class:`Migrated` if the definition of a table or function has changed.

        To save a round trip, the same request also executes the query ``select``. That query must yield one integer,
        which is returned.
        """
        value, definitions = await session.fetchrow(f"{select}, {self._read_definitions}", *parameters)
        if sorted(definitions) != self._definitions:
            self.described_on = None
            raise Migrated
        return int(value)

    async def executed(self, session: Session, effects: set[str]) -> None:
        if not effects <= self._executed:
            await self._find_unlogged(session)
            self._executed |= effects

    async def _find_unlogged(self, session: Session) -> None:
        self._unlogged |= {name for (name,) in await session.fetch(_READ_UNLOGGED)}
        names = ", ".join(sorted(self._unlogged))
        self.shortfall = names and f"it writes to UNLOGGED tables, which a crash or failover empties: {names}"
