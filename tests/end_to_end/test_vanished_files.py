"""Nothing takes the place of a file or directory that the cluster has used, unless an operator says so."""

import asyncio
import shutil
import sqlite3
from contextlib import closing

import pytest

from fencepost import Command, EffectContext, Node, Outbox, Wait
from fencepost.api.resources import ClaimResource
from fencepost.client.api import Client
from fencepost.server.config.cluster_files import client_address
from fencepost.testing.cluster.local import free_peer_addresses

from ..waiting import eventually_async
from .support import endpoints, fencepost

pytestmark = [pytest.mark.slow, pytest.mark.servers]

SCHEMA = "CREATE TABLE IF NOT EXISTS paid (id TEXT)"
KINDS = {
    "sqlite": f"""path = "{{}}/ledger.db"\nschema = "{SCHEMA}"
        effects.pay.sql = "INSERT INTO paid VALUES (:operation_id)"\n""",
    "file": 'path = "{}/files"\neffects.pay.steps = [["append", "paid", "{{operation_id}}"]]\n',
}


def paid(volume):
    if (volume / "files").exists():
        return (volume / "files" / "paid").read_text().split()
    with closing(sqlite3.connect(volume / "ledger.db")) as database:
        return [each for (each,) in database.execute("SELECT id FROM paid")]


async def pay(client, name, wait=Wait.DONE):
    return (await client.submit(Command(name, "ledger", "pay", "", b"1"), wait=wait)).state


async def refuses(client, words):
    async def has_refused():
        resource = (await client.status()).resources.get("ledger")
        return resource and words in resource.last_error and "used the resource before" in resource.last_error

    await eventually_async(has_refused)


@pytest.fixture
def volume(tmp_path):
    (tmp_path / "volume").mkdir()
    return tmp_path / "volume"


def unmount(volume):
    away = volume.rename(volume.with_name("away"))
    volume.mkdir()
    return away


@pytest.mark.parametrize("kind", KINDS)
async def test_commands_wait_for_the_data_or_for_an_operator(make_cluster, volume, kind):
    definitions = f'[resources.ledger]\nkind = "{kind}"\n{KINDS[kind].format(volume)}'
    cluster = make_cluster(definitions=definitions)
    cluster.start()
    leader = (await cluster.ready())["node_id"]
    async with cluster.client() as client:
        assert await pay(client, "a") == "succeeded"

        # A node that has never opened the file takes over.
        away = unmount(volume)
        cluster.kill(leader)
        await pay(client, "b", Wait.COMMITTED)
        await refuses(client, str(volume))
        cluster.start(leader)
        health = await fencepost("check", "health", "--strict", "--endpoints", endpoints(cluster))
        assert health.code == 8
        assert "fencepost resource claim ledger --new" in " ".join((health.stdout + health.stderr).split())
        assert list(volume.iterdir()) == []
        away.replace(volume)
        assert await pay(client, "b") == "succeeded"
        assert paid(volume) == ["a", "b"]

        # It goes for good while the leader is using it.
        shutil.rmtree(unmount(volume))
        await pay(client, "c", Wait.COMMITTED)
        await refuses(client, str(volume))
        assert list(volume.iterdir()) == []
        assert (
            await fencepost("resource", "claim", "ledger", "--new", "--wait", "--endpoints", endpoints(cluster))
        ).code == 0
        assert await pay(client, "c") == "succeeded"
        assert paid(volume) == ["c"]

        # The operator's word has counted only once.
        shutil.rmtree(unmount(volume))
        await pay(client, "d", Wait.COMMITTED)
        await refuses(client, str(volume))


@pytest.mark.parametrize("has_handler", [False, True])
async def test_a_file_that_the_application_has_created_anew_takes_no_command(tmp_path, volume, has_handler):
    def connect():
        connection = sqlite3.connect(volume / "ledger.db", timeout=30)
        connection.execute(SCHEMA)
        return connection

    def node():
        outbox = Outbox()
        if has_handler:
            outbox.database("ledger", connect=connect, required=False)

            @outbox.effect(resource="ledger", name="pay")
            def handler(context: EffectContext, _: int, connection) -> None:
                connection.execute("INSERT INTO paid VALUES (?)", (context.operation_id,))
        else:
            effects = {"pay": "INSERT INTO paid VALUES (:operation_id)"}
            outbox.sqlite("ledger", volume / "ledger.db", effects=effects, required=False)
        connect().close()
        return Node.single(tmp_path / "data", outbox=outbox, address=address, http=False)

    address = free_peer_addresses(["n1"])["n1"]
    async with node(), Client([client_address(address)]) as client:
        assert await pay(client, "a") == "succeeded"
    await asyncio.to_thread(unmount, volume)
    async with node(), Client([client_address(address)]) as client:
        await pay(client, "b", Wait.COMMITTED)
        await refuses(client, "without this resource's fence")
        assert paid(volume) == []
        await client.ask(ClaimResource("ledger", new=True))
        assert await pay(client, "b") == "succeeded"
        assert paid(volume) == ["b"]
