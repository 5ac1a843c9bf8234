"""Looks for a living cluster in a PostgreSQL database, and writes nothing.

A copy has the same claims and stamps as its original, but neither its sessions nor its statistics. A cluster's sessions
are named after their source or resource, which a pooler may hide. Its leader also reads ``fencepost_source`` at every
poll, and the server counts those scans, whichever way they come.
"""

from collections.abc import Generator, Sequence
from typing import Any

from ...outbox.sighting import READS, Sighting
from .connection import DRILL_APPLICATION, PostgresConnection
from .server import SERVER

_USERS = f"""SELECT pid, application_name FROM pg_catalog.pg_stat_activity WHERE datname = current_database()
    AND starts_with(application_name, 'fencepost ') AND NOT starts_with(application_name, '{DRILL_APPLICATION}')"""
_SCANS = """SELECT sum(seq_scan + coalesce(idx_scan, 0)) FROM pg_catalog.pg_stat_user_tables
    WHERE relname = 'fencepost_source'"""
_MAY_READ_LEDGER = """SELECT count(*) = 2 FROM pg_catalog.pg_class
    WHERE relnamespace = to_regnamespace('fencepost') AND relname IN ('fence', 'operations')
        AND has_schema_privilege(relnamespace, 'USAGE') AND has_table_privilege(oid, 'SELECT')"""
_LEDGER = """SELECT incarnation, term, (SELECT max(accepted) FROM fencepost.operations o WHERE o.resource = f.resource)
    FROM fencepost.fence f ORDER BY resource"""


def sighting_steps(*, watch: bool) -> Generator[tuple[str, Sequence[Any]], list[tuple[Any, ...]], Sighting]:
    """Yields the statements of one transaction, for any driver. Without ``watch``, only the database is named."""
    [(database,)] = yield f"SELECT {SERVER}", ()
    if not watch:
        return Sighting(database)
    users = [f"PostgreSQL's session {pid}, {application!r}" for pid, application in (yield _USERS, ())]
    [(scans,)] = yield _SCANS, ()
    [(may_read,)] = yield _MAY_READ_LEDGER, ()
    ledger = (yield _LEDGER, ()) if may_read else []
    return Sighting(database, user=next(iter(users), ""), progress=f"{ledger!r}{READS}{scans}")


async def sight(connection: PostgresConnection, *, watch: bool) -> Sighting:
    """Uses a connection of its own to the same address, which prepares nothing, and shows where that leads now."""
    own = connection.onlooker()
    try:
        async with own.transaction() as session:
            steps, rows = sighting_steps(watch=watch), None
            while True:
                try:
                    sql, _ = steps.send(rows)  # type: ignore[arg-type]  # None starts the generator.
                except StopIteration as stop:
                    return stop.value  # type: ignore[no-any-return]  # StopIteration loses the generator's type.
                rows = list(map(tuple, await session.fetch(sql)))
    finally:
        await own.close()
