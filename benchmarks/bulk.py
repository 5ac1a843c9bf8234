"""``fencepost submit --bulk`` with lanes, beside the same file without lanes, in one run.

    python -m benchmarks.bulk [--rounds 3] [--lines 20000] [--lanes 1,8] [--wait done]

Each measurement runs the command line against three new nodes, and its time includes the start of the program.
Afterwards the SQLite resource must have every line once, and each lane in the order of the file.
"""

import argparse
import asyncio
import json
import sqlite3
import subprocess
import sys
import tempfile
import time
from contextlib import closing
from functools import partial
from pathlib import Path
from statistics import median

from benchmarks.compare import LEDGER, count_rows
from benchmarks.rounds import alternate, machine, spread
from fencepost.jepsen.rigs.nodes import LocalCluster

PROGRAM = (sys.executable, "-P", "-c", "from fencepost.cli.main import main; main()")


async def measure(lanes: int, *, lines: int = 20_000, resume: bool = False, wait: str = "done") -> float:
    """Lines per second. With ``lanes=0`` the commands have no lane."""
    entries = [(f"account-{number % (lanes or 1)}", number) for number in range(lines)]
    with tempfile.TemporaryDirectory(prefix="fencepost-bench-") as directory:
        source = Path(directory, "lines.jsonl")
        rows = (json.dumps({"id": f"op-{cents}", "account": account, "cents": cents}) for account, cents in entries)
        await asyncio.to_thread(source.write_text, "\n".join(rows))
        async with LocalCluster(Path(directory, "cluster"), definitions=LEDGER) as cluster:
            cluster.start()
            await cluster.ready()
            command = [*PROGRAM, "submit", "ledger", "credit", "--bulk", f"@{source}", "--wait", wait, "--quiet"]
            command += ["--endpoints", ",".join(cluster.endpoints.values())]
            command += ["--lane-field", "account"] if lanes else []
            command += ["--resume-file", str(Path(directory, "resume"))] if resume else []
            started = time.perf_counter()
            await asyncio.to_thread(subprocess.check_output, command, stdin=subprocess.DEVNULL, timeout=600)
            elapsed = time.perf_counter() - started
            await count_rows(cluster, lines)
            with closing(sqlite3.connect(cluster.folder / "ledger.db")) as ledger:
                order = "account, rowid" if lanes else "cents"
                if ledger.execute(f"SELECT account, cents FROM entries ORDER BY {order}").fetchall() != sorted(entries):
                    raise RuntimeError("a line is missing, repeated or out of order")
    return lines / elapsed


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--lines", type=int, default=20_000)
    parser.add_argument("--lanes", default="1,8", help="the numbers of lanes to compare with none")
    parser.add_argument("--wait", choices=("committed", "done"), default="done")
    arguments = parser.parse_args()
    contenders = {
        (lanes, resume): partial(measure, lanes, lines=arguments.lines, resume=resume, wait=arguments.wait)
        for resume in ((False, True) if arguments.wait == "done" else (False,))
        for lanes in (0, *map(int, arguments.lanes.split(",")))
    }
    print(f"{machine()}\n{arguments.lines:,} lines, --wait {arguments.wait}")
    samples = asyncio.run(alternate(contenders, arguments.rounds))
    for (lanes, resume), rates in samples.items():
        name = f"lanes: {lanes or 'none'}{', --resume-file' if resume else ''}"
        ratio = median(rates) / median(samples[0, resume])
        print(f"{name:<28}{spread(rates, ',.0f'):>28} lines per second, {ratio:.2f} x no lanes")


if __name__ == "__main__":
    main()
