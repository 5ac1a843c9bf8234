"""Reloads of real processes: by signal, from the command line and over HTTP."""

import asyncio
import json
import signal
import urllib.request

import pytest

from fencepost.server.config.cluster_files import HTTP_PORT_OFFSET, client_address

from ..waiting import eventually_async
from .support import LEDGER, Load, audit, command, credit, endless, on_every_node, share_definitions, steady

pytestmark = pytest.mark.endure

REFUND = '[resources.ledger.effects.refund]\nsql = "INSERT INTO entries VALUES (:operation_id, :lane, -:cents)"\n'


def edit(path, old, new):
    assert old in path.read_text()
    path.write_text(path.read_text().replace(old, new))


def events(cluster, node, name):
    return [line for line in cluster.log_lines(node) if line.get("event") == name]


async def test_a_busy_cluster_is_reloaded_without_losing_or_repeating_an_effect(make_cluster):
    cluster = make_cluster(**steady(""))
    shared = share_definitions(cluster, LEDGER)
    http = client_address(cluster.peers["n1"], HTTP_PORT_OFFSET)
    edit(cluster.folder / "n1.toml", "[node]\n", f'[node]\nhttp = "{http}"\nlog_level = "warning"\n')
    cluster.start()
    await cluster.all_ready()
    async with cluster.client(timeout_s=60) as client:
        async with Load(client, endless(), window=32) as load:
            for limit in (3, 50, 7):
                await load.answered(len(load.answers) + 50)
                shared.write_text(LEDGER.replace("path =", f"batch_limit = {limit}\npath ="))
                assert (await command(cluster, "node reload")).count("changed resources.ledger") == 3

            shared.write_text(LEDGER + REFUND)
            edit(cluster.folder / "n3.toml", "[node]\n", "[node]\nlog_levle = 1\n")
            assert "n3: " in await command(cluster, "node reload", code=2)
            await on_every_node(cluster, lambda status: "refund" not in status["resources"]["ledger"]["effects"])
            cluster.signal(signal.SIGHUP, "n3")
            await eventually_async(
                lambda: asyncio.to_thread(events, cluster, "n3", "reload_refused"), within_s=30, what="the refusal"
            )
            assert "log_levle" in await command(cluster, "status")

            edit(cluster.folder / "n3.toml", "log_levle = 1\n", "")
            cluster.signal(signal.SIGHUP, "n2", "n3")
            edit(cluster.folder / "n1.toml", '"warning"', '"info"')
            request = urllib.request.Request(
                f"http://{http}/v1/node/reload", b"{}", {"Content-Type": "application/json"}
            )
            direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
            with await asyncio.to_thread(direct.open, request, timeout=30) as response:
                assert json.load(response)["changed"] == ["node.log_level", "resources.ledger"]
            await on_every_node(cluster, lambda status: "refund" in status["resources"]["ledger"]["effects"])
            await client.submit(credit("refund", "refund"))
        assert not load.errors

    await cluster.stop("n2")
    output = await command(cluster, "node reload", code=3)
    assert "n1: no change" in output
    assert "n2 could not be reached" in output
    assert "nothing was committed" not in output
    await cluster.stop()
    assert len(events(cluster, "n1", "reloaded")) == 2  # n1 logs reloads only since its log level was lowered.
    assert audit(cluster, [*load.answers, "refund"]).problems == []


async def test_corrected_addresses_of_peers_are_dialled_after_a_reload(make_cluster):
    cluster = make_cluster(nodes=("n1", "n2"))
    files = {node: (cluster.folder / f"{node}.toml").read_text() for node in cluster.nodes}
    unused = cluster.prepare("n3")
    edit(cluster.folder / "n1.toml", cluster.peers["n2"], unused)
    edit(cluster.folder / "n2.toml", cluster.peers["n1"], unused)
    cluster.nodes = ("n1", "n2")
    cluster.start()
    await on_every_node(
        cluster, lambda status: [bool(each["last_error"]) for each in status["peers"].values()] == [True]
    )

    (cluster.folder / "n1.toml").write_text(files["n1"])
    assert await command(cluster, "node reload n1") == "n1: changed peers.n2\n"
    await cluster.ready()
