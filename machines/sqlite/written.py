"""A hash of the rows that a command writes. Nodes compare it and the log stores it, so it must never change.

Temporary triggers pass each row to a function, which adds the row's hash to a sum. They are part of the transaction, so
a rollback takes them back together with the schema that they were made for.

An insert and an update count alike, so that REPLACE can be reworded as an upsert. A deleted row counts by its key, so
that its values need not be read. Only a scan covers virtual tables, and the rows that FAIL keeps of a failed statement.
"""

import sqlite3
from collections.abc import Iterator
from typing import Any

from google_crc32c import value as crc32c
from msgspec.msgpack import encode

from .connection import OWN_PREFIX, ROW_TRIGGERS, Connection
from .failures import code_of
from .tables import INTERNAL, NOT_OURS, OWNER, Table, describe, quoted

VALUE_LENGTH_MAX = 4 << 20
"""A longer text or blob counts only by its length, because passing it to Python would copy it several times."""
COLUMNS_PER_CALL = 48
"""A wider row is hashed in several calls, because some builds of SQLite allow a function only 100 arguments."""
MODULUS = 0xFFFFFFFFFFFFFFC5
"""The hash is the sum modulo this, the largest prime of 64 bits."""

_ADD, _FOLD = f"{OWN_PREFIX}_add", f"{OWN_PREFIX}_fold"
_WATCHED = f"SELECT tbl_name FROM sqlite_temp_master WHERE name GLOB '{ROW_TRIGGERS}*'"
_UNWATCHED = f"""SELECT name FROM sqlite_master t WHERE type = 'table' AND rootpage AND name NOT GLOB 'sqlite_*'
    AND {NOT_OURS} AND name NOT IN ({_WATCHED}) AND {OWNER} IS NULL{INTERNAL}"""
_TRIGGERS_OF = f"""SELECT name FROM sqlite_temp_master
    WHERE name GLOB '{ROW_TRIGGERS}*' AND (?1 IS NULL OR tbl_name = ?1){INTERNAL}"""
_WATCHED_SHADOWS = f"SELECT name FROM sqlite_master t WHERE name IN ({_WATCHED}) AND {OWNER} IS NOT NULL{INTERNAL}"


class Written:
    __slots__ = ("_db", "is_behind", "unnamed")

    def __init__(self, db: Connection) -> None:
        self._db = db
        self.is_behind = False
        """Whether the triggers are those of an earlier schema."""
        self.unnamed: tuple[int, ...] | None = None
        """The tables that the command has created, whose rows count without the table's name. None if names all count.

        A library gives a scratch table a random name, and the nodes that run it must still agree.
        """
        sqlite3.Connection.create_function(db, _ADD, -1, self._add)
        self._define_fold()

    def _add(self, *values: Any) -> None:
        if self.unnamed and values[0] in self.unnamed:
            values = values[0] % 2, *values[1:]
        # Sum the cubes, because a CRC is linear, and in a plain sum the changes of two rows could cancel out.
        seed = crc32c(encode(values)) + 0x9E3779B97F4A7C15
        self._db.row_sum += seed * seed * seed

    def keeping(self, parameters: Iterator[Any]) -> Iterator[Any]:
        """Keep the hash after each row of ``executemany``, because a later row's failure does not undo that one."""
        while True:
            try:
                item = next(parameters)
            except StopIteration:
                return
            finally:
                self._db.kept_row_sum = self._db.row_sum
            yield item

    # -- triggers -----------------------------------------------------------------------------------

    def watch(self, *, created: bool = False) -> None:
        """Give each table its triggers. If those that lack them were just ``created``, their rows count as written."""
        db = self._db
        # A new virtual table can make an older table count as its storage, which must then lose its triggers.
        shadows, unwatched = db.own(_WATCHED_SHADOWS).fetchall(), db.own(_UNWATCHED).fetchall()
        if created and (shadows or unwatched) and self._must_wait():
            return
        for (name,) in shadows:
            self._unwatch(name)
        for (name,) in unwatched:
            table, target = describe(db, name), f"main.{quoted(name)}"
            stored = _call(table, 1, "new", table.values)
            deleted = _call(table, 0, "old", tuple(part.column for part in table.key) or table.columns)
            for event, call in (("INSERT", stored), ("UPDATE", stored), ("DELETE", deleted)):
                trigger = f"{ROW_TRIGGERS}{next(db.numbers)}"
                db.own(f"CREATE TEMP TRIGGER {trigger} AFTER {event} ON {target} BEGIN SELECT {call}; END")
            if created:
                if self.unnamed is not None:
                    self.unnamed += _tag(table, 0), _tag(table, 1)
                db.own(f"SELECT count({stored}) FROM {target} AS new{INTERNAL}").fetchall()

    def before_alter(self, table: str | None, *, drops_column: bool) -> bool:
        """Drop the triggers of the table, or of all. Returns whether ``watch`` should make new ones afterwards."""
        if not drops_column and self._must_wait():  # A column cannot be dropped under a trigger, so that cannot wait.
            return False
        self._unwatch(table)
        return True

    def catch_up(self) -> None:
        """Make the changes that had to wait. Call this when all cursors are closed."""
        self.is_behind = False
        self.watch(created=True)
        self._unwatch(None)
        self.watch()

    def _must_wait(self) -> bool:
        """Whether a statement is running. Triggers must then stay as they are, since a change could abort it."""
        try:
            # A savepoint ends the statement that an R-tree keeps running after a write, which must not count here.
            self._db.own("SAVEPOINT probe")
            self._db.own("RELEASE probe")
        except sqlite3.OperationalError as error:
            if code_of(error) != sqlite3.SQLITE_BUSY:  # A statement that writes is running.
                raise
        try:
            self._define_fold()  # SQLite refuses to replace a function exactly while a statement is running.
        except sqlite3.OperationalError:
            self.is_behind = True
        return self.is_behind

    def _define_fold(self) -> None:
        sqlite3.Connection.create_function(self._db, _FOLD, -1, lambda *values: crc32c(encode(values)))

    def _unwatch(self, table: str | None) -> None:
        for (trigger,) in self._db.own(_TRIGGERS_OF, (table,)).fetchall():
            self._db.own(f"DROP TRIGGER temp.{trigger}")


def _tag(table: Table, kind: int) -> int:
    return int(crc32c(table.name.encode())) * 2 + kind


def _call(table: Table, kind: int, row: str, columns: tuple[str, ...]) -> str:
    values = []
    for column in columns:
        value = f"{row}.{quoted(column)}"
        values.append(_arguments(value) if column in table.columns else value)
    if len(values) > COLUMNS_PER_CALL:
        starts = range(0, len(values), COLUMNS_PER_CALL)
        values = [f"{_FOLD}({', '.join(values[start : start + COLUMNS_PER_CALL])})" for start in starts]
    return f"{_ADD}({_tag(table, kind)}, {', '.join(values)})"


def _arguments(value: str) -> str:
    """The SQL for a value and whether it is a blob. Text is passed as a blob, since Python refuses invalid UTF-8.

    Numbers sort before text, and text before blobs. Each mention of a column or function costs a call of the
    authorizer whenever a statement is compiled, so there are few.
    """
    return (
        f"CASE WHEN +{value} < '' THEN {value} WHEN length({value}) > {VALUE_LENGTH_MAX} THEN '' || length({value}) "
        f"ELSE CAST({value} AS BLOB) END, +{value} >= x''"
    )
