"""A Django project goes from its SQLite file to three processes, through kills and a migration, and back."""

import pytest

from . import harness, market

pytestmark = pytest.mark.endure


async def test_django_project_runs_unchanged(tmp_path):
    await harness.run(market.HERE / "program.py", [[each] for each in market.releases(tmp_path)], tmp_path)
