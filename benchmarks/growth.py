"""Rate, memory and start time as the remembered commands grow.

    python -m benchmarks.growth [--sizes 100000,1000000,5000000] [--rounds 3] [--seconds 8] [--ids]

Each size is a three-node cluster that starts from a snapshot of so many finished commands, without retention. They take
turns: a cluster starts, executes commands into SQLite with 1,000 outstanding, and is killed. A turn should be long
enough to include a snapshot. Starts are timed until the cluster is ready, so they include an election and replaying the
log. Memory is a follower's resident set; memory per command is its growth over the smallest size. With ``--ids``, the
sizes count the ids of forgotten commands instead, in which every node looks up each new id.
"""

import argparse
import asyncio
import tempfile
import time
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path
from statistics import median

from fencepost.jepsen.rigs.nodes import LocalCluster
from fencepost.outbox.state.machine import OutboxMachine
from fencepost.raft.node.apply.machines import Applier

from .outbox import SQLITE, Workload, check, measure
from .rounds import alternate, machine
from .snapshots import BATCH, FIRST_NS, filled, resident_bytes, write_snapshot

DEFINITIONS = '[outbox]\nretention = "0s"\nretention_count = 0\n' + SQLITE


async def turn(cluster: LocalCluster, folder: Path, size: int, seconds: float) -> dict[str, float]:
    begun = time.monotonic()
    cluster.start()
    leader = await cluster.ready(within_s=600)
    start_s = time.monotonic() - begun
    if (known := leader["outbox"]["operations"] + leader["outbox"]["forgotten"]) < size:
        raise RuntimeError(f"{known} of {size} commands are known")
    await cluster.caught_up(leader["commit_index"], *cluster.running(), within_s=600)
    pids = {node: process.pid for node, process in cluster.processes.items()}
    load = (
        Workload("", "done", "sqlite"),
        1000,
        seconds,
        list(cluster.endpoints.values()),
        folder,
        list(pids.values()),
    )
    figures = await asyncio.to_thread(measure, *load)
    memory = max(resident_bytes(str(pid)) for node, pid in pids.items() if node != leader["node_id"])
    cluster.kill_all()
    return {**figures, "start_s": start_s, "memory": memory}


def with_forgotten(count: int) -> Applier:
    applier = filled(BATCH, state=(state := OutboxMachine()))
    for first in range(0, count, BATCH):
        state.forgotten_ids.keep([f"order-{number}" for number in range(first, min(first + BATCH, count))], FIRST_NS)
        state.forgotten_ids.settle()
    state.forgotten = count
    return applier


async def run(arguments: argparse.Namespace, root: Path) -> None:
    sizes = sorted(map(int, arguments.sizes.split(",")))
    turns, disk = {}, {}
    async with AsyncExitStack() as stack:
        for size in sizes:
            folder = root / str(size)
            folder.mkdir()
            cluster = LocalCluster(folder / "cluster", definitions=DEFINITIONS)
            await stack.enter_async_context(cluster)
            state = with_forgotten(size) if arguments.ids else filled(size)
            for node in cluster.endpoints:
                write_snapshot(folder / "cluster" / f"{node}.toml", state)
            del state
            disk[size] = sum(each.stat().st_size for each in folder.glob("cluster/n1/snapshots/*"))
            turns[size] = partial(turn, cluster, folder, size, arguments.seconds)
        results = await alternate(turns, arguments.rounds)
    print(machine())
    print("remembered  per second  x smallest  processor us  start s  memory MB  bytes a command  on disk")
    rows = {size: {key: median(each[key] for each in found) for key in found[0]} for size, found in results.items()}
    base = rows[sizes[0]]
    for size, row in rows.items():
        await check(root / str(size), ["sqlite"], "")
        growth = "" if row is base else f"{(row['memory'] - base['memory']) / (size - sizes[0]):.1f}"
        stored = "" if row is base else f"{(disk[size] - disk[sizes[0]]) / (size - sizes[0]):.1f}"
        print(
            f"{size:>10,}  {row['rate']:>10,.0f}  {row['rate'] / base['rate']:>10.2f}  {row['processor_us']:>12.1f}  "
            f"{row['start_s']:>7.1f}  {row['memory'] / 1e6:>9.0f}  {growth:>15}  {stored:>7}"
        )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--sizes", default="100000,1000000,5000000", help="remembered commands, comma-separated")
    parser.add_argument("--ids", action="store_true", help="the sizes are ids of forgotten commands")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=8, help="of each turn")
    with tempfile.TemporaryDirectory(prefix="fencepost-bench-") as directory:
        asyncio.run(run(parser.parse_args(), Path(directory)))


if __name__ == "__main__":
    main()
