"""Takes the privilege TRIGGER on the tables of 0.6.0 from other roles. The reverse does not give it back."""

from django.db import migrations

from ..operations import AddTables


class Migration(migrations.Migration):  # type: ignore[misc]  # Django has no types.
    dependencies = (("fencepost", "0003_endings"),)
    operations = (AddTables([], reverse_sql=[]),)
