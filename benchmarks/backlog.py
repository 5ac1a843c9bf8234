"""What a million waiting commands of one resource cost another resource.

    python -m benchmarks.backlog [--commands 1000000] [--seconds 5]

Two three-node clusters with default timeouts take turns to execute commands into SQLite, with 1,000 outstanding. In one
of them, the commands of a second resource wait, because its table is missing. The turns go on until that cluster's
leader has taken a snapshot, so the mean rate includes one. Then each leader is killed, and the next outcome is timed.
An election before that, or a command that is lost or repeated, fails the run. No figure does.
"""

import argparse
import asyncio
import tempfile
import time
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path
from statistics import mean

from fencepost import Command, FencepostError, Wait
from fencepost.jepsen.rigs.nodes import LocalCluster

from .outbox import SQLITE, Workload, check, measure
from .rounds import alternate, machine
from .snapshots import PAYLOAD, resident_bytes

STALLED = """
[resources.stalled]
kind = "sqlite"
path = "stalled.db"
max_attempts = 1000000
max_pending = 100000000
[resources.stalled.effects.credit]
sql = "INSERT INTO missing VALUES (:operation_id)"
"""


async def fill(cluster: LocalCluster, count: int) -> None:
    commands = (Command(f"waiting-{number:028d}", "stalled", "credit", "", PAYLOAD) for number in range(count))
    async with cluster.client() as client:
        async for _, answer in client.submit_many(commands, wait=Wait.COMMITTED, window=2000):
            if isinstance(answer, FencepostError):
                raise answer


async def rate(cluster: LocalCluster, folder: Path, seconds: float) -> float:
    pids = [process.pid for process in cluster.processes.values()]
    load = (Workload("", "done", "sqlite"), 1000, seconds, list(cluster.endpoints.values()), folder, pids)
    return (await asyncio.to_thread(measure, *load))["rate"]


async def failover_s(cluster: LocalCluster, leader: str) -> float:
    async with cluster.client() as client:
        await client.status()
        killed = time.perf_counter()
        cluster.kill(leader)
        await client.submit(Command("after-the-kill", "sqlite", "credit", "", PAYLOAD))
        return time.perf_counter() - killed


async def run(arguments: argparse.Namespace, root: Path) -> None:
    sizes = (0, arguments.commands)
    async with AsyncExitStack() as stack:
        clusters, terms = {}, {}
        for size in sizes:
            (root / str(size)).mkdir()
            cluster = clusters[size] = LocalCluster(root / str(size) / "cluster", definitions=SQLITE + STALLED)
            await stack.enter_async_context(cluster)
            cluster.start()
            terms[size] = (await cluster.ready())["term"]
            await fill(cluster, size)
        full = clusters[arguments.commands]
        filled_index = (await full.leader())["commit_index"]
        turns = {size: partial(rate, clusters[size], root / str(size), arguments.seconds) for size in sizes}
        rates: dict[int, list[float]] = {size: [] for size in sizes}
        while (await full.leader())["snapshot_index"] < filled_index or not rates[0]:
            for size, found in (await alternate(turns, 2)).items():
                rates[size] += found
        print(machine())
        print("  waiting  per second  x empty  longest lag ms  leader MB  follower MB  failover s  active again s")
        for size, cluster in clusters.items():
            leader = await cluster.leader()
            if (leader["term"], leader["resources"]["stalled"]["pending"]) != (terms[size], size):
                raise RuntimeError(f"with {size:,} commands waiting there was an election, or some no longer wait")
            lag_ms = max(each["longest_loop_lag_ms"] for each in (await cluster.statuses()).values())
            memory = {node: resident_bytes(str(process.pid)) / 1e6 for node, process in cluster.processes.items()}
            killed = time.perf_counter()
            seconds = await failover_s(cluster, leader["node_id"])
            await cluster.ready()
            print(
                f"{size:>9,}  {mean(rates[size]):>10,.0f}  {mean(rates[size]) / mean(rates[0]):>7.2f}  {lag_ms:>14.0f}"
                f"  {memory.pop(leader['node_id']):>9.0f}  {max(memory.values()):>11.0f}  {seconds:>10.2f}"
                f"  {time.perf_counter() - killed:>14.2f}"
            )
            with (root / str(size) / "acknowledged-sqlite").open("a") as acknowledged:
                acknowledged.write("after-the-kill\n")
    for size in sizes:
        await check(root / str(size), ["sqlite"], "")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--commands", type=int, default=1_000_000, help="that wait")
    parser.add_argument("--seconds", type=float, default=5, help="of each turn")
    with tempfile.TemporaryDirectory(prefix="fencepost-bench-") as directory:
        asyncio.run(run(parser.parse_args(), Path(directory)))


if __name__ == "__main__":
    main()
