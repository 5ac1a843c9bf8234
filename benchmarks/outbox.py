"""Commands executed end to end, compared with plain proposals of the same size in the same run.

Usage: python -m benchmarks.outbox [--rounds 2] [--seconds 1.2] [--submitters 1,64,1000] [--json FILE]

Three node processes run on loopback with their files on one disk, and one load process drives the leader. A command
counts once it has been applied to the database and its outcome is committed. A plain proposal only goes through the
log. Values have 200 bytes.

The workloads take turns within each round, and disturbed runs are repeated. Figures are medians over the rounds. CPU
time is per command, for the three nodes and the database server together; it is the figure that depends least on other
load.

At the end, each database must hold every acknowledged command exactly once, or the run fails. No figure fails it.
"""

import argparse
import asyncio
import json
import sqlite3
import statistics
import subprocess
import sys
import tempfile
from collections import Counter
from collections.abc import Iterator
from contextlib import closing, contextmanager
from functools import partial
from importlib.util import find_spec
from pathlib import Path
from typing import Any, NamedTuple

from benchmarks.rounds import alternate, machine
from fencepost.base.errors import ConfigurationError
from fencepost.jepsen.rigs.nodes import LocalCluster
from fencepost.jepsen.rigs.servers import PostgresServer

VALUE_BYTES = 200
SQLITE = """
[resources.sqlite]
kind = "sqlite"
path = "ledger.db"
schema = "CREATE TABLE IF NOT EXISTS entries(operation_id TEXT NOT NULL, account TEXT NOT NULL, cents INTEGER NOT NULL)"
[resources.sqlite.effects.credit]
sql = "INSERT INTO entries VALUES (:operation_id, :account, :cents)"
"""
POSTGRES = """
[resources.{name}]
kind = "postgres"
url = "{url}"
dedupe = "{dedupe}"
schema = '''CREATE TABLE IF NOT EXISTS entries_{name}(
    operation_id text NOT NULL, account text NOT NULL, cents bigint NOT NULL)'''
[resources.{name}.effects.credit]
sql = "INSERT INTO entries_{name} VALUES (:operation_id, :account, :cents)"
"""
"""The tables have no unique key, which would hide a duplicated effect."""
DEDUPES = {"table": "table", "ordered": "ordered-lane"}
"""The dedupe setting of each PostgreSQL resource."""


class Workload(NamedTuple):
    """One workload to measure."""

    what: str
    mode: str
    resource: str = ""
    lanes: int = 0


LOG = Workload("plain proposal, committed", "log")
WORKLOADS = (
    LOG,
    Workload("SQLite", "done", "sqlite"),
    Workload("SQLite, all in one lane", "done", "sqlite", 1),
    Workload("PostgreSQL, table", "done", "table"),
    Workload("PostgreSQL, ordered-lane, 64 lanes", "done", "ordered", 64),
)


def measure(
    workload: Workload, submitters: int, seconds: float, endpoints: list[str], folder: Path, processes: list[int]
) -> dict[str, float]:
    """Run one load process. The CPU time of ``processes`` and their children is measured."""
    command = [sys.executable, "-m", "benchmarks.load", workload.mode, str(submitters), str(seconds), str(VALUE_BYTES)]
    command += ["--processes", ",".join(map(str, processes))]
    if workload.resource:
        acknowledged = folder / f"acknowledged-{workload.resource}"
        command += [
            "--resource",
            workload.resource,
            "--lanes",
            str(workload.lanes),
            "--acknowledged",
            str(acknowledged),
        ]
    output = subprocess.run([*command, "--", *endpoints], check=True, capture_output=True, text=True, timeout=300)
    figures: dict[str, float] = json.loads(output.stdout)
    return figures


async def run(arguments: argparse.Namespace, folder: Path) -> dict[str, Any]:
    submitters = [int(number) for number in arguments.submitters.split(",")]
    with _postgres(folder) as server:
        url = server.url if server else ""
        workloads = [workload for workload in WORKLOADS if url or workload.resource not in DEDUPES]
        definitions = SQLITE
        if url:
            definitions += "".join(
                POSTGRES.format(name=name, url=url, dedupe=dedupe) for name, dedupe in DEDUPES.items()
            )
        async with LocalCluster(folder / "cluster", definitions=definitions) as cluster:
            cluster.start()
            await cluster.ready()
            endpoints = list(cluster.endpoints.values())
            nodes = [process.pid for process in cluster.processes.values()]
            contenders = {}
            for count in submitters:
                for workload in workloads:
                    processes = [*nodes, server.process.pid] if server and workload.resource in DEDUPES else nodes
                    load = (workload, count, arguments.seconds, endpoints, folder, processes)
                    contenders[workload, count] = partial(asyncio.to_thread, measure, *load)
            samples = await alternate(contenders, arguments.rounds)
        executed = await check(folder, sorted({workload.resource for workload in workloads if workload.resource}), url)
    return summarize(samples, executed)


@contextmanager
def _postgres(folder: Path) -> Iterator[PostgresServer | None]:
    """A server with default settings, so every commit is synced. None if it cannot run here."""
    folder.chmod(0o711)
    try:
        if not find_spec("asyncpg"):
            raise ConfigurationError("asyncpg is not installed", next_step="pip install '/path/to/fencepost[postgres]'")
        server = PostgresServer(folder)
    except ConfigurationError as error:
        print(f"PostgreSQL is not measured: {error.message}. {error.next_step}", file=sys.stderr)
        yield None
        return
    with server:
        yield server


async def check(folder: Path, resources: list[str], url: str) -> dict[str, int]:
    """Check that each database holds every acknowledged command exactly once, and return the counts."""
    executed = {}
    for resource in resources:
        acknowledged = (folder / f"acknowledged-{resource}").read_text().split()
        if resource == "sqlite":
            with closing(sqlite3.connect(folder / "cluster" / "ledger.db")) as ledger:
                found = Counter(row[0] for row in ledger.execute("SELECT operation_id FROM entries"))
        else:
            found = Counter(await _read_postgres(url, resource))
        wanted = Counter(acknowledged)
        if found != wanted:
            raise RuntimeError(
                f"{resource}: {(wanted - found).total()} acknowledged commands are not there, and "
                f"{(found - wanted).total()} rows are there that should not be"
            )
        executed[resource] = len(acknowledged)
    return executed


async def _read_postgres(url: str, resource: str) -> list[str]:
    import asyncpg

    connection = await asyncpg.connect(url)
    try:
        return [row[0] for row in await connection.fetch(f"SELECT operation_id FROM entries_{resource}")]
    finally:
        await connection.close()


def summarize(samples: dict[tuple[Workload, int], list[dict[str, float]]], executed: dict[str, int]) -> dict[str, Any]:
    rows = []
    for (workload, count), found in sorted(samples.items(), key=lambda item: item[0][1]):
        log = samples[LOG, count]
        ratios = [ours["rate"] / theirs["rate"] for ours, theirs in zip(found, log, strict=True)]
        rows.append(
            {
                "submitters": count,
                "what": workload.what,
                "rate": statistics.median(each["rate"] for each in found),
                "p50_ms": statistics.median(each["p50_ms"] for each in found),
                "p99_ms": statistics.median(each["p99_ms"] for each in found),
                "ratio_to_log": statistics.median(ratios),
                "processor_us": statistics.median(each["processor_us"] for each in found),
                "rates": [each["rate"] for each in found],
            }
        )
    return {
        "machine": machine(),
        "value_bytes": VALUE_BYTES,
        "rows": rows,
        "exactly_once": executed,
    }


def show(report: dict[str, Any]) -> None:
    print(f"{report['machine']}\nthree nodes, values of {report['value_bytes']} bytes, every write synced")
    print(f"{'outstanding':>11}  {'executed, outcome committed':<36} {'per second':>10} {'p50 ms':>8} {'p99 ms':>8} "
          f"{'x log':>7} {'processor us':>13}")  # fmt: skip
    for row in report["rows"]:
        print(
            f"{row['submitters']:>11}  {row['what']:<36} {row['rate']:>10,.0f} {row['p50_ms']:>8.2f} "
            f"{row['p99_ms']:>8.2f} {row['ratio_to_log']:>7.3f} {row['processor_us']:>13.1f}"
        )
    counts = ", ".join(f"{count:,} {resource}" for resource, count in report["exactly_once"].items())
    print(f"each there exactly once: {counts}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=2)
    parser.add_argument("--seconds", type=float, default=1.2, help="of each measurement")
    parser.add_argument("--submitters", default="1,64,1000", help="how many are outstanding, comma-separated")
    parser.add_argument("--json", type=Path, help="write the figures to this file as well")
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="fencepost-bench-") as directory:
        report = asyncio.run(run(arguments, Path(directory)))
    show(report)
    if arguments.json:
        arguments.json.write_text(json.dumps(report, indent=2) + "\n")


if __name__ == "__main__":
    main()
