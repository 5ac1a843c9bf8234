"""Commands whose effect is a call to an API, beside a bare client that makes the same calls, in one run.

    python -m benchmarks.effects [--rounds 3] [--seconds 4] [--only http,tls] [--at-once 256]

The API is a process that answers after a fixed delay. The bare client is aiohttp, or nats-py for NATS; it has as many
calls in flight as the resource may have, and stores nothing. fencepost runs as three fresh processes with every write
synced, and a command counts once its outcome is committed. Afterwards the target must have seen each of them once.

http    the http kind
tls     the same over HTTPS, for the bare client too
proxy   the http kind through `fencepost proxy`; the bare client calls the API directly
python  a keyed Python handler that calls the API with aiohttp
nats    the nats kind, into a stream on disk

Two more kinds call `fencepost worker`, with signed calls. Their handlers take the delay themselves, and the column of
the bare client shows the limit: the handlers that can run at once, divided by the delay.

service  async handlers on one worker
block1   handlers that block one of a worker's 16 threads, behind a load balancer
block2   the same on two workers; a last line gives its rate as a multiple of block1's
"""

import argparse
import asyncio
import itertools
import json
import os
import ssl
import statistics
import sys
import tempfile
import time
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import cache, partial
from pathlib import Path
from typing import Any, NamedTuple

import aiohttp
import nats
import uvloop
from aiohttp import web

from benchmarks import effects_workers as workers
from benchmarks.load import processor_s
from benchmarks.rounds import alternate, machine, spread
from benchmarks.worker_systems import Program
from fencepost import Command
from fencepost.jepsen.rigs.nodes import LocalCluster
from fencepost.jepsen.rigs.servers import find_program
from fencepost.server.config.certificates import Authority
from fencepost.server.config.cluster_files import replace_files, write_new
from fencepost.testing.cluster.local import node_command

ApiCall = Callable[[str], Awaitable[Any]]
PAYLOAD = {"account": "acct-0001", "cents": 12345}


class Row(NamedTuple):
    kind: str
    at_once: int
    delay_ms: int
    workers: int = 0


ROWS = (
    *(Row("http", *shape) for shape in ((16, 0), (64, 20), (256, 100), (1000, 500))),
    *(Row(kind, 256, 100) for kind in ("tls", "proxy", "python")),
    Row("nats", 16, 0),
    Row("service", 256, workers.DELAY_MS, 1),
    *(Row(f"block{count}", 64, workers.DELAY_MS, count) for count in (1, 2)),
)


class Target(NamedTuple):
    definition: str
    """The keys of the resource's table."""
    call: ApiCall | None
    """One call by the bare client, if there is one."""
    received: Callable[[], Awaitable[int]]
    """How many different ids have arrived. Raises if the API has received one twice."""


def serve(port: int, delay_ms: int, certificates: str) -> None:
    """The API's process."""
    keys: Counter[str] = Counter()

    async def charge(request: web.Request) -> web.Response:
        with suppress(ConnectionError):
            await request.read()
        keys[request.headers["Idempotency-Key"]] += 1
        await asyncio.sleep(delay_ms / 1000)
        return web.Response(body=b'{"ok":true}', content_type="application/json")

    async def count(_: web.Request) -> web.Response:
        return web.json_response([len(keys), keys.total()])

    context = None
    if certificates:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(f"{certificates}/api.crt", f"{certificates}/api.key")
    app = web.Application()
    app.add_routes([web.post("/charges", charge), web.get("/count", count)])
    options: dict[str, Any] = {"ssl_context": context, "backlog": 4096, "print": None, "access_log": None}
    web.run_app(app, host="127.0.0.1", port=port, loop=uvloop.new_event_loop(), **options)


async def post(session: aiohttp.ClientSession, url: str, key: str) -> Any:
    async with session.post(f"{url}/charges", json=PAYLOAD, headers={"Idempotency-Key": key}) as response:
        response.raise_for_status()
        return await response.json()


@cache
def _handlers_session() -> aiohttp.ClientSession:
    return aiohttp.ClientSession(connector=aiohttp.TCPConnector(limit=0))


async def handler(context: Any, payload: Any) -> Any:
    """Runs in the nodes."""
    return await post(_handlers_session(), os.environ["BENCH_API"], context.operation_id)


@asynccontextmanager
async def api(folder: Path, row: Row) -> AsyncIterator[Target]:
    tls = row.kind == "tls"
    if tls:
        write_new(folder, Authority.create(folder).files())
        replace_files(Authority.open(folder).issue("api", ["peer"], ["127.0.0.1"]))
    source = f"from benchmarks.effects import serve; serve({{}}, {row.delay_ms}, {str(folder) if tls else ''!r})"
    async with AsyncExitStack() as stack:
        server = Program(folder, "api", lambda port: [sys.executable, "-c", source.format(port)])
        url = f"{'https' if tls else 'http'}://127.0.0.1:{(await stack.enter_async_context(server)).port}"
        connector = aiohttp.TCPConnector(limit=0, ssl=tls and ssl.create_default_context(cafile=folder / "ca.crt"))
        session = await stack.enter_async_context(aiohttp.ClientSession(connector=connector))
        definition = f'kind = "http"\nguarantee = "keyed"\neffects.charge.path = "/charges"\nurl = "{url}"\n'
        if tls:
            definition += f'ca_file = "{folder}/ca.crt"\n'
        elif row.kind == "python":
            definition = 'kind = "python"\nguarantee = "keyed"\neffects.charge.handler = "benchmarks.effects:handler"\n'
        elif row.kind == "proxy":
            file = folder / "proxy.toml"
            proxy = Program(folder, "proxy", lambda _: [*node_command(), "proxy", "--config", str(file)])
            keys = f'listen = "127.0.0.1:{proxy.port}"\nupstream = "{url}"\nupstream_keyed = true'
            file.write_text(f'[proxy]\ncluster = "bench"\nfence = "fence.db"\n{keys}\n')
            await stack.enter_async_context(proxy)
            definition = definition.replace(url, f"http://127.0.0.1:{proxy.port}") + "proxied = true\n"

        async def received() -> int:
            async with session.get(f"{url}/count") as response:
                different, total = await response.json()
            if different != total:
                raise RuntimeError(f"the API received {total} requests with only {different} keys")
            return int(different)

        os.environ["BENCH_API"] = url  # For the handler, since the nodes inherit it.
        yield Target(definition, partial(post, session, url), received)


@asynccontextmanager
async def stream(folder: Path, _: Row) -> AsyncIterator[Target]:
    command = [find_program("nats-server", package="nats-server"), "-js", "-sd", str(folder), "-a", "127.0.0.1"]
    async with Program(folder, "nats", lambda port: [*command, "-p", str(port)]) as server:
        url = f"nats://127.0.0.1:{server.port}"
        async with await nats.connect(url) as client:
            streams = client.jetstream()
            await streams.add_stream(name="CHARGES", subjects=["charges"])

            async def received() -> int:
                return (await streams.stream_info("CHARGES")).state.messages

            yield Target(
                f'kind = "nats"\nurl = "{url}"\nstream = "CHARGES"\neffects.charge.subject = "charges"\n',
                lambda key: streams.publish("charges", json.dumps(PAYLOAD).encode(), headers={"Nats-Msg-Id": key}),
                received,
            )


@asynccontextmanager
async def service(folder: Path, row: Row) -> AsyncIterator[Target]:
    blocks, calls = row.kind != "service", folder / "calls"
    # The workers and the nodes inherit these.
    os.environ["BENCH_CALLS"] = str(calls)
    os.environ["BENCH_SECRET"] = os.environ["FENCEPOST_WORKER_SECRET"] = os.urandom(16).hex()
    command = [
        *node_command(),
        "worker",
        f"benchmarks.effects_workers:{'blocking' if blocks else 'waiting'}",
        "--uvloop",
        "--listen",
    ]
    async with AsyncExitStack() as stack:
        ports = []
        for number in range(row.workers):
            worker = Program(folder, f"worker{number}", lambda port: [*command, f"127.0.0.1:{port}"])
            ports.append((await stack.enter_async_context(worker)).port)
        front = ports[0]
        if blocks:
            source = f"import uvloop, benchmarks.effects_workers as w; uvloop.run(w.balance({{}}, {ports}))"
            balancer = Program(folder, "balancer", lambda port: [sys.executable, "-c", source.format(port)])
            front = (await stack.enter_async_context(balancer)).port

        async def received() -> int:
            ids = calls.read_text().split()
            if len(set(ids)) != len(ids):
                raise RuntimeError(f"the handlers were called {len(ids)} times with only {len(set(ids))} ids")
            return len(ids)

        keys = f'url = "http://127.0.0.1:{front}"\nsecret_env = "BENCH_SECRET"\neffects.charge = {{}}\n'
        yield Target(f'kind = "service"\nguarantee = "keyed"\n{keys}', None, received)


async def drive(
    call: ApiCall, target: Target, callers: int, row: Row, seconds: float, processes: list[int]
) -> tuple[float, float]:
    """Calls a second after a warm-up, and the microseconds of CPU that ``processes`` spend on one."""
    numbers, done, running, answered = itertools.count(), 0, True, asyncio.Event()

    async def caller(start_s: float) -> None:
        nonlocal done
        await asyncio.sleep(start_s)  # stagger the callers, or the calls would finish in waves
        while running:
            await call(f"c-{next(numbers):09}")
            done += 1
            answered.set()

    async def run_for(least_s: float) -> None:
        """Wait this long, and until a call has been answered. On a busy machine, that can outlast a short run."""
        answered.clear()
        await asyncio.sleep(least_s)
        await answered.wait()

    async with asyncio.TaskGroup() as tasks:
        for number in range(callers):
            tasks.create_task(caller(row.delay_ms / 1000 * number / row.at_once))
        await run_for(seconds / 4 + 4 * row.delay_ms / 1000)
        used_s, before, started = processor_s(processes), done, time.monotonic()
        await run_for(seconds)
        calls, elapsed_s, running = done - before, time.monotonic() - started, False
        used_s = processor_s(processes) - used_s
    if (received := await target.received()) != done:
        raise RuntimeError(f"{done} calls were acknowledged, and the target has {received}")
    return calls / elapsed_s, used_s / calls * 1e6


async def measure(row: Row, seconds: float, *, bare: bool) -> tuple[float, float]:
    with tempfile.TemporaryDirectory(prefix="fencepost-bench-") as name:
        async with (service if row.workers else stream if row.kind == "nats" else api)(Path(name), row) as target:
            if bare:
                assert target.call is not None
                return await drive(target.call, target, row.at_once, row, seconds, [])
            definitions = f"[resources.api]\nconcurrency = {row.at_once}\n{target.definition}"
            async with LocalCluster(Path(name) / "cluster", cluster_id="bench", definitions=definitions) as cluster:
                cluster.environment["PYTHONPATH"] += f"{os.pathsep}{Path(__file__).parents[1]}"
                cluster.start()
                await cluster.ready()
                async with cluster.client(timeout_s=120) as client:

                    async def submit(key: str) -> None:
                        answer = await client.submit(Command(key, "api", "charge", "", PAYLOAD))
                        if answer.state != "succeeded":
                            raise RuntimeError(f"{key} is {answer.state}: {answer.error}")

                    # Twice as many submitters as calls keep the resource supplied while commands commit.
                    nodes = [each.pid for each in cluster.processes.values()]
                    return await drive(submit, target, 2 * row.at_once, row, seconds, nodes)


def limit(row: Row) -> float:
    """The rate of a row with workers, if nothing but its handlers took any time."""
    return (row.at_once if row.kind == "service" else row.workers * workers.THREADS) / (row.delay_ms / 1000)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=4)
    parser.add_argument("--only", help="kinds, separated by commas")
    parser.add_argument("--at-once", type=int, help="only the rows with this many calls at once")
    arguments = parser.parse_args()
    print(machine())
    print("kind    at once  delay ms   bare/s  fencepost/s  ratio (range)        CPU of the nodes, us a command")
    rates = {}
    for row in ROWS:
        if row.kind not in (arguments.only or row.kind).split(",") or arguments.at_once not in (None, row.at_once):
            continue
        sides = (False,) if row.workers else (True, False)
        contenders = {bare: partial(measure, row, arguments.seconds, bare=bare) for bare in sides}
        results = uvloop.run(alternate(contenders, arguments.rounds))
        ours, used_us = map(statistics.median, zip(*results[False], strict=True))
        bare = [limit(row)] * arguments.rounds if row.workers else [rate for rate, _ in results[True]]
        ratios = [rate / theirs for (rate, _), theirs in zip(results[False], bare, strict=True)]
        rates[row.kind] = ours
        figures = f"{statistics.median(bare):>8,.0f} {ours:>12,.0f}  {spread(ratios, '.2f')} {used_us:>6,.0f}"
        print(f"{row.kind:<7} {row.at_once:>7} {row.delay_ms:>9} {figures}", flush=True)
    if "block1" in rates and "block2" in rates:
        print(f"two workers: {rates['block2'] / rates['block1']:.2f} times one")


if __name__ == "__main__":
    main()
