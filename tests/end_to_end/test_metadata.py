"""Metadata and trace context pass through every way of submitting to a real node."""

import asyncio
import json
import sqlite3
from contextlib import closing

import httpx
import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer as Server
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest

from fencepost import enqueue
from fencepost.jepsen.rigs.nodes import LocalCluster
from fencepost.testing.cluster.local import free_peer_addresses

from ..cli.running import run
from ..waiting import eventually_async

pytestmark = pytest.mark.endure

TRACE = "0af7651916cd43dd8448eb211c80319c"
PARENT = f"00-{TRACE}-b7ad6b7169203331-01"
DEFINITIONS = """
[sources.shop]
kind = "sqlite"
path = "shop.db"
[resources.api]
kind = "http"
guarantee = "keyed"
url = "{url}"
[resources.api.effects.charge]
path = "/charges/{{operation_id}}"
"""


@pytest.fixture
async def outside():
    """Run a fake API and trace collector. It records the spans, and each request's headers by operation id."""

    async def charge(request):
        server.headers[request.match_info["id"]] = request.headers
        return web.json_response({})

    async def collect(request):
        for resource in ExportTraceServiceRequest.FromString(await request.read()).resource_spans:
            server.spans += [span for scope in resource.scope_spans for span in scope.spans]
        return web.Response()

    app = web.Application()
    app.add_routes([web.post("/charges/{id}", charge), web.post("/v1/traces", collect)])
    async with Server(app) as server:
        server.headers, server.spans, server.url = {}, [], str(server.make_url(""))
        yield server


async def fencepost(*arguments, **options):
    result = await asyncio.to_thread(run, *arguments, **options)
    assert result.exit_code == 0, result.output
    return result.stdout


async def started(cluster, *rows):
    """Insert a row into the source table for each (operation id, metadata) pair, then start the node."""
    await fencepost("source", "init", "shop", "--config", str(cluster.folder / "n1.toml"))
    with closing(sqlite3.connect(cluster.folder / "shop.db")) as connection, connection:
        for operation_id, metadata in rows:
            enqueue(connection, "api", "charge", id=operation_id, lane="x", metadata=metadata)
    cluster.start()
    await cluster.ready()


async def called(outside, count):
    await eventually_async(lambda: len(outside.headers) == count, within_s=30, what=f"{count} requests")


async def test_metadata_and_traces_arrive_from_every_submission_path(tmp_path, outside):
    http = free_peer_addresses(["http"])["http"]
    environment = {"OTEL_EXPORTER_OTLP_ENDPOINT": outside.url, "FENCEPOST_NODE_HTTP": http}
    definitions = DEFINITIONS.format(url=outside.url)
    wanted = {"user": "7", "traceparent": PARENT, "tracestate": "shop=1"}
    async with LocalCluster(tmp_path, nodes=["n1"], definitions=definitions, environment=environment) as cluster:
        await started(cluster, ("row", wanted))
        at = {"FENCEPOST_ENDPOINTS": cluster.endpoints["n1"], "TRACEPARENT": PARENT, "TRACESTATE": "shop=1"}
        await fencepost("submit", "api", "charge", "{}", "--id", "one", "--metadata", "user=7", **at)
        bulk = ("submit", "api", "charge", "-", "--bulk", "--metadata-field", "by.user")
        await fencepost(*bulk, input='{"id": "bulk", "by": {"user": 7}}', **at)
        body = {"resource": "api", "effect": "charge", "metadata": {"user": "7"}}
        headers = {"traceparent": PARENT, "tracestate": "shop=1"}
        async with httpx.AsyncClient(base_url=f"http://{http}/v1", headers=headers) as client:
            for name in ("first", "prepared"):
                (await client.post("/commands", json=body, headers={"Idempotency-Key": name})).raise_for_status()
            lines = {"Content-Type": "application/x-ndjson"}
            await client.post("/batch", content=json.dumps(body | {"id": "batch"}), headers=lines)
            assert (await client.post("/commands", json=body | {"id": "x", "metadata": {"": ""}})).is_client_error
            await client.post("/commands", json=body | {"id": "garbled"}, headers={"traceparent": "nonsense"})
            await called(outside, 7)
            assert "traceparent" not in outside.headers.pop("garbled")
            for name in outside.headers:
                assert (await client.get(f"/commands/{name}")).json()["metadata"] == wanted
        assert "shop=1" in await fencepost("command", "show", "one", "-o", "table", **at)
        assert await cluster.stop("n1") == {"n1": 0}
    assert {each["tracestate"] for each in outside.headers.values()} == {"shop=1"}
    assert {span.parent_span_id.hex() for span in outside.spans} == {"b7ad6b7169203331"}
    sent = sorted(each["traceparent"] for each in outside.headers.values())
    assert sent == sorted(f"00-{TRACE}-{span.span_id.hex()}-01" for span in outside.spans)
