"""A database with a table of payments, and ``connect`` for each driver."""

import inspect
import sqlite3
import threading
from contextlib import ExitStack, asynccontextmanager, closing, contextmanager
from functools import partial

import pytest

from fencepost import EffectContext, Node, Outbox, Worker
from fencepost.base.token import FencingToken
from fencepost.jepsen.rigs.ledgers import postgres as audit
from fencepost.outbox.resource import Attempt, AttemptStatus
from fencepost.outbox.state.codec import digest_fields
from fencepost.resources.common.ledger.audit import read_ledger
from fencepost.resources.postgres.adapter import PostgresResource
from fencepost.resources.postgres.effect import PostgresEffect
from fencepost.resources.service.adapter import ServiceEffect, ServiceResource
from fencepost.resources.sqlite.adapter import SqliteResource
from fencepost.resources.sqlite.effect import SqliteEffect
from fencepost.testing.cluster.local import free_peer_addresses

from ...resources.adapters import make_adapter
from ...servers.postgres import run_aside
from ..worker.processes import SECRET
from ..worker.serving import served

OLD, NEW = FencingToken(1, 1), FencingToken(1, 2)
SCHEMA = (
    "CREATE TABLE accounts (name text PRIMARY KEY)",
    "CREATE TABLE payments (id text, account text REFERENCES accounts DEFERRABLE INITIALLY DEFERRED)",
)
_BLOCKING = ["django", "session", "connection", "session.begin"]
_ON_POSTGRES = ["psycopg", "psycopg2", "asyncpg", "asyncpg-pool", "async-psycopg", "session+psycopg", "session+asyncpg"]
DRIVERS = [
    "sqlite:sqlite3",
    *(f"sqlite:{each}" for each in [*_BLOCKING, "session+aiosqlite", "connection+aiosqlite"]),
    *(f"postgres:{each}" for each in [*_BLOCKING[:2], *_ON_POSTGRES, "connection+psycopg_async"]),
]


def using(*drivers):
    marked = [pytest.param(each, marks=[] if each == "sqlite:sqlite3" else [pytest.mark.endure]) for each in drivers]
    return pytest.mark.parametrize("bank", marked, indirect=True)


def attempt(operation_id, index=1, *, lane="", number=1, payload=b"1"):
    return Attempt(operation_id, index, 1, "pay", lane, payload, digest_fields("db", "pay", lane, payload), number)


def execute(connection, sql):
    """Execute SQL with any driver. With an async one, the result must be awaited."""
    if type(connection).__module__.startswith("sqlalchemy"):
        from sqlalchemy import text

        return connection.execute(text(sql))
    return (connection if hasattr(connection, "execute") else connection.cursor()).execute(sql)


def elsewhere(engine, session, sql):
    from sqlalchemy import text

    return session.execute(text(sql), bind_arguments={"bind": getattr(engine, "sync_engine", engine)})


def pay(context, _, connection):
    yield execute(connection, f"INSERT INTO payments (id) VALUES ('{context.operation_id}')")
    return {"attempt": context.attempt}


def handler_of(script, *, awaits):
    """A handler for either style of driver. ``script`` is a generator that yields whatever may have to be awaited."""

    def blocking(context: EffectContext, payload: int, connection):
        steps = script(context, payload, connection)
        try:
            while True:
                next(steps)
        except StopIteration as stop:
            return stop.value

    async def awaiting(context: EffectContext, payload: int, connection):
        steps = script(context, payload, connection)
        try:
            step = next(steps)
            while True:
                try:
                    if inspect.isawaitable(step):
                        await step
                except Exception as error:
                    step = steps.throw(error)
                else:
                    step = next(steps)
        except StopIteration as stop:
            return stop.value

    return awaiting if awaits else blocking


class Bank:
    concurrency, refusals = 8, 0

    def __init__(self, path, server=None, stack=None):
        self.path, self.server, self.stack = path, server, stack
        self.url = server.url if server else ""
        for statement in SCHEMA:
            self.query(statement)

    def query(self, sql):
        if self.server:
            return [tuple(row) for row in self.server.query(sql)]
        with closing(sqlite3.connect(self.path, timeout=10)) as connection, connection:
            return connection.execute(sql).fetchall()

    def payments(self):
        return [each for (each,) in self.query("SELECT id FROM payments")]

    def ledger(self):
        return run_aside(audit.read_ledger(self.url)) if self.server else read_ledger(self.path)

    async def connected(self, driver, **options):
        self.driver, self.awaits = driver, "async" in driver or "aio" in driver
        if driver == "asyncpg-pool":
            import asyncpg

            self.connect = (await self.stack.enter_async_context(asyncpg.create_pool(self.url, min_size=1))).acquire
        else:
            self.connect = self.connect_with(driver, **options)
        return self

    def connect_with(self, driver, **options):
        if driver == "sqlite3":
            return self._sqlite3
        if driver == "django":
            return self._django()
        if driver.startswith(("session", "connection")):
            return self._sqlalchemy(*driver.partition("+")[::2], options)
        module = pytest.importorskip(driver.removeprefix("async-"))
        return partial((module.AsyncConnection if driver == "async-psycopg" else module).connect, self.url, **options)

    def limited(self, size):
        """``connect`` as a pool of exactly this size. It counts in ``refusals`` how often it has run out."""
        connect, free = self.connect, threading.Semaphore(size)

        @contextmanager
        def counted():
            if not free.acquire(blocking=False):
                self.refusals += 1
                raise OSError("the pool is exhausted")
            try:
                yield
            finally:
                free.release()

        @contextmanager
        def lend():
            with counted(), ExitStack() as stack:
                if not hasattr(made := connect(), "close"):
                    made = stack.enter_context(made)
                elif self.driver != "django":
                    stack.callback(made.close)
                yield made

        @asynccontextmanager
        async def lend_async():
            with counted():
                connection = await made if inspect.isawaitable(made := connect()) else made
                try:
                    yield connection
                finally:
                    await connection.close()

        return lend_async if self.awaits else lend

    def _sqlite3(self):
        connection = sqlite3.connect(self.path)
        connection.execute("PRAGMA foreign_keys = ON")
        return connection

    def _sqlalchemy(self, kind, driver, options):
        from sqlalchemy import create_engine, event
        from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
        from sqlalchemy.orm import sessionmaker

        url = self.url.replace("://", f"+{driver or 'psycopg2'}://") or f"sqlite+{driver or 'pysqlite'}:///{self.path}"
        engine = self.engine = (create_async_engine if self.awaits else create_engine)(url, **options)
        (self.stack.push_async_callback if self.awaits else self.stack.callback)(engine.dispose)
        if not self.url:
            enforce = "PRAGMA foreign_keys = ON"
            event.listen(engine.sync_engine if self.awaits else engine, "connect", lambda raw, _: raw.execute(enforce))
        sessions = (async_sessionmaker if self.awaits else sessionmaker)(engine)
        return {"session": sessions, "session.begin": sessions.begin, "connection": engine.connect}[kind]

    def _django(self):
        import psycopg
        from django import setup
        from django.conf import settings
        from django.db import connections

        database = {"ENGINE": "django.db.backends.sqlite3", "NAME": str(self.path)}
        if self.url:
            options = psycopg.conninfo.conninfo_to_dict(self.url)
            database = {"ENGINE": "django.db.backends.postgresql", "NAME": options.pop("dbname"), "OPTIONS": options}
        if not settings.configured:
            settings.configure(LOGGING_CONFIG=None, TIME_ZONE=None)
            setup()
        connections.settings["bank"] = connections.configure_settings({"default": database})["default"]
        self.stack.callback(connections.settings.pop, "bank", None)
        return lambda: connections["bank"]

    def outbox(self, script=pay, *, outbox=None, **options):
        outbox = outbox or Outbox()
        outbox.database("db", connect=self.connect, concurrency=self.concurrency)
        self.effect = outbox.effect("pay", resource="db", **options)(handler_of(script, awaits=self.awaits))
        return outbox

    async def resource(self, script=pay, *, token=OLD, cluster="one", **options):
        """The resource of a new node, which has claimed it with ``token``."""
        resource = self.outbox(script, **options)._definition("db", cluster).resource
        self.stack.push_async_callback(resource.close)
        await resource.open()
        if token:
            await resource.claim(token, holder(token))
        return resource


async def through_worker(bank, script=pay, **options):
    worker = bank.stack.enter_context(closing(Worker(bank.outbox(script), secret=SECRET)))
    url = await bank.stack.enter_async_context(served(worker.asgi()))
    settings = {"url": url, "effects": {"pay": ServiceEffect()}, "guarantee_name": "fenced", "secret": SECRET}
    resource = make_adapter(ServiceResource, "db", **settings, **options)
    bank.stack.push_async_callback(resource.close)
    await resource.open()
    return resource


async def in_node(bank):
    return await bank.resource(token=None, cluster="cluster")


async def as_kind(bank, **options):
    sql = "INSERT INTO payments (id) VALUES (:operation_id)"
    if bank.url:
        resource = make_adapter(PostgresResource, "db", url=bank.url, effects={"pay": PostgresEffect(sql)}, **options)
    else:
        resource = make_adapter(SqliteResource, "db", path=bank.path, effects={"pay": SqliteEffect(sql)})
    bank.stack.push_async_callback(resource.close)
    await resource.open()
    return resource


async def apply(resource, names, token=OLD):
    """Claim, and execute a command for each letter, in one lane and at the position of the letter's code."""
    await resource.claim(token, holder(token))
    payload = b"{}" if resource.kind in ("sqlite", "postgres") else b"1"
    for name in names:
        outcome = await outcome_of(resource, attempt(name, ord(name), lane="l", payload=payload), token)
        assert outcome.status is AttemptStatus.SUCCEEDED, outcome
    return resource


def alter(bank, *statements):
    for sql in statements:
        bank.query(sql.replace("fencepost_", "fencepost.") if bank.url else sql)


def holder(token):
    return f"n{token.term}"


async def outcome_of(resource, command, token=OLD):
    (outcome,) = await resource.execute(token, holder(token), [command])
    return outcome


def single(folder, outbox):
    address = free_peer_addresses(["n1"])["n1"]
    return Node.single(folder / "node", outbox=outbox, address=str(address), http=False, create_tables=True)
