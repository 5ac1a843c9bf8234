"""Drops a table that others refer to, and leaves their rows alone. By the end of the command, their keys must hold.

SQLite first deletes the table's rows, which would fail or cascade, and foreign keys cannot be turned off in a
transaction. This is for a proposal, which shares its transaction with others, and for a migration that runs with the
keys on.
"""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import NamedTuple

from .connection import Connection
from .statements import OWN_PREFIX, refused
from .tables import INTERNAL, quoted

_MARKS = f"{OWN_PREFIX}_orphans_"
"""Triggers with this prefix only mark a table. Unlike a list, they follow its renaming, its drop and a rollback."""
_MARKED = (
    f"SELECT name, tbl_name FROM sqlite_temp_master WHERE name GLOB '{_MARKS}*' ORDER BY tbl_name, rowid{INTERNAL}"
)
_PARENTS = """SELECT k."table", t.name FROM sqlite_master t, pragma_foreign_key_list(t.name) k
    WHERE t.type = 'table' AND (? OR k."table" != t.name COLLATE NOCASE)"""
_OTHERS = f"""SELECT "table" FROM pragma_foreign_key_list(?, 'main') WHERE "table" != ? COLLATE NOCASE{INTERNAL}"""
_MISSING = f"""SELECT "table" FROM pragma_foreign_key_list(?, 'main')
    WHERE "table" COLLATE NOCASE NOT IN (SELECT name FROM sqlite_master WHERE type = 'table'){INTERNAL}"""
_PARENTS_OF = f"""SELECT DISTINCT "table" FROM pragma_foreign_key_list(?, 'main'){INTERNAL}"""
_ORPHANS = f"""SELECT "rowid", fkid FROM pragma_foreign_key_check(?, 'main')
    WHERE parent = ? COLLATE NOCASE LIMIT ?{INTERNAL}"""


class Excused(NamedTuple):
    """The references in a spared table that are not blamed on the drop, since an imported file can have broken ones."""

    parents: set[str]
    """The other tables that it refers to. Any parent that is not among them is checked, whatever its name is now."""
    orphans: set[tuple[int, int]]
    """The rowid and the key of each reference to the dropped table that was already broken."""


def children_of_tables(db: Connection, *, with_itself: bool) -> dict[str, list[str]]:
    """For the lower-case name of each table, the tables that refer to it."""
    children: dict[str, list[str]] = {}
    for parent, child in db.own(_PARENTS, (with_itself,)).fetchall():
        children.setdefault(parent.lower(), []).append(child)
    return children


@contextmanager
def sparing(db: Connection, table: str, children: Sequence[str], marks: dict[str, Excused]) -> Iterator[None]:
    """Within this block, which drops ``table``, no row of its children changes, and foreign keys are not checked."""
    shields = []
    staying = {child: _excused(db, child, table) for child in dict.fromkeys(children) if child.lower() != table.lower()}
    try:
        for child in dict.fromkeys(children):
            for event in ("DELETE", "UPDATE"):
                name, target = f"{OWN_PREFIX}_shield_{next(db.numbers)}", f"BEFORE {event} ON main.{quoted(child)}"
                db.own(f"CREATE TEMP TRIGGER {name} {target} BEGIN SELECT RAISE(IGNORE); END")
                shields.append(name)
        db.own("PRAGMA defer_foreign_keys = ON")
        yield
        for child, excused in staying.items():
            mark, target = f"{_MARKS}{next(db.numbers)}", f"BEFORE DELETE ON main.{quoted(child)}"
            db.own(f"CREATE TEMP TRIGGER {mark} {target} WHEN 0 BEGIN SELECT 0; END")
            marks[mark] = excused
    finally:
        if db.in_transaction:
            db.own("PRAGMA defer_foreign_keys = OFF")  # This also forgets the violations.
            for name in shields:
                db.own(f"DROP TRIGGER IF EXISTS temp.{name}")  # The dropped table's own are already gone.


def _excused(db: Connection, child: str, table: str) -> Excused:
    parents = {parent.lower() for (parent,) in db.own(_OTHERS, (child, table)).fetchall()}
    # SQLite cannot check a key whose parent column is not unique, and the rebuild may be meant to correct that.
    can_check = db.compiles(f"PRAGMA main.foreign_key_check({quoted(child)})")
    orphans = db.own(_ORPHANS, (child, table, -1)).fetchall() if can_check else []
    return Excused(parents, {each for each in orphans if each[0] is not None})


def check_children(db: Connection, marks: dict[str, Excused]) -> None:
    """Raises NotSupportedError unless each table that was spared is gone, or has what it refers to again."""
    for mark, child in db.own(_MARKED).fetchall():
        others, old = marks[mark]
        missing = db.own(_MISSING, (child,)).fetchall()
        for (parent,) in db.own(_PARENTS_OF, (child,)).fetchall():
            if parent.lower() in others:
                continue
            if (parent,) in missing or not old.issuperset(db.own(_ORPHANS, (child, parent, len(old) + 1)).fetchall()):
                remedy = (
                    f"in the same proposal, drop that table too, or make {parent} again with all that they refer to"
                )
                raise refused(f"dropping {parent}", f"the rows of {child} refer to it; {remedy}")
        db.own(f"DROP TRIGGER temp.{mark}")
    marks.clear()
