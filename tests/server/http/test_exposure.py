"""What nodes report about certificates, and tokens on a plain cluster."""

import json

import pytest
from prometheus_client.parser import text_string_to_metric_families

from fencepost.server.config.certificates import describe

from ...end_to_end.support import command
from ...own_network import in_own_network
from .world import CREDIT, JSON, HttpCluster, single_node, submit


async def test_the_expiry_of_certificates_is_a_metric(tmp_path):
    async with single_node(tmp_path, tls=True) as http:
        families = {each.name: each for each in text_string_to_metric_families((await http.get("metrics")).text)}
    samples = families["fencepost_certificate_expiry_timestamp_seconds"].samples
    assert {each.labels["certificate"]: each.value for each in samples} == {
        "node": describe(tmp_path / "tls/n1.crt")["expires_s"],
        "authority": describe(tmp_path / "tls/ca.crt")["expires_s"],
    }


async def test_a_proxys_password_and_a_byte_order_mark_are_ignored(tmp_path):
    async with single_node(tmp_path, node_keys="insecure = true") as http:
        http.auth, body = ("ann", "password"), json.dumps(CREDIT | {"id": "a"}).encode("utf-8-sig")
        for origin, status in ((http.cluster.url("n1"), 200), ("http://other.invalid", 403)):
            response = await http.post("v1/commands?wait=done", content=body, headers=JSON | {"Origin": origin})
            assert response.status_code == status


async def test_a_credential_can_be_required_on_loopback(tmp_path):
    async with single_node(tmp_path, node_keys="http_require_credential = true\ninsecure = true") as http:
        assert (await submit(http, "a")).status_code == (await http.get("v1/cluster")).status_code == 401
        assert (await http.get("readyz")).status_code == 200
        http.headers["Authorization"] = f"Bearer {await http.cluster.token('shop', 'submit')}"
        assert (await submit(http, "a", wait="done")).json()["replayed"] is False


@pytest.mark.endure
async def test_a_node_without_tls_beyond_loopback_forwards_an_access_token(request, tmp_path):
    if not in_own_network(request):
        return
    async with HttpCluster(tmp_path, nodes=["n1", "n2"]) as cluster:
        for node in cluster.nodes:
            file = tmp_path / f"{node}.toml"
            file.write_text(file.read_text().replace('client = "127.0.0.1', 'insecure = true\nclient = "0.0.0.0'))
        cluster.start()
        await cluster.ready()
        await command(cluster, "cluster transfer-leader n2")
        async with cluster.http("n1", token=await cluster.token("shop", "submit")) as http:
            assert await cluster.roles() == ("n2", "n1")
            assert (await submit(http, "a", wait="done")).status_code == 200
