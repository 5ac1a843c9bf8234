"""A shop's real database, its copy, and the processes of a living and a restored cluster."""

import signal
import sqlite3
import sys
import threading
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

import psycopg
import pytest

from fencepost.server.config.cluster_files import client_address
from fencepost.testing.cluster.local import free_peer_addresses, node_command

from ..cli.running import environment, run
from ..processes import run_process, started
from ..servers.postgres import pgbouncer
from ..waiting import eventually

SHOP = """
import os, signal, sqlite3, sys, threading
import psycopg
from fencepost import EffectContext, Node, Outbox

def connect():
    url = os.environ["LEDGER"]
    if url.startswith("sqlite"):
        return sqlite3.connect(url.removeprefix("sqlite:///"), timeout=30)
    return psycopg.connect(url, prepare_threshold=None)

outbox = Outbox()
outbox.source("shop", url=os.environ["SOURCE"])
outbox.database("db", connect=connect)
outbox.handlers("provider", guarantee="keyed")

@outbox.effect(resource="db")
def note(context: EffectContext, number: int, db) -> None:
    db.execute(f"INSERT INTO notes VALUES ({number}, {context.token.incarnation})")

@outbox.effect(resource="provider")
def charge(context: EffectContext, number: int) -> None: ...

if __name__ == "__main__":
    stopping = threading.Event()
    signal.signal(signal.SIGTERM, lambda *_: stopping.set())
    with Node.single(sys.argv[1], outbox=outbox, address=sys.argv[2], http=False, create_tables=True):
        stopping.wait()
"""
STATEMENTS = """
[sources.shop]
kind = "url"
url_env = "SOURCE"
[resources.db]
{}
schema = "CREATE TABLE IF NOT EXISTS notes(number int, incarnation int); CREATE TABLE IF NOT EXISTS by_schema(a int)"
before_activation = ["sh", "-c", "echo >> hook.txt"]
effects.note.sql = "INSERT INTO notes VALUES (:number, 0)"
"""


def sql(url, statement):
    if url.startswith("sqlite"):
        with closing(sqlite3.connect(url.removeprefix("sqlite:///"), timeout=30)) as database, database:
            return database.execute(statement).fetchall()
    with psycopg.connect(url, autocommit=True, prepare_threshold=None) as database:
        cursor = database.execute(statement)
        return cursor.fetchall() if cursor.description else []


class Site:
    """The real database, its copy, and the processes. Both databases start with the application's table alone."""

    def __init__(self, stack, real, copy):
        self.stack, self.real, self.copy, self.orders = stack, real, copy, 0
        self.addresses = free_peer_addresses(["live", "live2", "n1", "n2", "n3", "worker"], reserved=stack)
        Path("shop.py").write_text(SHOP)
        sql(real, "CREATE TABLE notes(number int, incarnation int)")

    def start(self, *command, source, ledger=None, **more):
        variables = environment(SOURCE=source, LEDGER=ledger or source, **more)
        return self.stack.enter_context(started(command, env=variables, ending=signal.SIGTERM))

    def single(self, directory, node, source, ledger=None, **more):
        process = self.start(
            sys.executable, "shop.py", directory, self.addresses[node], source=source, ledger=ledger, **more
        )
        self.ok(node, "wait", "--for", "leader")
        return process

    def cli(self, nodes, *words):
        endpoints = ",".join(client_address(self.addresses[each]) for each in nodes.split())
        return run(*words, "--endpoints", endpoints, "--timeout", "60s")

    def ok(self, nodes, *words):
        result = self.cli(nodes, *words)
        assert result.exit_code == 0, result.output
        return result.stdout

    def refused(self, nodes, *names):
        result = self.cli(nodes, "cluster", "allow", *names)
        assert (result.exit_code, "nothing was allowed" in result.stderr) == (6, True), result.output
        return result.stderr

    def shows(self, nodes, text):
        eventually(lambda: text in " ".join(self.cli(nodes, "status").output.split()), within_s=60, what=text)

    def order(self, url, payload="{}"):
        number = self.orders = self.orders + 1
        values = f"'note-{number}', 'db', 'note', '{payload.format(number)}'"
        sql(url, f"INSERT INTO fencepost_outbox(operation_id, resource, effect, payload) VALUES ({values})")
        return number

    def executed_by(self, url, payload="{}"):
        """Place an order, and return the incarnation that executes it."""
        select = f"SELECT incarnation FROM notes WHERE number = {self.order(url, payload)}"
        [(incarnation,)] = eventually(lambda: sql(url, select), within_s=60, what="the order")
        return incarnation

    @contextmanager
    def busy(self):
        stop = threading.Event()

        def work():
            while not stop.is_set():
                self.executed_by(self.real)

        thread = threading.Thread(target=work)
        thread.start()
        try:
            yield
        finally:
            stop.set()
            thread.join()

    def back_up(self, *options):
        self.ok("live", "snapshot", "save", "backup")
        if self.real.startswith("sqlite"):
            sql(self.real, "VACUUM INTO 'copy.db'")
        else:
            dump = run_process(["pg_dump", self.real], text=False).stdout
            run_process(["psql", "-q", self.copy], input=dump, text=False)
        assert run("snapshot", "restore", "backup", "drill", "--drill", *options).exit_code == 0

    def claims(self, url):
        fence = "fencepost_fence" if url.startswith("sqlite") else "fencepost.fence"
        return [sql(url, f"SELECT incarnation, term FROM {table}") for table in ("fencepost_source", fence)]


def stop(process):
    process.terminate()
    process.wait()


@pytest.fixture
def site(request, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path))
    with ExitStack() as stack:
        if request.param == "sqlite":
            yield Site(stack, f"sqlite:///{tmp_path}/real.db", f"sqlite:///{tmp_path}/copy.db")
            return
        server = request.getfixturevalue("postgres")
        server.query("CREATE DATABASE copy")
        stack.callback(server.query, "DROP DATABASE copy WITH (FORCE)")
        url = stack.enter_context(pgbouncer(server, "DISCARD ALL")) if request.param == "pooler" else server.url
        yield Site(stack, url, f"{url.rpartition('/')[0]}/copy")


def write_node(site, node, directory, address, peers, cluster=""):
    own = site.addresses[address]
    Path(f"{directory}.toml").write_text(
        f'[cluster]\nid = "shop"\n{cluster}\n'
        f'[node]\nid = "{node}"\npeer = "{own}"\nclient = "{client_address(own)}"\ndata_dir = "{directory}"\n'
        f'definitions = "{"live" if "live" in address else "drill"}-definitions.toml"\n[peers]\n'
        + "".join(f'{peer} = "{site.addresses[each]}"\n' for peer, each in peers.items())
    )
    return *node_command(), "node", "start", "--config", f"{directory}.toml"


def define(name, url):
    is_sqlite = url.startswith("sqlite")
    target = f'kind = "sqlite"\npath = "{url[10:]}"' if is_sqlite else f'kind = "postgres"\nurl = "{url}"'
    text = STATEMENTS.format(target).replace('url_env = "SOURCE"', f'url = "{url}"')
    Path(f"{name}-definitions.toml").write_text(text.replace("hook.txt", f"{name}-hook.txt"))
