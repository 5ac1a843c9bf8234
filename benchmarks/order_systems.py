"""The applications of ``benchmarks.orders``. Each one yields a function that saves orders in one transaction."""

import asyncio
import tempfile
from collections.abc import AsyncIterator, Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager
from typing import Any

from sqlalchemy import create_engine, make_url, text
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import Session, sessionmaker

from fencepost import EffectContext, Ending, Node, Outbox
from fencepost.testing.cluster.local import free_peer_addresses

Place = Callable[[range], Awaitable[None]]

POOL_SIZE = 16
SAVE = text("INSERT INTO orders (id) VALUES (:id)")
MARK_PAID = text("UPDATE orders SET charges = charges || :charge, paid = clock_timestamp() WHERE id = :id")


def _sessions(url: str) -> sessionmaker[Session]:
    return sessionmaker(create_engine(url.replace("://", "+psycopg://"), pool_size=POOL_SIZE))


def _placing(sessions: sessionmaker[Session], enqueue: Callable[[Session, int], object]) -> Place:
    def place(orders: range) -> None:
        with sessions.begin() as session:
            for order in orders:
                enqueue(session, order)
                session.execute(SAVE, {"id": order})

    return lambda orders: asyncio.to_thread(place, orders)


def _charge(context: EffectContext, order: int) -> str:
    return f"ch_{order}"


@asynccontextmanager
async def _node(url: str, connect: Any, charge: Any, mark_paid: Any) -> AsyncIterator[Any]:
    """Run the two handlers with default settings, and yield the effect of ``charge``."""
    outbox = Outbox()
    outbox.source("app", url=url)
    outbox.database("db", connect=connect)
    outbox.handlers("cards", guarantee="keyed")
    effect = outbox.effect("charge", resource="cards", on_end=outbox.effect(resource="db")(mark_paid))(charge)
    with tempfile.TemporaryDirectory(prefix="fencepost-bench-") as folder:
        address = str(free_peer_addresses(["n1"])["n1"])
        async with Node.single(folder, outbox=outbox, address=address, http=False, create_tables=True):
            yield effect


@asynccontextmanager
async def with_sqlalchemy(url: str) -> AsyncIterator[Place]:
    def mark_paid(context: EffectContext, ending: Ending[int, str], session: Session) -> None:
        session.execute(MARK_PAID, {"id": ending.request, "charge": ending.result})

    sessions = _sessions(url)
    async with _node(url, sessions, _charge, mark_paid) as effect:
        yield _placing(sessions, lambda session, order: effect.enqueue(session, order, id=f"order-{order}"))


@asynccontextmanager
async def with_async_sqlalchemy(url: str) -> AsyncIterator[Place]:
    async def charge(context: EffectContext, order: int) -> str:
        return _charge(context, order)

    async def mark_paid(context: EffectContext, ending: Ending[int, str], session: Any) -> None:
        await session.execute(MARK_PAID, {"id": ending.request, "charge": ending.result})

    async def place(orders: range) -> None:
        async with sessions.begin() as session:
            for order in orders:
                await effect.enqueue_async(session, order, id=f"order-{order}")
                await session.execute(SAVE, {"id": order})

    sessions = async_sessionmaker(create_async_engine(url.replace("://", "+asyncpg://"), pool_size=POOL_SIZE))
    async with _node(url, sessions, charge, mark_paid) as effect:
        yield place


@asynccontextmanager
async def with_django(url: str) -> AsyncIterator[Place]:
    import django
    from django.conf import settings
    from django.db import transaction

    def mark_paid(context: EffectContext, ending: Ending[int, str], connection: Any) -> None:
        with connection.cursor() as cursor:
            cursor.execute(update, [ending.result, ending.request])

    def place(orders: range) -> None:
        connection = transaction.get_connection()
        with transaction.atomic(), connection.cursor() as cursor:
            for order in orders:
                effect.enqueue(connection, order, id=f"order-{order}")
                cursor.execute(SAVE.text.replace(":id", "%s"), [order])

    update, parts = MARK_PAID.text.replace(":charge", "%s").replace(":id", "%s"), make_url(url)
    server = {"HOST": parts.host, "PORT": parts.port, "USER": parts.username, "NAME": parts.database}
    settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.postgresql", "CONN_MAX_AGE": 600} | server})
    django.setup()
    async with _node(url, transaction.get_connection, _charge, mark_paid) as effect:
        yield lambda orders: asyncio.to_thread(place, orders)


@asynccontextmanager
async def with_dbos(url: str) -> AsyncIterator[Place]:
    from dbos import DBOS, DBOSClient, SQLAlchemyDatasource

    sessions, url = _sessions(url), url.replace("://", "+psycopg://")
    DBOS(config={"name": "orders", "system_database_url": url, "log_level": "ERROR", "enable_otlp": False})
    source = SQLAlchemyDatasource.create(url, engine_kwargs={"pool_size": POOL_SIZE})
    charge = DBOS.step(name="charge")(lambda order: f"ch_{order}")

    @source.transaction(isolation_level="READ COMMITTED")
    def mark_paid(order: int, result: str) -> None:
        source.sql_session().execute(MARK_PAID, {"id": order, "charge": result})

    DBOS.workflow(name="order")(lambda order: mark_paid(order, charge(order)))
    await asyncio.to_thread(DBOS.launch)
    await asyncio.to_thread(DBOS.register_queue, "orders", polling_interval_sec=0.01, worker_concurrency=32)
    enqueue = DBOSClient(system_database_url=url).enqueue_in_transaction
    queued = {"workflow_name": "order", "queue_name": "orders"}
    try:
        yield _placing(sessions, lambda session, order: enqueue(session, queued | {"workflow_id": f"o{order}"}, order))
    finally:
        await asyncio.to_thread(DBOS.destroy)


@asynccontextmanager
async def without_a_system(url: str) -> AsyncIterator[Place]:
    def mark_paid(order: int) -> None:
        with sessions.begin() as session:
            session.execute(MARK_PAID, {"id": order, "charge": f"ch_{order}"})

    async def place(orders: range) -> None:
        await _placing(sessions, lambda *_: None)(orders)
        threads.map(mark_paid, orders)

    sessions = _sessions(url)
    with ThreadPoolExecutor(8) as threads:
        yield place


SYSTEMS = {
    "sqlalchemy": with_sqlalchemy,
    "async": with_async_sqlalchemy,
    "django": with_django,
    "dbos": with_dbos,
    "bare": without_a_system,
}
