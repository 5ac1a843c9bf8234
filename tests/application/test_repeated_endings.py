"""A database handler's ledger tells an ending that a restore repeats from that of a new command with an old id."""

import asyncio
import shutil
import sqlite3
from contextlib import ExitStack, closing
from datetime import timedelta
from functools import partial

import pytest

from fencepost import Client, EffectContext, Ending, Node, NodeSettings, NotFound, Outbox
from fencepost.server.config.cluster_files import client_address
from fencepost.testing.cluster.local import free_peer_addresses

from ..cli.running import run
from ..waiting import eventually_async

pytestmark = pytest.mark.slow


class Shop:
    def __init__(self, folder, address):
        self.address, self.data, self.result = address, folder / "data", "ch_1"
        self.connect = partial(sqlite3.connect, folder / "shop.db", timeout=30, check_same_thread=False)
        with closing(self.connect()) as db:
            db.execute("CREATE TABLE shipments(charge)")

    def node(self, **settings):
        outbox = Outbox()
        outbox.database("db", connect=self.connect)
        outbox.handlers("cards", guarantee="keyed")

        @outbox.effect(resource="db")
        def ship(context: EffectContext, ending: Ending[int, str], db: sqlite3.Connection) -> None:
            db.execute("INSERT INTO shipments VALUES (?)", (ending.result,))

        @outbox.effect(resource="cards", on_end=ship)
        def charge(context: EffectContext, cents: int) -> str:
            return self.result

        self.charge, self.outbox = charge, outbox
        addresses = {"peer": self.address, "client": client_address(self.address)}
        settings = NodeSettings(cluster_id="shop", node_id="n1", data_dir=self.data, **addresses, **settings)
        return Node(settings, outbox=outbox)

    async def sell(self, client, name="charge-1"):
        """Returns the shipments once the charge's follow-up has succeeded."""

        async def is_shipped():
            return [each.state for each in (await client.get(name)).follow_ups] == ["succeeded"]

        await (await self.outbox.submit(self.charge, 5, id=name)).committed()
        await eventually_async(is_shipped)
        with closing(self.connect()) as db:
            return [charge for (charge,) in db.execute("SELECT charge FROM shipments")]


@pytest.fixture
def shop(tmp_path):
    with ExitStack() as stack:
        yield Shop(tmp_path, free_peer_addresses(["a"], reserved=stack)["a"])


@pytest.mark.parametrize("result", ["ch_1", "ch_2"])
async def test_resubmitted_command_is_not_shipped_again_after_a_restore(shop, tmp_path, result):
    async with shop.node(), Client([client_address(shop.address)]) as client:
        await shop.sell(client, "before")
        await client.backup(tmp_path / "backup")
        shipped = await shop.sell(client)
    shutil.rmtree(shop.data)
    assert run("snapshot", "restore", str(tmp_path / "backup"), str(shop.data)).exit_code == 0
    shop.result = result
    async with shop.node(), Client([client_address(shop.address)]) as client:
        await client.release_cluster()
        assert await shop.sell(client) == shipped == ["ch_1", "ch_1"]


async def test_held_cluster_lists_a_follow_up_with_its_command(shop, tmp_path):
    endpoint = client_address(shop.address)
    async with shop.node(), Client([endpoint]) as client:
        await (await shop.outbox.submit(shop.charge, 5, id="renewal", not_before=timedelta(days=1))).committed()
        await client.backup(tmp_path / "backup")
    shutil.rmtree(shop.data)
    assert run("snapshot", "restore", str(tmp_path / "backup"), str(shop.data)).exit_code == 0
    async with shop.node(), Client([endpoint]) as client:
        await client.cancel("renewal")
        listed = await asyncio.to_thread(run, "cluster", "release", "--dry-run", "--endpoints", endpoint)
    assert "db ship  the follow-up of renewal" in listed.stdout


async def test_identical_command_is_shipped_again_if_its_id_may_be_reused(shop):
    async def is_forgotten():
        try:
            return not await client.get(follow_up.id)
        except NotFound:
            return True

    async with shop.node(retention_s=3, reuse_ids_after_s=0), Client([client_address(shop.address)]) as client:
        await shop.sell(client)
        (follow_up,) = (await client.get("charge-1")).follow_ups
        await eventually_async(is_forgotten)
        assert await shop.sell(client) == ["ch_1", "ch_1"]
