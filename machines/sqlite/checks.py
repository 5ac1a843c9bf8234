"""Checks and repairs for a file of unknown origin: a copy, or one that another release or SQLite has written."""

import sqlite3

from ...base.errors import ConfigurationError
from .connection import Connection
from .failures import damaged, is_local
from .tables import INTERNAL, quoted

_COMPUTED_INDEXES = f"""SELECT DISTINCT i.name
    FROM sqlite_master t, pragma_index_list(t.name) i, pragma_index_xinfo(i.name) k
    WHERE t.type = 'table' AND t.rootpage AND k.key AND (i.partial OR k.cid = -2
        OR upper(k.coll) NOT IN ('BINARY', 'NOCASE', 'RTRIM')
        OR k.cid IN (SELECT cid FROM pragma_table_xinfo(t.name) WHERE hidden = 2)){INTERNAL}"""
"""Finds the indexes that have a condition, an expression, a collation of the application or a virtual column."""


def check_structure(db: Connection) -> None:
    """Raise StateDamaged unless the file's trees are well formed.

    SQLite reports such faults in the first row. The other rows are ignored, because they are about constraints and
    full-text indexes, which a program can violate on every node. So are pages that are merely unused.
    """
    try:
        rows = db.own("PRAGMA main.quick_check").fetchall()
    except sqlite3.Error as error:
        if is_local(error) and error.sqlite_errorcode != sqlite3.SQLITE_CORRUPT_VTAB:
            raise
        return
    title, *lines = str(rows[0][0]).splitlines()
    if title.startswith("*** in database") and (faults := [each for each in lines if "never used" not in each]):
        raise damaged(db.path, faults[0])


def rebuild_computed_indexes(db: Connection) -> None:
    """Rebuild the indexes with computed keys, since another SQLite may compute other keys and miss existing rows."""
    for (name,) in db.own(_COMPUTED_INDEXES).fetchall():
        try:
            db.own(f"REINDEX main.{quoted(name)}")
        except sqlite3.Error as error:
            if is_local(error):
                raise
            raise ConfigurationError(
                f"SQLite {sqlite3.sqlite_version} cannot rebuild the index {name} of {db.path}: {error}",
                next_step="start the node with its earlier SQLite and on_connect, and correct the rows or the index",
            ) from error
