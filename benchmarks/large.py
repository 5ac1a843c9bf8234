"""Commands with payloads of 1 MiB, beside what the disk takes, in one run.

    python -m benchmarks.large [--count 1000] [--submitters 16] [--rounds 1]

Three real nodes share one disk. A command counts when its outcome is committed, and the rows are counted afterwards.
For the disk, three threads each append the same payloads to a file and sync after every one.
"""

import argparse
import asyncio
import os
import statistics
import tempfile
import time
from functools import partial
from pathlib import Path

from benchmarks.compare import LEDGER, count_rows
from benchmarks.rounds import alternate, machine
from fencepost.base.errors import FencepostError
from fencepost.base.fsync import fdatasync
from fencepost.base.operation_ids import new_operation_id
from fencepost.jepsen.rigs.nodes import LocalCluster
from fencepost.outbox.state.codec import PAYLOAD_BYTES_MAX, Command

_HEAD = b'{"account":"acct-0001","cents":12345,"memo":"'
PAYLOAD = (_HEAD + os.urandom(PAYLOAD_BYTES_MAX // 2).hex().encode())[: PAYLOAD_BYTES_MAX - 2] + b'"}'


async def measure_fencepost(count: int, submitters: int) -> float:
    ids = [new_operation_id() for _ in range(count)]
    commands = (Command(each, "ledger", "credit", "", PAYLOAD) for each in ids)
    with tempfile.TemporaryDirectory(prefix="fencepost-bench-") as directory:
        async with LocalCluster(Path(directory, "cluster"), definitions=LEDGER) as cluster, cluster.client() as client:
            cluster.start()
            await cluster.ready()
            started = time.perf_counter()
            async for _, answer in client.submit_many(commands, window=submitters):
                if isinstance(answer, FencepostError):
                    raise answer
            elapsed = time.perf_counter() - started
            await count_rows(cluster, count)
    return count / elapsed


async def measure_disk(count: int) -> float:
    def append(path: Path) -> None:
        with path.open("wb") as file:
            for _ in range(count):
                file.write(PAYLOAD)
                file.flush()
                fdatasync(file.fileno())

    with tempfile.TemporaryDirectory(prefix="fencepost-bench-") as directory:
        started = time.perf_counter()
        await asyncio.gather(*(asyncio.to_thread(append, Path(directory, name)) for name in "abc"))
        return count / (time.perf_counter() - started)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--count", type=int, default=1000)
    parser.add_argument("--submitters", type=int, default=16, help="how many are outstanding")
    parser.add_argument("--rounds", type=int, default=1)
    arguments = parser.parse_args()
    contenders = {
        "fencepost": partial(measure_fencepost, arguments.count, arguments.submitters),
        "disk": partial(measure_disk, arguments.count),
    }
    ours, disk = map(statistics.median, asyncio.run(alternate(contenders, arguments.rounds)).values())
    print(f"{machine()}\n{arguments.count:,} payloads of {len(PAYLOAD):,} bytes, {arguments.submitters} outstanding")
    print(f"disk, three synced files  {disk:8.1f} per second")
    print(f"outcome committed         {ours:8.1f} per second, {ours / disk:.2f} of the disk")


if __name__ == "__main__":
    main()
