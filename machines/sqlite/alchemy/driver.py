"""What SQLAlchemy takes for a connection of ``sqlite3``. Its transactions are savepoints within one command."""

import sqlite3
from collections.abc import Collection, Iterator
from itertools import islice
from typing import Any

from ..connection import Connection, Savepoint
from ..statements import has_word

_OUTERMOST = "session"


class Driver:
    def __init__(self, db: Connection) -> None:
        self.db = db
        self.unread: dict[_Cursor, None] = {}
        """The cursors that still have rows, in order."""
        self.associations: Collection[object] = ()
        """The tables of the many-to-many relationships that are being flushed."""
        self.is_connected = False
        """Rollbacks are ignored until this is set, or the one in the first connect would close other cursors."""
        self._savepoints: dict[str, Savepoint] = {}
        self.savepoint(_OUTERMOST)

    def cursor(self) -> _Cursor:
        return _Cursor(self)

    def commit(self) -> None:
        self.release(_OUTERMOST)
        self.savepoint(_OUTERMOST)

    def rollback(self) -> None:
        if self.is_connected:
            self.rollback_to(_OUTERMOST)

    def close(self) -> None:
        """Do nothing, because the connection is only lent."""

    def savepoint(self, name: str) -> None:
        self._savepoints[name] = self.db.savepoint(name)

    def release(self, name: str = _OUTERMOST) -> None:
        self.db.release(self._savepoints.pop(name))

    def rollback_to(self, name: str) -> None:
        for cursor in list(self.unread) if self.db.is_lent else ():  # Read them now, before the rollback ends them.
            cursor.read_ahead()
        self.db.roll_back(self._savepoints[name])


class _Cursor:
    def __init__(self, driver: Driver) -> None:
        self._driver = driver
        self._cursor = driver.db.cursor()
        self._rows: Iterator[Any] = self._cursor

    def execute(self, sql: str, parameters: Any = ()) -> _Cursor:
        self._rows = self._cursor.execute(sql, parameters)
        if self._cursor.description is not None:
            self._driver.unread[self] = None
            # Finish the statement now, because SQLite allows no savepoint while one is still writing.
            if not sql.startswith("SELECT") and has_word(sql, "RETURNING"):
                self.read_ahead()
        return self

    def read_ahead(self) -> None:
        del self._driver.unread[self]
        self._rows = iter(self.fetchall())

    def fetchone(self) -> Any:
        return next(self._rows, None)

    def __iter__(self) -> Iterator[Any]:
        return iter(self.fetchone, None)

    def fetchmany(self, size: int = 1) -> list[Any]:
        return list(islice(self._rows, size))

    def fetchall(self) -> list[Any]:
        return self._rows.fetchall() if isinstance(self._rows, sqlite3.Cursor) else list(self._rows)

    def close(self) -> None:
        self._driver.unread.pop(self, None)
        self._cursor.close()

    def __getattr__(self, name: str) -> Any:
        return getattr(self._cursor, name)
