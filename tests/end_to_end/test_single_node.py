"""``Node.single`` in the processes of a real server, and its commands and fences after the move to three nodes."""

import os
import signal
import sqlite3
import sys
from contextlib import ExitStack, closing

import pytest

from fencepost.server.config.cluster_files import client_address
from fencepost.testing.cluster.local import free_peer_addresses, node_command

from ..cli.running import run, run_json
from ..processes import run_process, started
from ..waiting import eventually

pytestmark = pytest.mark.slow

SHOP = """
import os, sqlite3
from fencepost import EffectContext, Node, Outbox

outbox = Outbox()
outbox.source("app", path="shop.db")
outbox.database("db", connect=lambda: sqlite3.connect("shop.db", timeout=30))

@outbox.effect(resource="db")
def note(context: EffectContext, name: str, db: sqlite3.Connection) -> int:
    db.execute("INSERT INTO notes VALUES (?, ?, ?, ?)", (name, os.getpid(), context.cluster_id, context.token.term))
    return os.getpid()

def start():
    Node.single("data", outbox=outbox, address=os.environ["ADDRESS"], create_tables=True).start()

def app(environ, respond): ...
"""
HOOK = "def post_worker_init(worker):\n    import shop\n    shop.start()\n"
GUNICORN = sys.executable, "-m", "gunicorn", "--preload", "--workers", "2", "--bind", "unix:app.sock", "shop:app"


@pytest.fixture
def addresses(tmp_path, monkeypatch):
    with ExitStack() as stack:
        found = free_peer_addresses(["single", "worker", "n1", "n2", "n3"], reserved=stack)
        monkeypatch.chdir(tmp_path)
        monkeypatch.setenv("HOME", str(tmp_path))
        monkeypatch.setenv("ADDRESS", found["single"])
        yield found


def running(*command):
    return started(command, ending=signal.SIGTERM)


def sql(statement):
    with closing(sqlite3.connect("shop.db", timeout=30)) as database, database:
        return database.execute(statement).fetchall()


def enqueue(name):
    columns = "operation_id, resource, effect, payload"
    sql(f"INSERT INTO fencepost_outbox({columns}) VALUES ('{name}', 'db', 'note', json_quote('{name}'))")


def noted(name):
    """The process, cluster id and term that executed the command."""
    select = f"SELECT pid, cluster, term FROM notes WHERE name = '{name}'"
    [row] = eventually(lambda: sql(select), within_s=60, what=name)
    return row


def ok(*arguments):
    code, body = run_json(*arguments, "--timeout", "60s")
    assert code == 0, arguments
    return body


def test_commands_and_fences_outlive_a_killed_worker_and_the_move_to_three_nodes(tmp_path, addresses):
    (tmp_path / "shop.py").write_text(SHOP)
    (tmp_path / "gunicorn.conf.py").write_text(HOOK)
    sql("CREATE TABLE notes(name, pid, cluster, term)")
    single = "--endpoints", client_address(addresses["single"])
    with running(*GUNICORN) as master:
        ok("wait", "--for", "ready", *single)
        pid = ok("submit", "db", "note", '"first"', "--id", "first", *single)["result"]
        ok("submit", "db", "note", '"later"', "--id", "later", "--not-before", "+30d", "--wait", "committed", *single)
        due = ok("command", "show", "later", *single)["not_before_ns"]
        assert pid != master.pid
        os.kill(pid, signal.SIGKILL)
        enqueue("after-kill")
        assert noted("after-kill")[0] != pid
    enqueue("meanwhile")

    with open("resources.toml", "w") as file:
        service = "--service", f"http://{addresses['worker']}"
        run_process([*node_command(), "definitions", "shop:outbox", *service], stdout=file)
    nodes = ",".join(f"{name}={addresses[name]}" for name in ("n1", "n2", "n3"))
    init = "cluster", "init", "--grow", "data", "--definitions", "resources.toml", "--out", "."
    assert "must name n1" in run(*init, "--nodes", f"n2={addresses['n2']}").stderr
    ok(*init, "--nodes", nodes)
    os.rename("data", "n1")
    with ExitStack() as stack:
        stack.enter_context(running(*node_command(), "worker", "shop:outbox", "--listen", addresses["worker"]))
        first, *_ = [
            stack.enter_context(running(*node_command(), "node", "start", "--config", f"{name}.toml"))
            for name in ("n1", "n2", "n3")
        ]
        noted("meanwhile")
        for name in ("n2", "n3"):
            ok("member", "add", name, addresses[name])
        assert {row["node"]: row["address"] for row in ok("member", "list")["items"]}["n1"] == addresses["n1"]
        first.kill()
        first.wait()
        enqueue("first")  # The cluster remembers this id.
        enqueue("last")
        noted("last")
        assert ok("command", "show", "first")["result"] == pid
        later = ok("command", "show", "later")
        assert (later["state"], later["not_before_ns"]) == ("committed", due)
    _, clusters, terms = zip(*map(noted, ("first", "after-kill", "meanwhile", "last")), strict=True)
    assert (len(set(clusters)), list(terms)) == (1, sorted(set(terms)))


def test_definitions_and_dev_ignore_a_start_in_the_module_that_they_load(tmp_path, addresses):
    (tmp_path / "shop.py").write_text(SHOP + "start()\n")
    run_process([*node_command(), "definitions", "shop:outbox", "--service", "http://127.0.0.1:1"])
    assert not (tmp_path / "data").exists()
    with running(*node_command(), "dev", "shop:outbox", "--address", addresses["n1"], "--data-dir", "data"):
        ok("wait", "--for", "ready", "--endpoints", client_address(addresses["n1"]))
