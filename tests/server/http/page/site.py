"""A browser, and a TLS cluster that has an example of everything that the status page shows."""

import json
import shutil
import sqlite3
from contextlib import asynccontextmanager, closing
from urllib.parse import urlencode

import pytest
from playwright.async_api import async_playwright, expect

from fencepost.outbox.requests import Wait
from fencepost.outbox.state.codec import Command, with_metadata
from fencepost.testing.cluster.local import node_command

from ....deploy.files import tool
from ....end_to_end.support import LEDGER
from ....waiting import eventually_async
from ..world import HttpCluster
from .provider import Provider

MARKUP = "<img src=x onerror=alert(1)>/?#&%2F+é"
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
PAYMENTS = """
[resources.payments]
kind = "http"
guarantee = "keyed"
url = "{url}"
backoff = "{backoff}"
backoff_max = "{backoff}"
[resources.payments.effects.charge]
path = "/charges"
on_end = {{resource = "ledger", effect = "settle", states = ["succeeded"]}}
[resources.ledger.effects.settle]
sql = "INSERT INTO entries VALUES (:command_id, '', :request.cents)"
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


async def sign_in(page, token):
    await page.get_by_label("Token").fill(token)
    await page.keyboard.press("Enter")


async def visit(page, site, view, node="n1", **query):
    first = page.url == "about:blank"
    await page.goto(f"{site.urls[node]}/#{view}?{urlencode(query)}")
    if first:
        await sign_in(page, site.operator)


async def confirm(page, button):
    await page.locator("main").get_by_role("button", name=button, exact=True).click()
    await page.locator("dialog .primary").click()


async def shows(page, text, within="body"):
    await expect(page.locator(within)).to_contain_text(text)


class Site:
    def __init__(self, cluster, client, provider):
        self.cluster, self.client, self.provider = cluster, client, provider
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

    async def charge(self, name, metadata=None, **fields):
        payload = json.dumps({"order": name, "cents": 4200, "currency": "EUR"}).encode()
        command = Command(name, "payments", "charge", "", payload)._replace(**fields)
        await self.client.submit(with_metadata(command, metadata), wait=Wait.COMMITTED)

    async def reaches(self, name, state):
        async def look():
            return (await self.client.call("command.get", {"id": name}, leader=True))["state"] == state

        await eventually_async(look, within_s=30, what=f"{name} {state}")

    def enqueue_bad_row(self, name):
        with closing(sqlite3.connect(self.cluster.folder / "shop.db")) as shop, shop:
            shop.execute("INSERT INTO fencepost_outbox(operation_id, resource, effect) VALUES (?, '', 'send')", [name])


@asynccontextmanager
async def running_site(folder, backoff="200ms"):
    provider = Provider(folder / "provider.log")
    async with (
        provider.listening() as url,
        HttpCluster(folder, definitions=DEFINITIONS + PAYMENTS.format(url=url, backoff=backoff), tls=True) as cluster,
        cluster.client() as client,
    ):
        (folder / "mail.py").write_text(HANDLER)
        (folder / "shop.db").touch()
        cluster.environment["PYTHONPATH"] += f":{folder}"
        tool(*node_command(), "source", "init", "shop", "--config", folder / "n1.toml", env=cluster.environment)
        cluster.start()
        await cluster.roles()
        site = Site(cluster, client, provider)
        site.operator = await site.token("dana", "operate")
        yield site
