"""Finds the payloads that a statement cannot take, for ``resource.bind``.

SQLite converts a value only when it writes a row. So the rows are written to an empty copy of the tables, in memory.
The copy has no data, triggers or checks, which are the target's own rules. What remains are the types of a STRICT
table, an INTEGER PRIMARY KEY, and numbers that a column would round.
"""

import re
import sqlite3
import time
from collections.abc import Sequence
from contextlib import closing, suppress
from functools import partial

from ...base.errors import ConfigurationError
from ...outbox.capabilities import Binding
from ...outbox.resource import Attempt
from ..common.binding import misfit_of
from ..common.templates.template import NotBindable
from .batch import STEPS_PER_CHECK
from .connection import primary_code
from .effect import Statement, TableMissing

READ_SCHEMA = "SELECT sql FROM sqlite_master WHERE type IN ('table', 'index', 'view') AND sql NOT NULL ORDER BY rowid"
TRIAL_S = 5.0

_WRONG_TYPE = 3091
"""SQLITE_CONSTRAINT_DATATYPE, for which the sqlite3 module has no name."""
_TOKENS = re.compile(r"""'[^']*'|"[^"]*"|`[^`]*`|\[[^]]*]|--[^\n]*|/\*.*?\*/|[:@$]?[\w.]+|[()]""", re.DOTALL)
_UPSERT_OF_PARAMETER = re.compile(r"\bdo\s+update\b.*[:@$]\w", re.IGNORECASE | re.DOTALL)
_NEEDS_ROWS = "what the statement writes depends on the database's rows, so the types of its columns were not checked"


def without_schema(statement: Statement, attempts: Sequence[Attempt], why: object) -> Binding:
    misfits = [misfit_of(statement.values_of, each) for each in attempts]
    return Binding(misfits, f"the types of the columns were not checked: {why}")


def try_on_copy(statement: Statement, schema: Sequence[str], attempts: Sequence[Attempt]) -> Binding:
    """``schema`` is the result of ``READ_SCHEMA``. This blocks, and may run on any thread."""
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as copy:
        for sql in schema:
            # This fails for SQLite's internal tables, and for those that need a missing module or collation.
            with suppress(sqlite3.Error):
                copy.execute(sql)
        copy.execute("PRAGMA ignore_check_constraints = ON")
        try:
            return _Copy(copy, statement).try_each(attempts)
        except (TableMissing, ConfigurationError, sqlite3.Error) as error:
            return without_schema(statement, attempts, error.__cause__ or error)


class _Copy:
    def __init__(self, connection: sqlite3.Connection, statement: Statement) -> None:
        self._connection = connection
        self._whole = self._writing = statement.copy_on(connection, statement.source)
        self._unchecked = _NEEDS_ROWS if _UPSERT_OF_PARAMETER.search(statement.source) else ""
        if unconditional := _without_condition(statement.source):
            # An UPDATE converts its values only if it finds a row. So drop its WHERE, and give the copy one row.
            self._writing = statement.copy_on(connection, unconditional)
            self._add_row(self._writing.target)

    def _add_row(self, table: str) -> None:
        columns = self._connection.execute("SELECT type FROM pragma_table_info(?)", (table,)).fetchall()
        values = ", ".join("x''" if kind.upper() == "BLOB" else "0" for (kind,) in columns)
        quoted = table.replace('"', '""')
        self._connection.execute(f'INSERT INTO "{quoted}" VALUES ({values})')

    def try_each(self, attempts: Sequence[Attempt]) -> Binding:
        until_s = time.monotonic() + TRIAL_S
        self._connection.set_progress_handler(lambda: time.monotonic() > until_s, STEPS_PER_CHECK)
        misfit = partial(misfit_of, self._write)
        # The first row shows which parameters go to columns for text, without which the others cannot be merged.
        misfits, rest = list(map(misfit, attempts[:1])), attempts[1:]
        return Binding(
            misfits + ([""] * len(rest) if self._all_fit(rest) else list(map(misfit, rest))), self._unchecked
        )

    def _all_fit(self, attempts: Sequence[Attempt]) -> bool:
        if self._writing.multi is None or not attempts:
            return False
        self._connection.execute("BEGIN")
        try:
            return self._writing.multi.execute(self._connection, self._writing.bind_all(attempts)) == len(attempts)
        except NotBindable, sqlite3.Error:
            return False
        finally:
            self._connection.rollback()

    def _write(self, attempt: Attempt) -> None:
        connection, parameters = self._connection, self._whole.bind(attempt)
        if not self._writing.converts_values:
            return
        changes = connection.total_changes
        connection.execute("BEGIN")
        try:
            self._writing.run(connection, parameters)
        except sqlite3.Error as error:
            code = primary_code(error)
            if code == sqlite3.SQLITE_INTERRUPT:
                raise
            if code != sqlite3.SQLITE_CONSTRAINT or error.sqlite_errorcode == _WRONG_TYPE:
                raise NotBindable(error) from None
        finally:
            connection.rollback()
        if connection.total_changes == changes:
            self._unchecked = _NEEDS_ROWS


def _without_condition(sql: str) -> str:
    """An UPDATE up to its WHERE. Empty for any other statement."""
    depth, is_update = 0, False
    for token in _TOKENS.finditer(sql):
        word = token[0].upper()
        depth += (word == "(") - (word == ")")
        if depth == 0 and word in ("INSERT", "DELETE"):
            return ""
        is_update |= depth == 0 and word == "UPDATE"
        if is_update and depth == 0 and word == "WHERE":
            return sql[: token.start()]
    return sql if is_update else ""
