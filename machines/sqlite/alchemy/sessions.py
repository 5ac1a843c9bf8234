"""The session of one command or query. Only the engine outlives it, and that holds nothing but compiled SQL."""

from collections.abc import Callable
from contextvars import ContextVar
from functools import partial
from typing import Any

import sqlalchemy
from sqlalchemy import event
from sqlalchemy.exc import StatementError
from sqlalchemy.orm import Session, SessionTransaction, UOWTransaction
from sqlalchemy.pool import NullPool
from sqlalchemy.util.topological import sort_as_subsets

from ....base.errors import FencepostError
from ....base.private_parts import require_parts
from ..connection import Connection
from ..statements import refused
from ..writer import REJECTING, Writer
from .dialect import URL
from .driver import Driver

require_parts(
    "sqlalchemy.orm.unitofwork",
    *("UOWTransaction.execute", "UOWTransaction._generate_actions"),
    *("execute_aggregate", "sort_key", "isdelete", "mappers", "dependencies"),
    otherwise="proposals would fail, or the replicas would write their rows in different orders",
)

LIBRARY = f"SQLAlchemy {sqlalchemy.__version__}"
_OFFERED: ContextVar[Driver | None] = ContextVar("offered", default=None)


def _connect() -> Any:
    if (driver := _OFFERED.get()) is None:
        raise refused("a second connection", "use session.connection()")
    _OFFERED.set(None)
    return driver


_ENGINE = sqlalchemy.create_engine(URL, creator=_connect, poolclass=NullPool, pool_reset_on_return=None)


def run[R](db: object, function: Callable[[Session], R]) -> R:
    if isinstance(db, Session):
        return function(db)
    if not isinstance(db, Connection):
        raise TypeError(f"with_session needs a SqliteMachine's connection or a Session, not a {type(db).__name__}")
    try:
        return _run(db, function)
    except StatementError as error:
        cause = error.orig
        if isinstance(cause, FencepostError) or (isinstance(db, Writer) and isinstance(cause, REJECTING)):
            raise cause from cause.__cause__
        raise


def _run[R](db: Connection, function: Callable[[Session], R]) -> R:
    _OFFERED.set(driver := Driver(db))
    with _ENGINE.connect() as connection:
        driver.is_connected = True
        session = _WritingSession(connection, driver) if isinstance(db, Writer) else Session(connection)
        try:
            result = function(session)
            session.expire_on_commit = False  # The result may be one of its objects, and must stay readable.
            session.commit()
        finally:
            driver.unread.clear()  # Nobody will read these cursors, so a rollback need not save their rows.
            session.close()
    driver.release()
    return result


class _WritingSession(Session):
    """Connects as a transaction begins, so that a rollback also undoes what was enqueued before any statement."""

    def __init__(self, connection: sqlalchemy.Connection, driver: Driver) -> None:
        super().__init__(connection)
        self.driver = driver
        self.held: dict[int, object] = {}
        """Keeps loaded objects alive, or the garbage collector would decide which of them show reloaded values."""

    def begin(self, nested: bool = False) -> SessionTransaction:
        if not self.in_transaction():
            self.driver.commit()
        transaction = super().begin(nested)
        self.connection()
        return transaction

    def commit(self) -> None:
        self.connection()
        super().commit()
        self.held.clear()  # The commit has expired them, so they are reloaded in any case.

    def rollback(self) -> None:
        super().rollback()
        self.driver.rollback()


@event.listens_for(_WritingSession, "loaded_as_persistent")
@event.listens_for(_WritingSession, "pending_to_persistent")
def _hold(session: _WritingSession, instance: object) -> None:
    session.held[id(instance)] = instance


@event.listens_for(_WritingSession, "persistent_to_detached")
def _let_go(session: _WritingSession, instance: object) -> None:
    session.held.pop(id(instance), None)


@event.listens_for(_WritingSession, "before_flush")
def _order_flush(session: _WritingSession, work: UOWTransaction, *unused: object) -> None:
    vars(work)["execute"] = partial(_flush_in_order, work)


def _flush_in_order(work: Any) -> None:
    """Flush in a fixed order. For a table that refers to itself, SQLAlchemy's order depends on memory addresses."""
    steps = sorted(work._generate_actions(), key=lambda step: (step.sort_key, getattr(step, "isdelete", False)))
    # Only now does the flush know all its objects, such as the orphans that it deletes.
    work.session.driver.associations = {each.secondary for mapper in work.mappers for each in mapper.relationships}
    for ready in sort_as_subsets(work.dependencies, steps):
        left = set(ready)
        for step in ready:
            if step in left:
                left.remove(step)
                step.execute_aggregate(work, left)  # This also runs and removes the steps of the same kind.


@event.listens_for(_WritingSession, "after_flush")
def _forget_associations(session: _WritingSession, *unused: object) -> None:
    session.driver.associations = ()
