"""What ``--results`` costs ``fencepost submit --bulk``, in rate, processor time and memory.

    python -m benchmarks.bulk_results [--rounds 5] [--rows 20000] [--large 400000] [--only rate|memory|check]
        [--checked 100000]

The input is a CSV export with mapped columns, and the resource is SQLite. Each run has three new nodes, and includes
the start of the program. A round runs the file with and without ``--results``, in alternating order, and the ratios are
taken within each round. Processor time and peak memory are those of the command line alone. Needs Linux.

For memory, a small and a large file are each run with ``--results``, then run again to fill a resume file, and then run
with that complete resume file. After every run, the database must have each row once, and the results file must have
each row in order.

The last comparison is of a dry run and of the first pass with the real run that follows them on the same nodes. The
first pass is timed by a run that a doubt in the file's last row stops, so it includes the start of the program.
"""

import argparse
import asyncio
import csv
import json
import sqlite3
import subprocess
import sys
import tempfile
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from functools import partial
from pathlib import Path
from typing import NamedTuple

from benchmarks.compare import LEDGER
from benchmarks.rounds import alternate, machine, spread
from fencepost.jepsen.rigs.nodes import LocalCluster

# The peak that getrusage gives would include the memory that the parent had when it started the program.
PROGRAM = """
import atexit, pathlib, time
from fencepost.cli.main import main
def report():
    peak_kib = pathlib.Path("/proc/self/status").read_text().partition("VmHWM:")[2].split()[0]
    pathlib.Path("usage").write_text(f"{time.process_time()} {peak_kib}")
atexit.register(report)
main()
"""
COLUMNS = ("--map", "id=Reference", "--map", "account=Payee Name", "--map", "cents=Amount Cents")
RESULTS = ("--results", "results.csv")
RESUME = ("--resume-file", "resume")


class Usage(NamedTuple):
    rows_per_s: float
    processor_us_per_row: float
    peak_mib: float


class Export:
    """A file of ``rows`` payouts, and the cluster that it is submitted to."""

    def __init__(self, cluster: LocalCluster, rows: int) -> None:
        self._cluster, self._folder, self._rows = cluster, cluster.folder, rows
        with (self._folder / "export.csv").open("w") as file:
            file.write("Reference;Payee Name;Amount Cents\n")
            file.writelines(f"P-{number};Payee {number % 1000};{number}\n" for number in range(rows))

    def submit(self, *options: str, resumed: int = 0) -> Usage:
        (self._folder / "results.csv").unlink(missing_ok=True)
        elapsed_s = self.time_s("@export.csv", *options, resumed=resumed)
        self._audit(has_results=RESULTS[0] in options)
        processor_s, peak_kib = map(float, (self._folder / "usage").read_text().split())
        return Usage(self._rows / elapsed_s, processor_s / self._rows * 1e6, peak_kib / 1024)

    def time_s(self, *options: str, code: int = 0, **expected: int) -> float:
        command = [sys.executable, "-P", "-c", PROGRAM, "submit", "ledger", "credit", "--bulk", *options, *COLUMNS]
        command += ["-o", "json", "--endpoints", ",".join(self._cluster.endpoints.values())]
        started = time.perf_counter()
        finished = subprocess.run(
            command, cwd=self._folder, env=self._cluster.environment, stdin=subprocess.DEVNULL, capture_output=True
        )
        elapsed_s = time.perf_counter() - started
        if finished.returncode != code or not expected.items() <= json.loads(finished.stdout).items():
            raise RuntimeError(f"the run went wrong: {finished.stdout.decode()}{finished.stderr.decode()}")
        return elapsed_s

    def check_ratios(self) -> tuple[float, float]:
        """The times of the first pass and of a dry run, as parts of the real run's."""
        rows = (self._folder / "export.csv").read_text()
        (self._folder / "doubt.csv").write_text(f"{rows}P-0a;Payee;1.000\n")
        first_s = self.time_s("@doubt.csv", code=2, submitted=0, not_submitted=self._rows)
        dry_s = self.time_s("@export.csv", "--dry-run", new=self._rows)
        real_s = self._rows / self.submit().rows_per_s
        return first_s / real_s, dry_s / real_s

    def _audit(self, *, has_results: bool) -> None:
        with closing(sqlite3.connect(self._folder / "ledger.db")) as ledger:
            if ledger.execute("SELECT count(*), count(DISTINCT cents) FROM entries").fetchone() != (self._rows,) * 2:
                raise RuntimeError("a row is missing or repeated in the database")
        if has_results:
            with (self._folder / "results.csv").open() as file:
                found = [(row["Reference"], row["fencepost_state"]) for row in csv.DictReader(file, delimiter=";")]
            if found != [(f"P-{number}", "succeeded") for number in range(self._rows)]:
                raise RuntimeError("a row of the results is missing, out of order or has not succeeded")


@asynccontextmanager
async def new_export(rows: int) -> AsyncIterator[Export]:
    with tempfile.TemporaryDirectory(prefix="fencepost-bench-") as directory:
        async with LocalCluster(Path(directory, "cluster"), definitions=LEDGER) as cluster:
            cluster.start()
            await cluster.all_ready()
            yield Export(cluster, rows)


async def measure(rows: int, *options: str) -> Usage:
    async with new_export(rows) as export:
        return await asyncio.to_thread(export.submit, *options)


async def compare_rates(rows: int, rounds: int) -> None:
    contenders = {"without --results": partial(measure, rows), "with --results": partial(measure, rows, *RESULTS)}
    samples = await alternate(contenders, rounds)
    print(f"{rows:,} rows, {rounds} rounds")
    for name, usages in samples.items():
        rates, times_us, _ = zip(*usages, strict=True)
        print(f"{name:<20}{spread(rates, ',.0f')} rows per second, {spread(times_us, '.0f')} us of processor per row")
    pairs = list(zip(*samples.values(), strict=True))
    rate = spread([other.rows_per_s / plain.rows_per_s for plain, other in pairs], ".2f")
    processor = spread([other.processor_us_per_row / plain.processor_us_per_row for plain, other in pairs], ".2f")
    print(f"with --results: {rate} x the rate, {processor} x the processor time")


async def compare_memory(*sizes: int) -> None:
    for rows in sizes:
        async with new_export(rows) as export:
            first = await asyncio.to_thread(export.submit, *RESULTS)
            await asyncio.to_thread(export.submit, *RESULTS, *RESUME)
            resumed = await asyncio.to_thread(export.submit, *RESULTS, *RESUME, resumed=rows)
        print(
            f"{rows:>9,} rows: a peak of {first.peak_mib:.1f} MiB with --results, "
            f"and {resumed.peak_mib:.1f} MiB with a complete --resume-file too"
        )


async def compare_checks(rows: int, rounds: int) -> None:
    ratios = []
    for _ in range(rounds):
        async with new_export(rows) as export:
            ratios.append(await asyncio.to_thread(export.check_ratios))
    first, dry = (spread(each, ".2f") for each in zip(*ratios, strict=True))
    print(f"{rows:,} rows: the first pass takes {first} and a dry run {dry} of the real run's time")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--rows", type=int, default=20_000)
    parser.add_argument("--large", type=int, default=400_000, help="the rows of the large file, for memory")
    parser.add_argument("--only", choices=("rate", "memory", "check"))
    parser.add_argument("--checked", type=int, default=100_000, help="the rows of the file for the dry run")
    arguments = parser.parse_args()
    print(machine())
    if arguments.only in (None, "rate"):
        asyncio.run(compare_rates(arguments.rows, arguments.rounds))
    if arguments.only in (None, "check"):
        asyncio.run(compare_checks(arguments.checked, arguments.rounds))
    if arguments.only in (None, "memory"):
        asyncio.run(compare_memory(arguments.rows, arguments.large))


if __name__ == "__main__":
    main()
