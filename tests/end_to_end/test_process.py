"""Node processes with few descriptors, an unread log, a copied directory or wildcard addresses."""

import asyncio
import shutil
import socket
from contextlib import ExitStack

import httpx
import pytest

from fencepost.testing.cluster.local import node_command
from fencepost.transport.address import parse_address

from ..own_network import in_own_network
from ..transport.listener_helpers import HELLO, bodies
from ..waiting import eventually_async
from .support import FAST, LEDGER, credit, fencepost

pytestmark = [pytest.mark.slow, pytest.mark.servers]


def edit(cluster, node, old, new):
    path = cluster.folder / f"{node}.toml"
    assert old in path.read_text()
    path.write_text(path.read_text().replace(old, new))


def get(address, path):
    return httpx.get(f"http://{address}{path}", trust_env=False, timeout=30)


def with_http(make_cluster, prelude, **options):
    cluster = make_cluster(nodes=["n1"], command=node_command(prelude), **options)
    http = make_cluster(nodes=["spare"]).peers["spare"]
    edit(cluster, "n1", "[node]\n", f'[node]\nhttp = "{http}"\n')
    cluster.start()
    return cluster, http


async def test_connection_flood_leaves_file_descriptors_for_the_log(make_cluster):
    cluster, http = with_http(
        make_cluster,
        "import resource; resource.setrlimit(resource.RLIMIT_NOFILE, (64, 128))",
        definitions=FAST + LEDGER + '[storage]\nsegment = "64KiB"\n',
    )
    await cluster.ready()
    with ExitStack() as held:

        def flood(address, data):
            for _ in range(130):
                last = held.enter_context(socket.create_connection(parse_address(address), timeout=30))
                last.sendall(data)
            return last.recv(4096)

        async with cluster.client() as client:
            await client.submit(credit("before"))
            [refusal] = bodies(flood(cluster.endpoints["n1"], HELLO))
            assert refusal.code == "BUSY"
            assert "limit of 128 open files" in refusal.message
            assert get(http, "/livez").status_code == 200
            assert flood(http, b"").startswith(b"HTTP/1.1 503")
            assert bodies(flood(cluster.peers["n1"], b""))[0].code == "BUSY"
            for _ in range(4):
                await client.propose(bytes(70_000))
            assert (await client.call("status", {}))["disk"]["segments"] > 2
            assert (await client.submit(credit("after"))).state == "succeeded"


@pytest.mark.parametrize("reader", ["", "os.close(reader)"], ids=["stuck", "gone"])
async def test_a_node_serves_and_stops_while_its_log_is_not_read(make_cluster, reader):
    prelude = (
        "import os, fencepost.server.process.stderr as s; s.QUEUED_BYTES_MAX = 1000\n"
        "reader, w = os.pipe(); os.dup2(w, 2)\n"
    )
    cluster, http = with_http(make_cluster, prelude + reader)
    await cluster.ready()
    async with cluster.client() as client:
        answers = await asyncio.gather(*(client.submit(credit(f"op-{number}")) for number in range(600)))
    assert {answer.state for answer in answers} == {"succeeded"}

    async def dropped():
        metrics = get(http, "/metrics").text
        return float(metrics.split("\nfencepost_log_lines_dropped_total ")[1].split()[0])

    await eventually_async(dropped, within_s=30, what="dropped lines in the metrics")
    assert await cluster.stop() == {"n1": 0}


@pytest.mark.endure
async def test_copy_of_a_running_follower_exits_and_the_original_stays_a_member(make_cluster):
    cluster = make_cluster(nodes=["n1", "n2"])  # With two nodes, nothing commits without the follower.
    cluster.start()
    follower = "n2" if (await cluster.ready())["node_id"] == "n1" else "n1"
    copy = make_cluster(nodes=[follower])
    shutil.copytree(cluster.data_path(follower), copy.data_path(follower))
    shutil.copy(cluster.folder / f"{follower}.toml", copy.folder)
    edit(copy, follower, cluster.peers[follower], copy.peers[follower])
    edit(copy, follower, cluster.endpoints[follower], copy.endpoints[follower])
    copy.start()
    assert await copy.exit_code(follower, within_s=30) == 2
    assert "ALREADY_RUNNING" in copy.log_path(follower).read_text()
    async with cluster.client() as client:
        assert (await client.submit(credit("with-the-original"))).state == "succeeded"

        # A supervisor restarts the node on the copied directory while the original node is down.
        cluster.kill(follower)
        copy.start()
        await eventually_async(
            lambda: "only the process at its configured address" in copy.log_path(follower).read_text(),
            within_s=30,
            what="the refusal of the restarted copy",
        )
        cluster.start(follower)
        assert (await client.submit(credit("after-its-restart"))).state == "succeeded"
    assert await copy.exit_code(follower, within_s=30) == 2


@pytest.mark.endure
async def test_wildcard_addresses_are_never_advertised(make_cluster, request):
    if not in_own_network(request):
        return
    cluster = make_cluster(nodes=["n1"])
    edit(cluster, "n1", "127.0.0.1", "0.0.0.0")
    edit(cluster, "n1", "[node]\n", "[node]\ninsecure = true\n")
    cluster.start()
    status = await cluster.ready()
    assert "0.0.0.0" not in str(status)
    address, file = cluster.prepare("n2"), cluster.folder / "n2.toml"
    file.unlink()
    ran = await fencepost(
        "member", "config", "n2", address, "--like", "n1.toml", "--out", "n2.toml", cwd=cluster.folder
    )
    assert ran.code == 0, ran.stderr
    assert "0.0.0.0" not in file.read_text()
    cluster.start("n2")
    async with cluster.client() as client:
        await client.call("member.add", {"node": "n2", "address": address, "learner": True})
        await cluster.caught_up((await client.submit(credit("joined"))).index)
        assert "0.0.0.0" not in str(await client.call("member.list", {}))
        status = await client.call("status", {}, endpoint=cluster.endpoints["n2"])
    assert status["leader_client_address"] == cluster.endpoints["n1"]
