"""Borrows a connection or session from the application's ``connect``, and gives it back as its lender expects."""

import inspect
import sys
import threading
import traceback
from collections.abc import Callable
from contextlib import AsyncExitStack
from typing import Any

lazy from django.db import connections

from ...base.errors import ConfigurationError
from ...base.foreign import is_instance
from ...resources.python.around import awaited


async def borrow(stack: AsyncExitStack, connect: Callable[[], Any], *, awaits: bool) -> Any:
    """A connection that is closed or given back when ``stack`` ends. Raises :class:`ConfigurationError`."""
    made = _unscoped(stack, connect if _is_scoped(connect) else connect())
    lends = hasattr(made, "__aenter__" if awaits else "__enter__")
    if not lends and awaits != (inspect.isawaitable(made) or hasattr(made, "__aenter__")):
        if inspect.iscoroutine(made) or (awaits and hasattr(made, "close")):
            _give_back(connect, made)
        raise ConfigurationError(
            "its handlers are async, but connect is not" if awaits else "connect is async, but no handler is",
            next_step="use async handlers with an asyncio driver, and plain functions with a blocking driver",
        )
    if lends and not hasattr(made, "close"):  # It is a pool's context manager, or the like.
        return _unscoped(stack, await stack.enter_async_context(made) if awaits else stack.enter_context(made))
    connection = await resolved(made)
    # Django's connection is not closed here, because it is renewed around every handler's call anyway.
    if hasattr(connection, "close") and not is_django(connection):
        stack.push_async_callback(lambda: resolved(_give_back(connect, connection)))
    return connection


async def resolved(value: Any) -> Any:
    return await awaited(value) if inspect.isawaitable(value) else value


def is_django(connection: Any) -> bool:
    return getattr(connection, "vendor", "") in ("sqlite", "postgresql")


def driver_finder(connection: Any, own: Callable[[], Any]) -> Callable[[], Any]:
    """A function for any thread that returns the driver's connection, while the framework has one. It never connects.

    With SQLAlchemy, ``own()`` returns its connection to the ledger, once that is known.
    """
    if is_django(connection):
        wrapper = connections[connection.alias]  # Look it up now, since each thread has its own.
        return lambda: wrapper.connection
    if not is_instance(connection, "sqlalchemy", "Session", "Connection", "AsyncSession", "AsyncConnection"):
        return lambda: connection
    thread = threading.get_ident() if is_instance(connection, "sqlalchemy", "Session") else None

    def find() -> Any:
        found = own() or getattr(connection, "sync_session", None) or getattr(connection, "sync_connection", connection)
        if is_instance(found, "sqlalchemy", "Session"):
            if thread and (pinged := _pinged_on(thread)):
                return pinged
            # Our own statement has not come yet, but an application's listener has opened the connection.
            [found] = {each for each, *_ in found.get_transaction()._connections.values()}
        return found._dbapi_connection.driver_connection

    return find


def _pinged_on(thread: int) -> Any:
    """The connection that SQLAlchemy's pool is pinging on this thread. No event and no attribute shows it."""
    for frame, _ in traceback.walk_stack(sys._current_frames()[thread]):
        if frame.f_code.co_name == "do_ping":
            return frame.f_locals.get("dbapi_connection")
    return None


def _give_back(connect: Any, connection: Any) -> Any:
    """Return the connection to its psycopg pool, which would count a closed one as taken. Close any other."""
    if is_instance(connection, "psycopg", "BaseConnection", "connection"):
        method = getattr(connect, "func", connect)
        is_getconn = getattr(method, "__name__", "") == "getconn"
        pool: Any = (is_getconn and getattr(method, "__self__", None)) or getattr(connection, "_pool", None)
        if hasattr(pool, "putconn"):
            return pool.putconn(connection)
    return connection.close()


def _is_scoped(value: object) -> bool:
    return is_instance(value, "sqlalchemy", "scoped_session", "async_scoped_session")


def _unscoped(stack: AsyncExitStack, made: Any) -> Any:
    """Turn a scoped session, such as Flask-SQLAlchemy's ``db.session``, into the session that it stands for."""
    if not _is_scoped(made):
        return made
    try:
        return made()
    except RuntimeError, LookupError:
        # There is no scope. An around hook may open one for handlers, but no hook surrounds the ledger's own work.
        extension = getattr(made.session_factory, "kw", {}).get("db")
    if not is_instance(extension, "flask_sqlalchemy", "SQLAlchemy"):
        return made.session_factory()
    applications = list(getattr(extension, "_app_engines", ()))
    if len(applications) != 1:
        raise ConfigurationError(
            f"db.session needs one Flask application, and {len(applications)} were found",
            next_step="call db.init_app(app) first, or let connect be a context manager that enters app.app_context() "
            "and yields db.session",
        )
    stack.enter_context(applications[0].app_context())
    return made()
