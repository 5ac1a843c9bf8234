"""How long a source's scheduled rows delay a row that is due, on one node.

    python -m benchmarks.scheduled [sqlite] [postgres] [--rows 1000000] [--seconds 60]

One transaction inserts the scheduled rows, each in its own lane and due within the next week. From its commit on, due
rows are inserted one at a time, each in a new lane. Every other one is first scheduled two seconds ahead. The delay
runs from the commit, or from the due time, until the command has succeeded.
"""

import argparse
import asyncio
import itertools
import sqlite3
import tempfile
import time
from contextlib import closing
from datetime import UTC, datetime
from pathlib import Path
from statistics import median
from typing import Any

import psycopg

from fencepost.base.errors import NotFound
from fencepost.jepsen.rigs.nodes import LocalCluster
from fencepost.jepsen.rigs.servers import PostgresServer
from fencepost.sources import postgres, sqlite

from .rounds import machine

RESOURCE = '[resources.books]\nkind = "sqlite"\npath = "books.db"\neffects.job.sql = "SELECT 1"\n'
INSERT = "INSERT INTO fencepost_outbox(operation_id, resource, effect, lane, not_before) "
FILL = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {rows}) " + INSERT
FILL += "SELECT 'reminder-' || i, 'books', 'job', 'customer-' || i, {time} FROM n"
TIMES = {
    "sqlite": "datetime('now', '+1 hour', (i % 600000) || ' seconds')",
    "postgres": "now() + (3600 + i % 600000) * interval '1 second'",
}


async def delay_s(database: Any, client: Any, name: str, ahead_s: float) -> float:
    due = time.time() + ahead_s
    not_before = f"'{datetime.fromtimestamp(due, UTC)}'" if ahead_s else "NULL"
    database.execute(f"{INSERT} VALUES ('{name}', 'books', 'job', '{name}', {not_before})")
    due = max(due, time.time())
    while True:
        await asyncio.sleep(0.1)
        try:
            command = await client.get(name, wait=True)
        except NotFound:
            continue
        if command.state != "succeeded":
            raise SystemExit(f"{name} is {command.state}: {command.error}")
        return float(command.finished_ns / 1e9 - due)


async def measure(kind: str, database: Any, keys: str, folder: Path, arguments: argparse.Namespace) -> None:
    definitions = f'{RESOURCE}[sources.shop]\nkind = "{kind}"\n{keys}\n'
    async with LocalCluster(folder / "cluster", nodes=["n1"], definitions=definitions) as nodes:
        nodes.start()
        await nodes.ready()
        async with nodes.client() as client:
            await delay_s(database, client, "warm-up", 0)
            database.execute(FILL.format(rows=arguments.rows, time=TIMES[kind]))
            delays, end = [], time.monotonic() + arguments.seconds
            for number in itertools.takewhile(lambda _: time.monotonic() < end, itertools.count()):
                delays.append(await delay_s(database, client, f"due-{number}", number % 2 * 2))
            left = (await client.status()).sources["shop"].backlog
    later = delays[1:] or delays
    figures = f"first {delays[0]:.2f} s, then median {median(later):.2f} s, longest {max(later):.2f} s"
    print(f"{kind}: {len(delays)} due rows, {figures}; {left:,} rows left in the table", flush=True)


def on_sqlite(folder: Path, arguments: argparse.Namespace) -> None:
    with closing(sqlite3.connect(folder / "shop.db", isolation_level=None, timeout=60)) as database:
        database.executescript(sqlite.SCHEMA)
        asyncio.run(measure("sqlite", database, f'path = "{folder / "shop.db"}"', folder, arguments))


def on_postgres(folder: Path, arguments: argparse.Namespace) -> None:
    folder.chmod(0o711)
    server = PostgresServer(folder)
    server.start_blocking()
    try:
        with psycopg.connect(server.url, autocommit=True) as database:
            database.execute(postgres.SCHEMA)
            asyncio.run(measure("postgres", database, f'url = "{server.url}"', folder, arguments))
    finally:
        server.end()


def main() -> None:
    kinds = {"sqlite": on_sqlite, "postgres": on_postgres}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("kinds", nargs="*", default=list(kinds))
    parser.add_argument("--rows", type=int, default=1_000_000)
    parser.add_argument("--seconds", type=float, default=60)
    arguments = parser.parse_args()
    print(machine())
    for kind in arguments.kinds:
        with tempfile.TemporaryDirectory(prefix="fencepost-bench-") as folder:
            kinds[kind](Path(folder), arguments)


if __name__ == "__main__":
    main()
