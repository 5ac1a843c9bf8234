"""Starts each system of ``benchmarks.workers``, with its worker and its client."""

import asyncio
import json
import os
import shutil
import signal
import socket
import sys
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import aiohttp

from benchmarks.worker_handlers import POLL_S, Order
from fencepost import Command
from fencepost.jepsen.rigs.nodes import LocalCluster
from fencepost.jepsen.rigs.servers import PostgresServer, Server
from fencepost.testing.cluster.local import free_port, node_command, until

HANDLERS = "benchmarks.worker_handlers"
CALLS_AT_ONCE = 256


class Running(NamedTuple):
    submit: Callable[[Order], Awaitable[Any]]
    """Returns the handler's result."""
    servers: list[int]
    worker: int
    """Process ids."""


class Program(Server):
    """A server that is given as a command line, and whose children end with it."""

    def __init__(self, folder: Path, name: str, command: Callable[[int], list[str]]) -> None:
        self.name = name
        super().__init__(folder)
        self._command = command

    def command(self) -> list[str]:
        return self._command(self.port)

    def end(self, number: signal.Signals | None = None) -> None:
        if self.process is not None:
            with suppress(ProcessLookupError):
                os.killpg(self.process.pid, number or self.crash_signal)
        super().end(number)


def _pid(server: Server) -> int:
    assert server.process is not None
    return server.process.pid


@asynccontextmanager
async def fencepost(folder: Path, batch_limit: int) -> AsyncIterator[Running]:
    os.environ["BENCH_SECRET"] = os.environ["FENCEPOST_WORKER_SECRET"] = os.urandom(16).hex()
    serve = [*node_command(), "worker", f"{HANDLERS}:outbox", "--uvloop", "--listen"]
    async with Program(folder, "worker", lambda port: [*serve, f"127.0.0.1:{port}"]) as worker:
        definitions = f"""
            [resources.shop]
            kind = "service"
            guarantee = "keyed"
            url = "http://127.0.0.1:{worker.port}"
            secret_env = "BENCH_SECRET"
            concurrency = {CALLS_AT_ONCE}
            batch_limit = {batch_limit}
            effects.charge = {{}}
        """
        async with LocalCluster(folder / "cluster", definitions=definitions) as cluster:
            cluster.start()
            await cluster.ready()
            async with cluster.client(timeout_s=120) as client:

                async def submit(order: Order) -> Any:
                    return (await client.submit(Command(order["id"], "shop", "charge", "", order))).value

                yield Running(submit, [each.pid for each in cluster.processes.values()], _pid(worker))


def has_only_loopback() -> bool:
    return [name for _, name in socket.if_nameindex()] == ["lo"]


def _restate_server() -> str:
    return shutil.which(os.environ.get("RESTATE_SERVER") or "restate-server") or ""


def why_not_restate() -> str:
    """Why Restate must not be started; empty if it may be."""
    if not _restate_server():
        return "set RESTATE_SERVER, or put restate-server on PATH"
    if not has_only_loopback():
        return "it would contact its makers, and `unshare --net` could not make a namespace with only loopback"
    return ""


def _restate_config(folder: Path, number: int, ports: list[dict[str, int]], partitions: int) -> str:
    def addresses(role: str) -> str:
        address = f"127.0.0.1:{ports[number][role]}"
        return f'bind-address = "{address}"\nadvertised-address = "http://{address}"'

    return f"""
        cluster-name = "bench"
        node-name = "n{number}"
        force-node-id = {number + 1}
        base-dir = "{folder}/restate"
        auto-provision = {json.dumps(number == 0)}
        default-replication = 2
        default-num-partitions = {partitions}
        disable-telemetry = true
        log-filter = "warn"
        listen-mode = "tcp"
        bind-ip = "127.0.0.1"
        advertised-host = "127.0.0.1"
        {addresses("node")}
        [metadata-client]
        addresses = {json.dumps([f"http://127.0.0.1:{each['node']}" for each in ports])}
        [ingress]
        {addresses("ingress")}
        [admin]
        disable-web-ui = true
        {addresses("admin")}
    """


@asynccontextmanager
async def restate(folder: Path, partitions: int) -> AsyncIterator[Running]:
    if reason := why_not_restate():
        raise RuntimeError(f"Restate is not started: {reason}")
    # Granian serves HTTP/2 faster than Hypercorn, which Restate's manual suggests.
    granian = [sys.executable, "-m", "granian", "--interface=asginl", "--http=2", "--loop=uvloop", "--no-ws"]
    granian += [f"--http2-max-concurrent-streams={4 * CALLS_AT_ONCE}", "--factory", f"{HANDLERS}:restate_app"]
    worker = Program(folder, "worker", lambda port: [*granian, f"--port={port}"])
    files = [folder / f"n{number}.toml" for number in range(3)]
    serve = [_restate_server(), "--no-logo", "--config-file"]
    nodes = [Program(folder, file.stem, lambda _, file=file: [*serve, str(file)]) for file in files]
    ports = [{"node": node.port, "ingress": free_port(), "admin": free_port()} for node in nodes]
    for number, file in enumerate(files):
        file.write_text(_restate_config(folder, number, ports, partitions))
    async with AsyncExitStack() as stack:
        for program in (worker, *nodes):
            await stack.enter_async_context(program)
        session = await stack.enter_async_context(aiohttp.ClientSession(connector=aiohttp.TCPConnector(limit=0)))

        async def post(role: str, path: str, body: Any, headers: dict[str, str]) -> Any:
            """Repeat a request until it succeeds, as a client must while partitions have no leader."""

            async def attempt() -> Any:
                with suppress(aiohttp.ClientError):
                    url = f"http://127.0.0.1:{ports[0][role]}/{path}"
                    async with session.post(url, json=body, headers=headers, raise_for_status=True) as response:
                        return await response.json()

            return await attempt() or await until(attempt, within_s=60, what=f"Restate's answer to {path}")

        def submit(order: Order) -> Awaitable[Any]:
            return post("ingress", "shop/charge", order, {"Idempotency-Key": order["id"]})

        await post("admin", "deployments", {"uri": f"http://127.0.0.1:{worker.port}"}, {})
        # Wait until every partition is likely to have answered, and then until their leaders have spread.
        await asyncio.gather(*(submit({"id": f"first-{number}"}) for number in range(5 * partitions)))
        await asyncio.sleep(3)
        yield Running(submit, list(map(_pid, nodes)), _pid(worker))


@asynccontextmanager
async def dbos(folder: Path) -> AsyncIterator[Running]:
    from dbos import DBOSClient

    postgres = PostgresServer(folder)
    worker = Program(folder, "worker", lambda port: [sys.executable, "-m", HANDLERS, postgres.url, str(port)])
    async with AsyncExitStack() as stack:
        stack.callback(postgres.end)
        await postgres.start(shared_buffers="512MB", max_wal_size="4GB", jit="off", autovacuum_naptime="2s")
        await stack.enter_async_context(worker)
        client = DBOSClient(system_database_url=postgres.url, system_database_pool_size=10)
        stack.callback(client.destroy)

        async def submit(order: Order) -> Any:
            workflow = {"workflow_id": order["id"], "workflow_name": "charge", "queue_name": "shop"}
            handle = await client.enqueue_async(workflow, order)
            return await handle.get_result(polling_interval_sec=POLL_S)

        yield Running(submit, [_pid(postgres)], _pid(worker))


SYSTEMS = {
    "single": partial(fencepost, batch_limit=1),
    "batches": partial(fencepost, batch_limit=32),
    "restate-4": partial(restate, partitions=4),
    "restate-24": partial(restate, partitions=24),
    "dbos": dbos,
}
