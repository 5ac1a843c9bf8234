"""Creates fencepost's tables. Its reverse keeps the ledger, whose fence must last as long as the data."""

from django.db import migrations

from ...application.migrations import DROP_TABLES
from ..operations import AddTables


class Migration(migrations.Migration):  # type: ignore[misc]  # Django has no types.
    initial = True
    operations = (AddTables([], reverse_sql=DROP_TABLES),)
