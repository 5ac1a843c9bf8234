"""Single submissions and appends over HTTP beside puts through etcd's JSON gateway, in one run.

    python -m benchmarks.http [--rounds 3] [--requests 20000] [--connections 64] [--only commands|appends|stream ...]

Three fresh processes of each system, every write synced, values of 200 bytes, `h2load --h1` against the leader.
Each submission is a new command and is answered once committed. The leader meanwhile executes them on SQLite,
where they are counted afterwards. Each append has one record, and they are counted too. h2load cannot vary a header,
so the node generates all ids, and needs only one for each batch of appends. In the row "stream", they go to one stream.
"""

import argparse
import asyncio
import base64
import json
import os
import re
import statistics
import subprocess
import tempfile
import urllib.request
from functools import partial
from pathlib import Path
from typing import Any

from benchmarks import etcd
from benchmarks.compare import LEDGER, VALUE_BYTES, count_rows
from benchmarks.rounds import alternate, machine
from fencepost.jepsen.rigs.nodes import LocalCluster
from fencepost.testing.cluster.local import free_peer_addresses

VALUE = {"account": "a" * (VALUE_BYTES - len('{"account":"","cents":1}')), "cents": 1}


def h2load(folder: Path, url: str, body: Any, requests: int, connections: int) -> float:
    """Requests per second. Every response must be a success."""
    (folder / "body.json").write_text(json.dumps(body))
    command = ["h2load", "--h1", f"-n{requests}", f"-c{connections}", "-dbody.json", "-Hcontent-type: application/json"]
    output = subprocess.run([*command, url], cwd=folder, check=True, capture_output=True, text=True, timeout=300).stdout
    rate = re.search(r"finished in \S+ ([0-9.]+) req/s", output)
    if rate is None or f"status codes: {requests} 2xx" not in output:
        raise RuntimeError(f"not every request succeeded:\n{output}")
    return float(rate[1])


async def start(cluster: LocalCluster) -> str:
    """Start the nodes with HTTP ports, and return the URL of the leader's API."""
    addresses = free_peer_addresses(cluster.nodes)
    for node, address in addresses.items():
        file = cluster.folder / f"{node}.toml"
        file.write_text(file.read_text().replace("[node]\n", f'[node]\nhttp = "{address}"\n'))
    cluster.start()
    return f"http://{addresses[(await cluster.ready())['node_id']]}/v1"


async def measure_appends(stream: str | None, folder: Path, requests: int, connections: int) -> float:
    async with LocalCluster(folder, definitions="[log]\n") as cluster, cluster.client() as client:
        url, body = f"{await start(cluster)}/records", {"data": VALUE, "stream": stream}
        rate = await asyncio.to_thread(h2load, folder, url, body, requests, connections)
        if (records := (await client.log().info()).last) != requests:
            raise RuntimeError(f"the log has {records} of {requests} records")
        return rate


async def measure_commands(folder: Path, requests: int, connections: int) -> float:
    async with LocalCluster(folder, definitions=LEDGER) as cluster:
        url = f"{await start(cluster)}/commands?generate_id=true"
        body = {"resource": "ledger", "effect": "credit", "payload": VALUE}
        rate = await asyncio.to_thread(h2load, folder, url, body, requests, connections)
        await count_rows(cluster, requests)
        return rate


async def measure_etcd(folder: Path, requests: int, connections: int) -> float:
    key, value = (base64.b64encode(b"x" * size).decode() for size in (etcd.KEY_BYTES, VALUE_BYTES))

    def measure() -> float:
        with etcd.running(folder / "etcd", VALUE_BYTES) as peer:
            url = f"http://{peer.leader}/v3/kv"
            rate = h2load(folder, f"{url}/put", {"key": key, "value": value}, requests, connections)
            with urllib.request.urlopen(f"{url}/range", json.dumps({"key": key}).encode(), timeout=10) as answer:
                if (puts := int(json.load(answer)["kvs"][0]["version"])) != requests:
                    raise RuntimeError(f"etcd stored {puts} of {requests} puts")
            return rate

    return await asyncio.to_thread(measure)


ROWS = {
    "commands": measure_commands,
    "appends": partial(measure_appends, None),
    "stream": partial(measure_appends, "account"),
}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--requests", type=int, default=20_000)
    parser.add_argument("--connections", type=int, default=64)
    parser.add_argument("--only", nargs="+", choices=ROWS, default=list(ROWS))
    arguments = parser.parse_args()
    if etcd.missing():
        print("HTTP is not measured. To have it:  " + "  &&  ".join(etcd.missing()))
        return

    async def run(measure: Any) -> tuple[float, float]:
        before = sum(os.times()[2:4])
        with tempfile.TemporaryDirectory(prefix="fencepost-bench-") as folder:
            rate = await measure(Path(folder), arguments.requests, arguments.connections)
        return rate, sum(os.times()[2:4]) - before

    print(machine())
    contenders = {row: partial(run, ROWS[row]) for row in arguments.only} | {"etcd": partial(run, measure_etcd)}
    medians = {}
    for name, results in asyncio.run(alternate(contenders, arguments.rounds)).items():
        medians[name], processor_s = map(statistics.median, zip(*results, strict=True))
        rates = " ".join(f"{rate:,.0f}" for rate, _ in results)
        print(f"{name:<10} {medians[name]:>7,.0f}/s  ({rates})  {processor_s:.1f} s of CPU including start-up")
    for row in arguments.only:
        print(f"{row:<10} {medians[row] / medians['etcd']:.2f} x etcd at {arguments.connections} connections")


if __name__ == "__main__":
    main()
