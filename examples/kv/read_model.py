"""A node of the key-value store that also keeps the data in SQLite, where it can be searched by value.

python read_model.py serve n3       instead of `kv.py serve n3`; writes n3.db
python read_model.py find n3 green  the keys that have this value
"""

import asyncio
import json
import math
import sqlite3
import sys
from contextlib import closing

from kv import Set, Store, Swap, serve

from fencepost import Node, NotFound

SCHEMA = """
CREATE TABLE IF NOT EXISTS pairs (key TEXT PRIMARY KEY, value TEXT);
CREATE TABLE IF NOT EXISTS position (incarnation INTEGER, log_index INTEGER);
"""


async def follow(node: Node[Set | Swap, bool], store: Store) -> None:
    """Apply each proposal once. The position is saved in the same transaction as the data, so a crash loses nothing."""
    with closing(sqlite3.connect(f"{node.status.node_id}.db")) as database:
        database.executescript(SCHEMA)
        # A restored cluster has a new incarnation, and uses the log indexes after its backup again.
        saved = database.execute("SELECT log_index FROM position WHERE incarnation = ?", [node.status.incarnation])
        (index,) = saved.fetchone() or (await rebuild(node, store, database),)
        while True:
            try:
                async for entry in node.entries(index + 1):
                    with database:
                        write(database, entry.command)
                        database.execute("UPDATE position SET log_index = ?", [entry.index])
                    await asyncio.sleep(0)  # SQLite blocks the loop, so let the node run between two commits.
                return
            except NotFound:  # The next entries have been compacted.
                index = await rebuild(node, store, database)


def write(database: sqlite3.Connection, proposal: Set | Swap) -> None:
    if isinstance(proposal, Set):
        database.execute("REPLACE INTO pairs VALUES (?, ?)", [proposal.key, proposal.value])
    else:
        swap = "UPDATE pairs SET value = ? WHERE key = ? AND value = ?"
        database.execute(swap, [proposal.value, proposal.key, proposal.old])


async def rebuild(node: Node[Set | Swap, bool], store: Store, database: sqlite3.Connection) -> int:
    """Start over from the current state, and return its log index."""
    pairs, index = await node.read_with_index(lambda: list(store.data.items()), timeout_s=math.inf)
    with database:
        database.execute("DELETE FROM pairs")
        database.executemany("INSERT INTO pairs VALUES (?, ?)", pairs)
        database.execute("DELETE FROM position")
        database.execute("INSERT INTO position VALUES (?, ?)", [node.status.incarnation, index])
    return index


def find(name: str, value: str) -> list[str]:
    with closing(sqlite3.connect(f"{name}.db")) as database:
        database.executescript(SCHEMA)
        return [key for (key,) in database.execute("SELECT key FROM pairs WHERE value = ? ORDER BY key", [value])]


if __name__ == "__main__":
    print(json.dumps(asyncio.run(serve(sys.argv[2], follow)) if sys.argv[1] == "serve" else find(*sys.argv[2:])))
