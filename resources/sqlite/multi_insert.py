"""Inserts many rows with few statements.

sqlite3 releases the GIL at every statement and must then win it back from the node's loop, so one statement per row is
slow on a busy node.
"""

import re
import sqlite3
from collections.abc import Iterable, Sequence
from itertools import chain

_SIZES = (64, 16, 4, 1)
"""The allowed numbers of rows per INSERT. There are only a few, so that every variant stays in the statement cache."""
_VALUE = r"\s*(?::\w+|-?[0-9.]+|NULL|CURRENT_TIMESTAMP|'[^':]*')\s*"
_NAME = r'(?:\w+|"\w+")'
_PLAIN = re.compile(
    rf'(\s*INSERT\s+INTO\s+{_NAME}(?:\s|\s*\([\w\s,"]+\))\s*VALUES)\s*(\({_VALUE}(?:,{_VALUE}){{,99}}\))[\s;]*',
    re.IGNORECASE,
)
_PARAMETER = re.compile(r":(\w+)")


class MultiInsert:
    def __init__(self, head: str, row: str) -> None:
        """``head`` is the INSERT up to and including VALUES, and ``row`` is the SQL for one row.

        In ``row``, numbered parameters (``?1``, ``?2``) are values that all rows share. Each plain ``?`` differs by
        row.
        """
        self._statements = [(size, f"{head} {', '.join([row] * size)}") for size in _SIZES]

    def execute(self, connection: sqlite3.Connection, rows: Sequence[Iterable[object]], *shared: object) -> int:
        """Insert in order, and return the number of rows that SQLite counted."""
        start = inserted = 0
        for size, statement in self._statements:
            while len(rows) - start >= size:
                inserted += connection.execute(statement, [*chain(shared, *rows[start : start + size])]).rowcount
                start += size
        return inserted


def plain_insert(sql: str, names: list[str]) -> MultiInsert | None:
    """The multi-row form of ``sql``, or None if merging could change its result.

    Only an insert of one row of constants and parameters, each used once, is merged. An expression could read earlier
    rows.
    """
    found = _PLAIN.fullmatch(sql)
    if found is None or _PARAMETER.findall(found[2]) != names:
        return None
    return MultiInsert(found[1], _PARAMETER.sub("?", found[2]))
