"""What it costs to ask the kernel for a caller's user.

    python -m benchmarks.connections [--rounds 15] [--count 500]

Two single nodes take turns: one with default settings, and one that is ``insecure`` and so asks nothing. One caller
opens a connection, waits for the first answer, and closes it. On the client port that is ``Client.call``, and on the
HTTP port a GET of an unknown command with ``http.client``.
"""

import argparse
import asyncio
import tempfile
import time
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack, closing
from functools import partial
from http.client import HTTPConnection
from pathlib import Path

from fencepost import Client
from fencepost.jepsen.rigs.nodes import LocalCluster
from fencepost.testing.cluster.local import free_port

from .rounds import alternate, machine, spread


async def client_port(address: str) -> None:
    async with Client([address]) as client:
        await client.call("member.list", {})


async def http_port(address: str) -> None:
    with closing(HTTPConnection(address)) as connection:
        connection.request("GET", "/v1/commands/none?consistency=stale")
        if (status := connection.getresponse().status) != 404:
            raise RuntimeError(f"the node has answered with {status}")


async def microseconds(connect: Callable[[], Awaitable[None]], count: int) -> float:
    begun = time.perf_counter()
    for _ in range(count):
        await connect()
    return (time.perf_counter() - begun) / count * 1e6


async def run(arguments: argparse.Namespace, root: Path) -> None:
    turns = {}
    async with AsyncExitStack() as stack:
        for insecure in (False, True):
            cluster = LocalCluster(root / str(insecure), nodes=["n1"], insecure=insecure)
            await stack.enter_async_context(cluster)
            web = cluster.environment["FENCEPOST_NODE_HTTP"] = f"127.0.0.1:{free_port()}"
            cluster.start()
            await cluster.ready()
            ports = {"client": partial(client_port, cluster.endpoints["n1"]), "http": partial(http_port, web)}
            turns |= {(port, insecure): partial(microseconds, each, arguments.count) for port, each in ports.items()}
        results = await alternate(turns, arguments.rounds)
    print(machine())
    for port in ("client", "http"):
        asking, trusting = results[port, False], results[port, True]
        ratios = [one / other for one, other in zip(asking, trusting, strict=True)]
        print(f"{port}: {spread(asking, '.0f')} us, insecure {spread(trusting, '.0f')} us, x {spread(ratios, '.2f')}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=15)
    parser.add_argument("--count", type=int, default=500, help="connections in each turn")
    with tempfile.TemporaryDirectory(prefix="fencepost-bench-") as directory:
        asyncio.run(run(parser.parse_args(), Path(directory)))


if __name__ == "__main__":
    main()
