"""Executes statements on the application's own connection, whichever driver it has.

The work is written once, as a generator that yields statements and receives their rows. A blocking and an async runner
drive it. Drivers are recognised by name, so none has to be installed. Nothing depends on how the application has set up
its connection: its cursor class, row factory or pipeline mode.
"""

import sqlite3
from collections.abc import Callable, Generator, Mapping, Sequence
from contextlib import closing, nullcontext, suppress
from typing import Any, NamedTuple

from ..base.foreign import is_instance


class Unsupported(TypeError):
    """The object is not a connection of a known driver."""


class Database(NamedTuple):
    sqlite: bool
    """True for SQLite, False for PostgreSQL."""
    autocommit: bool
    """Whether a statement would commit by itself."""
    driver: object = None
    """The driver's connection, whichever wrapper it was reached through."""


type Steps[T] = Generator[tuple[str, Sequence[Any]], list[tuple[Any, ...]], T]
"""Yields SQL with a ``?`` for each parameter, and the parameters."""
type Work[T] = Callable[[Database], Steps[T]]


def run[T](connection: Any, work: Work[T]) -> T:
    database, execute = _open(connection)
    steps = work(database)
    try:
        statement = next(steps)
        while True:
            statement = steps.send(_tuples(execute(*statement)))
    except StopIteration as stop:
        return stop.value  # type: ignore[no-any-return]  # StopIteration does not keep the generator's type.


async def run_async[T](connection: Any, work: Work[T]) -> T:
    if is_instance(connection, "sqlalchemy", "async_scoped_session"):
        connection = connection()
    if is_instance(connection, "sqlalchemy", "AsyncSession", "AsyncConnection"):
        return await connection.run_sync(run, work)  # type: ignore[no-any-return]  # The connection is untyped.
    asyncpg = is_instance(connection, "asyncpg", "Connection", "PoolConnectionProxy")
    if not asyncpg and not is_instance(connection, "psycopg", "AsyncConnection"):
        raise _unsupported(connection, "the form without _async for a blocking driver")
    async with _synchronised(connection):
        pass
    autocommit = not connection.is_in_transaction() if asyncpg else _autocommits(connection)
    steps = work(Database(False, autocommit, connection))
    try:
        sql, parameters = next(steps)
        while True:
            if asyncpg:
                rows = await connection.fetch(_in_style(sql, "numeric_dollar"), *parameters)
            else:
                async with connection.cursor() as cursor:
                    async with _synchronised(connection):
                        await cursor.execute(_prepared(cursor, sql), parameters)
                    rows = await cursor.fetchall() if cursor.description else []
            sql, parameters = steps.send(_tuples(rows))
    except StopIteration as stop:
        return stop.value  # type: ignore[no-any-return]  # StopIteration does not keep the generator's type.


def _open(target: Any) -> tuple[Database, Callable[[str, Sequence[Any]], Sequence[Any]]]:
    if is_instance(target, "sqlalchemy", "Session", "scoped_session"):
        target = target.connection()

    def on_sqlalchemy(sql: str, parameters: Sequence[Any]) -> Any:
        result = target.exec_driver_sql(_in_style(sql, target.dialect.paramstyle), tuple(parameters))
        return result.all() if result.returns_rows else []

    def on_cursor(sql: str, parameters: Sequence[Any]) -> Any:
        with closing(target.cursor()) as cursor:
            with _synchronised(driver):
                cursor.execute(_prepared(cursor, sql), parameters)
            return cursor.fetchall() if cursor.description else []

    if is_instance(target, "sqlalchemy", "Connection") and target.dialect.name in ("postgresql", "sqlite"):
        if not target.in_transaction():
            target.begin()  # Begin now, because a listener of the application may send BEGIN, which ends autocommit.
        driver, execute = target.connection.dbapi_connection, on_sqlalchemy
    elif getattr(target, "vendor", "") in ("sqlite", "postgresql"):  # Django
        target.ensure_connection()
        driver, execute = target.connection, on_cursor
    elif isinstance(target, sqlite3.Connection) or is_instance(target, "psycopg", "Connection", "connection"):
        driver, execute = target, on_cursor
    else:
        raise _unsupported(target, "the _async form for an asyncio driver")
    if is_instance(driver, "sqlalchemy", "AsyncAdapt_aiosqlite_connection"):
        driver = driver.driver_connection._conn  # aiosqlite does not show the autocommit of its sqlite3 connection.
    with _synchronised(driver):
        pass
    sqlite = isinstance(driver, sqlite3.Connection)
    return Database(sqlite, sqlite_autocommits(driver) if sqlite else _autocommits(driver), driver), execute


def _synchronised(driver: Any) -> Any:
    """A block at whose end psycopg's pipeline has received all answers, and knows whether a transaction is open."""
    pipelined = is_instance(driver, "psycopg", "BaseConnection") and driver.pgconn.pipeline_status
    return driver.pipeline() if pipelined else nullcontext()


def _prepared(cursor: Any, sql: str) -> str:
    """Make a new cursor return plain rows, and return the statement with the placeholders that it takes."""
    if isinstance(cursor, sqlite3.Cursor):
        cursor.row_factory = None
        return sql
    if is_instance(cursor, "psycopg", "Cursor", "AsyncCursor"):
        cursor.row_factory = lambda _: tuple
    is_raw = is_instance(cursor, "psycopg", "RawCursor", "AsyncRawCursor")
    return _in_style(sql, "numeric_dollar" if is_raw else "format")


def sqlite_autocommits(connection: sqlite3.Connection) -> bool:
    """Whether the next write would commit by itself."""
    automatic = connection.isolation_level is None
    with suppress(sqlite3.ProgrammingError):  # On another thread, the read can fail.
        automatic |= connection.autocommit is True
    return automatic and not connection.in_transaction


def _autocommits(driver: Any) -> bool:
    """Whether a statement would commit by itself: autocommit is on, and no explicit transaction is open."""
    return bool(driver.autocommit) and not getattr(getattr(driver, "info", None), "transaction_status", 0)


def _in_style(sql: str, paramstyle: str) -> str:
    if paramstyle == "numeric_dollar":
        first, *rest = sql.split("?")
        return first + "".join(f"${number}{part}" for number, part in enumerate(rest, 1))
    return sql if paramstyle == "qmark" else sql.replace("?", "%s")


def _tuples(rows: Sequence[Any]) -> list[tuple[Any, ...]]:
    """Normalise rows to tuples of plain values, since the application's connection may return dicts or bytes."""
    cells = (row.values() if isinstance(row, Mapping) else row for row in rows)
    return [tuple(each.decode() if isinstance(each, bytes) else each for each in row) for row in cells]


def _unsupported(value: object, other: str) -> Unsupported:
    kind = f"{type(value).__module__}.{type(value).__name__}"
    step = f"pass the transaction's SQLite or PostgreSQL connection, and use {other}"
    return Unsupported(f"cannot use this {kind}: {step}")
