"""Runs the installed wheel end to end: webhooks go into PostgreSQL and an HTTP API through a kill and a restore."""

import asyncio
import json
from contextlib import AsyncExitStack
from decimal import Decimal
from functools import partial

import asyncpg
import pytest

from fencepost.jepsen.rigs.cluster.api_server import ApiServer
from fencepost.jepsen.rigs.cluster.keyed_api import read_calls
from fencepost.jepsen.rigs.nodes import LocalCluster
from fencepost.jepsen.rigs.servers import PostgresServer

from ..processes import run_process_async, start_process_async
from ..servers.program import require, shared_folder
from ..waiting import eventually_async
from .wheel_fixtures import owner, wheel

__all__ = ["owner", "wheel"]

pytestmark = [pytest.mark.servers, pytest.mark.endure]

RESOURCES = """
[resources.database]
kind = "postgres"
url = "%s"
schema = "CREATE TABLE IF NOT EXISTS deliveries(delivery text, event text, body jsonb)"
[resources.database.effects.store]
sql = "INSERT INTO deliveries VALUES (:delivery, :event, :payload)"
[resources.api]
kind = "http"
guarantee = "keyed"
url = "http://127.0.0.1:%d"
[resources.api.effects.store]
path = "/store?lane={lane}&place={log_index}"
"""
HARD = '{"delivery":"-1","event":"山田\u3000\\"x\\"","payload":{"sum":98765432109876543.21,"id":36893488147419103233}}'

exact = partial(json.loads, parse_float=Decimal)


async def submit(cluster, program, resource):
    return await start_process_async(
        [
            *(program, "submit", resource, "store", "--bulk", "-", "--id-field", resource, "-o", "json", "-q"),
            *("--lane-field", "payload.repository.full_name", "--timeout", "120s"),
        ],
        cwd=cluster.folder,
        env=cluster.environment,
        stdin=asyncio.subprocess.PIPE,
        stdout=asyncio.subprocess.PIPE,
    )


async def run(cluster, *command):
    await run_process_async(command, cwd=cluster.folder, env=cluster.environment)


async def restore(cluster, program):
    """Replace every node's data by the backup."""
    cluster.kill_all()
    for node in cluster.endpoints:
        data = cluster.data_path(node)
        data.rename(data.with_suffix(".old"))
        await run(cluster, program, "snapshot", "restore", "halfway", data, "--node", node)
    cluster.start()
    await cluster.release()


async def test_every_value_arrives_once_and_unchanged(owner, data_folder):
    require("initdb", package="postgresql")
    deliveries = [*(data_folder / "webhooks.jsonl").read_text().splitlines(), HARD]
    # Operation ids must be unique across resources, so each webhook gets a separate id for each resource.
    ids = [exact(line)["delivery"] for line in deliveries]
    lines = [f'{{"database":"d{id}","api":"a{id}",{line[1:]}\n' for id, line in zip(ids, deliveries, strict=True)]
    expected = dict(zip(ids, map(exact, lines), strict=True))
    program = str(owner.with_name("fencepost"))
    async with AsyncExitStack() as stack:
        folder = stack.enter_context(shared_folder())
        database = await stack.enter_async_context(PostgresServer(folder))
        api = await stack.enter_async_context(ApiServer(folder))
        definitions = RESOURCES % (database.url, api.port)
        cluster = LocalCluster(folder / "c", definitions=definitions, command=[program], environment={"PYTHONPATH": ""})
        await stack.enter_async_context(cluster)
        cluster.start()
        leader = (await cluster.ready(within_s=60))["node_id"]
        submitters = [await submit(cluster, program, resource) for resource in ("database", "api")]
        for each in submitters:
            each.stdin.write("".join(lines[:200]).encode())
        await eventually_async(lambda: len(read_calls(api.log_path)) >= 20, within_s=60, what="the first deliveries")
        await run(cluster, program, "snapshot", "save", "halfway")
        cluster.kill(leader)
        for each in submitters:
            output, _ = await each.communicate("".join(lines[200:]).encode())
            assert each.returncode == 0, output
        await restore(cluster, program)
        for resource in ("database", "api"):
            again = await submit(cluster, program, resource)
            output, _ = await again.communicate("".join(lines).encode())
            assert again.returncode == 0, output
        connection = await asyncpg.connect(database.url)
        stack.push_async_callback(connection.close)
        rows = await connection.fetch("SELECT delivery, event, body FROM deliveries")
        calls = [call for call in read_calls(api.log_path) if not call["replayed"]]
    assert len(rows) == len(calls) == len(expected)
    assert {id: (event, exact(body)) for id, event, body in rows} == {
        id: (line["event"], line) for id, line in expected.items()
    }
    assert {call["key"][1:]: exact(call["payload"]) for call in calls} == expected
    assert len({call["token"] for call in calls}) >= 2
