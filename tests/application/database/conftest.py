from contextlib import AsyncExitStack

import pytest

from ...servers.postgres import postgres, postgres_server  # noqa: F401 - fixtures
from .support import Bank


@pytest.fixture
async def bank(request, tmp_path):
    """A database, reached with the driver that the test is parametrised with."""
    driver = getattr(request, "param", "sqlite:sqlite3")
    server = request.getfixturevalue("postgres") if driver.startswith("postgres") else None
    async with AsyncExitStack() as stack:
        yield await Bank(tmp_path / "bank.db", server, stack).connected(driver.partition(":")[2])
