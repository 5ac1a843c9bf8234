"""The example's provider as a server. If the nodes opened its file, a frozen one could lock the others out."""

import asyncio
import json
import runpy
import sqlite3
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing, suppress
from pathlib import Path

from .program import EXAMPLE

ANSWER_AFTER_S = 0.01
"""The delay makes a fault find payouts that are paid but not yet answered."""


@asynccontextmanager
async def serving(path: Path, requests: Counter[str]) -> AsyncIterator[int]:
    """Yields the port, and counts the requests for each key."""
    record = runpy.run_path(str(EXAMPLE / "provider.py"))["record"]

    async def respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(ConnectionError, asyncio.IncompleteReadError):
            key, to, cents = json.loads(await reader.readuntil())
            receipt = record(db, key, to, cents)
            requests[key] += 1
            await asyncio.sleep(ANSWER_AFTER_S)
            writer.write(json.dumps(receipt).encode() + b"\n")

    with closing(sqlite3.connect(path)) as db, closing(await asyncio.start_server(respond, "127.0.0.1", 0)) as server:
        db.executescript("PRAGMA journal_mode = WAL; PRAGMA synchronous = OFF")  # No fault hits this process.
        yield server.sockets[0].getsockname()[1]
