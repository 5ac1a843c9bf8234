"""The operation of which the application's migrations consist."""

from typing import Any

from django.db import migrations

from ..application.migrations import DIALECTS, statements


class AddTables(migrations.RunSQL):  # type: ignore[misc]  # Django has no types.
    """Creates what is missing, since ``fencepost dev`` or ``fencepost source init`` may have come first."""

    def database_forwards(self, app_label: str, schema_editor: Any, *states: Any) -> None:
        connection = schema_editor.connection

        def columns(table: str) -> list[str]:
            if table not in connection.introspection.table_names():
                return []
            with connection.cursor() as cursor:
                return [each.name for each in connection.introspection.get_table_description(cursor, table)]

        if connection.vendor in DIALECTS:  # A project may have other databases too.
            self.sql = statements(connection.vendor, None if schema_editor.collect_sql else columns)
            super().database_forwards(app_label, schema_editor, *states)
