"""Nodes and workers in processes that fork, get signals early, or run under a web server."""

import asyncio
import os
import socket
import sys
from contextlib import ExitStack

import httpx
import pytest

from fencepost import Command
from fencepost.testing.cluster.local import free_peer_addresses, node_command

from ..processes import run_process, start_process
from ..waiting import eventually_async
from .support import FAST, endpoints

pytestmark = [pytest.mark.servers, pytest.mark.endure]

COUNTER = """
import asyncio, contextlib, multiprocessing, os, time
from fencepost import Node, NodeSettings

peer, client = os.environ["ADDRESSES"].split()
settings = NodeSettings(cluster_id="c", node_id="n1", data_dir="data", peer=peer, client=client)

class Counter:
    value = 0
    def apply(self, index: int, term: int, amount: int) -> int:
        self.value += amount
        return self.value
    def snapshot(self):
        return [b"%d" % self.value]
    def restore(self, chunks):
        self.value = int(b"".join(chunks))
"""

FORKS = """
async def main():
    fork = multiprocessing.get_context("fork")
    started, signals = fork.Event(), []
    asyncio.get_running_loop().add_signal_handler(15, signals.append, "SIGTERM")
    child = fork.Process(target=lambda: (started.set(), time.sleep(100)), daemon=True)
    async with Node(settings, Counter()) as node:
        reader, writer = await asyncio.open_connection(*client.split(":"))
        await node.propose(1)
        child.start()
        started.wait()
    await asyncio.wait_for(reader.read(), 20)  # The connection ends although the child was forked with it.
    async with Node(settings, Counter(), start_wait_s=0) as node:
        child.terminate()
        child.join(20)
        assert (await node.propose(1)).result == 2
    assert (child.exitcode, signals) == (-15, [])

asyncio.run(main())
"""

HANDLER = """
import multiprocessing, time

def convert(context, payload):
    codes = set()
    for _ in range(20):  # The signal is sent at once, so that it often arrives before the child has run.
        child = multiprocessing.get_context("fork").Process(target=time.sleep, args=[5])
        child.start()
        child.terminate()
        child.join()
        codes.add(child.exitcode)
    return sorted(codes)
"""

SITE = """
from starlette.applications import Starlette
from starlette.responses import JSONResponse
from starlette.routing import Route

@contextlib.asynccontextmanager
async def lifespan(app):
    async with Node(settings, Counter()) as node:
        yield {"node": node}

async def add(request):
    return JSONResponse([os.getpid(), (await request.state.node.propose(1)).result])

async def slow(request):
    os.kill(os.getppid(), 1)  # Reload gunicorn, and answer only once the next worker waits for the directory.
    while "start_delayed" not in open("log").read():
        await asyncio.sleep(0.05)
    return await add(request)

app = Starlette(lifespan=lifespan, routes=[Route("/", add), Route("/slow", slow)])
"""

GEVENT = """
from gevent import monkey
monkey.patch_all()
import asyncio, os, time
import gevent.pywsgi
from fencepost import Command, Outbox, SyncClient, Worker
from fencepost.base.loop_thread import LoopThread

def in_a_loop():
    return asyncio._get_running_loop() is not None  # Django refuses queries if this is true.

client, outbox = SyncClient([os.environ["NODE"]]), Outbox()
outbox.handlers("shop", guarantee="keyed")

def echo(name):
    return name in client.submit(Command(name, "db", "echo", "", {})).result.decode() and not in_a_loop()

@outbox.effect("plain", resource="shop", payload=dict)
def plain(context, payload):
    return echo("from-a-handler")

@outbox.effect("async", resource="shop", payload=dict)
async def in_the_loop(context, payload):
    time.sleep(0.01)  # This lets the other greenlets run in the middle of a task.
    return in_a_loop()

server = gevent.pywsgi.WSGIServer(("127.0.0.1", int(os.environ["PORT"])), Worker(outbox, allow_unsigned=True).wsgi())
server.start()
calls = [gevent.spawn(echo, f"call-{n}") for n in range(20)]
calls += [
    gevent.spawn(lambda name=name: client.submit(Command(name, "shop", name, "", {})).result == b"true")
    for name in ("plain", "async")
]
while not all(call.ready() for call in calls):
    assert not in_a_loop()
    gevent.sleep(0.001)
assert all(call.get() for call in calls)

async def tick():
    while True:
        ticked_in.add(os.getpid())
        await asyncio.sleep(0.001)

background, ticked_in, parent = LoopThread("test"), set(), os.getpid()
background.submit(tick())
background.submit(asyncio.sleep(0)).result()
child = os.fork()
assert all(echo(f"{child}-{n}") for n in range(30))
assert ticked_in == {parent}  # The child has a copy of the loop's greenlet, which must not run.
if child:
    assert os.waitpid(child, 0)[1] == 0
    client.close()
else:
    os._exit(0)
"""

PATCHED_LATE = """
import asyncio, concurrent.futures.thread, faulthandler, threading
from gevent import monkey
from fencepost.base.loop_thread import LoopThread
from fencepost.resources.common.tls import TlsFiles
from fencepost.resources.postgres.tls import transports

faulthandler.dump_traceback_later(30, exit=True)
# Beside another thread, no version of gevent replaces the locks that exist already.
threading.Thread(target=threading.Event().wait, daemon=True).start()
monkey.patch_all()

loops = [LoopThread("one"), LoopThread("two")]
for loop in loops:
    loop.submit(asyncio.sleep(0)).result()
assert [call.result() for call in [loop.submit(asyncio.to_thread(int, "7")) for loop in loops]] == [7, 7]
[context] = transports({"sslmode": "require"}, TlsFiles(), "db.example")
assert context.minimum_version.name == "TLSv1_2"
"""

SHOP = """
[resources.db]
kind = "sqlite"
path = "db"
effects.echo.sql = "SELECT :operation_id AS id"
[resources.shop]
kind = "service"
url = "http://%s"
guarantee = "keyed"
backoff_max = "200ms"
effects.plain = {}
effects.async = {}
"""

NEEDS_A_SECRET = """
[resources.api]
kind = "http"
guarantee = "keyed"
url = "http://%s"
authorization_file = "token"
effects.post = {}
"""


@pytest.fixture
def addresses():
    with ExitStack() as reserved:
        yield list(free_peer_addresses(["one", "two"], reserved=reserved).values())


def run_python(program, folder, **environment):
    command = [sys.executable, "-c", program]
    run_process(command, cwd=folder, env=os.environ | environment)


def test_a_forked_child_shares_neither_directory_nor_sockets_nor_signals(tmp_path, addresses):
    run_python(COUNTER + FORKS, tmp_path, ADDRESSES=" ".join(addresses))


async def test_a_signal_for_a_handlers_child_ends_the_child_and_not_the_node(make_cluster, tmp_path):
    definitions = '[resources.jobs]\nkind = "python"\nguarantee = "keyed"\neffects.convert.handler = "jobs:convert"\n'
    cluster = make_cluster(nodes=["n1"], definitions=FAST + definitions)
    (tmp_path / "jobs.py").write_text(HANDLER)
    cluster.commands["n1"] = node_command(f"import sys; sys.path.append({str(tmp_path)!r})")
    cluster.start()
    await cluster.ready()
    async with cluster.client() as client:
        for name in ("first", "second"):
            assert (await client.submit(Command(name, "jobs", "convert", "", {}))).result == b"[-15]"
    assert await cluster.stop("n1") == {"n1": 0}


async def test_a_hangup_during_the_imports_becomes_a_reload(make_cluster):
    cluster = make_cluster(nodes=["n1"], definitions=FAST)
    hang_up = "event == 'import' and arguments[0] == 'click' and os.kill(os.getpid(), signal.SIGHUP)"
    default = "import os, signal, sys; signal.signal(signal.SIGHUP, signal.SIG_DFL)"
    cluster.commands["n1"] = node_command(f"{default}; sys.addaudithook(lambda event, arguments: {hang_up})")
    cluster.start()
    await logged(cluster, "reloaded")
    await cluster.ready()


@pytest.mark.parametrize(
    "moment", ["atexit.register(hang_up)", "asyncio.Runner.__exit__ = lambda r, *_: hang_up(r.close())"]
)
async def test_a_hangup_at_the_end_of_a_stop_does_not_change_the_exit_code(make_cluster, moment):
    cluster = make_cluster(nodes=["n1"], definitions=FAST)
    default = "import asyncio, atexit, os, signal; signal.signal(signal.SIGHUP, signal.SIG_DFL)"
    cluster.commands["n1"] = node_command(
        f"{default}; hang_up = lambda *_: os.kill(os.getpid(), signal.SIGHUP); {moment}"
    )
    cluster.start()
    await cluster.ready()
    process = cluster.processes["n1"]
    process.terminate()
    assert process.wait(30) == 0


async def logged(cluster, event, times=1):
    await eventually_async(
        lambda: sum(line["event"] == event for line in cluster.log_lines("n1")) >= times, within_s=30, what=event
    )


async def test_a_node_waits_for_a_secret_and_can_be_stopped_meanwhile(make_cluster, addresses):
    cluster = make_cluster(nodes=["n1"], definitions=FAST + NEEDS_A_SECRET % addresses[0])
    command = [*node_command(), "node", "start", "--config", str(cluster.folder / "n1.toml"), "--start-wait"]
    for wait, exit_code in (("0s", 2), ("1ms", 1)):
        done = run_process([*command, wait], exits=None)
        assert (done.returncode, "cannot read the file" in done.stderr) == (exit_code, True)

    cluster.start()
    await logged(cluster, "start_delayed")
    assert await cluster.stop("n1") == {"n1": 0}

    cluster.start()
    await logged(cluster, "start_delayed", times=2)
    (cluster.folder / "token").write_text("Bearer one\n")
    await cluster.ready()


def test_a_site_that_embeds_a_node_survives_a_reload_of_gunicorn(tmp_path, addresses):
    (tmp_path / "shop.py").write_text("import logging; logging.basicConfig()\n" + COUNTER + SITE)
    environment = os.environ | {"ADDRESSES": " ".join(addresses), "HOME": str(tmp_path)}
    with socket.create_server(("127.0.0.1", 0)) as listener, (tmp_path / "log").open("w") as log:
        url, descriptor = f"http://127.0.0.1:{listener.getsockname()[1]}", listener.fileno()
        words = f"-m gunicorn -k uvicorn.workers.UvicornWorker --bind fd://{descriptor} shop:app".split()
        server = start_process(
            [sys.executable, *words], cwd=tmp_path, env=environment, pass_fds=[descriptor], stderr=log
        )
    old, new = (httpx.get(url + path, timeout=60, trust_env=False).json() for path in ("/slow", "/"))
    server.terminate()
    server.wait()
    assert old[0] != new[0]
    assert (old[1], new[1]) == (1, 2)


def test_thread_pools_and_tls_work_if_gevent_patches_after_the_import(tmp_path):
    run_python(PATCHED_LATE, tmp_path)


async def test_a_worker_and_a_sync_client_work_under_gevent(make_cluster, tmp_path, addresses):
    cluster = make_cluster(nodes=["n1"], definitions=FAST + SHOP % addresses[0])
    cluster.start()
    await cluster.leader()
    await asyncio.to_thread(run_python, GEVENT, tmp_path, NODE=endpoints(cluster), PORT=addresses[0].rpartition(":")[2])
