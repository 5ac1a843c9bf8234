"""The tutorial's path in one process on PostgreSQL: an order, its keyed charge, and a follow-up that marks it as paid.

    python -m benchmarks.orders [--only sqlalchemy,dbos] [--orders 1500] [--rounds 3]

sqlalchemy  Node.single with default settings, plain handlers, and SQLAlchemy sessions on psycopg
async       the same with async handlers, and async sessions on asyncpg
django      the same with Django's connection, which CONN_MAX_AGE keeps open
dbos        a queued workflow of a step and a transaction, with 32 at once and a poll every 10 ms; sessions on psycopg
bare        only the follow-up's transaction, on eight threads, which no system can beat

The charge returns at once, and the follow-up is one UPDATE. Each run has a new process and a new server, and checks
that every order was paid once. The rate is that of a backlog which commits at once, without its first and last 5 %.
"alone" is the median time from saving a single order until the follow-up's UPDATE. Ratios are to DBOS in the same
round. TMPDIR must be on a real disk.
"""

import argparse
import asyncio
import multiprocessing
import tempfile
import time
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from pathlib import Path
from statistics import median
from typing import NamedTuple

import asyncpg

from benchmarks.load import processor_s
from benchmarks.order_systems import SYSTEMS
from benchmarks.rounds import alternate, machine, spread
from fencepost.jepsen.rigs.servers import PostgresServer

ORDERS = """CREATE TABLE orders (
    id integer PRIMARY KEY, charges text DEFAULT '', saved timestamptz DEFAULT clock_timestamp(), paid timestamptz
)"""


class Figures(NamedTuple):
    rate: float
    alone_ms: float
    application_us: float
    """The processor time for an order of the backlog, like the next one."""
    database_us: float


async def drive(name: str, url: str, server: int, count: int) -> Figures:
    async def all_paid() -> None:
        async with asyncio.timeout(60 + count / 5):
            while await asyncio.sleep(0.1) or await database.fetchval("SELECT true FROM orders WHERE paid IS NULL"):
                pass

    database = await asyncpg.connect(url)
    await database.execute(ORDERS)
    alone = range(-min(count // 10 + 1, 25), 0)
    async with SYSTEMS[name](url) as place:
        for orders in (range(alone.start - min(count, 100), alone.start), *(range(each, each + 1) for each in alone)):
            await place(orders)
            await all_paid()
        await place(range(count))
        before = time.process_time(), processor_s([server])
        await all_paid()
        used_s = time.process_time() - before[0], processor_s([server]) - before[1]
    rows = await database.fetch("SELECT * FROM orders ORDER BY paid")
    await database.close()
    if wrong := [row for row in rows if row["charges"] != f"ch_{row['id']}"]:
        raise RuntimeError(f"{name}: {len(wrong)} orders were not paid once, such as {wrong[0]}")
    paid = [row["paid"] for row in rows[-count:]][count // 20 : count - count // 20]
    alone_s = median((row["paid"] - row["saved"]).total_seconds() for row in rows if row["id"] in alone)
    rate = (len(paid) - 1) / (paid[-1] - paid[0]).total_seconds()
    return Figures(rate, alone_s * 1e3, *(each / count * 1e6 for each in used_s))


def application(name: str, url: str, server: int, count: int) -> Figures:
    return asyncio.run(drive(name, url, server, count))


async def measure(name: str, count: int) -> Figures:
    with tempfile.TemporaryDirectory(prefix="fencepost-bench-") as folder:
        Path(folder).chmod(0o755)  # PostgreSQL may run as another user.
        postgres = PostgresServer(Path(folder))
        try:
            await postgres.start()
            server = int((postgres.data / "postmaster.pid").read_text().split()[0])
            with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as process:
                return await asyncio.wrap_future(process.submit(application, name, postgres.url, server, count))
        finally:
            postgres.end()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", default=",".join(SYSTEMS), help="systems, separated by commas")
    parser.add_argument("--orders", type=int, default=1500, help="the size of the backlog")
    parser.add_argument("--rounds", type=int, default=3)
    arguments = parser.parse_args()
    names = arguments.only.split(",")
    if unknown := set(names) - SYSTEMS.keys():
        parser.error(f"unknown system {min(unknown)!r}; there are {', '.join(SYSTEMS)}")
    print(machine(), flush=True)
    contenders = {name: partial(measure, name, arguments.orders) for name in names}
    results = asyncio.run(alternate(contenders, arguments.rounds))
    row = "{:<11} {:>23} {:>20} {:>9}  {}".format
    print(row("system", "orders/s", "x DBOS", "alone ms", "CPU us: application, database"))
    for name, rounds in results.items():
        ratios = [ours.rate / theirs.rate for ours, theirs in zip(rounds, results.get("dbos", []), strict=False)]
        _, alone_ms, *used_us = map(median, zip(*rounds, strict=True))
        rates, used = spread([each.rate for each in rounds], ",.0f"), " ".join(f"{each:7,.0f}" for each in used_us)
        print(row(name, rates, spread(ratios, ".1f"), f"{alone_ms:.1f}", used))


if __name__ == "__main__":
    main()
