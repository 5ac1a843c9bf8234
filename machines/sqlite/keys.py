"""The foreign keys of a database, and the SQL that finds the rows which violate one."""

import sqlite3
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import groupby
from typing import Any

from .connection import Connection
from .statements import deferred_keys
from .tables import INTERNAL, KeyPart, describe, quoted

ROWS_NAMED_MAX = 3
"""How many rows an error names."""

_TABLES = "SELECT name, sql FROM main.sqlite_master WHERE type = 'table' AND rootpage"
_CHILDREN = f"{_TABLES} AND instr(upper(sql), ?) ORDER BY name{INTERNAL}"
_TABLE = f"{_TABLES} AND name = ? COLLATE NOCASE{INTERNAL}"


@dataclass(frozen=True, slots=True)
class Key:
    """One foreign key. In the SQL that its properties give, the child table has the alias ``c``."""

    child: str
    columns: tuple[str, ...]
    parent: str
    targets: tuple[KeyPart, ...]
    """The parent's columns. There are none if that table or one of them is missing."""
    is_indexed: bool
    """Whether the parent's columns are unique. If not, SQLite refuses writes to both tables while keys are enforced."""
    is_deferred: bool
    identity: tuple[KeyPart, ...]
    """The rowid or primary key that identifies a row of the child table."""

    def __str__(self) -> str:
        return f"{self.child} ({', '.join(self.columns)}) REFERENCES {self.parent}"

    @property
    def table(self) -> str:
        return f"main.{quoted(self.child)} c"

    @property
    def is_violated(self) -> str:
        """The condition that a row has no parent. As in SQLite, the parent decides the affinity and collation."""
        values = [f"c.{quoted(column)}" for column in self.columns]
        is_set = " AND ".join(f"{value} NOT NULL" for value in values)
        if not self.targets:
            return is_set
        parent = f"main.{quoted(self.parent)} p"
        if self.is_indexed:
            return f"{is_set} AND NOT EXISTS (SELECT 1 FROM {parent} WHERE {matching('p', self.targets, values)})"
        # Without an index, IN makes SQLite read the parent table once, and not once for each row.
        targets = ", ".join(f"p.{quoted(part.column)}" for part in self.targets)
        return f"{is_set} AND CASE WHEN (+{', +'.join(values)}) IN (SELECT {targets} FROM {parent}) THEN 0 ELSE 1 END"

    @property
    def row(self) -> str:
        """The SQL that describes a row in an error. It gives a blob, since Python refuses text that is not UTF-8."""
        names = dict.fromkeys((*(part.column for part in self.identity), *self.columns))
        values = (f"{_label(name)} || substr(quote(c.{quoted(name)}), 1, 50)" for name in names)
        return "CAST(" + " || ', ' || ".join(values) + " AS BLOB)"

    def violation(self, rows: Sequence[bytes], how_many: str = "rows") -> sqlite3.IntegrityError:
        """The error for these rows. Its message begins like SQLite's own."""
        named = ", ".join(f"({row.decode(errors='replace')})" for row in rows[:ROWS_NAMED_MAX])
        return sqlite3.IntegrityError(f"FOREIGN KEY constraint failed: {self}; {how_many} without a parent: {named}")


def matching(table: str, parts: Sequence[KeyPart], values: Sequence[str]) -> str:
    """The condition that these columns have these values. An index with those collations can serve it."""
    return " AND ".join(
        f"{table}.{quoted(part.column)} = +{value}" + (f" COLLATE {quoted(part.collation)}" if part.collation else "")
        for part, value in zip(parts, values, strict=True)
    )


def keys_of(db: Connection, *, only_deferred: bool = False) -> Iterator[Key]:
    for child, sql in db.own(_CHILDREN, ("DEFERRED" if only_deferred else "REFERENCES",)).fetchall():
        deferred, identity = deferred_keys(sql), describe(db, child).key
        # SQLite numbers a table's keys from the last to the first.
        for number, group in groupby(_pragma(db, "foreign_key_list", child), key=lambda row: row[0]):
            _, _, parents, columns, targets, *_ = zip(*group, strict=True)
            if (is_deferred := deferred[-1 - number]) or not only_deferred:
                yield Key(child, columns, parents[0], *_targets(db, parents[0], targets), is_deferred, identity)


def _targets(db: Connection, parent: str, named: Sequence[str | None]) -> tuple[tuple[KeyPart, ...], bool]:
    columns = _pragma(db, "table_xinfo", parent) if db.own(_TABLE, (parent,)).fetchall() else []
    primary = [column[1] for column in sorted(columns, key=lambda column: column[5]) if column[5]]
    spelled, is_primary = {folded(column[1]): column[1] for column in columns}, named[0] is None
    names = primary if is_primary else [spelled[name] for name in map(folded, named) if name in spelled]
    if len(names) != len(named):
        return (), False
    # SQLite compares with the collations of the parent's columns, and only an index reveals those. If several indexes
    # have these columns, no collation is named, and SQLite picks the column's own.
    collations = []
    for _, index, is_unique, origin, is_partial in _pragma(db, "index_list", parent):
        parts = {part[2]: part[4] for part in _pragma(db, "index_xinfo", index) if part[5]}
        if is_unique and not is_partial and parts.keys() == set(names) and (origin == "pk" or not is_primary):
            collations.append(parts)
    targets = tuple(KeyPart(name, collations[0][name] if len(collations) == 1 else "") for name in names)
    return targets, bool(collations) or names == primary


def folded(name: str | None) -> str:
    """The name in lower case as SQLite compares it, which folds only ASCII letters."""
    return (name or "").encode().lower().decode()


def _pragma(db: Connection, name: str, argument: str) -> list[Any]:
    return db.own(f"PRAGMA main.{name}({quoted(argument)})").fetchall()


def _label(column: str) -> str:
    return "'" + ("rowid" if column == "_rowid_" else column).replace("'", "''") + " = '"
