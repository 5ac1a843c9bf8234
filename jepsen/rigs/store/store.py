"""The program under test: registers in SQLite, in two releases. It uses only public names."""

from __future__ import annotations

import asyncio
import json
from dataclasses import dataclass
from sqlite3 import Connection
from typing import Any

from fencepost import ApplyContext, Node, ProposalRejected, SqliteMachine

from .serving import arguments, serve

FILE = "store.db"
TIMEOUT_S = 1.0
SCHEMA = """
CREATE TABLE registers (key TEXT PRIMARY KEY, value INTEGER);
CREATE TABLE counter (changes INTEGER);
INSERT INTO counter VALUES (0);
CREATE TABLE journal (log_index INTEGER, time_ns INTEGER, value INTEGER);
-- This makes a whole snapshot several chunks long.
CREATE TABLE ballast (bytes BLOB);
INSERT INTO ballast VALUES (zeroblob(2500000));
"""
TABLES = ("registers", "counter", "journal", "ballast")


@dataclass
class Change:
    key: str
    value: int
    compares: bool
    expected: int | None


def get(db: Connection, key: str) -> int | None:
    row = db.execute("SELECT * FROM registers WHERE key = ?", (key,)).fetchone()
    return None if row is None else int(row[1])


def apply(db: Connection, context: ApplyContext, command: Change) -> tuple[int, int]:
    """Returns the counter and the version. It counts first, so that a failed comparison has something to roll back."""
    db.execute("UPDATE counter SET changes = changes + 1")
    db.execute("INSERT INTO journal VALUES (?, ?, ?)", (context.index, context.time_ns, command.value))
    if command.compares and get(db, command.key) != command.expected:
        raise ProposalRejected(f"another value at index {context.index}")
    if context.version == 1:
        db.execute("REPLACE INTO registers (key, value) VALUES (?, ?)", (command.key, command.value))
    else:
        db.execute("REPLACE INTO registers (key, content) VALUES (?, ?)", (command.key, command.value))
    return db.execute("SELECT changes FROM counter").fetchone()[0], context.version


def migrate(db: Connection, context: ApplyContext) -> None:
    """Rename a column, so that either version's SQL fails on the other's schema, and so does a second migration."""
    db.execute("ALTER TABLE registers RENAME COLUMN value TO content")
    db.execute("INSERT INTO journal VALUES (?, ?, NULL)", (context.index, context.time_ns))
    # A snapshot may replace this node's file later, but not its log.
    line = json.dumps({"event": "store_migrated", "level": "info", "index": context.index})
    print(line + "\n", end="", flush=True)


def digest(db: Connection) -> bytes:
    return repr(db.execute("SELECT * FROM counter, registers ORDER BY key").fetchall()).encode()


def main() -> None:
    asked = arguments()
    migrations = [migrate][: asked.release - 1]
    machine = SqliteMachine(asked.state / FILE, schema=SCHEMA, apply=apply, migrations=migrations, digest=digest)
    node = Node(asked.config, machine)

    async def answer(request: dict[str, Any]) -> object:
        if "read" in request:
            key, consistency = request["read"], request["consistency"]
            return await node.read(lambda db: get(db, key), consistency=consistency, timeout_s=TIMEOUT_S)
        try:
            applied = await node.propose(Change(**request["change"]), id=request["id"], timeout_s=TIMEOUT_S)
        except ProposalRejected as error:
            return {"rejected": error.message}
        return {"index": applied.index, "count": applied.result[0], "version": applied.result[1]}

    asyncio.run(serve(node, asked.port, answer))
