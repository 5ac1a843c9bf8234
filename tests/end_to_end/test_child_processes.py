"""Which processes of ``multiprocessing`` run ``Node.single``, and for how long."""

import os
import signal
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from fencepost.testing.cluster.local import free_peer_addresses

from ..processes import run_process, started
from ..waiting import eventually

pytestmark = pytest.mark.slow

METHODS = ["forkserver", *(pytest.param(each, marks=pytest.mark.endure) for each in ("spawn", "fork"))]
APP = """
import logging, os, pathlib, signal, sqlite3
from fencepost import EffectContext, Node, Outbox

logging.basicConfig(filename="log", level="INFO")
outbox = Outbox()
outbox.source("app", path="app.db")
outbox.handlers("mail", guarantee="keyed")

@outbox.effect(resource="mail")
def send(context: EffectContext, number: int) -> None:
    pathlib.Path("sent").write_text(str(os.getpid()))

def make():
    return Node.single("data", outbox=outbox, address=os.environ["ADDRESS"], http=False, create_tables=True)

def enqueue():
    with sqlite3.connect("app.db", timeout=30) as database:
        send.enqueue(database, 1)

def start():
    return make().start().node is not None

def enter():
    with make() as single:
        return single.node is not None

def serve():
    single = make().start()
    pathlib.Path("serving").write_text(str(single.node is not None))
    signal.pause()
"""
MAIN = """
import app, multiprocessing, os, pathlib, signal, sys, threading, time
from concurrent.futures import ProcessPoolExecutor

context = multiprocessing.get_context(sys.argv[1])

def check():
    assert "fencepost-node" not in [each.name for each in threading.enumerate()]
    app.enqueue()
"""
HELPERS = """
single = app.make().start()

if __name__ == "__main__":
    with ProcessPoolExecutor(1, context) as executor, context.Pool(1) as pool:
        executor.submit(check).result()
        pool.apply(check)
    (process := context.Process(target=check)).start()
    process.join()
    while not pathlib.Path("sent").exists():
        time.sleep(0.05)  # This only polls: the program must stay up until its node has sent the command.
    sys.exit(process.exitcode)
"""
ONLY_IN_A_POOL = """
if __name__ == "__main__":
    with ProcessPoolExecutor(1, context) as pool:
        print(pool.submit(app.start).result(), pool.submit(app.enter).result())
"""
OWN_PROCESS = """
if __name__ == "__main__":
    context.Process(target=app.serve).start()
    context.Process(target=signal.pause).start()  # After a fork, it holds the pipe that shows the parent's end.
    signal.pause()
"""
IN_A_THREAD = """
import asyncio

async def run():
    async with app.make() as single:
        print(single.node is not None, flush=True)

if __name__ == "__main__":
    with ProcessPoolExecutor(1, context) as pool:
        pool.submit(abs, 1).result()
else:
    (thread := threading.Thread(target=lambda: asyncio.run(run()))).start()
    thread.join()
"""


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("app.py").write_text(APP)
    Path("log").touch()
    with ExitStack() as stack:
        monkeypatch.setenv("ADDRESS", free_peer_addresses(["node"], reserved=stack)["node"])
        yield


def command(program, method):
    Path("main.py").write_text(MAIN + program)
    return [sys.executable, "main.py", method]


@pytest.mark.parametrize("method", METHODS)
def test_helpers_that_import_the_program_enqueue_but_do_not_stand_by(method):
    run_process(command(HELPERS, method), timeout=120)
    log = Path("log").read_text()
    assert (log.count("node_start_skipped"), "WARNING" in log) == (0 if method == "fork" else 3, False)


@pytest.mark.parametrize("method", METHODS)
def test_a_pool_runs_the_node_only_for_a_block_and_warns_if_nobody_runs_it(method):
    assert run_process(command(ONLY_IN_A_POOL, method)).stdout == "False True\n"
    assert "WARNING:fencepost.embedding:node_start_skipped" in Path("log").read_text()


@pytest.mark.parametrize("method", METHODS)
def test_a_process_that_is_started_for_the_node_runs_it_until_its_parent_ends(method):
    with started(command(OWN_PROCESS, method), start_new_session=True) as parent:
        eventually(lambda: Path("serving").exists() and Path("serving").read_text() == "True", within_s=60, what="it")
        assert "node_given_up" not in Path("log").read_text()
        parent.send_signal(signal.SIGTERM)
        parent.wait()
        next_release = [sys.executable, "-c", "import app; print(app.start())"]
        eventually(lambda: run_process(next_release).stdout == "True\n", within_s=60, what="the next release's node")
    assert "WARNING:fencepost.embedding:node_given_up" in Path("log").read_text()


def test_a_fork_server_runs_no_node_even_in_a_block():
    assert run_process(command(IN_A_THREAD, "forkserver")).stdout == "False\n"


@pytest.mark.endure
@pytest.mark.parametrize(("target", "runs"), [("app.start", True), ("library.call", False)])
def test_of_installed_packages_only_the_application_starts_the_node(monkeypatch, target, runs):
    monkeypatch.setenv("PYTHONUSERBASE", str(Path.cwd()))
    installed = Path(
        run_process([sys.executable, "-c", "import site; print(site.getusersitepackages())"]).stdout.strip()
    )
    installed.mkdir(parents=True)
    Path("app.py").move_into(installed)
    (installed / "library.py").write_text("import app\ndef call():\n    app.start()\n")
    monkeypatch.setenv("PYTHONPATH", str(installed), prepend=os.pathsep)
    run_process(command(f"import library\ncontext.Process(target={target}).start()", "fork"))
    assert Path("data").exists() == runs
