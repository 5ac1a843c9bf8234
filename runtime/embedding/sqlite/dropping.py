"""Drops a table that others refer to, and leaves their rows alone. By the end of the command, their keys must hold.

SQLite first deletes the table's rows, which would fail or cascade, and foreign keys cannot be turned off in a
transaction.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from .connection import Connection
from .statements import OWN_PREFIX, refused
from .tables import INTERNAL, quoted

_MARKS = f"{OWN_PREFIX}_orphans_"
"""These triggers do nothing. Each marks a table, follows its renaming, and goes with it or with a rollback."""
_MARKED = f"SELECT name, tbl_name FROM sqlite_temp_master WHERE name GLOB '{_MARKS}*' ORDER BY tbl_name{INTERNAL}"
_PARENTS = """SELECT k."table", t.name FROM sqlite_master t, pragma_foreign_key_list(t.name) k
    WHERE t.type = 'table' AND k."table" != t.name COLLATE NOCASE"""
_MISSING = f"""SELECT "table" FROM pragma_foreign_key_list(?, 'main')
    WHERE "table" COLLATE NOCASE NOT IN (SELECT name FROM sqlite_master WHERE type = 'table') LIMIT 1{INTERNAL}"""
_VIOLATED = f"SELECT parent FROM pragma_foreign_key_check(?, 'main') LIMIT 1{INTERNAL}"


def children_of_tables(db: Connection) -> dict[str, list[str]]:
    """The tables that refer to each table, whose name is in lower case."""
    children: dict[str, list[str]] = {}
    for parent, child in db.own(_PARENTS).fetchall():
        children.setdefault(parent.lower(), []).append(child)
    return children


@contextmanager
def sparing(db: Connection, children: Sequence[str]) -> Iterator[None]:
    """Within this block, no row of these tables changes, and foreign keys are not checked."""
    shields = []
    try:
        for child in dict.fromkeys(children):
            for event in ("DELETE", "UPDATE"):
                name, target = f"{OWN_PREFIX}_shield_{next(db.numbers)}", f"BEFORE {event} ON main.{quoted(child)}"
                db.own(f"CREATE TEMP TRIGGER {name} {target} BEGIN SELECT RAISE(IGNORE); END")
                shields.append(name)
        db.own("PRAGMA defer_foreign_keys = ON")
        yield
        for child in dict.fromkeys(children):
            target = f"BEFORE DELETE ON main.{quoted(child)}"
            db.own(f"CREATE TEMP TRIGGER {_MARKS}{next(db.numbers)} {target} WHEN 0 BEGIN SELECT 0; END")
    finally:
        if db.in_transaction:
            db.own("PRAGMA defer_foreign_keys = OFF")  # This also forgets the violations.
            for name in shields:
                db.own(f"DROP TRIGGER temp.{name}")


def check_children(db: Connection) -> None:
    """Raises NotSupportedError unless each table that was spared is gone, or has what it refers to again."""
    for mark, child in db.own(_MARKED).fetchall():
        for (parent,) in db.own(_MISSING, (child,)).fetchall() or db.own(_VIOLATED, (child,)).fetchall():
            remedy = f"in the same command, drop that table too, or make {parent} again with all that they refer to"
            raise refused(f"dropping {parent}", f"the rows of {child} refer to it; {remedy}")
        db.own(f"DROP TRIGGER temp.{mark}")
