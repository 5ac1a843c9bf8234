"""Nodes in this process that cannot reach each other's client ports, and forward over their peer ports."""

import asyncio
from contextlib import AsyncExitStack
from dataclasses import replace

import pytest
from msgspec import structs
from structlog.testing import capture_logs

from fencepost import Busy, Client, Command, Credentials, TlsFailed
from fencepost.base.errors import HandshakeRefused, IncarnationMismatch
from fencepost.base.principal import PermissionDenied, Unauthenticated
from fencepost.server import forwarding_watch
from fencepost.server.config.extensions import Extensions
from fencepost.server.config.file import load
from fencepost.transport import forwarded
from fencepost.transport.address import ThreadResolver, format_address
from fencepost.transport.dialling import dial
from fencepost.transport.tls.credentials import NodeCredentials
from fencepost.transport.wire.handshake import hello_of_client

from ..in_process import start
from ..transport.tls_helpers import Greeter
from ..waiting import eventually_async
from .http.world import CALM, HttpCluster, submit

pytestmark = pytest.mark.slow

CREDIT = Command("op-1", "ledger", "credit", payload={"cents": 1})


class Firewall:
    """A resolver that refuses the ``closed`` addresses."""

    def __init__(self, closed):
        self.closed = set(closed)

    async def resolve(self, host, port):
        if format_address(host, port) in self.closed:
            raise ConnectionRefusedError
        return [(host, port)]


@pytest.fixture
async def two_nodes(tmp_path, monkeypatch):
    """Starts a leader n1 and a follower n2, which is behind ``cluster.firewall``."""
    monkeypatch.setattr(forwarding_watch, "LOOK_S", 0.01)

    async def make(*overrides, tls=False, prepare=lambda leader: None):
        cluster = HttpCluster(tmp_path, nodes=["n1", "n2"], definitions=CALM, tls=tls)
        await stack.enter_async_context(cluster)
        cluster.firewall, plain = Firewall([cluster.endpoints["n1"]]), Extensions()
        behind = replace(plain, platform=replace(plain.platform, resolver=cluster.firewall))
        follower = await start(load(tmp_path / "n2.toml"), campaign=False, extensions=behind)
        stack.push_async_callback(follower.close)
        leader = await start(load(tmp_path / "n1.toml", overrides=overrides), campaign=False, prepare=prepare)
        stack.push_async_callback(leader.close)
        await eventually_async(lambda: leader.transport.is_connected("n2") and follower.transport.is_connected("n1"))
        leader.loop.campaign()
        await eventually_async(lambda: is_ready(leader) and is_ready(follower) and follower.raft.commit_index)
        return cluster, leader, follower

    async with AsyncExitStack() as stack:
        yield make


def failed_checks(node):
    return [each.detail for each in node.readiness(node.effects.status()).values() if not each.ok]


def is_ready(node):
    return not failed_checks(node)


async def problems_of(node):
    async with node.client() as client:
        return (await client.call("status", {}, endpoint=node.routes.own))["configuration"]["problems"]


def greet(address, credentials, **fields):
    hello = structs.replace(hello_of_client(), **fields)
    return dial(address, lambda: Greeter(hello, 1 << 20), ThreadResolver(), 30, credentials)


async def test_a_forwarded_request_has_the_rights_and_the_audit_line_of_its_caller(two_nodes):
    cluster, leader, follower = await two_nodes(tls=True)
    token, reader = await cluster.token("shop", "submit:ledger"), cluster.issue("rita", "read")
    await eventually_async(lambda: "shop" in follower.applier.cluster.state.tokens)
    with capture_logs() as logs:
        async with cluster.http("n2", token=token) as shop, cluster.http("n2", cluster.credentials) as admin:
            assert (await submit(shop, "a", wait="done")).json()["state"] == "succeeded"
            assert (await admin.post("/v1/resources/ledger/pause")).is_success
        leader.gate.audit.flush()
    audited = {(each["principal"], each["remote"]) for each in logs if each.get("outcome") in ("allowed", "ok")}
    assert audited == {("token shop", "127.0.0.1"), ("certificate admin", "127.0.0.1")}
    # The leader checks the caller itself, and does not rely on the follower's check.
    link = await greet(cluster.endpoints["n1"], reader)
    [certificate] = {
        each.certificate for each in leader.tls.sessions if each.certificate and each.certificate.name == "rita"
    }
    link.abort("done")
    async with follower.client(on_behalf_of=certificate) as client:
        with pytest.raises(PermissionDenied, match="rita"):
            await client.call("resource.resume", {"resource": "ledger"}, endpoint=cluster.peers["n1"])
        async with cluster.client() as operator:
            await operator.call("cert.revoke", {"serial": certificate.serial}, leader=True)
        with pytest.raises(Unauthenticated, match="revoked"):
            await client.call("status", {}, endpoint=cluster.peers["n1"])


async def test_only_a_node_of_this_incarnation_may_forward_to_the_peer_port(two_nodes):
    cluster, _, follower = await two_nodes(tls=True)
    address, own = cluster.peers["n1"], NodeCredentials(follower.tls)
    as_n2 = {"node_id": "n2", "cluster_id": cluster.cluster_id, "incarnation": 1}
    (await greet(address, own, **as_n2)).abort("done")
    with pytest.raises(HandshakeRefused, match="this is the peer port"):
        await greet(address, cluster.credentials)
    with pytest.raises(TlsFailed, match="lacks the role peer"):
        await greet(address, cluster.credentials, **as_n2)
    with pytest.raises(TlsFailed, match="must present a certificate"):
        await greet(address, Credentials(ca=cluster.credentials.ca, token=await cluster.token("t", "operate")), **as_n2)
    with pytest.raises(TlsFailed, match="belongs to node 'n2'"):
        await greet(address, own, **as_n2 | {"node_id": "n3"})
    with pytest.raises(IncarnationMismatch):
        await greet(address, own, **as_n2 | {"incarnation": 2})

    link = await greet(address, own, **as_n2)
    async with cluster.client(timeout_s=1) as operator:
        await asyncio.gather(
            operator.call("cert.revoke", {"serial": follower.tls.certificate.serial}, leader=True),
            return_exceptions=True,
        )
    await asyncio.wait_for(link.over, 30)
    with pytest.raises(TlsFailed, match="revoked"):
        await greet(address, own, **as_n2)


async def test_a_full_client_port_keeps_out_forwarded_callers_but_not_the_followers_program(two_nodes, monkeypatch):
    monkeypatch.setattr(forwarded, "NODE_CONNECTIONS_EXTRA", 1)
    cluster, leader, follower = await two_nodes("limits.client_connections=1")
    address = cluster.peers["n1"]
    async with Client([cluster.endpoints["n1"]]) as crowd, follower.client() as program:
        await crowd.status()
        with pytest.raises(Busy, match="the client port allows 1"):
            await greet(address, NodeCredentials(None, token="any", forwarder=follower.identity))
        assert (await program.submit(CREDIT)).state == "succeeded"
        with pytest.raises(Busy):
            await greet(address, NodeCredentials(None, forwarder=follower.identity))
        assert [each.peer for each in leader.transport._port.connections] == ["n2"]


async def test_forwarded_callers_leave_the_descriptors_that_are_kept_for_peers(two_nodes, monkeypatch):
    cluster, _, follower = await two_nodes()
    token = await cluster.token("shop", "submit")
    monkeypatch.setattr(forwarded, "ceiling", lambda kind: 0)
    with pytest.raises(Busy, match="open files"):
        await greet(cluster.peers["n1"], NodeCredentials(None, token=token, forwarder=follower.identity))
    async with follower.client() as program:
        assert (await program.submit(CREDIT)).state == "succeeded"


async def test_nodes_are_told_apart_although_they_have_the_same_client_address(two_nodes):
    cluster, leader, follower = await two_nodes()
    # Both machines would report 127.0.0.1:7101.
    leader.transport.node = leader.transport.node._replace(client_address=cluster.endpoints["n2"])
    follower.transport._links["n1"].client_address = cluster.endpoints["n2"]
    assert follower.routes.to_leader(cluster.endpoints["n2"]) == cluster.peers["n1"]
    async with cluster.http("n2") as http:
        assert (await submit(http, "a", wait="done")).json()["state"] == "succeeded"
        assert (await http.post("/v1/resources/ledger/pause")).is_success
        assert [each["role"] for each in (await http.get("/v1/cluster")).json()["nodes"]] == ["leader", "follower"]


async def test_a_follower_that_cannot_dial_its_leader_is_not_ready(two_nodes):
    cluster, _, follower = await two_nodes()
    cluster.firewall.closed.add(address := cluster.peers["n1"])
    follower.transport._links["n1"].connection.abort("the firewall has changed")
    detail = f"follows n1, but cannot reach its peer port at {address}: connection refused"
    await eventually_async(lambda: failed_checks(follower) == [detail])
    cluster.firewall.closed.remove(address)
    await eventually_async(lambda: is_ready(follower))


async def test_a_follower_without_its_leaders_address_forwards_to_where_the_leader_dials_from(two_nodes):
    cluster, _, follower = await two_nodes()
    follower.transport.set_peers({}, retired=())
    arrived = follower.transport._arrived["n1"]
    arrived.hello = structs.replace(arrived.hello, peer_address="")
    async with follower.client() as program:
        assert (await program.submit(CREDIT)).state == "succeeded"
    assert "n1" not in follower.transport.links()
    cluster.firewall.closed.add(cluster.peers["n1"])
    await eventually_async(lambda: "cannot reach its peer port" in str(failed_checks(follower)))
