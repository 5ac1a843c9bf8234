"""An application's database, and a node that relays from it."""

import sqlite3
from contextlib import ExitStack, asynccontextmanager, closing, contextmanager
from typing import Any

import psycopg
import pytest

from fencepost import Node, Outbox
from fencepost.api.commands import GetCommand
from fencepost.client.api import Client
from fencepost.server.config.cluster_files import client_address, write_cluster
from fencepost.sources.settings import PostgresSource, SqliteSource
from fencepost.testing.cluster.local import free_peer_addresses

from ..waiting import eventually_async


class Shop:
    """An application's database: PostgreSQL if ``url`` is given, and otherwise SQLite.

    The effect ``charge`` of the resource ``cards`` appends its payload to ``charged``, and awaits ``then`` if set.
    """

    def __init__(self, folder, url=""):
        self.folder, self.url, self.path = folder, url, folder / "shop.db"
        self.charged, self.then = [], None
        self.keep_rows = ""
        """The setting for the nodes that are given none."""
        self.stack = ExitStack()
        self.connection = self.connect()
        self.execute = self.connection.execute

    def connect(self):
        if self.url:
            return self.stack.enter_context(closing(psycopg.connect(self.url, autocommit=True)))
        return self.stack.enter_context(
            closing(sqlite3.connect(self.path, isolation_level=None, timeout=60, check_same_thread=False))
        )

    @property
    def keys(self):
        return f'kind = "postgres"\nurl = "{self.url}"\n' if self.url else f'kind = "sqlite"\npath = "{self.path}"\n'

    @asynccontextmanager
    async def table(self, **options):
        kind, place = (PostgresSource, {"url": self.url}) if self.url else (SqliteSource, {"path": self.path})
        table = kind(name="shop", **place, **options).connector({})()
        try:
            yield table
        finally:
            await table.close()

    def insert(self, payload, on=None, **columns):
        row = {"resource": "cards", "effect": "charge", "lane": "a", "payload": str(payload), **columns}
        marks = ", ".join("%s" if self.url else "?" for _ in row)
        (on or self).execute(f"INSERT INTO fencepost_outbox({', '.join(row)}) VALUES ({marks})", list(row.values()))

    def fill(self, count, lane="a", resource="cards"):
        self.execute(
            f"""WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {count})
            INSERT INTO fencepost_outbox(resource, effect, lane, payload)
            SELECT '{resource}', 'charge', '{lane}', i FROM n"""
        )

    def errors(self):
        """Return the error code of each row, with None for a row that has no error."""
        rows = self.execute("SELECT error FROM fencepost_outbox ORDER BY id").fetchall()
        return [error and error.partition(":")[0] for (error,) in rows]

    @asynccontextmanager
    async def node(self, more="", keys="", define=lambda outbox: None):
        """Run an embedded node, and connect ``self.client`` to it."""
        outbox = Outbox()
        outbox.handlers("cards", guarantee="keyed")

        @outbox.effect("charge", resource="cards", payload=Any)
        async def charge(context, payload) -> None:
            self.charged.append(payload)
            if self.then:
                await self.then(payload)

        define(outbox)
        peers = free_peer_addresses(["n1"], reserved=self.stack)
        # The election timeout is long, so that a stall cannot depose the leader. The election is started explicitly.
        definitions = '\n[raft]\nheartbeat = "10ms"\nelection_timeout = "30s"\n'
        is_given = "keep_rows" in (keys + more).partition("[sources.")[0]
        keep = f'keep_rows = "{self.keep_rows}"\n' if self.keep_rows and not is_given else ""
        definitions += f'[sources.shop]\npoll = "10ms"\n{keep}{keys or self.keys}{more}'
        for old in self.folder.glob("*.toml"):
            old.unlink()
        write_cluster(self.folder, peers, cluster_id="c", definitions=definitions)
        self.endpoint = client_address(peers["n1"])
        async with Node(self.folder / "n1.toml", outbox=outbox) as node, Client([self.endpoint]) as self.client:
            node._started.server.loop.campaign()
            yield node

    async def status(self, **expected):
        """Wait until the source's status has these values."""

        async def look():
            status = (await self.client.call("status", {}))["sources"]["shop"]
            return status if expected.items() <= status.items() else None

        return await eventually_async(look, within_s=30, what=f"a source with {expected}")


@contextmanager
def transaction(shop):
    shop.execute("BEGIN" if shop.url else "BEGIN IMMEDIATE")
    yield shop.connection
    shop.execute("COMMIT")


async def emptied(shop):
    await eventually_async(lambda: not shop.errors(), what="an empty table")


async def states(shop, *names):
    return [(await shop.client.ask(GetCommand(name))).state for name in names]


async def reaches(shop, name, state):
    async def look():
        return await states(shop, name) == [state]

    await eventually_async(look, what=f"{name} is {state}")


only_postgres = pytest.mark.parametrize("shop", [pytest.param("postgres", marks=pytest.mark.endure)], indirect=True)
only_sqlite = pytest.mark.parametrize("shop", ["sqlite"], indirect=True)


BOOKS = """
[resources.books]
{keys}
backoff = "10ms"
backoff_max = "50ms"
max_attempts = 100000
[resources.books.effects.charge]
sql = "INSERT INTO books VALUES (:operation_id)"
"""
