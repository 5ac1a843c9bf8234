"""A stand-in for a payment provider with idempotency keys. It declines recipients whose names start with "closed"."""

import sqlite3
from contextlib import closing
from pathlib import Path

FILE = Path("data/provider.db")
SCHEMA = "CREATE TABLE IF NOT EXISTS transfers (key TEXT PRIMARY KEY, recipient TEXT, cents INTEGER, paid INTEGER)"


def transfer(key: str, to: str, cents: int) -> str | None:
    """Returns a receipt, or None if the transfer is declined. A repeated key gets its first answer."""
    with closing(sqlite3.connect(FILE)) as db:
        return record(db, key, to, cents)


def record(db: sqlite3.Connection, key: str, to: str, cents: int) -> str | None:
    with db:
        db.execute(SCHEMA)
        db.execute("INSERT OR IGNORE INTO transfers VALUES (?, ?, ?, ?)", (key, to, cents, not to.startswith("closed")))
        number, paid = db.execute("SELECT rowid, paid FROM transfers WHERE key = ?", (key,)).fetchone()
    return f"receipt-{number}" if paid else None
