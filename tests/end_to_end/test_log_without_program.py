"""Processes of ``node start`` run a log, and deliver its records as their file says."""

import asyncio
import json
import signal
import sqlite3
import threading
from contextlib import ExitStack, closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from fencepost.testing.cluster.local import free_peer_addresses, node_command

from ..cli.running import environment
from ..processes import started
from ..waiting import eventually_async
from .operator_shell import shell

pytestmark = [pytest.mark.servers, pytest.mark.endure]

BALANCES = """
[resources.books]
kind = "sqlite"
path = "books.db"
schema = "CREATE TABLE IF NOT EXISTS balances(account PRIMARY KEY, cents, version)"
effects.move.sql = '''INSERT INTO balances VALUES (:stream, :data.cents, :version)
    ON CONFLICT DO UPDATE SET cents = cents + excluded.cents, version = excluded.version'''

[deliveries.balances]
resource = "books"
effect = "move"
"""
WEBHOOK = """
[resources.hook]
kind = "http"
guarantee = "keyed"
url = "http://127.0.0.1:PORT"
effects.tell = {path = "/accounts/{stream}", body = '{{"cents": {data.cents:integer}, "key": "{key}"}}'}
"""
TELL = '[deliveries.tell]\nresource = "hook"\neffect = "tell"\nprefix = "a"\n'
WORKER = """
from dataclasses import dataclass
from fencepost import EffectContext, Outbox, Record

@dataclass
class Moved:
    cents: int

outbox = Outbox()
outbox.handlers("mail", guarantee="keyed")

@outbox.effect(resource="mail")
def tell(context: EffectContext, record: Record[Moved]) -> None:
    with open("told", "a") as file:
        print(record.stream, record.version, record.data.cents, file=file)

outbox.deliver(tell, prefix="a")
"""


class Site:
    """A folder in which an operator runs commands and starts processes."""

    def __init__(self, folder, stack):
        self.folder, self.stack, self.run = folder, stack, shell(folder)
        self.addresses = free_peer_addresses(["n1", "n2", "n3", "n4"], reserved=stack)
        self.processes = {}

    def spawn(self, name, *words):
        process = started(
            [*node_command(), *words], cwd=self.folder, env=environment(), log=self.folder / f"{name}.log"
        )
        self.processes[name] = self.stack.enter_context(process)

    def start(self, *nodes):
        for node in nodes:
            self.spawn(node, "node", "start", "--config", f"{node}.toml")

    async def found(self, *nodes):
        members = ",".join(f"{node}={self.addresses[node]}" for node in nodes)
        await self.run(f"cluster init --log --nodes {members} --out . --definitions shared.toml")
        self.start(*nodes)
        for node in nodes:
            await self.run(f"wait --for node={node}:caught-up --timeout 40s")

    async def stop(self, *nodes):
        for node in nodes:
            self.processes[node].terminate()
        assert [await asyncio.to_thread(self.processes[node].wait, 40) for node in nodes] == [0] * len(nodes)

    async def move(self, stream, cents):
        await self.run(f"record append --stream {stream} '{json.dumps({'cents': cents})}'")

    def sql(self, statement):
        with closing(sqlite3.connect(self.folder / "books.db", timeout=30)) as database, database:
            return database.execute(statement).fetchall()

    async def has_balances(self, *rows):
        await eventually_async(lambda: self.sql("SELECT * FROM balances ORDER BY 1") == list(rows), within_s=30)


@pytest.fixture
def site(tmp_path):
    with ExitStack() as stack:
        yield Site(tmp_path, stack)


@pytest.fixture
def webhook():
    """Yields the TOML of a resource, and the requests that it has received by their key."""
    received = {}

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self):
            body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
            received[self.headers["Idempotency-Key"]] = self.path, body
            self.send_response(204)
            self.end_headers()

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever).start()
        yield WEBHOOK.replace("PORT", str(server.server_port)), received
        server.shutdown()


async def test_deliveries_are_added_changed_rebuilt_and_removed_without_a_restart(site, webhook):
    (hook, received), shared, run = webhook, site.folder / "shared.toml", site.run
    shared.write_text(BALANCES)
    await site.found("n1", "n2", "n3")
    await run("wait --for ready")
    for stream, cents in (("ada", 500), ("bob", 70), ("ada", -200)):
        await site.move(stream, cents)
    await site.has_balances(("ada", 300, 2), ("bob", 70, 1))

    shared.write_text(BALANCES + TELL)
    assert "deliveries.tell: there is no resource 'hook'" in (await run("node reload", 2)).stderr
    shared.write_text(BALANCES + hook + TELL)
    assert "added deliveries.tell" in (await run("node reload")).stdout
    await eventually_async(lambda: len(received) == 2)
    assert [(path, body["cents"]) for path, body in received.values()] == [("/accounts/ada", n) for n in (500, -200)]
    assert list(received) == [f'"delivery:tell:{body["key"]}"' for _, body in received.values()]

    shared.write_text(BALANCES.replace(":data.cents", "2 * :data.cents") + hook + TELL.replace('"a"', '"b"'))
    assert "changed deliveries.tell" in (await run("node reload")).stdout
    await run("resource pause books")
    await run("delivery rebuild balances --yes")
    site.sql("DELETE FROM balances")
    await run("resource resume books")
    await site.move("ada", 1)
    await site.move("bob", 2)
    await site.has_balances(("ada", 602, 3), ("bob", 144, 2))
    await eventually_async(lambda: len(received) > 2)
    assert [(path, body["cents"]) for path, body in received.values()][2:] == [("/accounts/bob", 2)]

    shared.write_text(BALANCES)
    for node in ("n1", "n2", "n3"):
        site.processes[node].send_signal(signal.SIGHUP)
        await eventually_async(lambda: '"removed": ["deliveries.tell"' in (site.folder / f"{node}.log").read_text())  # noqa: B023
    await run("delivery delete tell")
    await run("check health --strict")
    await site.stop("n1", "n2", "n3")


async def test_the_records_follow_the_data_directory_through_a_restore_and_to_a_new_member(site):
    run = site.run
    (site.folder / "shared.toml").write_text(BALANCES)
    await site.found("n1")
    await site.move("ada", 5)
    await run("snapshot save backup")
    await site.move("ada", 60)
    await site.has_balances(("ada", 65, 2))
    await site.stop("n1")
    (site.folder / "n1").rename(site.folder / "old")
    await run("snapshot restore backup n1")
    site.start("n1")
    await run("wait --for ready --timeout 40s")
    await run("cluster release")
    assert json.loads((await run("delivery list -o json")).stdout)["items"][0]["restored"]
    await run("delivery confirm balances")

    steps = json.loads(
        (await run(f"member config n2 {site.addresses['n2']} --like n1.toml --out n2.toml -o json")).stdout
    )
    assert (steps["needs_program"], steps["next"][0]) == (False, "fencepost node start --config n2.toml")
    site.start("n2")
    await run(steps["next"][1])
    await run("cluster transfer-leader n2")
    await site.move("ada", 700)
    await site.has_balances(("ada", 765, 2))
    assert (await run("record read --raw")).stdout == '{"cents": 5}\n{"cents": 700}\n'


async def test_workers_behind_a_delivery_get_typed_records(site):
    (site.folder / "shop.py").write_text(WORKER)
    listen, told = site.addresses["n4"], site.folder / "told"
    await site.run(f"definitions shop:outbox --service http://{listen} --out shared.toml")
    assert (
        '[deliveries.tell]\nresource = "mail"\neffect = "tell"\nprefix = "a"\n'
        in (site.folder / "shared.toml").read_text()
    )
    site.spawn("worker", "worker", "shop:outbox", "--listen", listen)
    await site.found("n1")
    for stream, cents in (("ada", 500), ("bob", 70), ("ada", -200)):
        await site.move(stream, cents)
    await eventually_async(lambda: told.exists() and told.read_text() == "ada 1 500\nada 2 -200\n", within_s=30)
