"""Sources and direct submission beside pgqueuer and DBOS, on one PostgreSQL server with durable commits.

    python -m benchmarks.sources [relay] [direct] [notify] [backlog] [--rounds 3] [--seconds 2] [--rows 1000000]
                                 [--keep-rows 0s]

relay    64 writers each commit an order and its job in one transaction; and the latency of one when idle
direct   64 callers enqueue jobs, each waiting until its job is durable
notify   the writers' commit rate with no trigger, with the trigger as installed, and if every commit notified
backlog  a node's memory while rows wait for a stalled resource, and the latency of other rows meanwhile

With --keep-rows, relay also measures a source with that setting.

The job is one row into PostgreSQL. A rate runs from the first call until the last job has committed, and every
run checks that each job has exactly one row. Latency runs from sending COMMIT to the commit of the job's row.
Each system runs alone, on new tables: an idle listener would be woken by the other's notifications.
"""

import argparse
import asyncio
import itertools
import tempfile
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from functools import partial
from pathlib import Path
from statistics import median
from typing import Any

import asyncpg
import uvloop
from asyncpg import Connection

from fencepost.jepsen.rigs.nodes import LocalCluster
from fencepost.jepsen.rigs.servers import PostgresServer
from fencepost.outbox.requests import Wait
from fencepost.outbox.state.codec import Command
from fencepost.sources.postgres import SCHEMA
from fencepost.testing.cluster.local import until

from .job_queues import Enqueue, dbos, pgqueuer
from .rounds import alternate, machine
from .snapshots import resident_bytes

Measure = Callable[[Any], Awaitable[float]]
System = Callable[[str, list[Connection]], AbstractAsyncContextManager[Enqueue]]

CALLERS = 64
TABLES = """DROP SCHEMA IF EXISTS public, fencepost, dbos CASCADE; CREATE SCHEMA public;
    CREATE TABLE orders(number bigint);
    CREATE TABLE effects(number bigint);"""
RESOURCE = """
[resources.{name}]
kind = "postgres"
url = "{url}"
effects.job.sql = "INSERT INTO {name}(number) VALUES (:number)"
"""
SOURCE = '[sources.shop]\nkind = "postgres"\nurl = "{url}"\n'


@asynccontextmanager
async def cluster(url: str, more: str = "") -> AsyncIterator[LocalCluster]:
    with tempfile.TemporaryDirectory(prefix="fencepost-bench-") as folder:
        async with LocalCluster(Path(folder), definitions=RESOURCE.format(name="effects", url=url) + more) as nodes:
            nodes.start()
            await nodes.ready()
            yield nodes


async def insert(connection: Connection, number: int) -> None:
    sql = "INSERT INTO fencepost_outbox(resource, effect, payload) VALUES ('effects', 'job', $1)"
    await connection.execute(sql, f'{{"number":{number}}}')


@asynccontextmanager
async def relayed(url: str, connections: list[Connection], more: str = "") -> AsyncIterator[Enqueue]:
    async with cluster(url, SOURCE.format(url=url) + more):
        yield insert


@asynccontextmanager
async def submitted(url: str, connections: list[Connection]) -> AsyncIterator[Enqueue]:
    ids = itertools.count()
    async with cluster(url) as nodes, nodes.client() as client:
        yield lambda connection, number: client.submit(
            Command(f"job-{next(ids)}", "effects", "job", "", b'{"number":%d}' % number), wait=Wait.COMMITTED
        )


def with_order(enqueue: Enqueue) -> Enqueue:
    """Wrap ``enqueue`` in a transaction that returns the time of its COMMIT."""

    async def transact(connection: Connection, number: int) -> float:
        async with connection.transaction():
            await connection.execute("INSERT INTO orders VALUES ($1)", number)
            await enqueue(connection, number)
            return time.time()

    return transact


class Bench:
    def __init__(self, url: str, connections: list[Connection], arguments: argparse.Namespace) -> None:
        self.url, self.connections, self.arguments = url, connections, arguments
        self.database = connections[0]

    async def load(self, call: Enqueue, seconds: float) -> int:
        numbers, end = itertools.count(), time.monotonic() + seconds

        async def caller(connection: Connection) -> None:
            while time.monotonic() < end:
                await call(connection, next(numbers))

        await asyncio.gather(*map(caller, self.connections))
        return next(numbers)

    async def executed(self, count: int) -> list[float]:
        async def look() -> bool:
            return await self.database.fetchval("SELECT count(*) FROM effects") >= count

        await until(look, within_s=300, what=f"{count} jobs")
        rows = await self.database.fetch("SELECT number, pg_xact_commit_timestamp(xmin) FROM effects ORDER BY number")
        if [number for number, _ in rows] != list(range(count)):
            raise SystemExit(f"{count} jobs left {len(rows)} rows, or the wrong ones")
        await self.database.execute("TRUNCATE effects")
        return [at.timestamp() for _, at in rows]

    async def rate(self, call: Enqueue) -> float:
        # A warm-up, which prepares each connection's plans.
        await self.executed(await self.load(call, self.arguments.seconds / 2))
        started = time.time()
        count = await self.load(call, self.arguments.seconds)
        return count / (max(await self.executed(count)) - started)

    async def idle_ms(self, call: Enqueue) -> float:
        sent = []
        for number in range(max(3, int(self.arguments.seconds * 15))):
            await asyncio.sleep(0.06)  # Lets the system go idle.
            sent.append(await call(self.database, number))
        times = await self.executed(len(sent))
        return median(after - before for before, after in zip(sent, times, strict=True)) * 1e3

    async def compare(self, title: str, measure: Measure, calls: dict[str, Any]) -> None:
        results = await alternate({name: partial(measure, call) for name, call in calls.items()}, self.arguments.rounds)
        first = next(iter(results))
        print(title)
        for name, figures in results.items():
            spread, ratio = f"{min(figures):,.1f} to {max(figures):,.1f}", median(figures) / median(results[first])
            print(f"  {name:<14}{median(figures):>10,.1f}  {ratio:5.2f} x {first}  ({spread})", flush=True)

    async def reset(self, change: str = "") -> None:
        await self.database.execute(TABLES + SCHEMA + change)
        for connection in self.connections:
            await connection.reload_schema_state()

    async def alone(
        self, measure: Measure, system: System, wrap: Callable[[Enqueue], Enqueue] = lambda call: call
    ) -> float:
        await self.reset()
        async with system(self.url, self.connections) as enqueue:
            await enqueue(self.database, 0)
            await self.executed(1)
            return await measure(wrap(enqueue))

    async def relay(self) -> None:
        systems = {"pgqueuer": pgqueuer, "fencepost": relayed}
        if self.arguments.keep_rows:
            systems["keep_rows"] = partial(relayed, more=f'keep_rows = "{self.arguments.keep_rows}"\n')
        for title, measure in ((f"{CALLERS} writers, jobs/s", self.rate), ("idle, p50 ms", self.idle_ms)):
            await self.compare(f"commit to effect, {title}", partial(self.alone, measure, wrap=with_order), systems)

    async def direct(self) -> None:
        title = f"direct submission to effect, {CALLERS} callers, jobs/s"
        systems = {"pgqueuer": pgqueuer, "DBOS": dbos, "fencepost": submitted}
        await self.compare(title, partial(self.alone, self.rate), systems)

    async def notify(self) -> None:
        async def commits(change: str) -> float:
            await self.reset(change)
            started = time.monotonic()
            return await self.load(with_order(insert), self.arguments.seconds) / (time.monotonic() - started)

        drop = "DROP TRIGGER fencepost_notify ON fencepost_outbox;"
        always = "CREATE TRIGGER always AFTER INSERT ON fencepost_outbox EXECUTE FUNCTION fencepost_outbox_notify()"
        changes = {"no trigger": drop, "as installed": "", "always NOTIFY": drop + always}
        await self.compare(f"{CALLERS} writers with no relay running, commits/s", commits, changes)

    async def backlog(self) -> None:
        fill = """INSERT INTO fencepost_outbox(resource, effect, lane, payload)
            SELECT 'stalled', 'job', n % 1000, json_build_object('number', n) FROM generate_series(1, $1) n"""
        print("backlog for a stalled resource")
        await self.reset()
        async with cluster(self.url, (RESOURCE + SOURCE).format(name="stalled", url=self.url)) as nodes:
            for before, rows in itertools.pairwise((0, 0, self.arguments.rows // 10, self.arguments.rows)):
                await self.database.execute(fill, rows - before)
                await insert(self.database, 0)
                await self.executed(1)
                latency = await self.idle_ms(with_order(insert))
                memory = resident_bytes(str((await nodes.leader())["pid"])) >> 20
                print(f"  {rows:>10,} rows: leader {memory} MiB, other rows p50 {latency:.1f} ms", flush=True)


async def run(url: str, arguments: argparse.Namespace) -> None:
    async with AsyncExitStack() as stack:
        connections = [await asyncpg.connect(url) for _ in range(CALLERS)]
        for connection in connections:
            stack.push_async_callback(connection.close)
        for part in arguments.parts:
            await getattr(Bench(url, connections, arguments), part)()


def main() -> None:
    parts = ["relay", "notify", "backlog", "direct"]
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("parts", nargs="*", default=parts)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=2)
    parser.add_argument("--rows", type=int, default=1_000_000)
    parser.add_argument("--keep-rows", metavar="DURATION", help="with 1s, the figure includes pruning; 0s keeps none")
    arguments = parser.parse_args()
    if not set(arguments.parts) <= set(parts):
        parser.error(f"the parts are {', '.join(parts)}")
    print(machine())
    with tempfile.TemporaryDirectory(prefix="fencepost-bench-") as folder:
        Path(folder).chmod(0o711)
        server = PostgresServer(Path(folder))
        server.start_blocking(max_connections="200", track_commit_timestamp="on")
        try:
            uvloop.run(run(server.url, arguments))
        finally:
            server.end()


if __name__ == "__main__":
    main()
