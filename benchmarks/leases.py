"""Leases under load, on three real processes. Needs Linux.

    python -m benchmarks.leases [--only survival,herd,rate] [--json FILE]

survival  Holds many leases, kills the leader and waits longer than their TTL. Memory is the growth of the largest
          node's resident set, so it includes the log's cache and the allocator's slack.
herd      Queues contenders from 50 clients for one scope, and counts whom a release wakes.
rate      64 workers each acquire and release their own scope with client.lead(). h2load drives etcd with its cheapest
          equivalent: create-if-absent under a shared lease, then delete. Each system's best shape counts: one or
          two connections for fencepost, one or 64 for etcd.

Fails if a lease is lost or a release wakes more than one contender, but not by a rate or a size.
"""

import argparse
import asyncio
import json
import re
import statistics
import struct
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any

import uvloop

from benchmarks import etcd
from benchmarks.rounds import alternate, machine
from benchmarks.snapshots import resident_bytes
from fencepost import Client, Leader
from fencepost.jepsen.rigs.nodes import LocalCluster
from fencepost.testing.cluster.local import free_peer_addresses, until

SCOPES = 64
HERD_CLIENTS = 50


@asynccontextmanager
async def running(http: dict[str, str] | None = None) -> AsyncIterator[tuple[LocalCluster, Client]]:
    with tempfile.TemporaryDirectory(prefix="fencepost-bench-") as directory:
        async with LocalCluster(Path(directory, "cluster")) as cluster, cluster.client() as client:
            for node in cluster.nodes:
                if http:
                    cluster.environment["FENCEPOST_NODE_HTTP"] = http[node]
                cluster.start(node)
            await cluster.leader()
            async with client.lead("warm-up", timeout_s=60) as leader:
                await cluster.caught_up(leader.token.index)
            yield cluster, client


async def hold(client: Client, scope: str, ttl_s: float, holders: asyncio.Queue[Leader]) -> None:
    async with client.lead(scope, ttl_s=ttl_s) as leader:
        holders.put_nowait(leader)
        await asyncio.Future()


async def end(tasks: list[asyncio.Task[None]]) -> None:
    for task in tasks:
        task.cancel()
    await asyncio.wait(tasks)


def memory(cluster: LocalCluster) -> dict[str, int]:
    return {node: resident_bytes(str(cluster.processes[node].pid)) for node in cluster.running()}


async def survival(count: int, ttl_s: float) -> dict[str, Any]:
    async with running() as (cluster, client):
        before = memory(cluster)
        holders: asyncio.Queue[Leader] = asyncio.Queue()
        tasks = [asyncio.create_task(hold(client, f"tenant-{number}", ttl_s, holders)) for number in range(count)]
        leaders = [await asyncio.wait_for(holders.get(), 60) for _ in tasks]
        sizes = list(memory(cluster).items())
        cluster.kill((await cluster.leader())["node_id"])
        await cluster.leader()
        await asyncio.sleep(ttl_s + 1)  # A lease that is no longer renewed expires in this time.
        sizes += memory(cluster).items()
        held = (await client.call("scope.list", {"limit": 1}, leader=True))["held"]
        lost = max(sum(leader.state == "lost" for leader in leaders), count - held)
        await end(tasks)
    each = max(size - before[node] for node, size in sizes) // count
    print(f"survival: {lost} of {count:,} leases of {ttl_s:g} s lost through the leader's death; {each} bytes each")
    return {"leases": count, "lost": lost, "bytes_each": each, "failed": lost > 0}


def notifications(address: str) -> int:
    with urllib.request.urlopen(f"http://{address}/metrics", timeout=30) as answer:
        return int(re.findall(rb'lease_events_total{event="woken"} (\d+)', answer.read())[0])


async def herd(count: int) -> dict[str, Any]:
    http = free_peer_addresses(["n1", "n2", "n3"])
    async with running(http) as (cluster, client), AsyncExitStack() as stack:

        async def queued() -> bool:
            return bool((await client.call("scope.get", {"scope": "hot"}, leader=True))["waiters"] == count)

        holders: asyncio.Queue[Leader] = asyncio.Queue()
        clients = [await stack.enter_async_context(cluster.client()) for _ in range(HERD_CLIENTS)]
        async with client.lead("hot", ttl_s=30):
            tasks = [asyncio.create_task(hold(clients[n % HERD_CLIENTS], "hot", 30, holders)) for n in range(count)]
            await until(queued, within_s=60, what="the contenders")
            began = time.perf_counter()
        await asyncio.wait_for(holders.get(), 60)
        handover_ms = (time.perf_counter() - began) * 1000
        await asyncio.sleep(0.5)  # Time for any other contender to be woken.
        woken = max(1 + holders.qsize(), sum(map(notifications, http.values())))
        await end(tasks)
    print(f"herd: a release woke {woken} of {count:,} contenders, which led {handover_ms:.1f} ms later")
    return {"contenders": count, "woken": woken, "handover_ms": handover_ms, "failed": woken != 1}


async def fencepost_rate(seconds: float) -> float:
    async def work(client: Client, scope: str, until_s: float) -> int:
        indexes = []
        while time.perf_counter() < until_s:
            async with client.lead(scope) as leader:
                indexes.append(leader.token.index)
        if indexes != sorted(set(indexes)):
            raise RuntimeError(f"the tokens of {scope} did not rise")
        return len(indexes)

    async def drive(*clients: Client) -> float:
        began = time.perf_counter()
        workers = (work(clients[n % len(clients)], f"scope-{n}", began + seconds) for n in range(SCOPES))
        return sum(await asyncio.gather(*workers)) / (time.perf_counter() - began)

    async with running() as (cluster, one), cluster.client() as two:
        return max(await drive(one), await drive(one, two))


def toggle_request(key: bytes) -> bytes:
    """A gRPC ``TxnRequest`` that creates the key under lease 1 if it is absent, and otherwise deletes it."""

    def field(number: int, data: bytes) -> bytes:
        return bytes([number << 3 | 2, len(data)]) + data

    absent = b"\x10\x01" + field(3, key) + b"\x28\x00"  # target CREATE, create_revision 0
    put, delete = field(2, field(1, key) + b"\x18\x01"), field(3, field(1, key))
    message = field(1, absent) + field(2, put) + field(3, delete)
    return b"\0" + struct.pack(">I", len(message)) + message


async def etcd_rate(seconds: float) -> float:
    def revision(path: str = "maintenance/status", body: bytes = b"{}") -> int:
        with urllib.request.urlopen(f"http://{peer.leader}/v3/{path}", body, timeout=30) as answer:
            return int(json.load(answer)["header"]["revision"])

    def drive(processes: int, connections: int, streams: int) -> float:
        """One h2load repeats a single request, so using 64 different keys takes 64 processes."""
        drivers = []
        for number in range(processes):
            body = Path(directory, f"toggle-{number}")
            body.write_bytes(toggle_request(b"scope-%d" % number))
            command = [
                "h2load", "-D", "120", "-c", str(connections), "-m", str(streams), "-d", str(body),
                "-H", "content-type: application/grpc", "-H", "te: trailers",
                f"http://{peer.leader}/etcdserverpb.KV/Txn",
            ]  # fmt: skip
            drivers.append(subprocess.Popen(command, stdout=subprocess.DEVNULL))
        try:
            time.sleep(0.3)  # Connecting is not measured.
            before, began = revision(), time.perf_counter()
            time.sleep(seconds)  # The measured interval; h2load runs meanwhile.
            return (revision() - before) / 2 / (time.perf_counter() - began)
        finally:
            for driver in drivers:
                driver.kill()
                driver.wait()

    with tempfile.TemporaryDirectory() as directory, etcd.running(Path(directory, "etcd"), 0) as peer:
        revision("lease/grant", b'{"ID": 1, "TTL": 3600}')
        return max(drive(*shape) for shape in ((1, 1, SCOPES), (1, SCOPES, 1), (SCOPES, 1, 1)))


async def rate(seconds: float, rounds: int) -> dict[str, Any]:
    contenders = {"fencepost": partial(fencepost_rate, seconds)}
    if etcd.missing():
        print("etcd is not measured. To have it:  " + "  &&  ".join(etcd.missing()), file=sys.stderr)
    else:
        contenders["etcd"] = partial(etcd_rate, seconds)
    rates = {name: statistics.median(runs) for name, runs in (await alternate(contenders, rounds)).items()}
    peer = f"; etcd {rates['etcd']:,.0f}; {rates['fencepost'] / rates['etcd']:.2f} x etcd" if "etcd" in rates else ""
    print(f"rate: {rates['fencepost']:,.0f} acquisitions a second over {SCOPES} scopes{peer}")
    return rates


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", default="rate,herd,survival")
    parser.add_argument("--leases", type=int, default=100_000)
    parser.add_argument("--ttl", type=float, default=30.0)
    parser.add_argument("--contenders", type=int, default=5000)
    parser.add_argument("--seconds", type=float, default=1.5, help="of each rate measurement")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--json", type=Path, help="write the figures to this file as well")
    asked = parser.parse_args()
    parts = {
        "survival": partial(survival, asked.leases, asked.ttl),
        "herd": partial(herd, asked.contenders),
        "rate": partial(rate, asked.seconds, asked.rounds),
    }
    print(machine())
    report = {name: uvloop.run(parts[name]()) for name in asked.only.split(",")}
    if asked.json:
        asked.json.write_text(json.dumps({"machine": machine(), **report}, indent=2) + "\n")
    return any(part.get("failed") for part in report.values())


if __name__ == "__main__":
    sys.exit(main())
