"""What SQLAlchemy and Django take for a connection of ``sqlite3``. Its transactions are a level within one loan."""

import sqlite3
from collections.abc import Collection, Iterator
from typing import Any

from ..connection import Connection
from ..statements import has_word
from ..transactions import Kind, Level


class Driver:
    # A listener may set these two, to no effect.
    autocommit, isolation_level = sqlite3.LEGACY_TRANSACTION_CONTROL, None

    def __init__(self, db: Connection) -> None:
        self.db = db
        self.unread: dict[_Cursor, None] = {}
        """The cursors that still have rows, in order."""
        self.associations: Collection[object] = ()
        """The tables of the many-to-many relationships that are being flushed."""
        self.is_connected = False
        """Rollbacks are ignored until this is set, or the one in the first connect would end other cursors."""
        self.level = db.transactions.open(Kind.LIBRARY)

    def cursor(self) -> _Cursor:
        return _Cursor(self)

    def execute(self, sql: str, parameters: Any = ()) -> _Cursor:
        return self.cursor().execute(sql, parameters)

    def commit(self) -> None:
        self.db.transactions.renew(self.level)

    def rollback(self) -> None:
        if self.is_connected:
            self.undo(self.level)

    def undo(self, level: Level) -> None:
        if self.db.is_strict and self.db.is_lent:  # Under those rules, the rollback closes what was not read ahead.
            for cursor in list(self.unread):
                cursor.read_ahead()
        self.db.transactions.undo(level)

    def close(self) -> None:
        """Do nothing, because the connection is only lent."""

    def __getattr__(self, name: str) -> Any:
        return getattr(self.db, name)


class _Cursor:
    def __init__(self, driver: Driver) -> None:
        self._driver = driver
        self._cursor = driver.db.cursor()

    def execute(self, sql: str, parameters: Any = ()) -> _Cursor:
        if self._cursor.execute(sql, parameters).description is not None:
            self._driver.unread[self] = None
            # Finish the statement now, because SQLite allows no savepoint while one is still writing.
            if not sql.startswith("SELECT") and has_word(sql, "RETURNING"):
                self.read_ahead()
        return self

    def read_ahead(self) -> None:
        del self._driver.unread[self]
        self._cursor.read_ahead(defers=False)

    def __iter__(self) -> Iterator[Any]:
        return self._cursor

    def close(self) -> None:
        self._driver.unread.pop(self, None)
        self._cursor.close()

    def __getattr__(self, name: str) -> Any:
        return getattr(self._cursor, name)
