"""Reads and clears SQLite's counter of deferred violations, for which Python has no call.

COMMIT fails unless that counter is zero. It can be off although no row is wrong, for example after a new parent has
adopted old orphans, so each proposal must leave it at zero.

The counter belongs to the connection, and so a deferred key between two temporary tables reaches it. A new row adds one
if it has no parent. A deleted row takes one away if it has none, but SQLite looks for that parent only while the
counter is not zero. The parent's collation shows whether SQLite looks, and decides what it finds.
"""

import sqlite3

from .connection import OWN_PREFIX, Connection
from .tables import INTERNAL

_PARENT, _CHILD, _COLLATION = (f"{OWN_PREFIX}_counter_{name}" for name in ("parent", "child", "collation"))
_TABLES = (
    f"CREATE TEMP TABLE {_PARENT} (k TEXT COLLATE {_COLLATION} PRIMARY KEY) WITHOUT ROWID",
    f"INSERT INTO temp.{_PARENT} VALUES ('parent')",
    f"""CREATE TEMP TABLE {_CHILD} (n PRIMARY KEY, k REFERENCES {_PARENT} DEFERRABLE INITIALLY DEFERRED)
        WITHOUT ROWID""",
)
_INSERT_ONE = f"INSERT INTO temp.{_CHILD} VALUES (1, 'child'){INTERNAL}"
_INSERT = f"""INSERT INTO temp.{_CHILD}
    WITH RECURSIVE s(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM s WHERE n < ?) SELECT n, 'child' FROM s{INTERNAL}"""
_DELETE = f"DELETE FROM temp.{_CHILD}{INTERNAL}"


class Counter:
    """Reads and moves the counter. Use it within a transaction that enforces foreign keys."""

    def __init__(self, db: Connection) -> None:
        self._db = db
        self._finds = self._has_looked = False
        sqlite3.Connection.create_collation(db, _COLLATION, self._compare)
        for statement in _TABLES:
            db.own(statement)

    def _compare(self, first: str, second: str) -> int:
        self._has_looked = True
        return 0 if self._finds else 1

    def is_zero(self) -> bool:
        self._finds = True
        self._db.own(_INSERT_ONE)
        self._has_looked = False
        self._db.own(_DELETE)
        return not self._has_looked

    def clear(self) -> bool:
        """Bring a counter that is not zero to zero. Returns whether it was positive."""
        for step in (4**power for power in range(16)):
            self._move(-step)
            if self.is_zero():
                return True
            self._move(2 * step)
            self._move(-step)
            if self.is_zero():
                return False
        raise sqlite3.InternalError("the counter of deferred violations cannot be cleared")

    def _move(self, by: int) -> None:
        """Add ``by`` to the counter. On its way down, it stops at zero."""
        self._finds = by < 0
        self._db.own(_INSERT, (abs(by),))
        self._finds = by > 0
        self._db.own(_DELETE)
