"""Completes the tables of 0.5.0. That release works with the additions, so the reverse keeps them."""

from django.db import migrations

from ..operations import AddTables


class Migration(migrations.Migration):  # type: ignore[misc]  # Django has no types.
    dependencies = (("fencepost", "0002_ledger_and_stamps"),)
    operations = (AddTables([], reverse_sql=[]),)
