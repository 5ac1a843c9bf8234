"""A restore drill beside the living cluster, with the addresses of copies and with those of the real databases."""

import os
import sqlite3
import subprocess
import sys
import threading
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

import psycopg
import pytest

from fencepost.jepsen.cluster.local import free_peer_addresses, node_command
from fencepost.runtime.config.cluster_files import client_address

from ..cli.running import environment, run, run_json
from ..servers.postgres import pgbouncer, postgres, postgres_server  # noqa: F401 - fixtures
from ..waiting import eventually
from .releases import RELEASES, install

pytestmark = pytest.mark.endure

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
        return self.stack.enter_context(running(command, variables))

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
            dump = subprocess.run(["pg_dump", self.real], capture_output=True, check=True).stdout
            subprocess.run(["psql", "-q", self.copy], input=dump, capture_output=True, check=True)
        assert run("snapshot", "restore", "backup", "drill", "--drill", *options).exit_code == 0

    def claims(self, url):
        fence = "fencepost_fence" if url.startswith("sqlite") else "fencepost.fence"
        return [sql(url, f"SELECT incarnation, term FROM {table}") for table in ("fencepost_source", fence)]


@contextmanager
def running(command, variables):
    with subprocess.Popen(command, env=variables) as process:
        try:
            yield process
        finally:
            process.terminate()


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


@pytest.mark.parametrize("site", ["sqlite", "postgres", "pooler"], indirect=True)
def test_drill_uses_only_the_copy_whatever_addresses_it_is_given(site):
    site.single("data", "live", site.real)
    assert site.executed_by(site.real) == 1
    site.back_up()
    claims = site.claims(site.real)

    drill = site.single("drill", "n1", site.real)
    site.shows("n1", "this is a drill")
    health = site.cli("n1", "check", "health")
    assert (health.exit_code, "fencepost cluster allow db provider shop" in health.output) == (8, True)
    assert "a living cluster uses the database of source 'shop'" in site.refused("n1", "provider", "shop")
    assert "a living cluster uses the database of resource 'db'" in site.refused("n1", "db")
    with site.busy():
        site.refused("n1", "shop")
        site.refused("n1", "db")
    site.shows("n1", "fencepost cluster allow db provider shop")
    stop(drill)

    drill = site.single("drill", "n1", site.copy, ledger=site.real)
    site.refused("n1", "shop", "db")
    stop(drill)

    drill = site.single("drill", "n1", site.copy)
    site.shows("n1", "fencepost cluster allow db provider shop")
    assert site.claims(site.copy) == claims
    assert site.ok("n1", "cluster", "allow", "shop").splitlines() == [
        "allowed: source shop; no living cluster uses it",
        "the drill still waits for:  fencepost cluster allow db provider",
    ]
    assert site.ok("n1", "cluster", "allow", "db", "provider").splitlines() == [
        "allowed: resource db; no living cluster uses it",
        "allowed: resource provider; could not check whether a living cluster uses it",
    ]
    assert site.executed_by(site.copy) == 2
    site.ok("n1", "wait", "--for", "ready")
    stop(drill)

    drill = site.single("drill", "n1", site.real)
    site.shows("n1", "fencepost cluster allow db shop")
    site.shows("n1", "provider: this is a drill, and it waits until")
    site.refused("n1", "db", "shop")
    stop(drill)

    site.single("drill", "n1", site.copy)
    assert site.executed_by(site.copy) == 2
    site.ok("n1", "wait", "--for", "ready")
    eventually(lambda: site.cli("n1", "check", "health", "--strict").exit_code == 0, within_s=60, what="health")
    assert (site.executed_by(site.real), site.claims(site.real)) == (1, claims)
    assert sql(site.real, "SELECT count(*), max(incarnation) FROM notes") == [(site.orders - 2, 1)]
    site.ok("live", "check", "health", "--strict")


@pytest.mark.parametrize("site", ["sqlite", "pooler"], indirect=True)
def test_living_node_of_0_6_is_seen_and_that_version_refuses_a_drill(site, tmp_path):
    old = {"PYTHONPATH": str(install(RELEASES["0.6.0"].commit, tmp_path))}
    site.single("data", "live", site.real, **old)
    assert site.executed_by(site.real) == 1
    site.back_up()
    command = [sys.executable, "shop.py", "drill", site.addresses["n1"]]
    variables = environment(SOURCE=site.real, LEDGER=site.real, **old)
    started = subprocess.run(command, env=variables, capture_output=True, text=True, timeout=60, check=False)
    assert "StorageFormatUnknown" in started.stderr
    site.single("drill", "n1", site.real)
    site.refused("n1", "shop")
    site.refused("n1", "db")
    assert site.executed_by(site.real) == 1


@pytest.mark.parametrize("site", ["sqlite"], indirect=True)
def test_tables_are_created_only_once_the_source_is_allowed(site):
    live = site.single("data", "live", site.real)
    assert "no drill" in site.cli("live", "cluster", "allow", "shop").stderr
    site.back_up()
    stop(live)
    empty = Path("empty.db")
    site.single("drill", "n1", "sqlite:///empty.db", ledger=site.copy)
    assert "cannot be checked" in site.refused("n1", "shop")
    assert site.cli("n1", "cluster", "allow", "shpo").exit_code == 7
    empty.touch(exist_ok=False)
    site.ok("n1", "cluster", "allow", "db")
    assert not empty.read_bytes()
    site.ok("n1", "cluster", "allow", "shop")
    tables = "SELECT 1 FROM sqlite_master WHERE name = 'fencepost_outbox'"
    eventually(lambda: sql("sqlite:///empty.db", tables), within_s=60, what="the tables")


@pytest.mark.parametrize("site", ["sqlite", "postgres"], indirect=True)
def test_workers_of_the_living_cluster_are_refused(site):
    def start(directory, address, worker, url):
        service = "--service", f"http://{site.addresses[worker]}"
        variables = environment(SOURCE=url, LEDGER=url)
        with open(f"{directory}-definitions.toml", "w") as file:
            subprocess.run(
                [*node_command(), "definitions", "shop:outbox", *service], env=variables, stdout=file, check=True
            )
        process = site.start(*write_node(site, "n1", directory, address, {}), source=url)
        site.ok(address, "wait", "--for", "leader")
        return process

    site.start(*node_command(), "worker", "shop:outbox", "--listen", site.addresses["worker"], source=site.real)
    start("live", "live", "worker", site.real)
    assert run("source", "init", "shop", "--config", "live.toml").exit_code == 0
    assert site.executed_by(site.real) == 1
    site.back_up()
    claims = site.claims(site.real)
    drill = start("drill", "n1", "worker", site.copy)
    assert "a living cluster uses the database of resource 'db'" in site.refused("n1", "shop", "db")
    stop(drill)

    site.start(*node_command(), "worker", "shop:outbox", "--listen", site.addresses["n2"], source=site.copy)
    start("drill", "n1", "n2", site.copy)
    eventually(lambda: site.cli("n1", "cluster", "allow", "shop", "db").exit_code == 0, within_s=60, what="the worker")
    assert site.executed_by(site.copy) == 2
    assert (site.executed_by(site.real), site.claims(site.real)) == (1, claims)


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


@pytest.mark.parametrize("site", ["sqlite", "postgres"], indirect=True)
def test_permits_of_several_nodes_follow_the_leader_and_not_a_reload(site):
    order, drill = '{{"number": {}}}', "n1 n2 n3"
    define("live", site.real)
    site.start(*write_node(site, "n1", "live1", "live", {"n2": "live2"}), source="")
    site.start(*write_node(site, "n2", "live2", "live2", {"n1": "live"}), source="")
    assert run("source", "init", "shop", "--config", "live1.toml").exit_code == 0
    site.executed_by(site.real, order)
    nodes = ",".join(f"{each}={site.addresses[each]}" for each in ("n1", "n2"))
    site.back_up("--node", "n1", "--nodes", nodes)
    assert run("snapshot", "restore", "backup", "drill2", "--drill", "--node", "n2", "--nodes", nodes).exit_code == 0
    claims = site.claims(site.real)
    sql(site.copy, "DROP TABLE by_schema")

    # The files still name the living nodes as peers.
    define("drill", site.copy)
    site.start(*write_node(site, "n1", "drill", "n1", {"n2": "live2"}), source="")
    site.start(*write_node(site, "n2", "drill2", "n2", {"n1": "live"}), source="")
    site.shows("n1 n2", "fencepost cluster allow db shop")
    for words in (("resource", "fences"), ("resource", "mode", "db"), ("resource", "release", "db", "--dry-run")):
        assert "this is a drill" in site.cli("n1 n2", *words).output
    with pytest.raises((sqlite3.OperationalError, psycopg.ProgrammingError)):
        sql(site.copy, "SELECT * FROM by_schema")
    assert (site.claims(site.copy), os.path.exists("drill-hook.txt")) == (claims, False)
    site.ok("n1 n2", "cluster", "allow", "db", "shop")
    site.executed_by(site.copy, order)
    assert os.path.exists("drill-hook.txt")

    site.start(*write_node(site, "n3", "drill3", "n3", {"n1": "n1"}, "join = true\nincarnation = 2"), source="")
    site.ok("n1 n2", "member", "add", "n3", site.addresses["n3"])
    site.ok(drill, "cluster", "transfer-leader", "n3")
    site.executed_by(site.copy, order)
    define("drill", site.real)
    site.ok(drill, "node", "reload")
    site.shows(drill, "fencepost cluster allow db shop")
    site.refused(drill, "db")
    site.refused(drill, "shop")

    site.executed_by(site.real, order)
    assert site.claims(site.real) == claims
    endpoints = ",".join(client_address(site.addresses[each]) for each in ("live", "live2"))
    assert run_json("status", "--endpoints", endpoints)[1]["findings"] == []
