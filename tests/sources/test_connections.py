"""A PostgreSQL source gives up a connection only if another server has answered."""

import asyncio
from contextlib import AsyncExitStack

import pytest

from fencepost.sources import address_watch
from fencepost.sources.address_watch import AddressWatch
from fencepost.sources.settings import PostgresSource
from fencepost.sources.table import Owner

from ..servers.address import address_of
from ..servers.postgres import SecondServer, login_role
from ..servers.program import shared
from ..waiting import eventually_async
from .support import only_postgres

pytestmark = only_postgres

SESSIONS = "SELECT pid FROM pg_stat_activity WHERE usename = 'relay' ORDER BY pid"


@pytest.fixture(autouse=True)
def frequent_questions(monkeypatch):
    monkeypatch.setattr(address_watch, "ASK_S", 0.02)
    monkeypatch.setattr(address_watch, "REST_S", 0.01)


@pytest.mark.parametrize("refusal", ["NOLOGIN", "CONNECTION LIMIT 1"])
async def test_source_keeps_its_connections_while_no_new_one_can_be_opened(shop, postgres, refusal):
    async def asked(times):
        for _ in range(times):
            await eventually_async(lambda before=watch.latest: watch.latest != before, what="a question")

    with login_role(postgres, "relay") as url:
        shop.execute("GRANT ALL ON ALL TABLES IN SCHEMA public TO relay")
        shop.execute("GRANT ALL ON ALL SEQUENCES IN SCHEMA public TO relay")
        async with shop.node(keys=f'kind = "postgres"\nurl = "{url}"\n') as node:
            await shop.status(state="active", backlog=0)
            watch = node._started.server.sources.relay("shop").address
            shop.execute(f"ALTER ROLE relay {refusal}")
            await eventually_async(lambda: watch.latest.asked_ns and not watch.latest.server, what="a refusal")
            await eventually_async(lambda: len(shop.execute(SESSIONS).fetchall()) == 2, what="two sessions")
            sessions = shop.execute(SESSIONS).fetchall()
            await asked(3)
            shop.insert(1)
            await eventually_async(lambda: shop.charged, what="the command")
            await shop.status(state="active", backlog=0)
            assert set(sessions) <= set(shop.execute(SESSIONS).fetchall())


@pytest.mark.parametrize("relay_moves_first", [False, True])
async def test_only_the_connections_to_the_former_server_are_given_up(shop, postgres, pytestconfig, relay_moves_first):
    new, moves = shared(SecondServer, pytestconfig), []
    new.empty()
    async with AsyncExitStack() as stack:
        address = await stack.enter_async_context(address_of(postgres.port))
        connect = PostgresSource(name="shop", url=shop.url.replace(str(postgres.port), str(address.port))).connector({})
        table, survey, probe = tables = [connect() for _ in range(3)]
        for each in tables:
            stack.push_async_callback(each.close)
        watch = AddressWatch("shop", table, survey, lambda: 1, lambda: moves.append(1))
        await table.claim(Owner("c", 1, 1), [])
        old = await survey.addressed_server()
        await watch.watch(probe)
        address.target = new.port
        if relay_moves_first:
            await table.close()
            await table.create()
            await table.claim(Owner("c", 1, 1), [])
        await watch.watch(probe)
        reached = await asyncio.gather(table.addressed_server(), survey.addressed_server())
        assert reached == [watch.latest.server] * 2 != [old] * 2
        await watch.watch(probe)  # The table has yet to be claimed there, unless it has moved first.
        await asyncio.gather(table.addressed_server(), survey.addressed_server())
        assert (bool(moves), [each._connection.sessions_opened for each in tables]) == (
            not relay_moves_first,
            [2, 2, 3],
        )
