"""A node has run alone, and its user adds ``peers`` to make it a cluster. The error's remedy is followed to its end."""

import asyncio
import shutil
from contextlib import AsyncExitStack, ExitStack

import pytest

from fencepost import FencepostError, Node, NodeSettings, SqliteMachine
from fencepost.server.config.cluster_files import client_address, node_tables
from fencepost.testing.cluster.local import free_peer_addresses, node_command

from .support import LEDGER, MAJORITY_FOUNDS, command, fencepost

NAMES = ("n1", "n2", "n3")


def insert(db, context, number: int) -> None:
    db.execute("INSERT INTO numbers VALUES (?)", [number])


@pytest.mark.slow
async def test_embedded_founders_raise_the_way_to_join(tmp_path):
    def node(name, others=NAMES, **more):
        peers = {each: addresses[each] for each in others if each != name}
        own = {"peer": addresses[name], "client": client_address(addresses[name])}
        settings = NodeSettings(cluster_id="c", node_id=name, data_dir=tmp_path / name, peers=peers, **own, **more)
        return Node(settings, SqliteMachine(tmp_path / f"{name}.db", schema="CREATE TABLE numbers (n)", apply=insert))

    with ExitStack() as reserved:
        addresses = free_peer_addresses(NAMES, reserved=reserved)
        async with node("n1", ()) as alone:
            await alone.propose(1)
        async with AsyncExitStack() as running:
            first = await running.enter_async_context(node("n1"))
            for name in ("n2", "n3"):
                for _ in ("meets the older cluster", "starts again"):
                    with pytest.raises(FencepostError, match="an older cluster of this id exists") as caught:
                        async with node(name) as founder:
                            await (founder.propose(0) if name == "n2" else founder.read(lambda db: None))
                    assert caught.value.outcome != "unknown"
                    assert "join=True" in caught.value.next_step
                assert caught.value.code == "CLUSTER_EXISTS"
                shutil.rmtree(tmp_path / name)
                for file in tmp_path.glob(f"{name}.db*"):
                    file.unlink()
                joined = await running.enter_async_context(node(name, join=True))
                await first.add_member(name, addresses[name])
            await first.close()
            await joined.propose(2, id="after")
            assert await joined.read(lambda db: db.execute("SELECT n FROM numbers").fetchall()) == [(1,), (2,)]


@pytest.mark.endure
async def test_servers_that_founded_a_second_cluster(make_cluster):
    cluster = make_cluster(commands=dict.fromkeys(("n2", "n3"), node_command(MAJORITY_FOUNDS)))
    folder, peers = cluster.folder, cluster.peers
    with_peers = {name: (folder / f"{name}.toml").read_text() for name in NAMES}
    own = node_tables(cluster.cluster_id, "n1", peers["n1"], cluster.endpoints["n1"], {})
    (folder / "n1.toml").write_text(own + LEDGER)
    cluster.start("n1")
    await cluster.ready()
    await cluster.stop("n1")
    (folder / "n1.toml").write_text(with_peers["n1"])
    for _ in ("found a cluster", "restart it"):
        await cluster.stop(*cluster.running())
        cluster.start("n2", "n3")
        await cluster.caught_up(1, "n2", "n3")  # A node learns of the founding when it applies the first entry.
    cluster.start("n1")

    async def check(name, code):
        line = ("check", "health", "--endpoints", cluster.endpoints[name])
        while (ran := await fencepost(*line)).code != code:
            pass
        return ran.stdout

    async with asyncio.timeout(60):
        assert "n2 has another history: n2 runs a second cluster" in await check("n1", 8)
        assert "n1 has another history" in await check("n2", 8)
    await cluster.stop("n2", "n3")
    for name in ("n2", "n3"):
        shutil.rmtree(folder / name)
        cluster.start(name)
        assert await cluster.exit_code(name, within_s=30) == 2
        assert f"fencepost member add {name} HOST:PORT" in cluster.log_path(name).read_text()
        shutil.rmtree(folder / name)
        (folder / f"{name}.toml").write_text(with_peers[name].replace("[cluster]\n", "[cluster]\njoin = true\n"))
        cluster.start(name)
        await command(cluster, f"member add {name} {peers[name]}")
    assert (await cluster.leader())["voters"] == list(NAMES)
    assert "history" not in (await fencepost("check", "health", "--endpoints", cluster.endpoints["n1"])).stdout
