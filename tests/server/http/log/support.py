"""Logs with HTTP ports, and a reader of their events."""

import asyncio
import json
import secrets
from contextlib import AsyncExitStack, asynccontextmanager

import httpx

from fencepost.base.principal import make_token, token_hash

from ....embedded.log.support import logs

EVENTS = {"Accept": "text/event-stream"}


@asynccontextmanager
async def served(nodes=1, **options):
    """A cluster, and an HTTP client of a follower, or of the only node. ``cluster.http`` has one for each node."""
    async with logs(nodes, http=True, **options) as cluster, AsyncExitStack() as stack:
        cluster.http = {name: await stack.enter_async_context(client_of(cluster, name)) for name in cluster.names}
        await cluster.leader()
        yield cluster, cluster.http[await cluster.follower() if nodes > 1 else "n1"]


def client_of(cluster, name, token=""):
    headers, url = {"Authorization": f"Bearer {token}"} if token else {}, f"http://{cluster.settings_of(name).http}/v1/"
    limits = httpx.Limits(max_connections=None)
    return httpx.AsyncClient(base_url=url, headers=headers, limits=limits, verify=False, trust_env=False, timeout=60)


async def token_for(cluster, name, *roles):
    token = make_token(name, secrets.token_bytes(32))
    async with cluster.client() as client:
        await client.call("token.create", {"name": name, "sha256": token_hash(token), "roles": roles}, leader=True)
    for node in cluster.nodes.values():
        await node.read(lambda _: None)
    return token


def append(http, key=None, timeout=None, **body):
    headers = {} if key is None else {"Idempotency-Key": key}
    return http.post("records", json=body, headers=headers, params={"timeout": timeout} if timeout else {})


async def read(http, **query):
    response = await http.get("records", params=query)
    assert response.status_code == 200, response.text
    return response.json()


async def data_of(http, **query):
    return [each["data"] for each in (await read(http, **query))["records"]]


async def events_of(lines):
    """Each event as its id or type, and its data."""
    name = None
    async for line in lines:
        field, _, value = line.partition(": ")
        if field in ("id", "event"):
            name = value
        elif field == "data":
            yield name, json.loads(value)


@asynccontextmanager
async def following(http, last="", **query):
    headers = EVENTS | ({"Last-Event-ID": last} if last else {})
    async with asyncio.timeout(60), http.stream("GET", "records", params=query, headers=headers) as response:
        assert response.status_code == 200, await response.aread()
        events = events_of(response.aiter_lines())
        try:
            yield events
        finally:
            await events.aclose()


async def ending(events):
    """The code of the problem with which the stream ends."""
    ((name, problem),) = [each async for each in events]
    assert name == "problem"
    return problem["code"]


def refused(http, last="", **query):
    return http.get("records", params=query, headers=EVENTS | ({"Last-Event-ID": last} if last else {}))
