"""Apply on the leader, with Alembic and Django; a client's proposals, priorities and a last snapshot."""

import asyncio
import os
import shlex
import sqlite3
import subprocess
import sys
import tempfile
import time
from contextlib import AsyncExitStack, closing
from dataclasses import dataclass, replace
from importlib.util import find_spec
from pathlib import Path
from uuid import UUID, uuid4

import fencepost
from fencepost import Client, FieldUnknown, Node, NodeSettings, ProposalRejected, SqliteMachine, SyncClient

FP = shlex.split(os.environ.get("FP") or "fencepost")
PEERS = {"n1": "127.0.0.1:26501", "n2": "127.0.0.1:26502"}
CLIENTS = {"n1": "127.0.0.1:26601", "n2": "127.0.0.1:26602"}
SETTINGS = NodeSettings(cluster_id="desk", node_id="n1", data_dir="n1", peer=PEERS["n1"], client=CLIENTS["n1"])
REVISION = """import sqlalchemy as sa
from alembic import op
revision, down_revision = "meal", None
def upgrade():
    with op.batch_alter_table("guests", recreate="always") as guests:
        guests.add_column(sa.Column("meal", sa.String, server_default="fish"))
"""


@dataclass
class Guest:
    name: str


@dataclass
class HungryGuest:
    name: str
    meal: str = ""


@dataclass
class Ticket:
    name: str
    code: UUID


def equal(found, wanted):
    assert found == wanted, f"{found!r}, not {wanted!r}"


async def refused(kind, work):
    try:
        await work
    except kind:
        return
    raise AssertionError(f"{kind.__name__} was not raised")


async def until(ask, wanted):
    end = time.monotonic() + 120
    while (found := ask()) != wanted and time.monotonic() < end:  # noqa: ASYNC110 - there is no event to wait for
        await asyncio.sleep(0.1)
    equal(found, wanted)


def issue(db, context, guest: Guest) -> Ticket:
    db.execute("INSERT INTO tickets VALUES (?, ?)", (guest.name, str(code := uuid4())))
    return Ticket(guest.name, code)


def without_a_loop():
    with SyncClient(list(CLIENTS.values()), timeout_s=90) as client:
        return client.propose(Guest("Ann"), id="visit-1").result


async def two_nodes():
    def member(name):
        others = {other: address for other, address in PEERS.items() if other != name}
        place = {"node_id": name, "data_dir": name, "peer": PEERS[name], "client": CLIENTS[name], "peers": others}
        schema = "CREATE TABLE tickets (name UNIQUE, code)"
        machine = SqliteMachine(f"{name}.db", schema=schema, apply=issue, apply_on="leader")
        # With its shorter timeout n1 is elected, so that only the priority can make n2 the leader.
        rank = {"election_timeout_s": 2} if name == "n1" else {"election_timeout_s": 5, "priority": 10}
        return Node(replace(SETTINGS, **place, **rank), machine)

    async with AsyncExitStack() as stack:
        nodes = [await stack.enter_async_context(member(name)) for name in PEERS]
        client = await stack.enter_async_context(Client(list(CLIENTS.values()), timeout_s=90))
        first = await client.propose(Guest("Ann"), id="visit-1", result_type=Ticket)
        equal((first.result.name, first.replayed, first.command_ids), ("Ann", False, ()))
        for node in nodes:
            again = await node.propose(Guest("Ann"), id="visit-1", timeout_s=60)
            equal((again.result, again.index, again.replayed), (first.result, first.index, True))
            codes = await node.read(lambda db: db.execute("SELECT code FROM tickets").fetchall(), timeout_s=60)
            equal(codes, [(str(first.result.code),)])
        equal((await asyncio.to_thread(without_a_loop))["name"], "Ann")
        await refused(ProposalRejected, client.propose(Guest("Ann"), id="visit-2"))
        await refused(FieldUnknown, client.propose(HungryGuest("Bob", "soup"), id="visit-3"))
        await until(lambda: nodes[0].status.leader, "n2")
        equal(list((await client.status()).priorities), ["n2"])


class Total:
    def __init__(self):
        self.total, self.applied = 0, 0

    def apply(self, index: int, term: int, number: int) -> int:
        self.total, self.applied = self.total + number, self.applied + 1
        return self.total

    def snapshot(self):
        return [str(self.total).encode()]

    def restore(self, chunks):
        self.total = int(b"".join(chunks))


async def a_snapshot_at_the_stop():
    settings = replace(SETTINGS, snapshot_bytes=1 << 20, retained_bytes=1 << 20)
    for total in (5, 10):
        async with Node(settings, machine := Total(), snapshot_at_stop=True) as node:
            equal(((await node.propose(5, timeout_s=60)).result, machine.applied), (total, 1))


async def with_alembic():
    """The file is imported with its foreign keys off, so a guest may lack a table."""
    with closing(sqlite3.connect("old.db")) as db:
        db.executescript("CREATE TABLE tables (number INTEGER PRIMARY KEY)")
        db.executescript("CREATE TABLE guests (name TEXT, seat INTEGER REFERENCES tables (number))")
    line = "machine import old.db n1 --cluster-id desk --node n1 --schema schema.sql --pragma foreign_keys=off"
    subprocess.run([*FP, *line.split()], check=True, capture_output=True, timeout=180)
    Path("migrations/versions").mkdir(parents=True)
    Path("migrations/versions/meal.py").write_text(REVISION)

    def seat(db, context, name: str) -> str:
        return db.execute("INSERT INTO guests (name, seat) VALUES (?, 7) RETURNING meal", (name,)).fetchall()[0][0]

    migrations = [
        fencepost.alembic_upgrade("migrations", "deleted", removed=True),
        fencepost.alembic_upgrade("migrations", "meal", version_table="revisions"),
    ]
    options = {"migrations": migrations, "pragmas": {"foreign_keys": False}, "apply_on": "leader"}
    machine = SqliteMachine("guests.db", schema=Path("schema.sql").read_text(), apply=seat, **options)
    async with Node(replace(SETTINGS, bootstrap=False), machine) as node:
        await until(lambda: node.status.machine_version, 3)
        equal((await node.propose("Ann", timeout_s=60)).result, "fish")
        equal(await node.read(lambda db: db.execute("SELECT * FROM revisions").fetchall()), [("meal",)])


async def with_django():
    import django
    from django.conf import settings

    database = {"ENGINE": "fencepost.django.backend", "NAME": "unused.db"}
    settings.configure(
        INSTALLED_APPS=["django.contrib.contenttypes", "django.contrib.auth"], DATABASES={"default": database}
    )
    django.setup()
    from django.contrib.auth.models import User

    @fencepost.with_django
    def join(connection, context, name: str) -> int:
        return User.objects.create(username=name).id

    names = ("contenttypes.0002_remove_content_type_name", "auth.0012_alter_user_first_name_max_length")
    migrations = [fencepost.django_migration(*names), fencepost.django_migration(removed=["blog.0001_initial"])]
    options = {"migrations": migrations, "on_connect": fencepost.add_django_functions, "apply_on": "leader"}
    async with Node(SETTINGS, SqliteMachine("users.db", schema="", apply=join, **options)) as node:
        await until(lambda: node.status.machine_version, 3)
        equal((await node.propose("ada", timeout_s=60)).result, 1)
        await refused(ProposalRejected, node.propose("ada"))
        query = fencepost.with_django(lambda connection: User.objects.filter(date_joined__month__gte=1).count())
        equal(await node.read(query), 1)


bad = False
for part in (two_nodes, a_snapshot_at_the_stop, with_alembic, with_django):
    with tempfile.TemporaryDirectory() as folder:
        os.chdir(folder)
        try:
            if not part.__name__.startswith("with_") or find_spec(part.__name__.removeprefix("with_")):
                asyncio.run(part())
        except Exception as error:
            bad = True
            print(f"{part.__name__.replace('_', ' ')}: {type(error).__name__}: {error}".splitlines()[0])
        os.chdir("..")
sys.exit(bad)
