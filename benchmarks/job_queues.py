"""What a Python user would pick instead, executing the same job: one row into PostgreSQL.

python -m benchmarks.job_queues URL    runs a pgqueuer worker
"""

import json
import subprocess
import sys
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import Any

import asyncpg
import uvloop
from asyncpg import Connection
from pgqueuer import AsyncpgDriver, Job, PgQueuer, Queries

Enqueue = Callable[[Connection, int], Awaitable[Any]]

JOB = "INSERT INTO effects(number) VALUES ($1)"
POOL_SIZE = 16
PGQUEUER_BATCH = 100
"""Its default is 10."""


@asynccontextmanager
async def pgqueuer(url: str, connections: list[Connection]) -> AsyncIterator[Enqueue]:
    """A worker process, with the default durable tables. Yields ``enqueue(connection, number)``."""
    queries = {connection: Queries(AsyncpgDriver(connection)) for connection in connections}
    await queries[connections[0]].install()
    with subprocess.Popen([sys.executable, "-m", "benchmarks.job_queues", url]) as worker:
        try:
            yield lambda connection, number: queries[connection].enqueue("job", b'{"number":%d}' % number)
        finally:
            worker.kill()


async def _work(url: str) -> None:
    pool = await asyncpg.create_pool(url, min_size=POOL_SIZE, max_size=POOL_SIZE, reset=_no_reset)
    queuer = PgQueuer(AsyncpgDriver(await asyncpg.connect(url)))

    @queuer.entrypoint("job")
    async def job(job: Job) -> None:
        await pool.execute(JOB, json.loads(job.payload)["number"])

    await queuer.run(batch_size=PGQUEUER_BATCH)


async def _no_reset(connection: Connection) -> None:
    """Saves the round trip that a pool makes after every use."""


@asynccontextmanager
async def dbos(url: str, connections: list[Connection]) -> AsyncIterator[Enqueue]:
    """A workflow of one step, called directly because DBOS's queues add polling. Like pgqueuer, it is at-least-once."""
    from dbos import DBOS

    DBOS(config={"name": "bench", "system_database_url": url, "log_level": "ERROR"})

    @DBOS.step()
    async def job(caller: int, number: int) -> None:
        await connections[caller].execute(JOB, number)

    @DBOS.workflow()
    async def workflow(caller: int, number: int) -> None:
        await job(caller, number)

    DBOS.launch()
    try:
        yield lambda connection, number: workflow(connections.index(connection), number)
    finally:
        DBOS.destroy(destroy_registry=True)


if __name__ == "__main__":
    uvloop.run(_work(sys.argv[1]))
