"""Keeps what a run notes for each line on disk, so that its memory does not grow with the input."""

from __future__ import annotations

import sqlite3
from contextlib import ExitStack


def scratch_database(schema: str, stack: ExitStack) -> sqlite3.Connection:
    """A private database that lasts until ``stack`` closes.

    SQLite keeps a few megabytes of it in memory, and the rest in a temporary file that has no name.
    """
    database = sqlite3.connect("", isolation_level=None)
    stack.callback(database.close)
    database.executescript(f"PRAGMA journal_mode = OFF; PRAGMA temp_store = FILE; {schema}; BEGIN")
    return database
