"""Executes a guard on the caller's own connection. Drivers are recognised by name, so none has to be installed."""

import sqlite3
from collections.abc import Iterator
from contextlib import closing, contextmanager
from functools import partial
from typing import Any

from ...base.errors import ConfigurationError, FenceError
from ...base.foreign import is_instance
from ...leases.state.token import ScopeToken
from ..drivers import Database, Steps, Unsupported, run, run_async, sqlite_autocommits
from . import scripts
from .tokens import check_scope, token_fields

_SQLITE_TABLE = """CREATE TABLE IF NOT EXISTS main.fencepost_scopes (
    scope TEXT PRIMARY KEY, cluster TEXT NOT NULL, incarnation INTEGER NOT NULL, log_index INTEGER NOT NULL
) WITHOUT ROWID"""
_SQLITE_WRITE = "INSERT OR {} INTO main.fencepost_scopes VALUES (?, ?, ?, ?)"
_SQLITE_READ = "SELECT cluster, incarnation, log_index FROM main.fencepost_scopes WHERE scope = ?"


def guard(connection: object, token: ScopeToken) -> None:
    """Let the current transaction commit only if no higher token of this scope has committed before it.

    ``connection`` is one of sqlite3, psycopg, psycopg2, Django or SQLAlchemy, a SQLAlchemy session, or a redis-py
    pipeline, which is switched to MULTI. Call it in every transaction, before the first write.

    Raises :class:`StaleLeader` or :class:`WrongCluster`, and :class:`ConfigurationError` in autocommit.
    """
    token_fields(token)
    target: Any = connection
    if is_instance(target, "sqlalchemy", "Session", "scoped_session"):
        target = target.connection()
    with _translating(token):
        if isinstance(target, sqlite3.Connection):
            try:
                _sqlite(target, token)
            except FenceError:
                target.rollback()  # A deposed holder must not keep the write lock.
                raise
        elif is_instance(target, "redis.client", "Pipeline"):
            for command in _redis_commands(target, token):
                target.immediate_execute_command(*command)
        elif is_instance(target, "sqlalchemy", "Connection") and target.dialect.driver == "pysqlite":
            if not target.in_transaction():
                target.begin()
            _sqlite(target.connection.driver_connection, token)
        elif getattr(target, "vendor", "") == "sqlite":  # Django
            target.ensure_connection()
            _sqlite(target.connection, token)
        else:
            run(target, partial(_postgres, token))


async def guard_async(connection: object, token: ScopeToken) -> None:
    """:func:`guard` for asyncpg, and for the asyncio classes of psycopg, redis-py and SQLAlchemy (on PostgreSQL)."""
    token_fields(token)
    target: Any = connection
    with _translating(token):
        if is_instance(target, "sqlalchemy", "AsyncSession", "AsyncConnection"):
            await target.run_sync(guard, token)
        elif is_instance(target, "redis.asyncio.client", "Pipeline"):
            for command in _redis_commands(target, token):
                await target.immediate_execute_command(*command)
        else:
            await run_async(target, partial(_postgres, token))


def _sqlite(connection: sqlite3.Connection, token: ScopeToken) -> None:
    if sqlite_autocommits(connection):
        raise _autocommit()
    if not connection.in_transaction:
        connection.execute("BEGIN IMMEDIATE")
    row = (token.scope, token.cluster, token.incarnation, token.index)
    with closing(connection.cursor()) as cursor:
        cursor.row_factory = None
        try:
            # Start with a write: in SQLite, a transaction that has already read fails instead of waiting for the write
            # lock.
            cursor.execute(_SQLITE_WRITE.format("IGNORE"), row)
        except sqlite3.OperationalError as error:
            if not str(error).startswith("no such table"):
                raise
            cursor.execute(_SQLITE_TABLE).execute(_SQLITE_WRITE.format("IGNORE"), row)
        cluster, *numbers = cursor.execute(_SQLITE_READ, row[:1]).fetchone()
        # The connection's text_factory may return bytes.
        if check_scope(token, (cluster.decode() if isinstance(cluster, bytes) else cluster, *numbers)):
            cursor.execute(_SQLITE_WRITE.format("REPLACE"), row)


def _postgres(token: ScopeToken, database: Database) -> Steps[None]:
    if database.sqlite:
        raise Unsupported("cannot use this driver for SQLite")
    if not (yield scripts.POSTGRES_INSTALLED, ()):
        yield scripts.POSTGRES, ()
    text = "convert_from(decode(?, 'hex'), 'UTF8')"  # Hex avoids characters that the connection's encoding lacks.
    fields = [each.encode().hex() for each in token_fields(token)]
    yield f"SELECT fencepost_scopes.guard({text}, {text}, {text})", fields


def _redis_commands(pipeline: Any, token: ScopeToken) -> Iterator[tuple[Any, ...]]:
    """Yield the Redis commands that check the token, for immediate execution, and then start the transaction."""
    if pipeline.command_stack or pipeline.explicit_transaction:
        raise ConfigurationError("the guard starts the transaction: call it instead of multi(), before any write")
    key = f"fencepost:scope:{{{token.scope}}}"
    check = ("EVAL", scripts.REDIS, 1, key, token.cluster, str(token))
    yield check  # Raise the fence before WATCH, because raising it afterwards would abort this transaction.
    yield "WATCH", key
    yield check  # Check again: a newer holder may have raised the fence just before WATCH.
    pipeline.multi()


@contextmanager
def _translating(token: ScopeToken) -> Iterator[None]:
    """Convert the server's refusal, wrapped in any driver's exception, to a fencepost error."""
    try:
        yield
    except Unsupported as error:
        raise TypeError(f"{error}; guard() and guard_async() also take a Redis pipeline") from None
    except Exception as error:
        message = str(error).partition("\n")[0]  # Use only the first line, because others may quote the script.
        if found := scripts.REFUSAL.search(message):
            check_scope(token, (found[3], found[1], found[2]))
        if scripts.AUTOCOMMIT in message:
            raise _autocommit() from None
        raise


def _autocommit() -> ConfigurationError:
    return ConfigurationError(
        f"{scripts.AUTOCOMMIT}: in autocommit, a successor could write between the check and your statement",
        next_step="begin a transaction, then call the guard and write on the same connection",
    )
