"""What ``Node.single(...).start()`` does and logs when a server's workers do not or cannot run the node."""

import os
import signal
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from fencepost import Node, Outbox
from fencepost.testing.cluster.local import free_peer_addresses

from ..processes import started
from ..waiting import eventually

pytestmark = pytest.mark.endure

APP = """
import logging, os, pathlib
from fencepost import Node, Outbox
from fencepost.application.web_servers import start as deferring

logging.basicConfig(filename="log", level="INFO")
deferring.CHILD_START_S = 0.3
single = Node.single("data", outbox=Outbox(), address=os.environ["ADDRESS"], http=False)

async def app(scope, receive, send):
    pathlib.Path("serving").touch()
    raise NotImplementedError("no lifespan")
"""
IN_MAIN_ONLY = """
if __name__ == "__main__":
    import uvicorn
    from fencepost.application import web_servers

    def hands_over(data_dir, decide=web_servers.hands_over):
        a_worker_serves = pathlib.Path("serving").exists()
        if (decision := decide(data_dir)) or a_worker_serves:
            logging.info("the parent keeps the node: %s", not decision and single.node is not None)
        return decision

    web_servers.hands_over = hands_over
    single.start()
    uvicorn.run("app:app", uds="app.sock", workers=2, timeout_worker_healthcheck=60)
"""
WORKER_WITHOUT_HOOK = """
import signal
from gunicorn.workers.sync import SyncWorker

class Worker(SyncWorker):
    def init_process(self):
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
        signal.pause()
"""
FORKS_UNDER_GEVENT = """
import threading, time
from gevent import monkey

monkey.patch_all()
deferring._CHECKS = 1
deferring.leave_to_children(pathlib.Path("data"), "a server")
child = os.fork()
time.sleep(2 * deferring.CHILD_START_S)  # gevent fires timers in order, so the only check comes first.
if child:
    for each in threading.enumerate()[1:]:
        each.join()
    os.waitpid(child, 0)
"""
WAITS_UNDER_GEVENT = """
import gevent.monkey, signal, time

gevent.monkey.patch_all()
single.start()
gevent.get_hub().loop.run_callback(signal.raise_signal, signal.SIGTERM)
time.sleep(600)  # This lets gevent run the callback, whose signal ends the process.
"""
MISSES_THE_SIGNAL = """
import signal, threading, time

single.start()
# A signal that another thread receives interrupts no call of the main thread, just like one that comes too early.
threading.Timer(0.2, signal.raise_signal, [signal.SIGTERM]).start()
time.sleep(600)  # This is the call that must be interrupted. The signal ends the process long before it returns.
"""
FORKS = """
import signal

single.start()
if not os.fork():
    os._exit((signal.set_wakeup_fd(-1), signal.getsignal(signal.SIGURG)) != (-1, signal.SIG_DFL))
assert os.wait()[1] == 0
"""
HAS_ITS_OWN_WAKEUP = """
import signal, socket

own, _ = socket.socketpair()
own.setblocking(False)
signal.set_wakeup_fd(own.fileno())
single.start()
assert (signal.set_wakeup_fd(-1), signal.getsignal(signal.SIGURG)) == (own.fileno(), signal.SIG_DFL)
"""
GUNICORN = "-m", "gunicorn", "--preload", "--bind", "unix:app.sock", "app:app"


@pytest.fixture(autouse=True)
def address(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path))
    with ExitStack() as stack:
        monkeypatch.setenv("ADDRESS", free_peer_addresses(["node"], reserved=stack)["node"])
        yield os.environ["ADDRESS"]


def running(program, *words):
    Path("app.py").write_text(APP + program)
    Path("log").touch()
    return started([sys.executable, *words], ending=signal.SIGTERM)


def logged(text):
    return eventually(
        lambda: next((line for line in Path("log").read_text().splitlines() if text in line), None),
        within_s=60,
        what=text,
    )


def test_a_deferred_start_that_never_happens_is_a_warning():
    Path("odd.py").write_text(WORKER_WITHOUT_HOOK)
    with running("single.start()", *GUNICORN, "--worker-class", "odd.Worker", "--graceful-timeout", "1"):
        assert "server='gunicorn'" in logged("INFO:fencepost.embedding:node_start_deferred")
        logged("WARNING:fencepost.embedding:node_not_started")


def test_a_deferred_start_is_no_warning_while_another_process_runs_the_node(address):
    program = "single.start()\nimport threading\nfor each in threading.enumerate()[1:]: each.join()"
    with (
        Node.single("data", outbox=Outbox(), address=address, http=False),
        running(program, *GUNICORN, "--check-config") as gunicorn,
    ):
        assert gunicorn.wait(timeout=60) == 0
    assert "node_start_deferred" in Path("log").read_text()
    assert "node_not_started" not in Path("log").read_text()


def test_under_gevent_only_the_parent_watches_a_deferred_start(capfd):
    with running(FORKS_UNDER_GEVENT, "app.py") as parent:
        assert parent.wait(timeout=60) == 0
    assert Path("log").read_text().count("node_not_started") == 1
    assert "Traceback" not in capfd.readouterr().err


def test_sigterm_may_interrupt_the_loop_of_gevent(capfd):
    with running(WAITS_UNDER_GEVENT, "app.py") as program:
        assert program.wait(timeout=60) == -signal.SIGTERM
    assert "Traceback" not in capfd.readouterr().err


def test_a_main_thread_does_not_sleep_through_sigterm():
    with running(MISSES_THE_SIGNAL, "app.py") as program:
        assert program.wait(timeout=60) == -signal.SIGTERM


@pytest.mark.parametrize("text", [FORKS, HAS_ITS_OWN_WAKEUP], ids=["child", "own"])
def test_waking_the_main_thread_leaves_the_signals_of_others_alone(text):
    with running(text, "app.py") as program:
        assert program.wait(timeout=60) == 0


def test_a_skipped_start_is_logged():
    with running("import flask\napp = flask.Flask(__name__)\nsingle.start()", "-m", "flask", "routes") as flask:
        assert flask.wait(timeout=60) == 0
    assert "INFO:fencepost.embedding:node_start_skipped" in Path("log").read_text()


def test_a_parent_keeps_a_node_that_its_workers_do_not_start():
    with running(IN_MAIN_ONLY, "app.py"):
        assert logged("the parent keeps the node").endswith("True")


@pytest.mark.skipif(os.geteuid() != 0, reason="gunicorn changes its workers' user only as root")
def test_the_master_keeps_a_node_whose_files_its_workers_cannot_open(address):
    with Node.single("data", outbox=Outbox(), address=address, http=False):
        pass
    with running("single.start()", *GUNICORN, "--user", "nobody") as master:
        logged("WARNING:fencepost.embedding:node_runs_in_master")
        eventually(lambda: Path("data/lock").read_text() == f"process {master.pid}\n", within_s=60, what="the node")
