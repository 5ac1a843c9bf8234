"""Makes ``flush``, which Django also runs between tests, leave fencepost's tables as in a new database.

A flush gives out primary keys again, and with them operation ids. If the source's stamp or the ledger outlived it, new
commands would pass for repeats, and silently do nothing.

Django empties only the tables of models. Its signal ``post_migrate`` would not do: some tests suppress it, and some
data migrations send it.
"""

from typing import Any

from django.core.management.commands import flush
from django.db import connections

from ....runtime.application.database.schema import forgetting
from ....runtime.application.migrations import ROW_TABLES
from ....runtime.sources.postgres_schema import HAS_ENDINGS

_SOURCE = "fencepost_source"
_LEDGER_ON_POSTGRES = f"""SELECT 'fencepost.' || relname FROM pg_class WHERE relnamespace = to_regnamespace('fencepost')
    AND has_schema_privilege(relnamespace, 'USAGE') AND has_table_privilege(oid, 'DELETE')
    AND (SELECT count(*) FROM pg_tables WHERE tablename = '{_SOURCE}') = 1"""
"""The ledger's tables, unless this role may not empty them, or they also protect the schemas of other tenants."""
_ENDINGS = "fencepost_endings"
_MAY_EMPTY_ENDINGS = f"SELECT {HAS_ENDINGS} AND has_table_privilege(to_regclass('{_ENDINGS}'), 'DELETE')"
"""The grants that were written for 0.5.0 do not cover this table."""


class Command(flush.Command):  # type: ignore[misc]  # Django has no types.
    def handle(self, **options: Any) -> None:
        connection = connections[options["database"]]
        ours = _statements(connection)
        # Django calls this method once the user has confirmed, and runs all statements in one transaction.
        execute = connection.ops.execute_sql_flush
        connection.ops.execute_sql_flush = lambda statements: execute([*statements, *ours])
        try:
            super().handle(**options)
        finally:
            connection.ops.execute_sql_flush = execute


def _statements(connection: Any) -> list[str]:
    found = connection.introspection.table_names()
    if _SOURCE not in found:
        return []
    if connection.vendor == "postgresql":
        with connection.cursor() as cursor:
            cursor.execute(_LEDGER_ON_POSTGRES)
            found += [table for (table,) in cursor.fetchall()]
            cursor.execute(_MAY_EMPTY_ENDINGS)
            if not cursor.fetchone()[0]:
                found = [table for table in found if table != _ENDINGS]
    # The ledger needs the source's claim to find its owner, and a relay locks that claim before it locks rows.
    statements = forgetting(connection.vendor, f"SELECT cluster FROM {_SOURCE}")
    statements |= {table: f"DELETE FROM {table}" for table in (_SOURCE, *ROW_TABLES)}
    return [statement for table, statement in statements.items() if table in found]
