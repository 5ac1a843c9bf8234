"""From ``kill -9`` or SIGSTOP of the leader to the next outcome, beside etcd's time to its next put.

    python -m benchmarks.failover [--rounds 5] [--freeze] [--timeout-ms 1000] [--heartbeat-ms 100]

Both systems get the same timeout and heartbeat, and a new cluster for each round. The fault comes at a random phase of
the heartbeat. etcd drops puts that were forwarded to the failed leader, so a new put starts every 10 ms, and the first
that succeeds counts. Those go only to the survivors, while fencepost's client has to notice the fault by itself.
"""

import argparse
import asyncio
import itertools
import random
import signal
import statistics
import tempfile
import time
from contextlib import closing, suppress
from functools import partial
from pathlib import Path

from benchmarks import etcd
from benchmarks.compare import LEDGER, VALUE_BYTES, count_rows
from benchmarks.rounds import alternate, machine
from fencepost import Command
from fencepost.jepsen.rigs.nodes import LocalCluster

WARM_UP = 200
PUT_EVERY_S = 0.01
PUT = b'POST /v3/kv/put HTTP/1.0\r\nContent-Length: 14\r\n\r\n{"key":"aw=="}'


async def fencepost_s(*, freeze: bool = False, timeout_ms: int = 1000, heartbeat_ms: int = 100) -> float:
    """Seconds from one fault of the leader to the next outcome."""
    definitions = f'[raft]\nelection_timeout = "{timeout_ms}ms"\nheartbeat = "{heartbeat_ms}ms"\n{LEDGER}'
    commands = [Command(f"op-{n}", "ledger", "credit", "", b'{"account":"a","cents":1}') for n in range(WARM_UP + 1)]
    with tempfile.TemporaryDirectory() as directory:
        async with (
            LocalCluster(Path(directory, "cluster"), definitions=definitions) as cluster,
            cluster.client() as client,
        ):
            cluster.start()
            leader = await cluster.ready()
            for command in commands[:-1]:
                await client.submit(command)
            await _any_phase(heartbeat_ms)
            failed = time.perf_counter()
            (cluster.freeze if freeze else cluster.kill)(leader["node_id"])
            await client.submit(commands[-1])
            elapsed = time.perf_counter() - failed
            cluster.kill(leader["node_id"])
            await count_rows(cluster, len(commands))
            return elapsed


async def etcd_s(*, freeze: bool = False, timeout_ms: int = 1000, heartbeat_ms: int = 100) -> float:
    """Seconds from one fault of the leader to the next put."""
    flags = f"--election-timeout={timeout_ms}", f"--heartbeat-interval={heartbeat_ms}"
    with tempfile.TemporaryDirectory() as directory, etcd.running(Path(directory, "etcd"), VALUE_BYTES, *flags) as peer:
        peer.put(1, WARM_UP)
        await _any_phase(heartbeat_ms)
        failed = time.perf_counter()
        peer.members.pop(peer.leader).process.send_signal(signal.SIGSTOP if freeze else signal.SIGKILL)
        survivors, puts = itertools.cycle(peer.members.values()), []
        successes: list[float] = []
        async with asyncio.timeout(etcd.START_TIMEOUT_S), asyncio.TaskGroup() as group:
            while not successes:
                puts.append(group.create_task(_put(next(survivors).port, successes)))
                await asyncio.sleep(PUT_EVERY_S)
            for put in puts:
                put.cancel()
        return successes[0] - failed


async def _any_phase(heartbeat_ms: int) -> None:
    await asyncio.sleep(random.uniform(0, 3 * heartbeat_ms / 1000))


async def _put(port: int, successes: list[float]) -> None:
    with suppress(OSError):
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        with closing(writer):
            writer.write(PUT)
            if b" 200 " in await reader.readline():
                successes.append(time.perf_counter())


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--freeze", action="store_true", help="send SIGSTOP instead of SIGKILL")
    parser.add_argument("--timeout-ms", type=int, default=1000, help="the election timeout")
    parser.add_argument("--heartbeat-ms", type=int, default=100, help="etcd allows at most a fifth of the timeout")
    arguments = parser.parse_args()
    if etcd.missing():
        raise SystemExit("this benchmark needs: " + " && ".join(etcd.missing()))
    print(machine())
    fault = {"freeze": arguments.freeze, "timeout_ms": arguments.timeout_ms, "heartbeat_ms": arguments.heartbeat_ms}
    contenders = {"fencepost": partial(fencepost_s, **fault), "etcd": partial(etcd_s, **fault)}
    samples = asyncio.run(alternate(contenders, arguments.rounds))
    for name, times in samples.items():
        median = statistics.median(times)
        ratio = median / statistics.median(samples["etcd"])
        print(f"{name:<10} median {median:.3f} s, {min(times):.3f} to {max(times):.3f} s, {ratio:.2f} x etcd")


if __name__ == "__main__":
    main()
