"""The SQL statements of a SQLite resource. Their parameters are filled from payload fields of the same name."""

import contextlib
import re
import sqlite3
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from ...base.errors import ConfigurationError
from ...base.field_kinds import FieldKinds, unknown_kinds
from ...base.settings import PAUSE, SQL, setting
from ...outbox.resource import Attempt
from ..common.errors import reason_of, unusable
from ..common.sql.values import columns_of, field_kinds, optional_in, parameters_of, result_keys, result_of
from ..common.templates.template import NotBindable
from .guard import GUARD_PREFIX
from .multi_insert import MultiInsert, plain_insert
from .parameter_kinds import parameter_kinds, without_excluded
from .tables import TABLE_PREFIX
from .text_in_numbers import TextInNumbers
from .values import check_stored, fit, fit_column, is_long_number

_STATEMENTS = ("INSERT", "REPLACE", "UPDATE", "DELETE", "SELECT", "WITH")
_FIRST_WORD = re.compile(r"(?:\s|--[^\n]*(?:\n|$)|/\*.*?\*/)*([A-Za-z]+)", re.DOTALL)
_WRITES = frozenset({sqlite3.SQLITE_INSERT, sqlite3.SQLITE_UPDATE, sqlite3.SQLITE_DELETE})
_READ_KEYS = """SELECT ?1, "table", on_update GLOB '[CS]*' OR on_delete GLOB '[CS]*' FROM pragma_foreign_key_list(?1)"""
"""For each foreign key of a table: the table, its parent, and whether the key has the action CASCADE or SET."""
_WRITTEN = "fencepost_written"
_END = re.compile(r";(?:\s|;|--[^\n'\"]*+)*\Z")
_PARAMETERS = re.compile(r"""'[^']*'|"[^"]*"|`[^`]*`|\[[^]]*]|--[^\n]*|/\*.*?\*/|(:\w+(?:\.\w+)+)""", re.DOTALL)
"""Group 1 matches a dotted parameter. The other alternatives skip strings, quoted names and comments."""
_DOT = "\N{MODIFIER LETTER GLOTTAL STOP}"
"""A letter that replaces each dot in a parameter's name, because SQLite does not accept dots there."""
_ROWS = [b'{"rows":%d}' % count for count in range(16)]


@dataclass(frozen=True, slots=True)
class SqliteEffect:
    """One effect: a statement with named parameters, ``INSERT INTO entries VALUES (:account, :cents)``.

    ``think_ns`` is a declared pause before the transaction, for demonstrations, in nanoseconds.
    """

    sql: str = setting("sql", SQL, "one statement; :names are fields of the payload")
    think_ns: int = setting("think", PAUSE, "declared pause before the write, for demonstrations", default=0)


class TableMissing(Exception):
    """The statement names a table or column that does not exist yet."""


class Statement:
    """An effect's statement, checked on one connection."""

    def __init__(self, resource: str, effect: str, sql: str, *, may_cascade: bool = True) -> None:
        self.resource = resource
        self._may_cascade = may_cascade
        self.effect = effect
        self.source = sql.removeprefix("\ufeff")
        self.sql = _PARAMETERS.sub(lambda found: found[0].replace(".", _DOT) if found[1] else found[0], self.source)
        self._optional = optional_in(self.source)
        self.problem = ""
        """Why the last :meth:`check` has failed; empty if it has not."""
        self._fields: list[str] = []
        """The names of the parameters as the user wrote them."""
        self._names: list[str] | None = None
        self._showing_rows = ""
        """The statement with a RETURNING clause that shows the written rows; empty if no such clause can be added."""
        self._text = TextInNumbers("", {}, ())
        self._kinds = unknown_kinds()
        self.multi: MultiInsert | None = None
        """The multi-row form of this INSERT, or None if that form could give a different result."""
        self.tables: frozenset[str] = frozenset()
        """The tables that the statement writes to, including through triggers. Set by :meth:`check`."""
        self.target = ""
        """The table that the statement writes to directly. Set by :meth:`check`."""

    @property
    def checked(self) -> bool:
        return self._names is not None

    @property
    def converts_values(self) -> bool:
        """Whether the statement writes rows, so that SQLite converts its values to the columns' types."""
        return bool(self._showing_rows)

    def copy_on(self, connection: sqlite3.Connection, sql: str) -> Statement:
        """This effect with ``sql``, for a copy of the database. Raises as :meth:`check` does."""
        copy = Statement(self.resource, self.effect, sql)
        copy.check(connection)
        return copy

    def check(self, connection: sqlite3.Connection) -> None:
        """Compile the statement without running it.

        Raises :class:`ConfigurationError` if it can never work, and :class:`TableMissing` if it names a table or column
        that does not exist yet. Commands then wait until it is created.
        """
        self._names, self.problem = None, ""
        try:
            self._compile(connection)
        except TableMissing as error:
            self.problem = str(error)
            raise
        except ConfigurationError as error:
            self.problem = reason_of(error, self.resource, self.effect)
            raise

    def _compile(self, connection: sqlite3.Connection) -> None:
        first = _FIRST_WORD.match(self.sql)
        if first is None or first[1].upper() not in _STATEMENTS:
            # Any other statement could end the transaction that the effect shares with the fence check.
            raise self._error(f"it must be one statement that starts with {', '.join(_STATEMENTS)}")
        names = _Names()
        authorizer = _Authorizer()
        connection.set_authorizer(authorizer)
        try:
            connection.execute(f"EXPLAIN {self.sql}", names).close()
        except sqlite3.OperationalError as error:
            if str(error).startswith(("no such table", "no such column")) or " has no column " in str(error):
                raise TableMissing(str(error)) from error
            raise self._error(str(error)) from error
        except (sqlite3.DatabaseError, sqlite3.Warning) as error:
            raise self._error(_explain(error)) from error
        finally:
            connection.set_authorizer(None)
        (enforced,) = connection.execute("PRAGMA foreign_keys").fetchone()
        keys = [key for table in authorizer.written if enforced for key in connection.execute(_READ_KEYS, (table,))]
        self._check_cascades(keys, authorizer)
        self._names = list(names)
        self._fields = [name.replace(_DOT, ".") for name in names]
        self.tables, self.target = frozenset(authorizer.written), authorizer.target
        # Do not merge inserts that have foreign keys. Those are checked at the end of a statement, so a later attempt's
        # row could satisfy an earlier attempt's key.
        self.multi = None if keys else plain_insert(self.sql, self._names)
        self._showing_rows = ""
        for joint in ("RETURNING", ",") if self.tables and first[1].upper() != "DELETE" else ():
            extended = f"{_END.sub('', self.sql)}\n{joint} NULL AS {_WRITTEN}, *"
            with contextlib.suppress(sqlite3.Error):
                connection.execute(f"EXPLAIN {extended}", names).close()
                self._showing_rows = extended
                break
        table = self.target if self._showing_rows else ""
        columns = connection.execute("SELECT name, type FROM pragma_table_info(?)", (table,)).fetchall()
        fields = dict(zip(self._names, self._fields, strict=True))
        updated = () if authorizer.inserts else authorizer.updated
        self._text = TextInNumbers(without_excluded(self.sql, columns), fields, columns, updated)
        uses = parameter_kinds(self.sql, columns)
        self._kinds = field_kinds((fields[name], kind) for name, kind in uses if name in fields)

    def _check_cascades(self, keys: Sequence[tuple[str, str, bool]], found: _Authorizer) -> None:
        """SQLite ignores foreign keys by default, so a statement's author may not expect it to change other rows."""
        tables = set(map(str.lower, found.written))
        for child, parent, acts in () if self._may_cascade else keys:
            if acts and child in found.changed and parent.lower() in tables:
                raise self._error(
                    f"a foreign key may make it change or delete rows of {child}; "
                    "set foreign_keys = true if that is meant, or else false"
                )

    def _error(self, why: str) -> ConfigurationError:
        return unusable(self.resource, self.effect, "SQL is", why.replace(_DOT, "."), self.source.strip())

    def field_kinds(self) -> FieldKinds:
        """Any thread may call this."""
        return self._kinds

    def bind(self, attempt: Attempt) -> dict[str, Any]:
        """The statement's parameters from a payload. Raises :class:`NotBindable`, naming what is missing."""
        if self._names is None:
            raise AssertionError("bind before check")
        return dict(zip(self._names, self.values_of(attempt).values(), strict=True))

    def values_of(self, attempt: Attempt) -> dict[str, Any]:
        """The attempt's values for the fields that the last successful :meth:`check` found.

        Any thread may call this.
        """
        values = parameters_of(self._fields, self._optional, attempt, fit)
        self._text.check_operands(values)
        return values

    def bind_all(self, attempts: Sequence[Attempt]) -> list[tuple[Any, ...]]:
        """A row of parameters for each attempt. Raises :class:`NotBindable` if any must be executed on its own."""
        if not self._names:
            return [()] * len(attempts)
        columns = list(map(fit_column, self._fields, columns_of(self._fields, self._optional, attempts)))
        if any(map(self._text.needs_rows_for_any, self._names, columns)):
            raise NotBindable("a string may go to a numeric column")
        return list(zip(*columns, strict=True))

    def run(self, connection: sqlite3.Connection, parameters: dict[str, Any]) -> bytes:
        """Run once and return the result as JSON: the row of a RETURNING, or ``{"rows": count}``."""
        verify = self._showing_rows and (
            any(map(is_long_number, parameters.values())) or self._text.needs_rows(parameters)
        )
        cursor = connection.execute(self._showing_rows if verify else self.sql, parameters)
        if cursor.description is None:
            return _count(connection, cursor)
        columns = [column[0] for column in cursor.description]
        with contextlib.closing(cursor):  # An open statement would keep the transaction from ending.
            rows = _fetch_leniently(connection, cursor) if verify else cursor.fetchall()
        if verify and _WRITTEN in columns:
            start = columns.index(_WRITTEN)
            columns, written = columns[:start], columns[start:]
            for name, value in parameters.items():
                for row in rows if is_long_number(value) else ():
                    check_stored(name.replace(_DOT, "."), value, row[start:])
            for row in rows:
                self._text.check_row(parameters, written, row[start:])
            if not columns:
                return _count(connection, cursor)
        keys = result_keys(columns)
        return result_of([dict(zip(keys, row, strict=False)) for row in rows])


def _fetch_leniently(connection: sqlite3.Connection, cursor: sqlite3.Cursor) -> list[Any]:
    """Fetch rows, tolerating invalid UTF-8. Text that another program stored must not make a command fail."""
    strict, connection.text_factory = connection.text_factory, lambda data: data.decode("utf-8", "surrogateescape")
    try:
        return cursor.fetchall()
    finally:
        connection.text_factory = strict


def _count(connection: sqlite3.Connection, cursor: sqlite3.Cursor) -> bytes:
    count = cursor.rowcount
    if count < 0:  # The sqlite3 module does not count for statements that start with WITH.
        (count,) = connection.execute("SELECT changes()").fetchone()
    return _ROWS[count] if count < len(_ROWS) else b'{"rows":%d}' % count


class _Names(dict[str, None]):
    """Stands in for parameters while a statement is compiled, and learns their names."""

    def __missing__(self, name: str) -> None:
        self[name] = None


class _Authorizer:
    """Denies writes to the ledger tables, and collects the other tables that a statement writes to."""

    def __init__(self) -> None:
        self.written: set[str] = set()
        self.changed: set[str] = set()
        """Those in which rows are updated or deleted."""
        self.target = ""
        """The table that the statement writes to directly. SQLite reports it before tables that triggers write to."""
        self.inserts = False
        """Whether the statement itself inserts rows, as an upsert also does."""
        self.updated: set[str] = set()
        """The columns of the target that the statement itself updates."""

    def __call__(
        self, action: int, table: str | None, column: str | None, database: str | None, trigger: str | None
    ) -> int:
        if action not in _WRITES or table is None:
            return sqlite3.SQLITE_OK
        if not table.lower().startswith(TABLE_PREFIX):
            if database == "main" and not table.lower().startswith("sqlite_"):
                self.written.add(table)
                if action != sqlite3.SQLITE_INSERT:
                    self.changed.add(table)
                self.target = self.target or table
                if table == self.target and trigger is None:
                    self.inserts |= action == sqlite3.SQLITE_INSERT
                    if action == sqlite3.SQLITE_UPDATE and column:
                        self.updated.add(column)
            return sqlite3.SQLITE_OK
        # Guard triggers update their counters in the ledger tables.
        return sqlite3.SQLITE_OK if trigger is not None and trigger.startswith(GUARD_PREFIX) else sqlite3.SQLITE_DENY


def _explain(error: Exception) -> str:
    text = str(error)
    if "one statement at a time" in text:
        return "it is more than one statement (a trigger can do the rest)"
    if "has no name" in text:
        return "its parameters must have names, as in :account"
    if "not authorized" in text:
        return f"it writes to a table of fencepost's own ({TABLE_PREFIX}…)"
    return text
