"""A missing table or grant is named by ``check-config``, fails the strict check, and stops no work."""

import asyncio

import pytest

from fencepost.sources.agreement import exchange
from fencepost.sources.table import KEEPING_TABLES

from ..cli.running import run
from ..servers.postgres import login_role
from ..waiting import eventually_async
from .steps import cli, reaches, take
from .support import only_postgres, only_sqlite

pytestmark = pytest.mark.slow


async def warnings(shop):
    checked = await asyncio.to_thread(run, "node", "check-config", str(shop.folder / "n1.toml"))
    assert checked.exit_code == 0
    return checked.stderr


async def check_reported_until(shop, monkeypatch, table, cause, remedy, harm, repair):
    async def strict_check_exits(code):
        async def look():
            return (checked := await cli(shop, "check", "health", "--strict")).exit_code == code and checked

        return await eventually_async(look)

    monkeypatch.setattr(exchange, "PRUNE_S", 0.05)
    async with shop.node():
        await shop.status(state="active")
        assert "sources.shop" not in await warnings(shop)
        harm()
        for name in "ab":
            await take(shop, name)
            await reaches(shop, name, "succeeded")
        await shop.status(state="active")
        checked = await strict_check_exits(8)
        for said in await warnings(shop), checked.stdout + checked.stderr:
            assert f"{cause} {table}" in said
            assert remedy in said
        await repair()
        await strict_check_exits(0)
        assert "sources.shop" not in await warnings(shop)
        await take(shop, "kept")
        assert ("kept",) in shop.execute("SELECT operation_id FROM fencepost_kept").fetchall()


@pytest.mark.parametrize("table", KEEPING_TABLES)
async def test_missing_table(shop, monkeypatch, table):
    async def init():
        words = "source", "init", "shop", "--config", str(shop.folder / "n1.toml")
        assert (await asyncio.to_thread(run, *words)).exit_code == 0

    def drop():
        shop.execute(f"DROP TABLE {table}")

    await check_reported_until(shop, monkeypatch, table, "has no table", "source init shop", drop, init)


@only_postgres
@pytest.mark.parametrize("table", KEEPING_TABLES)
async def test_missing_grant(shop, postgres, monkeypatch, table):
    remedy = f"GRANT SELECT, INSERT, DELETE ON {table} TO"

    async def grant():
        shop.execute(f"{remedy} web")

    def revoke():
        shop.execute(f"REVOKE INSERT ON {table} FROM web")

    with login_role(postgres, "web") as shop.url:
        shop.execute("GRANT ALL ON ALL TABLES IN SCHEMA public TO web")
        await check_reported_until(shop, monkeypatch, table, "keeps its role out of", remedy, revoke, grant)


@only_sqlite
async def test_source_that_keeps_no_rows_needs_neither_table(shop):
    for table in KEEPING_TABLES:
        shop.execute(f"DROP TABLE {table}")
    async with shop.node('keep_rows = "0s"\n'):
        await shop.status(state="active")
        assert "sources.shop" not in await warnings(shop)
        assert (await cli(shop, "check", "health", "--strict")).exit_code == 0
    shop.execute("DROP TABLE fencepost_outbox")
    assert "has no outbox table" in await warnings(shop)
