"""Makes ``flush``, which Django also runs between tests, delete the commands along with the data that they are about.

Django empties only the tables of models. Its signal ``post_migrate`` would not do: some tests suppress it, and some
data migrations send it.
"""

from typing import Any

from django.core.management.commands import flush
from django.db import connections

from ....runtime.application.migrations import ROW_TABLES


class Command(flush.Command):  # type: ignore[misc]  # Django has no types.
    def handle(self, **options: Any) -> None:
        connection = connections[options["database"]]
        ours = [f"DELETE FROM {table}" for table in connection.introspection.table_names() if table in ROW_TABLES]
        # Django calls this method once the user has confirmed, and runs all statements in one transaction.
        execute = connection.ops.execute_sql_flush
        connection.ops.execute_sql_flush = lambda statements: execute([*statements, *ours])
        try:
            super().handle(**options)
        finally:
            connection.ops.execute_sql_flush = execute
