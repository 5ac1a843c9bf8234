"""A node's ports refuse to open for other machines, and tell other users how to get in."""

import os

import httpx
import pytest

from fencepost import Client, Credentials, Node, NodeSettings, Outbox
from fencepost.base.errors import ConfigurationError
from fencepost.base.principal import Unauthenticated
from fencepost.server.config.cluster_files import client_address
from fencepost.testing.cluster.local import free_peer_addresses
from fencepost.transport import door
from fencepost.transport.tls.credentials import NodeCredentials

from ..cli.running import run
from ..in_process import configured, running
from .http.world import single_node, submit

ELSEWHERE = "192.0.2.1:7001"
"""No machine has this address, so not even a faulty door opens a port on the network."""


@pytest.mark.parametrize("port", ["peer", "client", "http"])
async def test_start_and_check_give_the_same_refusal(tmp_path, port):
    configuration = configured(tmp_path, "", **{port: ELSEWHERE})
    with pytest.raises(ConfigurationError, match=f"the {port} port {ELSEWHERE} is not opened") as standalone:
        async with running(configuration):
            pass
    peer = free_peer_addresses(["n1"])["n1"]
    ports = {"peer": peer, "client": client_address(peer), port: ELSEWHERE}
    with pytest.raises(ConfigurationError) as embedded:
        async with Node(NodeSettings(cluster_id="c", node_id="n1", data_dir=tmp_path / "embedded", **ports)):
            pass
    assert embedded.value.as_dict() == standalone.value.as_dict()


async def test_a_single_node_can_follow_the_remedy(tmp_path):
    with pytest.raises(ConfigurationError, match=r"insecure = true in .* Node\.single"):
        async with Node.single(tmp_path, outbox=Outbox(), address=ELSEWHERE):
            pass
    with pytest.raises(ConfigurationError) as beyond_the_door:
        async with Node.single(tmp_path, outbox=Outbox(), address=ELSEWHERE, insecure=True):
            pass
    assert "cannot listen" in beyond_the_door.value.message


@pytest.mark.parametrize("port", ["peer", "client", "http"])
def test_each_remedy_passes_the_check(tmp_path, monkeypatch, port):
    def check(*overrides):
        return run("node", "check-config", "n1.toml", *(f"--set={each}" for each in overrides))

    monkeypatch.chdir(tmp_path)
    configured(tmp_path, "", **{port: ELSEWHERE})
    assert (check().exit_code, f"the {port} port {ELSEWHERE} is not opened" in check().stderr) == (2, True)
    assert run("cert", "init", "--nodes", f"n1={ELSEWHERE}").exit_code == 0
    tls = ("tls.ca=tls/ca.crt", "tls.cert=tls/n1.crt", "tls.key=tls/n1.key")
    assert [check(*each).exit_code for each in (tls, ["node.insecure=true"], [*tls, "tls.allow_plain=true"])] == [
        0,
        0,
        2,
    ]
    assert check("node.http_require_credential=true").exit_code == (0 if port == "http" else 2)


@pytest.mark.parametrize("user", [0, 4321])
async def test_another_user_is_told_to_get_a_token_which_then_works(tmp_path, monkeypatch, user):
    async with single_node(tmp_path) as own, httpx.AsyncClient(base_url=own.base_url, trust_env=False) as http:
        token, addresses = await own.cluster.token("shop", "submit", "read"), own.node.configuration.node
        assert (await own.get("v1/cluster")).is_success
        monkeypatch.setattr(os, "geteuid", lambda: 1234)
        monkeypatch.setattr(door, "owner_of", lambda remote, own: user)
        refused = await submit(http, "a")
        assert (refused.status_code, "fencepost token create" in refused.json()["next"]) == (401, True)
        assert [(await http.get(path)).status_code for path in ("readyz", "metrics")] == [200, 200]
        assert (await submit(own, "a")).is_success, "a connection is checked only once"
        http.headers["Authorization"] = f"Bearer {token}"
        assert (await submit(http, "b")).is_success

        async with Client([addresses.client], credentials=Credentials(token=token)) as client:
            assert (await client.call("status", {}))["node_id"] == "n1"
        async with Client([addresses.client]) as client:
            if user == 0:
                assert (await client.call("status", {}))["node_id"] == "n1"
            else:
                with pytest.raises(Unauthenticated) as raised:
                    await client.call("status", {})
                assert "fencepost token create" in raised.value.next_step
        async with Client([addresses.peer], credentials=NodeCredentials(None, forwarder=own.node.identity)) as client:
            with pytest.raises(Unauthenticated):
                await client.call("status", {})
