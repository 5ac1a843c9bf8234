import pytest

from fencepost.sources import relay

from ..server.conftest import patient_leaders, pytest_asyncio_loop_factories  # noqa: F401 - as for every node
from ..servers.postgres import postgres, postgres_server  # noqa: F401 - fixtures
from .support import Shop


@pytest.fixture(params=["sqlite", pytest.param("postgres", marks=pytest.mark.endure)])
async def shop(request, tmp_path, monkeypatch):
    monkeypatch.setattr(relay, "SURVEY_S", 0.03)
    monkeypatch.setattr(relay, "RETRY_S", 0.03)
    shop = Shop(tmp_path, request.getfixturevalue("postgres").url if request.param == "postgres" else "")
    shop.keep_rows = getattr(request.module, "KEEP_ROWS", "")
    with shop.stack:
        async with shop.table() as table:
            await table.create()
        yield shop
