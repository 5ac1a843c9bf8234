"""From ``kill -9`` of the leader to the next outcome, beside etcd's time to its next put. Default timeouts.

    python -m benchmarks.failover [--rounds 5]

etcd drops puts that were forwarded to the dead leader, so it is retried every 25 ms.
"""

from __future__ import annotations

import argparse
import asyncio
import itertools
import statistics
import tempfile
import time
import urllib.request
from contextlib import suppress
from pathlib import Path

from benchmarks import etcd
from benchmarks.compare import LEDGER, VALUE_BYTES, count_rows
from benchmarks.rounds import alternate, machine
from fencepost import Command
from fencepost.jepsen.rigs.nodes import LocalCluster

WARM_UP = 200


async def fencepost_s() -> float:
    commands = [Command(f"op-{n}", "ledger", "credit", "", b'{"account":"a","cents":1}') for n in range(WARM_UP + 1)]
    with tempfile.TemporaryDirectory() as directory:
        async with LocalCluster(Path(directory, "cluster"), definitions=LEDGER) as cluster, cluster.client() as client:
            cluster.start()
            leader = await cluster.ready()
            for command in commands[:-1]:
                await client.submit(command)
            killed = time.perf_counter()
            cluster.kill(leader["node_id"])
            await client.submit(commands[-1])
            elapsed = time.perf_counter() - killed
            await count_rows(cluster, len(commands))
            return elapsed


async def etcd_s() -> float:
    with tempfile.TemporaryDirectory() as directory, etcd.running(Path(directory, "etcd"), VALUE_BYTES) as peer:
        peer.put(1, WARM_UP)
        killed = time.perf_counter()
        peer.members.pop(peer.leader).end()
        survivors = itertools.cycle(peer.members)
        while not _put(next(survivors)):
            if time.perf_counter() - killed > etcd.START_TIMEOUT_S:
                raise RuntimeError("etcd accepted no put after its leader was killed")
        return time.perf_counter() - killed


def _put(address: str) -> bool:
    with suppress(OSError), urllib.request.urlopen(f"http://{address}/v3/kv/put", b'{"key":"aw=="}', timeout=0.025):
        return True
    return False


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=5)
    arguments = parser.parse_args()
    if etcd.missing():
        raise SystemExit("this benchmark needs: " + " && ".join(etcd.missing()))
    print(machine())
    samples = asyncio.run(alternate({"fencepost": fencepost_s, "etcd": etcd_s}, arguments.rounds))
    for name, times in samples.items():
        median = statistics.median(times)
        ratio = median / statistics.median(samples["etcd"])
        print(f"{name:<10} median {median:.3f} s, {min(times):.3f} to {max(times):.3f} s, {ratio:.2f} x etcd")


if __name__ == "__main__":
    main()
