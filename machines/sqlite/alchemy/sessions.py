"""The session of one command or query. Only the engine outlives it, and that holds nothing but compiled SQL."""

from collections.abc import Callable
from contextvars import ContextVar
from functools import partial
from typing import Any

import sqlalchemy
from sqlalchemy import event
from sqlalchemy.exc import StatementError
from sqlalchemy.orm import Session, SessionTransaction, UOWTransaction, sessionmaker
from sqlalchemy.pool import NullPool
from sqlalchemy.util.topological import sort_as_subsets

from ....base.errors import ConfigurationError, FencepostError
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


class Maker:
    """Makes sessions of the application's class, with the options and listeners of its ``sessionmaker``."""

    def __init__(self, given: type[Session] | sessionmaker[Any]) -> None:
        self._given = given
        base = given.class_ if isinstance(given, sessionmaker) else given
        self._reading, self._writing = (type(base.__name__, (own, base), {}) for own in (_LentSession, _WritingSession))

    def __call__(self, connection: sqlalchemy.Connection, driver: Driver) -> Session:
        options = self._given.kw if isinstance(self._given, sessionmaker) else {}
        kind = self._writing if isinstance(driver.db, Writer) else self._reading
        session: _LentSession = kind(**options)
        session.bind, session.autobegin, session.driver, session.held = connection, True, driver, {}
        return session


def run[R](db: object, function: Callable[[Any], R], make: Maker) -> R:
    if isinstance(db, Session):
        return function(db)
    if not isinstance(db, Connection):
        raise TypeError(f"with_session needs a SqliteMachine's connection or a Session, not a {type(db).__name__}")
    _OFFERED.set(driver := Driver(db))
    try:
        result = _run(driver, function, make)
        db.transactions.close(driver.level)
        return result
    except StatementError as error:
        cause = error.orig
        if isinstance(cause, FencepostError) or (isinstance(db, Writer) and isinstance(cause, REJECTING)):
            raise cause from cause.__cause__
        raise
    finally:
        db.transactions.abandon(driver.level)


def _run[R](driver: Driver, function: Callable[[Session], R], make: Maker) -> R:
    with _ENGINE.connect() as connection:
        driver.is_connected = True
        session = make(connection, driver)
        try:
            result = function(session)
            session.expire_on_commit = False  # The result may be one of its objects, and must stay readable.
            session.commit()
        except BaseException:
            for cursor in list(driver.unread):  # Nobody will read these, so the rollback need not save their rows.
                cursor.close()
            raise
        finally:
            driver.unread.clear()
            session.close()
    return result


class _LentSession(Session):
    driver: Driver
    held: dict[int, object]
    """Keeps loaded objects alive, or the garbage collector would decide which of them show reloaded values."""

    def get_bind(self, *arguments: Any, **options: Any) -> Any:
        """Ignore the application's engines, because a write to one of them would not be replicated."""
        return self.bind


class _WritingSession(_LentSession):
    """Connects as a transaction begins, so that a rollback also undoes what was enqueued before any statement."""

    def begin(self, nested: bool = False) -> SessionTransaction:
        if not self.in_transaction():
            self.driver.commit()
        transaction = super().begin(nested)
        self.connection()
        return transaction

    def commit(self) -> None:
        self.connection()
        super().commit()
        if self.expire_on_commit:  # They are then reloaded in any case.
            self.held.clear()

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


PLAIN = Maker(Session)


def maker_of(given: object) -> Maker | None:
    """None for a function. Raises :class:`ConfigurationError` for something else of SQLAlchemy's."""
    if isinstance(given, sessionmaker) or (isinstance(given, type) and issubclass(given, Session)):
        return Maker(given)
    if any(
        each.__module__.startswith("sqlalchemy.") for each in (given if isinstance(given, type) else type(given)).mro()
    ):
        raise ConfigurationError(
            f"with_session cannot use {given!r}", next_step="pass a function, a subclass of Session, or a sessionmaker"
        )
    return None
