"""One durable command through a Python worker, on fencepost, Restate and DBOS, in one run.

    python -m benchmarks.workers [--only single,batches,restate-4] [--outstanding 1,64,256] [--seconds 3] [--rounds 3]

A Python client submits a command under an idempotency id, and waits for its result. An async handler in one worker
process returns that result at once. Every system syncs its writes, and is given its cheapest form of a single effect.

single      three fencepost nodes and `fencepost worker --uvloop`, with a signed call for each command
batches     the same with batch_limit = 32
restate-4   three Restate nodes with replication 2, and a service handler without ctx.run, served by Granian
restate-24  the same with Restate's default of 24 partitions instead of 4
dbos        one PostgreSQL and a queued workflow without steps; the queue and the result are polled every 10 ms

Each round starts every system afresh and warms it up. Afterwards, the handler must have seen every command. Ratios are
to the faster Restate of the same round and load. Rates and ratios are medians, with their range over the rounds.
Three rounds with --outstanding 64,256 take about four minutes on two cores.

RESTATE_SERVER names Restate's program, or else PATH has restate-server; the npm package @restatedev/restate-server
contains it. Name the program itself: the time of one that npm's launcher starts would count as that of other programs.
Restate asks the internet for its newest version whenever it starts. So the benchmark moves into a network
namespace that has only loopback, with unshare and ip, and skips Restate if it cannot. TMPDIR must be on a real disk.
"""

import argparse
import asyncio
import itertools
import math
import os
import subprocess
import sys
import tempfile
import time
from functools import partial
from pathlib import Path
from statistics import median
from typing import NamedTuple

import uvloop

from benchmarks.load import processor_s
from benchmarks.rounds import alternate, machine, spread
from benchmarks.worker_systems import SYSTEMS, Running, has_only_loopback, why_not_restate

WARM_UP_CALLERS = 64
_NUMBERS = itertools.count()


class Figures(NamedTuple):
    rate: float
    p50_ms: float
    servers_us: float
    """The processor time of a command, like the next two."""
    worker_us: float
    client_us: float


async def drive(system: Running, calls: Path, callers: int, seconds: float) -> Figures:
    """Each caller submits one command after another, until ``seconds`` have passed."""

    def used_s() -> tuple[float, ...]:
        return processor_s(system.servers), processor_s([system.worker]), time.process_time()

    async def caller() -> None:
        while (sent := time.monotonic()) < began + seconds or not times:
            key = f"c-{next(_NUMBERS):09}"
            result = await system.submit({"id": key, "account": "acct-0001", "cents": 12345})
            if result != {"charged": key}:
                raise RuntimeError(f"{key} has the result {result!r}")
            times[key] = sent, time.monotonic()

    calls.write_bytes(b"")
    times: dict[str, tuple[float, float]] = {}
    before, began = used_s(), time.monotonic()
    async with asyncio.timeout(seconds + 120), asyncio.TaskGroup() as tasks:
        for _ in range(callers):
            tasks.create_task(caller())
    used_us = [(after - earlier) / len(times) * 1e6 for earlier, after in zip(before, used_s(), strict=True)]
    handled = calls.read_text().split()
    if missed := times.keys() - handled:
        raise RuntimeError(f"{len(missed)} commands were answered, but the handler did not see them")
    if len(handled) > len(times):
        print(f"the handler ran {len(handled)} times for {len(times)} commands", file=sys.stderr)
    # The last hundredth of the results is left out, so that one straggler does not decide the rate.
    ends = [end for _, end in times.values()][: math.ceil(len(times) * 0.99)]
    return Figures(len(ends) / (ends[-1] - began), median(end - sent for sent, end in times.values()) * 1e3, *used_us)


async def measure(name: str, loads: list[int], seconds: float) -> dict[int, Figures]:
    with tempfile.TemporaryDirectory(prefix="fencepost-bench-") as temporary:
        folder = Path(temporary)
        folder.chmod(0o755)  # PostgreSQL may run as another user.
        os.environ["BENCH_CALLS"] = str(calls := folder / "calls")
        async with SYSTEMS[name](folder) as system:
            await drive(system, calls, WARM_UP_CALLERS, seconds / 2)
            return {load: await drive(system, calls, load, seconds) for load in loads}


def report(results: dict[str, list[dict[int, Figures]]], loads: list[int]) -> None:
    row = "{:<11} {:>11} {:>25} {:>20} {:>8}  {}".format
    print(row("system", "outstanding", "commands/s", "x Restate", "p50 ms", "CPU us: servers, worker, client"))
    restates = [rounds for name, rounds in results.items() if name.startswith("restate")]
    for load in loads:
        best = [max(each[load].rate for each in one_round) for one_round in zip(*restates, strict=True)]
        for name, rounds in results.items():
            rates = [each[load].rate for each in rounds]
            ratios = [ours / theirs for ours, theirs in zip(rates, best, strict=False)]
            _, p50_ms, *used_us = map(median, zip(*(each[load] for each in rounds), strict=True))
            used = " ".join(f"{each:7,.0f}" for each in used_us)
            print(row(name, load, spread(rates, ",.0f"), spread(ratios, ".1f"), f"{p50_ms:.1f}", used))


def leave_the_network() -> None:
    """Start this program again in a network namespace that has only loopback. Returns if that is not possible."""
    as_user = ["--map-current-user", "--keep-caps"] if os.geteuid() else []
    isolated = ["unshare", *as_user, "--net", "sh", "-c", 'ip link set lo up && exec "$@"', "sh", sys.executable]
    check = "import socket; assert len(socket.if_nameindex()) == 1"
    try:
        subprocess.run([*isolated, "-c", check], check=True, capture_output=True)
    except OSError, subprocess.CalledProcessError:
        return
    os.execvp(isolated[0], [*isolated, *sys.orig_argv[1:]])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", default=",".join(SYSTEMS), help="systems, separated by commas")
    parser.add_argument("--outstanding", type=lambda text: list(map(int, text.split(","))), default=[1, 64, 256])
    parser.add_argument("--seconds", type=float, default=3, help="how long each load lasts")
    parser.add_argument("--rounds", type=int, default=3)
    arguments = parser.parse_args()
    names = arguments.only.split(",")
    if unknown := set(names) - SYSTEMS.keys():
        parser.error(f"unknown system {min(unknown)!r}; there are {', '.join(SYSTEMS)}")
    wants_restate = any(name.startswith("restate") for name in names)
    if wants_restate and not has_only_loopback():
        leave_the_network()
    print(machine(), flush=True)
    if wants_restate and (reason := why_not_restate()):
        print(f"Restate is skipped: {reason}", flush=True)
        names = [name for name in names if not name.startswith("restate")]
    contenders = {name: partial(measure, name, arguments.outstanding, arguments.seconds) for name in names}
    report(uvloop.run(alternate(contenders, arguments.rounds)), arguments.outstanding)


if __name__ == "__main__":
    main()
