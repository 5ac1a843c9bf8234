"""`fencepost worker` and a node, started as users start them."""

import asyncio
import os
import signal
import socket
import time
from pathlib import Path
from types import SimpleNamespace

import pytest

from fencepost import Command, Wait
from fencepost.jepsen.rigs.nodes import LocalCluster
from fencepost.jepsen.rigs.servers import find_program
from fencepost.outbox.resource import AttemptStatus, QueryStatus
from fencepost.resources.service import adapter
from fencepost.resources.service.adapter import ServiceEffect
from fencepost.testing.cluster.local import node_command

from ...processes import run_process, run_process_async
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
            done = run_process(command, exits=None)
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
            await eventually_async(lambda: "lacks" not in status(), within_s=60, what="the next description")

            await client.submit(Command("k", "shop", "charge", "", {"cents": 1, "kill": True}), wait=Wait.COMMITTED)
            await reached("k", "in-doubt")
    assert (tmp_path / "charges").read_text().split() == ["a", "k"]


NOT_FOR_UVLOOP = """
import asyncio
import fencepost

outbox = fencepost.Outbox()
outbox.handlers("shop", guarantee="keyed")

@outbox.effect("charge", resource="shop", payload=dict)
async def charge(context, order):
    child = await asyncio.create_subprocess_shell("echo paid >/dev/stdout", stdout=asyncio.subprocess.PIPE)
    return (await child.communicate())[0].decode()

@outbox.effect("loop", resource="shop", payload=dict)
async def loop(context, order):
    return type(asyncio.get_running_loop()).__module__
"""


@pytest.mark.parametrize(
    ("options", "effect", "result"), [([], "charge", b'"paid\\n"'), (["--uvloop"], "loop", b'"uvloop"')]
)
async def test_handlers_run_on_asyncios_own_loop_unless_uvloop_is_asked_for(tmp_path, options, effect, result) -> None:
    (tmp_path / "effects.py").write_text(NOT_FOR_UVLOOP)
    worker = WorkerProcess(tmp_path, lambda port: [*worker_command(f"127.0.0.1:{port}"), *options])
    async with worker, leader(worker.url, effects={effect: ServiceEffect()}, secrets=[SECRET]) as resource:
        await resource.claim(token(1), "n1")
        assert (await execute(resource, {}, effect=effect)).result == result


BATCHING = """
import time
import fencepost
from fencepost.application.worker import calls

outbox = fencepost.Outbox()
outbox.handlers("shop", guarantee="keyed")

@outbox.effect("charge", resource="shop", payload=int)
def charge(context, number):
    return context.attempt

def recording(runner, leader, jobs, execute_all=calls.execute_all):
    with open("calls", "a") as file:
        print(*(job.attempt.operation_id for job in jobs), file=file)
    return execute_all(runner, leader, jobs)

calls.execute_all = recording
time.time = lambda real=time.time: real() + 200
"""


async def test_node_sends_the_heads_of_its_lanes_together_and_reports_the_workers_clock(tmp_path: Path) -> None:
    (tmp_path / "effects.py").write_text(BATCHING)
    (tmp_path / "node-secret").write_text(SECRET)
    worker = WorkerProcess(tmp_path)
    definitions = f"""
        [resources.shop]
        kind = "service"
        url = "{worker.url}"
        secret_file = "../node-secret"
        guarantee = "keyed"
        batch_limit = 8
        effects.charge = {{}}
    """
    async with worker, LocalCluster(tmp_path / "cluster", nodes=["n1"], definitions=definitions) as cluster:
        cluster.start()
        await cluster.ready()
        async with cluster.client(timeout_s=60) as client:
            await client.pause("shop")
            commands = [Command(f"{lane}{each}", "shop", "charge", lane, each) for each in range(3) for lane in "abcd"]
            for command in commands:
                await client.submit(command, wait=Wait.COMMITTED)
            await client.resume("shop")
            assert [(await client.submit(command)).result for command in commands] == [b"1"] * 12
        status = [*node_command(), "status", "--endpoints", cluster.endpoints["n1"]]
        done = await run_process_async(status, exits=None)
    assert (tmp_path / "calls").read_text().splitlines() == ["a0 b0 c0 d0", "a1 b1 c1 d1", "a2 b2 c2 d2"]
    assert "s ahead of the leader's" in " ".join((done.stdout + done.stderr).split())


@pytest.mark.parametrize(
    ("source", "listen", "message"),
    [
        (RELEASE_1, "0.0.0.0:PORT", "without a credential"),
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
        done = run_process(command, cwd=tmp_path, env=environment, exits=None)
    code = 1 if message == "cannot listen" else 2  # A supervisor should try again if the port is taken.
    assert (done.returncode, message in " ".join(done.stderr.split())) == (code, True), done.stderr


@pytest.mark.servers
async def test_a_worker_written_in_node_js_executes_commands(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    command = [find_program("node", "nodejs", package="nodejs"), str(ROOT / "examples/node-worker/worker.mjs")]
    worker = WorkerProcess(tmp_path, lambda port: [*command, str(port)])
    effects = {"charge": ServiceEffect(), "refund": ServiceEffect()}
    async with worker, leader(worker.url, effects=effects, secrets=["an-older-shared-secret", SECRET]) as resource:
        await resource.claim(token(1), "n1")
        assert resource.missing_effects == {"refund"}
        assert (await resource.query(attempt_of({}, effect="charge"))).found is QueryStatus.NOT_APPLIED
        for _ in range(2):
            assert (await execute(resource, {"cents": 5}, effect="charge")).result == b'{"cents":5,"number":1}'
        assert (await resource.query(attempt_of({}, effect="charge"))).found is QueryStatus.APPLIED
        assert (await execute(resource, {"cents": -1}, "b", effect="charge")).status is AttemptStatus.FAILED
        assert (await execute(resource, None, "c", effect="charge")).status is AttemptStatus.UNKNOWN
        assert (await execute(resource, {}, "d", effect="refund")).status is AttemptStatus.NOT_ATTEMPTED
        async with leader(worker.url, effects=effects, batch_limit=8) as batching:
            await batching.claim(token(1), "n1")
            batch = [attempt_of({"cents": cents}, f"f{cents}", effect="charge") for cents in (1, 0)]
            outcomes = await batching.execute(token(1), "n1", [*batch, attempt_of(None, "g", effect="charge")])
            assert ([each.status.name for each in outcomes], batching.batch_limit) == (
                ["SUCCEEDED", "FAILED", "UNKNOWN"],
                8,
            )
            monkeypatch.setattr(adapter, "time", SimpleNamespace(time=lambda: time.time() - 100))
            late, adjusted = [await execute(batching, {"cents": 5}, "h", effect="charge") for _ in range(2)]
            assert (late.status, adjusted.status) == (AttemptStatus.NOT_ATTEMPTED, AttemptStatus.SUCCEEDED)
            monkeypatch.undo()
        async with leader(worker.url, effects=effects, secrets=["an-older-shared-secret"]) as unsigned:
            assert (await execute(unsigned, {"cents": 5}, "e", effect="charge")).status is AttemptStatus.NOT_ATTEMPTED


async def test_command_that_kills_its_worker_ends_alone(tmp_path: Path) -> None:
    # The sound commands take longer than the killer, so they can finish only without it.
    (tmp_path / "effects.py").write_text("""
import os, time, fencepost

outbox = fencepost.Outbox()
outbox.handlers("shop", guarantee="keyed")

@outbox.effect("charge", resource="shop", payload=dict)
def charge(context, order):
    time.sleep(0.5 if context.operation_id == "huge" else 2)
    if context.operation_id == "huge":
        os._exit(1)
""")
    (tmp_path / "node-secret").write_text(SECRET)
    worker = WorkerProcess(tmp_path)
    definitions = DEFINITIONS.format(url=worker.url).replace("max_attempts = 1", "max_attempts = 4")
    definitions = definitions.replace('"naked"\nallow_duplicates = true', '"keyed"')
    async with worker, LocalCluster(tmp_path / "cluster", nodes=["n1"], definitions=definitions) as cluster:
        cluster.start()
        await cluster.ready()
        async with cluster.client(timeout_s=60) as client:
            states = dict.fromkeys(("a", "b", "huge"), "")
            for name in states:
                await client.submit(Command(name, "shop", "charge", "", {}), wait=Wait.COMMITTED)

            async def all_ended() -> bool:
                if worker.process.poll() is not None:
                    await worker.start()
                states.update({name: (await client.get(name)).state for name in states})
                return set(states.values()) <= {"succeeded", "in-doubt"}

            await eventually_async(all_ended, within_s=120)
    assert states == {"a": "succeeded", "b": "succeeded", "huge": "in-doubt"}
