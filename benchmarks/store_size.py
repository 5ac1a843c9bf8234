"""What the size of a ``SqliteMachine`` or a ``Log`` costs: restarts, memory, turns of the loop, and a new member.

    python -m benchmarks.store_size [--megabytes 10,2000] [--restarts 5] [--ids] [--log] [--json FILE]

For each size, 64 callers fill three processes with default settings through the log, in rows of 4,000 bytes. A follower
is then killed and started again, and timed from the start of its process to its first linearizable read. The sizes take
turns at that, and their files stay in the page cache. Then a fourth node is added as a voter while 64 callers write
with ids, and every node must have every put.

With --log, each put appends one record of 200 bytes, with a random id, to one of a million streams, and 1,024 callers
fill the log. Before the fourth node is added, the leader reads random records and their streams, linearizably.

Memory is the highest peak of any process, and a turn is the most processor time that any loop took between two polls.
Both cover all of these steps, and the scans of the rows that each start causes. The run needs Linux, and free space of
seven times the largest size.
"""

import argparse
import asyncio
import json
import sys
import tempfile
import time
from asyncio.subprocess import PIPE, Process
from contextlib import AsyncExitStack
from pathlib import Path
from statistics import median
from typing import Any

from benchmarks.embedded import ask
from benchmarks.rounds import alternate, machine, spread
from benchmarks.snapshots import peak_bytes
from fencepost.testing.cluster.local import free_peer_addresses, until

FOUNDERS = ("n1", "n2", "n3")
STEP_TIMEOUT_S = 1800


class Nodes:
    def __init__(self, folder: Path, kind: str) -> None:
        self.kind = kind
        self.folder, self.addresses = folder, free_peer_addresses([*FOUNDERS, "n4"])
        self.running: dict[str, Process] = {}
        self.first_term = self.puts = 0
        self.peaks_mb: list[float] = []
        self.turns_ms: list[float] = []

    async def start(self, name: str) -> None:
        peers = json.dumps({each: self.addresses[each] for each in (*FOUNDERS, name)})
        command = (sys.executable, "-m", "benchmarks.store_size_node", self.kind, name, peers, str(self.folder))
        self.running[name] = await asyncio.create_subprocess_exec(*command, stdin=PIPE, stdout=PIPE)

    async def ask(self, name: str, *words: object) -> Any:
        return await ask(self.running[name], *words, timeout_s=STEP_TIMEOUT_S)

    async def leader(self) -> tuple[str, int]:
        async def known() -> tuple[str, int] | None:
            status = await self.ask("n1", "status")
            return (status["leader"], status["term"]) if status["leader"] else None

        return await until(known, within_s=60, what="a leader")

    async def note_peaks(self, name: str) -> None:
        self.turns_ms.append((await self.ask(name, "status"))["turn_s"] * 1e3)
        self.peaks_mb.append(peak_bytes(str(self.running[name].pid)) / 1e6)

    async def kill(self, name: str) -> None:
        process = self.running.pop(name)
        if process.returncode is None:
            process.kill()
        await process.wait()

    async def restart_s(self) -> float:
        name = min(set(FOUNDERS) - {(await self.leader())[0]})
        await self.ask(name, "read")
        await self.note_peaks(name)
        await self.kill(name)
        began = time.perf_counter()
        await self.start(name)
        if not await self.ask(name, "read"):
            raise RuntimeError("the first read missed an acknowledged put")
        return time.perf_counter() - began

    async def fill(self, megabytes: int, with_ids: bool) -> None:
        for name in FOUNDERS:
            await self.start(name)
        leader, self.first_term = await self.leader()
        self.puts = await self.ask(leader, "fill", megabytes * 10**6, with_ids)

    async def join(self) -> dict[str, Any]:
        reads_ms = await self.ask((await self.leader())[0], "reads")
        await self.start("n4")
        await self.ask("n4", "status")
        joined = await self.ask((await self.leader())[0], "add", "n4", self.addresses["n4"]) | {"reads_ms": reads_ms}
        self.puts += joined["puts"]
        for name in self.running:
            if (found := await self.ask(name, "count")) != self.puts:
                raise RuntimeError(f"{name} has {found} of {self.puts} acknowledged puts")
            await self.note_peaks(name)
        elections = (await self.leader())[1] - self.first_term
        return joined | {"peaks_mb": self.peaks_mb, "turns_ms": self.turns_ms, "elections": elections}

    async def close(self) -> None:
        for name in list(self.running):
            await self.kill(name)


async def run(sizes: list[int], restarts: int, kind: str, with_ids: bool) -> list[dict[str, Any]]:
    async with AsyncExitStack() as stack:
        clusters = {}
        for megabytes in sizes:
            folder = stack.enter_context(tempfile.TemporaryDirectory(prefix="fencepost-bench-"))
            nodes = clusters[megabytes] = Nodes(Path(folder), kind)
            stack.push_async_callback(nodes.close)
            await nodes.fill(megabytes, with_ids)
        times = await alternate({size: nodes.restart_s for size, nodes in clusters.items()}, restarts)
        return [
            {"megabytes": size, "restarts_s": times[size], **await nodes.join()} for size, nodes in clusters.items()
        ]


def show(rows: list[dict[str, Any]]) -> None:
    print(machine())
    for row in rows:
        ratio = median(row["restarts_s"]) / median(rows[0]["restarts_s"])
        print(
            f"{row['megabytes']:,} MB\n"
            f"  restart until the first read  {spread(row['restarts_s'], '.2f')} s, {ratio:.2f} x the first size\n"
            f"  peak memory                   {max(row['peaks_mb']):.0f} MB\n"
            f"  longest turn                  {max(row['turns_ms']):.0f} ms\n"
            f"  a fourth node joins in        {row['join_s']:.1f} s, beside {row['puts'] / row['join_s']:,.0f} puts a "
            f"second; the slowest took {row['slowest_put_s']:.2f} s\n"
            f"  elections after the first     {row['elections']}"
        )
        if row["reads_ms"]:
            print(f"  a read of a record, a stream  {', '.join(f'{each:.2f}' for each in row['reads_ms'])} ms")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--megabytes", default="10,2000", help="sizes of the state, comma-separated")
    parser.add_argument("--restarts", type=int, default=5)
    parser.add_argument("--ids", action="store_true", help="fill with ids, of which a start loads the last 100,000")
    parser.add_argument("--log", action="store_true", help="measure a Log instead of the store")
    parser.add_argument("--json", type=Path, help="write the figures to this file as well")
    arguments = parser.parse_args()
    sizes, kind = [int(size) for size in arguments.megabytes.split(",")], "log" if arguments.log else "store"
    rows = asyncio.run(run(sizes, arguments.restarts, kind, arguments.ids or arguments.log))
    show(rows)
    if arguments.json:
        arguments.json.write_text(json.dumps({"machine": machine(), "rows": rows}, indent=2) + "\n")


if __name__ == "__main__":
    main()
