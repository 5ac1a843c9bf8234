"""The connection of a resource, which creates or upgrades the ledger and executes the user's ``schema``."""

from collections.abc import Iterable
from typing import Any

from ...base.logs import get_logger
from ..common.errors import misconfigured
from ..common.sql.ledger import check_format, schema_error
from ..common.tls import TlsFiles
from . import sharing, tables
from .connection import PostgresBounds, PostgresConnection, Session
from .errors import sqlstate
from .guard_tables import FORMAT as GUARD_FORMAT
from .guard_tables import PATIENCE_MS, TOKEN_MISSING
from .guard_tables import SCHEMA as GUARD_SCHEMA
from .search_path import HIDE_LEDGER, hide_ledger, uses_misplaced_tables

_log = get_logger(__name__)

_READ_TIME_FORMATS = """SELECT name, quote_literal(current_setting(name))
    FROM unnest(ARRAY['TimeZone', 'DateStyle', 'IntervalStyle']) AS name"""


class LedgerConnection(PostgresConnection):
    def __init__(
        self,
        name: str,
        url: str,
        *,
        schema: str,
        statements: Iterable[str],
        lanes_ordered: bool,
        bounds: PostgresBounds,
        tls: TlsFiles,
    ) -> None:
        super().__init__(name, url, bounds=bounds, tls=tls)
        self._schema = schema.removeprefix("\ufeff")
        self._user_sql = "\n".join((self._schema, *statements))
        self._lanes_ordered = lanes_ordered

    async def _prepare(self, connection: Any) -> None:
        await connection.execute(f"{self._begin}; SELECT pg_advisory_xact_lock({tables.SCHEMA_LOCK}); {sharing.ACCEPT}")
        if await connection.fetchval(tables.HAS_TABLES):
            check_format(self._name, self.place, await connection.fetchval(tables.READ_FORMAT), GUARD_FORMAT)
            await self._add_replica_identities(Session(connection, direct=False))
        else:
            await connection.execute(tables.SCHEMA + GUARD_SCHEMA + tables.WRITE_FORMAT)
        await connection.execute(tables.REVOKE_TRIGGERS)
        if self._lanes_ordered:
            await connection.execute(tables.LANE_INDEX)
        misplaced = await uses_misplaced_tables(connection, self._name, self._user_sql, warn=True)
        hidden = not misplaced and await hide_ledger(connection)
        if self._schema:
            await self._run_schema(connection)
            # The user's schema SQL may have SET the time zone or date formats, and effects depend on those settings.
            self._begin = self._begin_with(**dict(await connection.fetch(_READ_TIME_FORMATS)))
            # The schema SQL may also have SET search_path.
            if await uses_misplaced_tables(connection, self._name, self._user_sql, warn=False) and not misplaced:
                why = "its schema sets a search_path that puts its tables into the ledger's schema"
                raise misconfigured(self._name, why, 'remove fencepost and "$user" from that search_path')
            hidden |= not misplaced and await hide_ledger(connection)
        if hidden:
            self._begin += f";{HIDE_LEDGER}"
        await connection.execute("COMMIT")

    async def _add_replica_identities(self, session: Session) -> None:
        """Give ledger tables a replica identity if they lack one.

        Only logical replication needs it, so a table that cannot be altered now is skipped with a warning.
        """
        for (table,) in await session.fetch(tables.READ_WITHOUT_IDENTITY):
            alter = f"ALTER TABLE fencepost.{table} REPLICA IDENTITY FULL"
            restore = f"SET LOCAL lock_timeout = {self._bounds.lock_ns // 1_000_000}"
            if error := await session.in_savepoint(
                session.execute, f"SET LOCAL lock_timeout = {PATIENCE_MS};{alter};{restore}"
            ):
                _log.warning("replica_identity_missing", resource=self._name, reason=str(error), next_step=alter)

    async def _run_schema(self, connection: Any) -> None:
        try:
            await connection.execute(self._schema)
        except self._asyncpg.PostgresError as error:
            if not sqlstate(error).startswith((TOKEN_MISSING, "22", "23", "42", "3F", "P0", "2B", "0A", "25")):
                raise
            raise schema_error(self._name, error, by_guard=sqlstate(error) == TOKEN_MISSING) from error
