"""The HTTP API of three node processes with TLS, also through clients written by others."""

import asyncio
import json
import os
import shutil
import sqlite3
import ssl
import sys
from collections import Counter
from contextlib import closing, suppress
from pathlib import Path

import pytest
import pytest_asyncio

from fencepost.transport.address import parse_address

from ...processes import run_process
from ...waiting import eventually, eventually_async
from .world import CREDIT, WAITS, HttpCluster, batch, events_until, problem, submit

pytestmark = [pytest.mark.endure, pytest.mark.asyncio(loop_scope="module")]


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def cluster(tmp_path_factory):
    async with HttpCluster(tmp_path_factory.mktemp("http"), tls=True) as running:
        running.start()
        await running.ready()
        running.admin_token = await running.token("all", "submit", "scope", "operate")
        yield running


def run(folder, *command):
    path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    done = run_process(command, cwd=folder, env={"PATH": path})
    return done.stdout


async def test_a_follower_forwards_under_the_callers_identity(cluster):
    token, operator = await cluster.token("shop", "submit:ledger"), cluster.issue("olga", "operate")
    leader, follower = await cluster.roles()
    async with cluster.http(follower, token=token) as shop, cluster.http(follower, operator) as olga:
        assert (await submit(shop, "forwarded", WAITS)).status_code == 202
        assert (await shop.get("/v1/commands/forwarded")).json()["state"] == "committed"
        for refused, right in (
            (await submit(shop, "x", CREDIT | {"resource": "mail"}), "submit:mail"),
            (await submit(olga, "x"), "submit:ledger"),
            (await shop.post("/v1/commands/forwarded/cancel"), "operate"),
            (await shop.get("/v1/events"), "read"),
        ):
            assert (refused.status_code, repr(right) in refused.json()["detail"]) == (403, True)
        assert (await olga.post("/v1/commands/forwarded/cancel")).json()["state"] == "cancelled"

    def audited():
        lines = [line for line in cluster.log_path(leader).read_text().splitlines() if "forwarded" in line]
        return all(any(name in line for line in lines) for name in ("shop", "olga"))

    eventually(audited, within_s=30, what="both callers in the leader's audit lines")
    assert all(token not in cluster.log_path(node).read_text() for node in cluster.nodes)


async def test_no_route_works_without_a_credential_and_revocation_ends_a_stream(cluster):
    token = await cluster.token("viewer", "read")
    _, follower = await cluster.roles()
    async with cluster.http(follower, token=token) as revoked, cluster.http(follower) as anonymous:
        async with revoked.stream("GET", "/v1/events") as stream, cluster.client() as client, asyncio.timeout(30):
            await client.call("token.revoke", {"name": "viewer"}, leader=True)
            assert (stream.status_code, b"UNAUTHENTICATED" in await stream.aread()) == (200, True)
        for path, methods in (await anonymous.get("/openapi.json")).json()["paths"].items():
            for method in methods:
                for http in (anonymous, revoked):
                    assert problem(await http.request(method, path)) == (401, "UNAUTHENTICATED")


async def test_leases_and_events_continue_on_another_node_after_a_transfer(cluster):
    leader, follower = await cluster.roles()
    async with cluster.http(follower, cluster.credentials) as http, cluster.http(leader, cluster.credentials) as other:

        def scope(action, **body):
            return http.post(f"/v1/scopes/tenant/7/{action}", json=body)

        first = (await scope("acquire", ttl_s=600, holder="a")).json()
        assert problem(await scope("acquire")) == (409, "SCOPE_HELD")
        second = (await scope("acquire", ttl_s=600, queue=True)).json()["lease"]
        last, seen = (await events_until(other, lambda event: event["event"] == "activated"))[-1]

        term = (await http.post("/v1/cluster/transfer", json={"target": follower})).json()["term"]
        events = await events_until(http, lambda event: "index" in event and event["token"]["term"] == str(term), last)
        assert min(event["index"] for _, event in events if "index" in event) > seen["index"]

        assert (await other.post("/v1/scopes/tenant%2F7/renew", json={"lease": first["lease"]})).json() == first
        assert (await other.post("/v1/scopes/another/renew", json={"lease": first["lease"]})).status_code == 409
        assert (await other.get("/v1/scopes?prefix=tenant")).json()["scopes"][0]["holder"] == "a"
        assert (await scope("resign")).json()["token"] == first["token"]
        assert problem(await scope("renew", lease=first["lease"])) == (409, "LEASE_LOST")
        assert (await scope("renew", lease=second)).status_code == 202
        await scope("release", lease=first["lease"])
        token = (await scope("renew", lease=second)).json()["token"]
        assert int(token.split(".")[1]) > int(first["token"].split(".")[1])


GENERATED = """
import ssl, sys
from fencepost_client import AuthenticatedClient
from fencepost_client.api.cluster import get_cluster
from fencepost_client.api.commands import get_command, list_commands, submit_command
from fencepost_client.models import Submission, SubmitCommandWait

client = AuthenticatedClient(sys.argv[1], token=sys.argv[2], verify_ssl=ssl.create_default_context(cafile="tls/ca.crt"))
body = Submission("ledger", "credit", {"cents": 7})
print(submit_command.sync(client=client, body=body, idempotency_key="generated", wait=SubmitCommandWait.DONE).state)
print(submit_command.sync(client=client, body=body, idempotency_key="curl").code)
print(get_command.sync("curl", client=client).payload["cents"], len(get_cluster.sync(client=client).nodes))
print(list_commands.sync(client=client, search="gener").commands[0].id)
"""


@pytest.mark.skipif(not shutil.which("curl"), reason="curl is not installed")
async def test_curl_and_a_client_generated_from_the_openapi_document_work(cluster):
    folder, url = cluster.folder, cluster.url((await cluster.roles())[1])
    curl = ("curl", "-sSf", "--cacert", "tls/ca.crt", "--cert", "tls/admin.crt", "--key", "tls/admin.key")
    headers = ("-HIdempotency-Key: curl", "-HContent-Type: application/json", "-HTransfer-Encoding: chunked")
    run(folder, *curl, *headers, "-d", json.dumps(CREDIT), f"{url}/v1/commands")
    run(folder, *curl, "-O", f"{url}/openapi.json")
    run(folder, "openapi-spec-validator", "openapi.json")
    (folder / "generator.yml").write_text("content_type_overrides: {application/x-ndjson: application/octet-stream}")
    options = ("--path=openapi.json", "--meta=none", "--config=generator.yml", "--fail-on-warning")
    run(folder, "openapi-python-client", "generate", *options)
    printed = run(folder, sys.executable, "-c", GENERATED, url, cluster.admin_token)
    assert printed.split() == ["succeeded", "OPERATION_ID_REUSED", "1", "3", "generated"]


SCHEMATHESIS = """
# A schema cannot express every rule: limits count bytes, and a command needs one of three sources of its id.
checks.positive_data_acceptance.enabled = false
# A command for an undefined resource waits, so wait=done times out.
checks.not_a_server_error.expected-statuses = ["2xx", "4xx", "504"]
[[operations]]
include-operation-id = ["submit_command", "submit_batch"]
parameters = { timeout = "50ms", generate_id = true }
"""


async def test_schemathesis_finds_no_difference_from_the_openapi_document(cluster):
    (cluster.folder / "schemathesis.toml").write_text(SCHEMATHESIS)
    url = cluster.url((await cluster.roles())[1]) + "/openapi.json"
    headers = ("-H", f"Authorization: Bearer {cluster.admin_token}", "-H", "Accept: application/json")
    options = ("--tls-verify=tls/ca.crt", "--seed=1", "--max-examples=5", "--phases=coverage,fuzzing")
    run(cluster.folder, "schemathesis", "run", url, *headers, *options)


async def test_schemathesis_finds_no_difference_in_the_routes_of_a_log(tmp_path):
    async with HttpCluster(tmp_path, nodes=["n1"], definitions="[log]\n") as cluster, cluster.http("n1") as http:
        cluster.start()
        await cluster.ready()
        await http.post("/v1/records", json={"records": [{"data": {"a": 1}}, {"base64": "/w=="}], "stream": "0"})
        (tmp_path / "schemathesis.toml").write_text(SCHEMATHESIS)
        paths = "--include-path-regex=^/v1/(log|records|cursors|deliveries)"
        options = ("-H", "Accept: application/json", "--seed=1", "--max-examples=20", "--phases=coverage,fuzzing")
        run(tmp_path, "schemathesis", "run", cluster.url("n1") + "/openapi.json", paths, *options)


def flood_requests(token):
    """Return the request that each type of flooding connection sends repeatedly, without waiting for responses."""
    known = f"Authorization: Bearer {token}\r\nContent-Type: application/"

    def request(line, headers="A: b", body=""):
        return f"{line} HTTP/1.1\r\nHost: x\r\n{headers}\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode()

    numbers = '{"a": [' + "0e0," * 700_000 + '0], "a": 0}'  # Takes longer to parse than an election timeout.
    return {
        "metrics": request("GET /metrics") * 500,
        "anonymous": request("GET /v1/cluster") * 500,
        "garbage": b"\xff" * 20_000,
        "lists": request("GET /v1/commands?limit=1000&consistency=stale", known + "json") * 500,
        "submissions": request("POST /v1/commands?generate_id=true", known + "json", json.dumps(WAITS)) * 500,
        "numbers": request("POST /v1/commands", known + "json", numbers),
        "batches": request("POST /v1/batch", known + "x-ndjson", "1\n" * 9999),
        "slow": b"GET / HTTP/1.1\r\nHo",
    }


@pytest.mark.alone  # A leader that other tests starve of processor time is right to step down.
async def test_request_flood_causes_no_election(cluster):
    leader, _ = await cluster.roles()
    context, answered = ssl.create_default_context(cafile=cluster.credentials.ca), Counter()
    term, requests = (await cluster.ready())["term"], flood_requests(cluster.admin_token)

    async def flood(kind):
        while True:
            with suppress(OSError):
                reader, writer = await asyncio.open_connection(*parse_address(cluster.addresses[leader]), ssl=context)
                try:
                    writer.write(requests[kind])
                    while data := await reader.read(1 << 20):
                        answered[kind] += data.count(b"HTTP/1.1 ")
                finally:
                    writer.transport.abort()

    async with cluster.http(leader, cluster.credentials) as http:
        await batch(http, [WAITS] * 1000, generate_id=True)
        floods = [asyncio.create_task(flood(kind)) for kind in [*requests] * 15 + ["slow"] * 230]

        async def served_throughout():
            assert (await http.post("/v1/commands?generate_id=true", json=WAITS)).status_code == 202
            return answered["submissions"] > 1000 and all(answered[kind] for kind in requests.keys() - {"slow"})

        try:
            await eventually_async(served_throughout, within_s=120, what=answered)
        finally:
            for task in floods:
                task.cancel()
            await asyncio.wait(floods)
    changes = [line for line in cluster.log_lines(leader) if line["event"] == "role changed" and line["term"] >= term]
    assert (await cluster.ready())["term"] == term, ", ".join(line["reason"] for line in changes)


async def test_requests_survive_the_leaders_death_and_report_a_lost_quorum(cluster):
    leader, follower = await cluster.roles()
    async with cluster.http(follower, cluster.credentials) as http:
        cluster.freeze(leader)
        lines = [CREDIT | {"payload": {"cents": 99}}] * 300
        sending = asyncio.create_task(batch(http, lines, {"Idempotency-Key": "failover"}, wait="done"))
        assert leader in [
            each["node_id"] for each in (await http.get("/v1/cluster")).json()["nodes"] if "error" in each
        ]
        cluster.kill(leader)
        assert [each["receipt"]["state"] for each in await sending] == ["succeeded"] * 300
        with closing(sqlite3.connect(cluster.folder / "ledger.db")) as database:
            assert database.execute("SELECT count(*) FROM entries WHERE cents = 99").fetchone() == (300,)

        cluster.kill(*set(cluster.nodes) - {leader, follower})

        async def leaderless():
            return (await http.get("/v1/cluster")).json()["leader"] == ""

        await eventually_async(leaderless, within_s=30, what="no leader")
        assert problem(await submit(http, "alone", timeout="1s")) == (503, "NO_LEADER")
