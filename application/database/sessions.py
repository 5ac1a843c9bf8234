"""Watches what a handler does with SQLAlchemy, whose sessions can also have transactions in other databases.

Those cannot commit atomically with the ledger, and SQLAlchemy commits them in no fixed order. If the ledger were first,
a command could succeed without its writes. If it were last, they could be repeated. So if another database was written
to, the ledger commits first, but with an unfinished record, and gets the result after all the others have committed.
A failure in between leaves the command in doubt.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from ...base.foreign import is_instance

if TYPE_CHECKING:
    from sqlalchemy import Connection
    from sqlalchemy.orm import Session


@dataclass
class SessionWatch:
    """Listens to a session until :meth:`close`. Its methods are synchronous, also with an async session."""

    before_statement: Callable[[], None]
    before_commit: Callable[[], None]
    """These two callbacks refuse the statement or the commit by raising."""
    withhold_result: Callable[[Any], None]
    """Makes the record unfinished again. It is given the ledger's connection."""
    own: Any = None
    """SQLAlchemy's connection to the ledger."""
    _session: Session | None = None
    _listening: list[tuple[Any, Callable[..., Any]]] = field(default_factory=list)

    def begin(self, target: Any) -> Any:
        """Enter the transaction of a session or connection, and return it."""
        context = self._context = (target.get_transaction() or target.begin()).__enter__()
        self.own, self._others = target, set[Any]()
        if is_instance(target, "sqlalchemy", "Session"):
            self._session, self.own = target, target.connection()
            self._listen(target, "after_begin", lambda _, __, connection: self._joined(connection))
            for connection, *_ in context._connections.values():  # A hook may have opened some already.
                self._joined(connection)
        self._listen_to_commit(self.own)
        self._listen(self.own, "before_cursor_execute", self._executing)
        return context

    @property
    def must_flush(self) -> bool:
        return self._session is not None and not self._session._is_clean()

    @property
    def is_intact(self) -> bool:
        """Whether SQLAlchemy still has the transaction and its connection."""
        is_active = self._context.is_active and (self._session is None or self._session.is_active)
        return bool(is_active and self.own.in_transaction() and self.own.connection.is_valid)

    def close(self) -> None:
        while self._listening:
            listeners, listener = self._listening.pop()
            listeners.remove(listener)

    def _listen(self, target: Any, name: str, listener: Callable[..., Any]) -> None:
        """Do what ``event.listen`` does, but without its registry, which costs as much as a handler's statement."""
        event = getattr(target.dispatch, name).for_modify(target.dispatch)
        while hasattr(event, "local"):  # A connection's event joins its own listeners with those of its engine.
            event = event.local
        event.listeners.append(listener)
        self._listening.append((event.listeners, listener))

    def _listen_to_commit(self, connection: Connection) -> None:
        connection._has_events = True  # Otherwise it calls none of its listeners.
        self._listen(connection, "commit", self._committing)

    def _executing(self, _: Any, __: Any, statement: str, parameters: Any, *___: Any) -> tuple[str, Any]:
        self.before_statement()
        return statement, parameters

    def _joined(self, connection: Any) -> None:
        if connection is not self.own and connection not in self._others:
            self._others.add(connection)
            self._listen_to_commit(connection)

    def _committing(self, connection: Any) -> None:
        """Called before each connection's commit. The first call does the work, after the session's last flush."""
        try:
            self.before_commit()
            others, self._others = self._others, set()
            if written := [each for each in others if _may_have_written(each)]:
                for each in written:
                    if each.dialect.name == "postgresql":  # Check now, while a failure can still undo everything.
                        each.exec_driver_sql("SET CONSTRAINTS ALL IMMEDIATE")
                self.withhold_result(self.own)
                self.own.connection.commit()
        except BaseException:
            connection.connection.rollback()  # SQLAlchemy would not roll back after a failed commit.
            raise


def _may_have_written(connection: Any) -> bool:
    if connection.dialect.name == "postgresql":
        return connection.exec_driver_sql("SELECT txid_current_if_assigned()").scalar() is not None
    return connection.dialect.name != "sqlite" or bool(connection.connection.driver_connection.in_transaction)
