"""Nodes with an HTTP port, in this process or as processes."""

import asyncio
import json
import secrets
import sqlite3
import ssl
from contextlib import asynccontextmanager, closing

import httpx

from fencepost.base.principal import make_token, token_hash
from fencepost.jepsen.rigs.nodes import LocalCluster
from fencepost.server.config.file import load
from fencepost.testing.cluster.local import free_peer_addresses

from ...in_process import CALM_RAFT, running
from ...ledger import sqlite_ledger
from ...waiting import eventually_async

LEDGER = sqlite_ledger(constraint="CHECK (cents > 0)")
CALM = LEDGER + CALM_RAFT
CREDIT = {"resource": "ledger", "effect": "credit", "payload": {"cents": 1}}
WAITS = {**CREDIT, "not_before": "2099-01-01T00:00:00Z"}
JSON = {"Content-Type": "application/json"}


class HttpCluster(LocalCluster):
    def __init__(self, folder, *, node_keys="", host="127.0.0.1", definitions=LEDGER, **settings):
        super().__init__(folder, definitions=definitions, **settings)
        self.addresses = free_peer_addresses(self.nodes, reserved=self._reserved)
        for node, address in self.addresses.items():
            file, listen = folder / f"{node}.toml", address.replace("127.0.0.1", host)
            file.write_text(file.read_text().replace("[node]\n", f'[node]\nhttp = "{listen}"\n{node_keys}\n'))

    def url(self, node):
        return f"{'https' if self.credentials else 'http'}://{self.addresses[node]}"

    def http(self, node, certificate=None, token=""):
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        if self.credentials:
            context.load_verify_locations(self.credentials.ca)
        if certificate:
            context.load_cert_chain(certificate.cert, certificate.key)
        headers = {"Authorization": f"Bearer {token}"} if token else {}
        return httpx.AsyncClient(base_url=self.url(node), verify=context, headers=headers, trust_env=False, timeout=60)

    async def token(self, name, *roles):
        token = make_token(name, secrets.token_bytes(32))
        async with self.client() as client:
            await client.call("token.create", {"name": name, "sha256": token_hash(token), "roles": roles}, leader=True)
        return token

    async def roles(self):
        """The leader and a follower, once all nodes have caught up."""
        status = await self.ready()
        await self.caught_up(status["commit_index"], *self.nodes)
        return status["node_id"], next(each for each in self.nodes if each != status["node_id"])


@asynccontextmanager
async def single_node(folder, **settings):
    """Run a node in this process, and yield an HTTP client for it.

    The client has the attributes ``node`` and ``cluster``.
    """
    async with (
        HttpCluster(folder, nodes=["n1"], definitions=CALM, **settings) as cluster,
        cluster.http("n1") as http,
        running(load(folder / "n1.toml")) as node,
    ):
        http.cluster, http.node = cluster, node
        await ready(http)
        yield http


async def ready(http):
    async def look():
        return (await http.get("readyz")).is_success

    await eventually_async(look, within_s=30, what="readiness")


def ledger(http):
    with closing(sqlite3.connect(http.cluster.folder / "ledger.db")) as database:
        return [cents for (cents,) in database.execute("SELECT cents FROM entries")]


def submit(http, key, command=CREDIT, **query):
    return http.post("v1/commands", headers={"Idempotency-Key": key}, json=command, params=query)


async def batch(http, lines, headers=None, **query):
    body = "\r\n".join(each if isinstance(each, str) else json.dumps(each) for each in lines)
    headers = {"Content-Type": "application/x-ndjson", **(headers or {})}
    response = await http.post("v1/batch", headers=headers, content=body, params=query)
    return [json.loads(line) for line in response.text.splitlines()]


async def events_until(http, wanted, last=""):
    """Read the event stream up to the first ``wanted`` event, and return the (id, event) pairs."""
    found = []
    async with asyncio.timeout(30), http.stream("GET", "v1/events", headers={"Last-Event-ID": last}) as response:
        async for line in response.aiter_lines():
            if line.startswith("id: "):
                last = line[4:]
            elif line.startswith("data: "):
                found.append((last, json.loads(line[6:])))
                if wanted(found[-1][1]):
                    return found
    raise AssertionError(f"the stream ended after {found}")


def problem(response):
    assert response.headers["content-type"] == "application/problem+json", response.text
    return response.status_code, response.json()["code"]
