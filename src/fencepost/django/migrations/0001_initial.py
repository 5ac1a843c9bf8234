"""Creates the tables of a source, unless ``fencepost source init`` has done so."""

from typing import Any

from django.db import migrations

from ...runtime.sources.migrations import TABLES, statements


class CreateTables(migrations.RunSQL):  # type: ignore[misc]  # Django has no types.
    def database_forwards(self, app_label: str, schema_editor: Any, *states: Any) -> None:
        vendor = schema_editor.connection.vendor
        self.sql = statements(vendor) if vendor in ("sqlite", "postgresql") else []  # A project may have others too.
        super().database_forwards(app_label, schema_editor, *states)


class Migration(migrations.Migration):  # type: ignore[misc]  # Django has no types.
    initial = True
    operations = (CreateTables([], reverse_sql=[f"DROP TABLE IF EXISTS {table}" for table in TABLES]),)
