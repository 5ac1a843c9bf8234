"""Warns when SQLite stores a string such as ``$12.5`` or ``12,5`` in a numeric column.

Outside a STRICT table, SQLite keeps a string that it cannot convert as text (Datatypes In SQLite, Type Affinity). SUM
then reads ``$12.5`` as 0, and ``12,5`` as 12.

To detect this, the written row is read back, which is slow. A parameter normally goes to the same column every time, so
a row is read back only the first time that each parameter holds a non-numeric string.
"""

from __future__ import annotations

import re
import sqlite3
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from ...base.logs import get_logger
from .values import is_text

_log = get_logger(__name__)

_NUMERIC = re.compile(r"(?<!PO)INT(?!ERVAL)|REAL|FLOA|DOUB|NUM|DEC|MONEY", re.IGNORECASE)
"""Declared types that mean a number. Others, such as DATE and JSON, also have numeric affinity but should hold text."""


class TextInNumbers:
    """Checks whether one statement stores text in numeric columns.

    ``warned`` has the tables and columns that were already reported. All statements of a resource share it.
    """

    def __init__(self, resource: str, effect: str, warned: set[tuple[str, str]]) -> None:
        self._resource = resource
        self._effect = effect
        self._warned = warned
        self._table = ""
        self._columns: set[str] = set()
        self._untraced: set[str] = set()
        """The parameters that have not yet been written with a non-numeric string, and so still need checking."""

    def watch(self, connection: sqlite3.Connection, table: str, parameters: Iterable[str]) -> None:
        """Find the numeric columns of ``table``, to which the statement writes.

        ``table`` is empty if the written rows cannot be read back.
        """
        declared = connection.execute("SELECT name, type FROM pragma_table_info(?)", (table,)).fetchall()
        self._table = table
        self._columns = {name for name, kind in declared if _NUMERIC.search(kind)}
        self._untraced = set(parameters) if self._columns else set()

    def needs_rows(self, parameters: Mapping[str, Any]) -> bool:
        return any(is_text(parameters[name]) for name in self._untraced)

    def needs_rows_for_any(self, name: str, values: Iterable[Any]) -> bool:
        return name in self._untraced and str in set(map(type, values)) and any(map(is_text, values))

    def inspect(self, parameters: Mapping[str, Any], columns: Sequence[str], row: Sequence[Any]) -> None:
        """Warn if a row that the statement has written holds text in a numeric column."""
        self._untraced = {name for name in self._untraced if not is_text(parameters[name])}
        for column, cell in zip(columns, row, strict=True):
            if type(cell) is str and column in self._columns and (self._table, column) not in self._warned:
                self._warned.add((self._table, column))
                _log.warning(
                    "text_in_numeric_column",
                    resource=self._resource,
                    effect=self._effect,
                    table=self._table,
                    column=column,
                    reason="SQLite stored a string that is not a number as text, so sums and comparisons are wrong",
                    next_step="send plain numbers such as 12.5; in a STRICT table, such a command fails instead",
                )
