"""The program under test: registers in SQLite, in two versions. It uses only public names.

``releases`` makes further releases by editing copies of this file.
"""

import asyncio
import hashlib
import json
import os
import time
from sqlite3 import Connection
from typing import Any
from uuid import uuid4

import msgspec

from fencepost import ApplyContext, Node, ProposalAbandoned, ProposalRejected, SqliteMachine

from .serving import arguments, serve

APPLY_ON = "STORE_APPLY_ON"
ON_LEADER = os.environ.get(APPLY_ON) == "leader"
FILE = "store.db"
TIMEOUT_S = 1.0
SCHEMA = """
CREATE TABLE registers (key TEXT PRIMARY KEY, value INTEGER);
CREATE TABLE counter (changes INTEGER);
INSERT INTO counter VALUES (0);
CREATE TABLE journal (log_index INTEGER, stamp TEXT, value INTEGER, price REAL);
-- This makes a whole snapshot several chunks long.
CREATE TABLE ballast (bytes BLOB);
INSERT INTO ballast VALUES (zeroblob(2500000));
"""
TABLES = ("registers", "counter", "journal", "ballast")
PRICE = "round(? / 100.0 * 1.5, 2)"
"""SQLite 3.43 changed how ``round`` treats about a quarter of these values."""
UNITS = {"piece": 1}


class Change(msgspec.Struct, tag=True):
    key: str
    value: int
    compares: bool
    expected: int | None
    unit: str


def get(db: Connection, key: str) -> int | None:
    row = db.execute("SELECT * FROM registers WHERE key = ?", (key,)).fetchone()
    return None if row is None else int(row[1])


def stamp_of(context: ApplyContext) -> str:
    """If only the leader runs the program, no two runs have the same stamp."""
    return f"{time.time_ns()} {uuid4()}" if ON_LEADER else str(context.time_ns)


def apply(db: Connection, context: ApplyContext, command: Change) -> dict[str, Any]:
    """Apply a change. The counter is updated first, so that a failure always has a write to roll back."""
    stamp = stamp_of(context)
    db.execute("UPDATE counter SET changes = changes + 1")
    [(price,)] = db.execute(f"SELECT {PRICE}", (command.value * UNITS[command.unit],))
    db.execute("INSERT INTO journal VALUES (?, ?, ?, ?)", (context.index, stamp, command.value, price))
    if command.compares and get(db, command.key) != command.expected:
        raise ProposalRejected(f"another value at index {context.index}, {stamp}")
    if context.version == 1:
        db.execute("REPLACE INTO registers (key, value) VALUES (?, ?)", (command.key, command.value))
    else:
        db.execute("REPLACE INTO registers (key, content) VALUES (?, ?)", (command.key, command.value))
    [(count,)] = db.execute("SELECT changes FROM counter")
    return {"index": context.index, "count": count, "version": context.version, "price": price, "stamp": stamp}


def migrate(db: Connection, context: ApplyContext) -> None:
    """Rename a column, so that either version's SQL fails on the other's schema, and so does a second migration."""
    db.execute("ALTER TABLE registers RENAME COLUMN value TO content")
    db.execute("INSERT INTO journal VALUES (?, ?, NULL, NULL)", (context.index, stamp_of(context)))
    # A snapshot may replace this node's file later, but not its log.
    line = json.dumps({"event": "store_migrated", "level": "info", "index": context.index})
    print(line + "\n", end="", flush=True)


def digest(db: Connection) -> bytes:
    return repr(db.execute("SELECT * FROM counter, registers ORDER BY key").fetchall()).encode()


def audit(db: Connection, index: int) -> str:
    """A hash of the journal up to ``index``, and of how far the counter is from the journal's length."""
    rows = db.execute("SELECT * FROM journal WHERE log_index <= ? ORDER BY log_index", (index,)).fetchall()
    rows += db.execute("SELECT changes - (SELECT count(value) FROM journal) FROM counter")
    return hashlib.sha256(repr(rows).encode()).hexdigest()


def main() -> None:
    asked = arguments()
    migrations = [migrate][: asked.release - 1]
    machine = SqliteMachine(
        asked.state / FILE,
        schema=SCHEMA,
        apply=apply,
        migrations=migrations,
        digest=digest,
        apply_on=None if ON_LEADER else "all",
    )
    node = Node(asked.config, machine)

    async def answer(request: dict[str, Any]) -> object:
        if "read" in request:
            key, consistency = request["read"], request["consistency"]
            return await node.read(lambda db: get(db, key), consistency=consistency, timeout_s=TIMEOUT_S)
        if "audit" in request:
            return await node.read(lambda db: audit(db, request["audit"]), timeout_s=TIMEOUT_S)
        command = Change(**request["change"])
        try:
            applied = await node.propose(command, id=request["id"], timeout_s=TIMEOUT_S)
        except ProposalRejected as error:
            return {"rejected": error.message}
        except ProposalAbandoned as error:
            return {"abandoned": error.message}
        return applied.result | {"entry": applied.index}

    asyncio.run(serve(node, asked.port, answer))
