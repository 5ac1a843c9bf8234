"""A replicated table with compare-and-set. Run it with ``Node(settings, machine(path))``."""

from pathlib import Path
from sqlite3 import Connection
from typing import NamedTuple

from fencepost import ApplyContext, ProposalRejected, SqliteMachine


class Swap(NamedTuple):
    key: str
    old: str | None  # None means that the key must be new.
    new: str


def get(db: Connection, key: str) -> str | None:
    row = db.execute("SELECT value FROM store WHERE key = ?", (key,)).fetchone()
    return row[0] if row else None


def apply(db: Connection, context: ApplyContext, swap: Swap) -> None:
    if (found := get(db, swap.key)) != swap.old:
        raise ProposalRejected(f"{swap.key} is {found!r}")
    db.execute("REPLACE INTO store VALUES (?, ?)", (swap.key, swap.new))


def machine(path: Path) -> SqliteMachine[Swap, None]:
    schema = "CREATE TABLE store (key TEXT PRIMARY KEY, value TEXT NOT NULL)"
    return SqliteMachine(path, schema=schema, apply=apply)
