"""A TLS cluster with something of everything that operators watch, and a browser."""

import shutil
import sqlite3
from contextlib import asynccontextmanager, closing

import pytest
from playwright.async_api import async_playwright, expect

from fencepost.jepsen.cluster.local import node_command
from fencepost.raft.outbox.codec import Command
from fencepost.raft.ports import Wait

from ..cluster.support import LEDGER
from ..deploy.files import tool
from ..http.world import HttpCluster
from ..waiting import eventually_async

DEFINITIONS = f"""{LEDGER}
[resources.mail]
kind = "python"
guarantee = "naked"
allow_duplicates = true
max_attempts = 1
[resources.mail.effects.send]
handler = "mail:send"
[sources.shop]
kind = "sqlite"
path = "shop.db"
"""
HANDLER = """
from fencepost import Retryable

def send(context, payload):
    if "dead" in payload and context.attempt == 1:
        raise Retryable(payload["dead"])
    if "in-doubt" in payload:
        raise OSError(payload["in-doubt"])
    return payload
"""


@asynccontextmanager
async def chromium():
    if not (program := shutil.which("chromium")):
        pytest.skip("chromium is not installed")
    expect.set_options(timeout=30_000)
    offline = ["--disable-gpu", "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"]
    async with async_playwright() as driver, await driver.chromium.launch(executable_path=program, args=offline) as it:
        yield it


class Site:
    def __init__(self, cluster, client):
        self.cluster, self.client = cluster, client
        self.urls = {node: cluster.url(node) for node in cluster.nodes}

    async def token(self, name, role):
        token = await self.cluster.token(name, role)
        await self.cluster.roles()
        return token

    async def mail(self, name, state, payload=None, lane=""):
        """Submit a command and wait until it is in ``state``."""
        payload = payload or f'{{"{state}": "connection reset by the mail server"}}'
        await self.client.submit(Command(name, "mail", "send", lane, payload.encode()), wait=Wait.COMMITTED)
        await self.reaches(name, state)

    async def reaches(self, name, state):
        async def look():
            return (await self.client.call("command.get", {"id": name}, leader=True))["state"] == state

        await eventually_async(look, within_s=30, what=f"{name} {state}")

    def enqueue_bad_row(self, name):
        with closing(sqlite3.connect(self.cluster.folder / "shop.db")) as shop, shop:
            shop.execute("INSERT INTO fencepost_outbox(operation_id, resource, effect) VALUES (?, '', 'send')", [name])


@asynccontextmanager
async def running_site(folder):
    async with HttpCluster(folder, definitions=DEFINITIONS, tls=True) as cluster, cluster.client() as client:
        (folder / "mail.py").write_text(HANDLER)
        (folder / "shop.db").touch()
        cluster.environment["PYTHONPATH"] += f":{folder}"
        tool(*node_command(), "source", "init", "shop", "--config", folder / "n1.toml", env=cluster.environment)
        cluster.start()
        await cluster.roles()
        yield Site(cluster, client)
