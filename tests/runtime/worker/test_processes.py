"""`fencepost worker` and a node, started as users start them."""

from __future__ import annotations

import asyncio
import os
import signal
import socket
import subprocess
from pathlib import Path

import pytest

from fencepost import Command, Wait
from fencepost.jepsen.cluster.local import LocalCluster, node_command
from fencepost.jepsen.cluster.servers import find_program
from fencepost.outbox.resource import AttemptStatus, Found
from fencepost.resources.service.adapter import ServiceEffect

from ...project.tree import ROOT
from ...resources.subjects import attempt_of, token
from ...waiting import eventually_async
from .processes import SECRET, WorkerProcess, worker_command
from .serving import execute, leader

pytestmark = pytest.mark.endure

RELEASE_1 = """
import os, pathlib, signal, time
import fencepost

outbox = fencepost.Outbox()
outbox.handlers("shop", guarantee="naked", allow_duplicates=True)

@outbox.effect("charge", resource="shop", payload=dict)
def charge(context, order):
    with open("charges", "a") as file:
        print(context.operation_id, file=file)
    if order.get("kill"):
        os.kill(os.getpid(), signal.SIGKILL)
    while order.get("wait") and not pathlib.Path("go").exists():
        time.sleep(0.01)
    return {"charged": order["cents"]}
"""
RELEASE_2 = f"""{RELEASE_1}
@outbox.effect("refund", resource="shop", payload=dict)
async def refund(context, order):
    return "refunded"
"""
DEFINITIONS = """
[resources.shop]
kind = "service"
url = "{url}"
secret_file = "../node-secret"
guarantee = "naked"
allow_duplicates = true
max_attempts = 1
backoff_max = "200ms"
effects.charge = {{}}
effects.refund = {{}}
"""


async def test_commands_survive_the_redeployment_and_the_crash_of_a_worker(tmp_path: Path) -> None:
    (tmp_path / "effects.py").write_text(RELEASE_1)
    worker = WorkerProcess(tmp_path)
    (tmp_path / "node-secret").write_text(SECRET)
    definitions = DEFINITIONS.format(url=worker.url)
    async with worker, LocalCluster(tmp_path / "cluster", nodes=["n1"], definitions=definitions) as cluster:
        cluster.start()
        await cluster.ready()

        def status() -> str:
            command = [*node_command(), "status", "--endpoints", cluster.endpoints["n1"]]
            done = subprocess.run(command, capture_output=True, text=True)
            return " ".join((done.stdout + done.stderr).split())

        async with cluster.client(timeout_s=60) as client:

            async def reached(operation_id: str, state: str) -> None:
                async def look() -> bool:
                    return (await client.get(operation_id)).state == state

                await eventually_async(look, within_s=60, what=f"{operation_id} is {state}")

            await client.submit(Command("r", "shop", "refund", "", {}), wait=Wait.COMMITTED)
            assert "the service of resource shop lacks these effects, whose commands wait: refund" in status()

            # A worker that is asked to stop finishes its call.
            slow = asyncio.create_task(client.submit(Command("a", "shop", "charge", "", {"cents": 5, "wait": True})))
            await eventually_async(lambda: asyncio.to_thread((tmp_path / "charges").exists), within_s=60, what="call")
            process = worker.process
            process.send_signal(signal.SIGTERM)
            await eventually_async(lambda: asyncio.to_thread(lambda: not worker.ready()), within_s=60, what="closed")
            (tmp_path / "go").touch()
            assert (await slow).result == b'{"charged":5}'
            assert await asyncio.to_thread(process.wait, 60) == 0

            # The worker's next release adds the missing effect and changes the secret. The node needs no restart.
            (tmp_path / "effects.py").write_text(RELEASE_2)
            worker.environment["FENCEPOST_WORKER_SECRET"] = "the-secret-of-release-2"
            (tmp_path / "node-secret").write_text(f"{SECRET}\nthe-secret-of-release-2\n")
            await worker.start()
            await reached("r", "succeeded")
            assert "lacks" not in status()

            await client.submit(Command("k", "shop", "charge", "", {"cents": 1, "kill": True}), wait=Wait.COMMITTED)
            await reached("k", "in-doubt")
    assert (tmp_path / "charges").read_text().split() == ["a", "k"]


@pytest.mark.parametrize(
    ("source", "listen", "message"),
    [
        (RELEASE_1, "0.0.0.0:PORT", "needs a secret"),
        (RELEASE_1, "PORT", "is not an address"),
        ("import absent", "127.0.0.1:PORT", "No module named 'absent'"),
        ("outbox = 1", "127.0.0.1:PORT", "is not an Outbox"),
        (RELEASE_1, "127.0.0.1:PORT", "cannot listen"),
    ],
    ids=["exposed", "address", "import", "type", "port taken"],
)
def test_a_misconfigured_worker_refuses_to_start(tmp_path: Path, source: str, listen: str, message: str) -> None:
    (tmp_path / "effects.py").write_text(source)
    environment = {name: value for name, value in os.environ.items() if not name.startswith("FENCEPOST_")}
    with socket.create_server(("127.0.0.1", 0)) as taken:  # The port is taken, so even a faulty worker cannot listen.
        command = worker_command(listen.replace("PORT", str(taken.getsockname()[1])))
        command += ["--start-wait", "200ms"]
        done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, timeout=60)
    code = 1 if message == "cannot listen" else 2  # A supervisor should try again if the port is taken.
    assert (done.returncode, message in " ".join(done.stderr.split())) == (code, True), done.stderr


@pytest.mark.servers
async def test_a_worker_written_in_node_js_executes_commands(tmp_path: Path) -> None:
    command = [find_program("node", "nodejs", package="nodejs"), str(ROOT / "examples/node-worker/worker.mjs")]
    worker = WorkerProcess(tmp_path, lambda port: [*command, str(port)])
    effects = {"charge": ServiceEffect(), "refund": ServiceEffect()}
    async with worker, leader(worker.url, effects=effects, secrets=["an-older-shared-secret", SECRET]) as resource:
        await resource.claim(token(1), "n1")
        assert resource.missing_effects == {"refund"}
        assert (await resource.query(attempt_of({}, effect="charge"))).found is Found.NOT_APPLIED
        for _ in range(2):
            assert (await execute(resource, {"cents": 5}, effect="charge")).result == b'{"cents":5,"number":1}'
        assert (await resource.query(attempt_of({}, effect="charge"))).found is Found.APPLIED
        assert (await execute(resource, {"cents": -1}, "b", effect="charge")).status is AttemptStatus.FAILED
        assert (await execute(resource, None, "c", effect="charge")).status is AttemptStatus.UNKNOWN
        assert (await execute(resource, {}, "d", effect="refund")).status is AttemptStatus.NOT_ATTEMPTED
        async with leader(worker.url, effects=effects, secrets=["an-older-shared-secret"]) as unsigned:
            assert (await execute(unsigned, {"cents": 5}, "e", effect="charge")).status is AttemptStatus.NOT_ATTEMPTED
