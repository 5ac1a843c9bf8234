"""What a node tells on its ports after it has stopped, while its program runs on."""

import asyncio
from contextlib import asynccontextmanager

import httpx
import pytest

from fencepost import FencepostError, Node, NoEndpoint
from fencepost.base.errors import StorageFull
from fencepost.server.closing import CAUSE_LENGTH_MAX, stopped_error
from fencepost.transport.wire.codec import encode_refuse
from fencepost.transport.wire.framing import HANDSHAKE_BODY_BYTES_MAX

from ..cli.running import run
from ..machines.disk.support import accounts, pass_time, simulated
from .support import Add, counting

REMEDY = "free space on that disk, then start the node again"


async def fill_disk(cluster, name):
    def full():
        raise OSError(28, "No space left on device")

    node = cluster.nodes[name]
    cluster.files[name].hooks["sync"] = full
    await node.propose(1)
    with pytest.raises(StorageFull):
        await node.snapshot()
    return node


@asynccontextmanager
async def running(cluster):
    """Unlike the cluster's own block, this one does not raise a node's failure at its end."""
    try:
        await cluster.start()
        yield cluster
    finally:
        await cluster.close()


def mounted(node: Node, address: str = "127.0.0.1") -> httpx.AsyncClient:
    return httpx.AsyncClient(
        transport=httpx.ASGITransport(node.asgi(), client=(address, 1)), base_url="http://localhost"
    )


@simulated
async def test_peers_and_clients_leave_a_failed_leader_before_any_timeout():
    async def direct(source, host, port):
        return host, port

    cluster = accounts(3, election_timeout_s=5, heartbeat_s=0.5)
    cluster._network.route = direct  # A relay would accept connections for a port that is closed.
    async with running(cluster), cluster.client() as client:
        old, now = await cluster.leader(), asyncio.get_running_loop().time
        assert (await client.status()).node_id == old
        await fill_disk(cluster, old)
        failed_at = now()
        assert (await client.status()).node_id != old
        assert now() - failed_at < 2
        others = [node for name, node in cluster.nodes.items() if name != old]
        assert [(await node.propose(1)).result for node in others] == [2, 3]
        assert not others[0]._started.server.transport.is_connected(old)


@simulated
async def test_a_command_that_stops_the_node_is_named_to_clients_with_its_remedy(tmp_path):
    async with running(counting(tmp_path)) as cluster, cluster.client() as client:
        node = cluster.nodes[await cluster.leader()]
        await client.status()
        with pytest.raises(FencepostError):
            await node.propose(Add("poison", 1))
        await pass_time(0.1)
        with pytest.raises(NoEndpoint) as raised:
            await client.status()
        [told] = raised.value.tried
        assert "n1 has stopped: RuntimeError; while entry" in told
        assert "skip_entries=" in told
        status = node.status
        assert (status.role, status.leader, status.ready, status.age_s) == ("stopped", "", False, None)
        assert "cannot take it" in status.failure


@pytest.mark.slow
async def test_every_route_and_command_fails_with_the_cause_until_the_node_is_started_again(tmp_path):
    async with running(accounts(1, folder=tmp_path, http=True)) as cluster:
        node = await fill_disk(cluster, await cluster.leader())
        port = httpx.AsyncClient(base_url=f"http://{cluster.settings_of('n1').http}")
        async with port, mounted(node) as inside, mounted(node, "192.0.2.1") as stranger:
            for http in (port, inside):
                for path in ("/livez", "/readyz", "/readyz/disk", "/leader", "/metrics", "/v1/cluster"):
                    answer = await http.get(path)
                    assert (path, answer.status_code, answer.headers["x-fencepost-leader"]) == (path, 503, "")
                    assert f"(STORAGE_FULL); {REMEDY}" in answer.json()["detail"]
                assert (await http.get("/")).status_code == 200  # The page shows what /v1/cluster answers.
            assert (await stranger.get("/livez")).status_code == 401

        async def command(line):
            return await asyncio.to_thread(run, *line.split(), FENCEPOST_ENDPOINTS=cluster.endpoints[0])

        for line in ("check health --strict", "check live", "check ready", "status", "wait --for ready --timeout 1s"):
            result = await command(line)
            assert (line, result.exit_code, REMEDY in result.output) == (line, 3, True)
        cluster.files["n1"].hooks.clear()
        await cluster.restart()
        await cluster.leader()
        assert (await command("check health --strict")).exit_code == 0


@pytest.mark.slow
async def test_a_removed_node_is_not_ready_and_says_why(tmp_path):
    async with counting(tmp_path, 2) as cluster:
        name = await cluster.follower()
        node = cluster.nodes[name]
        await cluster.nodes[await cluster.leader()].remove_member(name)
        await node.stopped()
        assert not node.status.ready
        async with mounted(node) as http:
            assert "removed from the cluster" in (await http.get("/readyz")).json()["detail"]


def test_the_longest_cause_fits_into_a_handshake():
    text = "\udc80" * 10 * CAUSE_LENGTH_MAX
    refusal = encode_refuse(stopped_error("n1", StorageFull(text, next_step=text)))
    assert len(refusal) < HANDSHAKE_BODY_BYTES_MAX
