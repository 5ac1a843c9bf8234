"""A transaction in each driver that applications may use."""

import sqlite3
from contextlib import asynccontextmanager, closing, contextmanager, nullcontext

import asyncpg
import psycopg
import pytest


@contextmanager
def with_sqlite3(place, autocommit=False):
    with closing(sqlite3.connect(place, isolation_level=None if autocommit else "")) as connection, connection:
        connection.row_factory, connection.text_factory = lambda _, row: {0: row[0]}, bytes
        yield connection, connection.execute


@contextmanager
def with_psycopg(place, autocommit=False):
    with psycopg.connect(place, autocommit=autocommit, prepare_threshold=0) as connection:
        yield connection, connection.execute


@contextmanager
def with_sqlalchemy(place, autocommit=False):
    from sqlalchemy import NullPool, create_engine, orm, text

    address = place.replace("://", "+psycopg://") if "://" in place else f"sqlite:///{place}"
    engine = create_engine(address, poolclass=NullPool, isolation_level="AUTOCOMMIT" if autocommit else None)
    with orm.Session(engine) as session, session.begin():
        yield session, lambda sql: session.execute(text(sql))


@contextmanager
def with_django(place, autocommit=False):
    from django import setup
    from django.conf import settings
    from django.db.utils import ConnectionHandler
    from django.utils.connection import ConnectionProxy

    database = {"ENGINE": "django.db.backends.sqlite3", "NAME": place}
    if "://" in place:
        options = psycopg.conninfo.conninfo_to_dict(place)
        database = {"ENGINE": "django.db.backends.postgresql", "NAME": options.pop("dbname"), "OPTIONS": options}
    if not settings.configured:
        settings.configure(LOGGING_CONFIG=None, TIME_ZONE=None)
        setup()
    with closing(ConnectionProxy(ConnectionHandler({"default": database}), "default")) as connection:
        connection.set_autocommit(autocommit, force_begin_transaction_with_broken_autocommit=True)  # As in Django.
        yield connection, connection.cursor().execute
        connection.commit()


@asynccontextmanager
async def with_asyncpg(url, autocommit=False):
    async with asyncpg.create_pool(url, min_size=1) as pool, pool.acquire() as connection:
        transaction = nullcontext() if autocommit else connection.transaction()
        async with transaction:
            yield connection


@asynccontextmanager
async def with_async_psycopg(url, autocommit=False):
    async with await psycopg.AsyncConnection.connect(url, autocommit=autocommit) as connection:
        yield connection


@asynccontextmanager
async def with_async_sqlalchemy(url, autocommit=False):
    pytest.importorskip("greenlet")
    from sqlalchemy import NullPool
    from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine

    level = "AUTOCOMMIT" if autocommit else None
    address = url.replace("://", "+asyncpg://") if "://" in url else f"sqlite+aiosqlite:///{url}"
    engine = create_async_engine(address, poolclass=NullPool, isolation_level=level)
    async with AsyncSession(engine) as session, session.begin():
        yield session
