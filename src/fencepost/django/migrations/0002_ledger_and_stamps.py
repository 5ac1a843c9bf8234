"""Completes the tables of 0.4.0. That release works with the additions, so the reverse keeps them."""

from django.db import migrations

from ..operations import AddTables


class Migration(migrations.Migration):  # type: ignore[misc]  # Django has no types.
    dependencies = (("fencepost", "0001_initial"),)
    operations = (AddTables([], reverse_sql=[]),)
