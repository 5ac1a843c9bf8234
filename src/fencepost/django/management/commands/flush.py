"""Makes ``flush``, which Django also runs between tests, leave fencepost's tables as in a new database.

A flush gives out primary keys again, and with them operation ids. If the source's stamp or the ledger outlived it, new
commands would pass for repeats, and silently do nothing.

Django empties only the tables of models. Its signal ``post_migrate`` would not do: some tests suppress it, and some
data migrations send it.

Django runs only the command of the first application that has one by this name. So that this one hides no other, it
gives way to the command that Django would otherwise have chosen.
"""

from itertools import dropwhile
from typing import Any

from django.apps import apps
from django.core.management import find_commands, load_command_class
from django.core.management.commands import flush
from django.db import connections

from ....application.database.schema import forgetting
from ....application.migrations import ROW_TABLES
from ....sources.postgres_schema import HAS_ENDINGS, HAS_KEPT

_SOURCE = "fencepost_source"
_LEDGER_ON_POSTGRES = f"""SELECT 'fencepost.' || relname FROM pg_class WHERE relnamespace = to_regnamespace('fencepost')
    AND has_schema_privilege(relnamespace, 'USAGE') AND has_table_privilege(oid, 'DELETE')
    AND (SELECT count(*) FROM pg_tables WHERE tablename = '{_SOURCE}') = 1"""
"""The ledger's tables, unless this role may not empty them, or they also protect the schemas of other tenants."""
_SOURCE_ON_POSTGRES = f"""SELECT name FROM (
        VALUES ('{_SOURCE}', true), ('fencepost_outbox', true),
            ('fencepost_kept', {HAS_KEPT}), ('fencepost_endings', {HAS_ENDINGS})
    ) AS tables (name, is_ours) WHERE is_ours AND has_table_privilege(to_regclass(name), 'DELETE')"""
"""The source's tables that this role may empty. The grants that were written for older releases do not cover all."""


class Command(flush.Command):  # type: ignore[misc]  # Django has no types.
    def __new__(cls, *arguments: Any, **options: Any) -> Any:
        if cls is not Command or (hidden := _hidden_command()) is None:
            return super().__new__(cls)
        if issubclass(hidden, flush.Command) and not issubclass(hidden, Command):
            # This class comes between the project's and Django's, so it acts only if the project lets Django flush.
            hidden = type("Command", (hidden, Command), {"__module__": hidden.__module__})
        return hidden(*arguments, **options)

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


def _hidden_command() -> Any:
    """The class of the first ``flush`` among the applications that are listed after this one, or None."""
    later = list(dropwhile(lambda app: app.name != "fencepost.django", apps.get_app_configs()))[1:]
    for app in later:
        if "flush" in find_commands(f"{app.path}/management"):
            return type(load_command_class(app.name, "flush"))
    return None


def _statements(connection: Any) -> list[str]:
    found = connection.introspection.table_names()
    if _SOURCE in found and connection.vendor == "postgresql":
        with connection.cursor() as cursor:
            cursor.execute(f"{_SOURCE_ON_POSTGRES} UNION ALL {_LEDGER_ON_POSTGRES}")
            found = [table for (table,) in cursor.fetchall()]
    if _SOURCE not in found:
        return []
    # The ledger needs the source's claim to find its owner, and a relay locks that claim before it locks rows.
    statements = forgetting(connection.vendor, f"SELECT cluster FROM {_SOURCE}")
    statements |= {table: f"DELETE FROM {table}" for table in (_SOURCE, *ROW_TABLES)}
    return [statement for table, statement in statements.items() if table in found]
