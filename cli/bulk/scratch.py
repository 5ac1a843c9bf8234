"""Keeps what a run notes for each line on disk, so that its memory does not grow with the input."""

import sqlite3
import tempfile
from contextlib import ExitStack


def scratch_database(schema: str, stack: ExitStack) -> sqlite3.Connection:
    """A private database that lasts until ``stack`` closes.

    SQLite keeps a few megabytes of it in memory, and the rest in a temporary file that has no name. If no
    directory can take that file, as in a read-only container, all of it stays in memory.
    """
    try:
        tempfile.gettempdir()
    except FileNotFoundError:
        store = "MEMORY"
    else:
        store = "FILE"
    database = sqlite3.connect("" if store == "FILE" else ":memory:", isolation_level=None)
    stack.callback(database.close)
    database.executescript(f"PRAGMA journal_mode = OFF; PRAGMA temp_store = {store}; {schema}; BEGIN")
    return database
