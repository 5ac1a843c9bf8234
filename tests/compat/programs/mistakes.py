"""``fencepost machine``, ``on_error``, ``hold_version``, timers, SQLAlchemy and ``on_connect``."""

import asyncio
import json
import os
import shlex
import sqlite3
import subprocess
import sys
import tempfile
import urllib.request
from contextlib import closing, contextmanager
from datetime import timedelta
from importlib.util import find_spec
from pathlib import Path

import msgspec

from fencepost import (
    ApplyContext,
    FencepostError,
    Node,
    NodeSettings,
    Outbox,
    ProposalAbandoned,
    ProposalRejected,
    SqliteMachine,
    enqueue_cancel,
    schema_sql,
    with_session,
)
from fencepost.testing import Cluster, simulate

FP = shlex.split(os.environ.get("FP") or "fencepost")
PORTS = {"peer": "127.0.0.1:26501", "client": "127.0.0.1:26601", "http": "127.0.0.1:26701"}
SCHEMA = "CREATE TABLE words (word)"


def equal(found, wanted):
    assert found == wanted, f"{found!r}, not {wanted!r}"


@contextmanager
def raises(kind, code):
    try:
        yield
    except kind as error:
        equal(error.code, code)
        return
    raise AssertionError(f"no {kind.__name__}")


async def until(ask, wanted):
    for _ in range(1200):
        if (found := await ask()) == wanted:
            return
        await asyncio.sleep(0.05)
    equal(found, wanted)


def told(text):
    with open(os.environ.get("COMPAT_SAID") or os.devnull, "a") as said:
        said.write(text)
    return text


async def fp(line, code=0, endpoints=PORTS["client"]):
    words, variables = [*FP, *line.split(), "-o", "json"], os.environ | {"FENCEPOST_ENDPOINTS": endpoints}
    options = {"env": variables, "stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "timeout": 180}
    done = await asyncio.to_thread(subprocess.run, words, **options)
    assert done.returncode == code, f"fencepost {line}: exit code {done.returncode}, not {code}"
    return json.loads(told(done.stdout.decode()) or "{}")


def metrics():
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(f"http://{PORTS['http']}/metrics", timeout=60) as answer:
        return told(answer.read().decode())


def words(db):
    return [word for (word,) in db.execute("SELECT word FROM words ORDER BY rowid")]


def add(db, context: ApplyContext, word: str) -> int:
    row = db.execute("INSERT INTO words (word) VALUES (?)", (word,)).lastrowid
    if word == "typo":
        raise KeyError(word)
    return row


async def an_imported_database():
    def started(*migrations):
        machine = SqliteMachine("words.db", schema=Path("words.sql").read_text(), apply=add, migrations=migrations)
        settings = NodeSettings(cluster_id="words", node_id="n1", data_dir="n1", bootstrap=False, **PORTS)
        return Node(settings, machine, hold_version=True)

    with closing(sqlite3.connect("old.db")) as db:
        db.executescript(f"{SCHEMA}; INSERT INTO words VALUES ('old')")
    place = f"--cluster-id words --node n1 --nodes n1={PORTS['peer']}"
    equal((await fp(f"machine import old.db n1 {place} --schema words.sql"))["findings"], [])
    async with started() as node:
        equal((await node.propose("new", timeout_s=60)).result, 2)
    async with started("ALTER TABLE words ADD COLUMN language", "DROP TABLE missing") as node:
        for _ in range(2):
            with raises(ProposalAbandoned, "PROPOSAL_ABANDONED"):
                await node.propose("typo", id="typo", timeout_s=60)
        equal((node.status.machine_version, list(node.status.version_held_back_by)), (1, ["n1"]))
        equal((await fp("machine upgrade --dry-run"))["version"], 3)
        await fp("machine upgrade --yes", 8)
        status = await fp("machine status")
        found = status["findings"]
        equal(
            (status["admitted"]["version"], found["abandoned_count"], found["failed_migration"]["version"]), (2, 1, 3)
        )
        assert 'cause="abandoned"' in await asyncio.to_thread(metrics), "no metric has the finding"
        assert "KeyError" in (await fp("machine dismiss"))["abandoned"][0]["error"], "the exception is not named"
        equal((await fp("machine shrink --yes"))["members"][0]["rewrite"]["state"], "done")
        equal((await fp("machine export plain.db"))["cluster_id"], "words")
    with closing(sqlite3.connect("plain.db")) as db:
        equal((words(db), db.execute("SELECT name FROM sqlite_master").fetchall()), (["old", "new"], [("words",)]))


async def split_replicas():
    def machine(path):
        def apply(db, context: ApplyContext, word: str) -> None:
            add(db, context, Path(path).stem)

        return SqliteMachine(path, schema=SCHEMA, apply=apply, compare=True, apply_on="all")

    async def is_split():
        return bool((await client.call("machine.status", {}, leader=True))["findings"]["split"])

    async with Cluster(2, machine=machine, election_timeout_s=2) as cluster, cluster.client(timeout_s=60) as client:
        await cluster.nodes["n1"].propose("name", timeout_s=60)
        await until(is_split, True)
        equal((await fp("machine keep n2 --yes", endpoints=",".join(cluster.endpoints)))["replaced"], ["n1"])
        await until(lambda: cluster.nodes["n1"].read(words, timeout_s=60), ["n2"])


class Total:
    total = 0

    def apply(self, context: ApplyContext, amount: int) -> int:
        if amount < 0:
            raise ProposalRejected("negative")
        self.total += 1
        self.total += 100 // amount
        return self.total

    def snapshot(self):
        return [str(self.total).encode()]

    def restore(self, chunks):
        self.total = int(b"".join(chunks))


async def abandoning_in_memory():
    async with Cluster(3, machine=Total, on_error="abandon") as cluster:
        node = cluster.nodes["n1"]
        with raises(ProposalRejected, "PROPOSAL_REJECTED"):
            await node.propose(-1)
        with raises(ProposalAbandoned, "PROPOSAL_ABANDONED"):
            await node.propose(0)
        equal((await node.propose(50)).result, 3)


async def stopping_on_disk():
    settings = NodeSettings(cluster_id="words", node_id="n1", data_dir="n1", **PORTS)
    with raises(FencepostError, "INTERNAL"):
        async with Node(settings, SqliteMachine("words.db", schema=SCHEMA, apply=add), on_error="stop") as node:
            await asyncio.gather(node.propose("typo", timeout_s=60), return_exceptions=True)
            assert "KeyError" in node.status.failure, node.status
            await asyncio.wait_for(node.stopped(), 60)


class Hold(msgspec.Struct, tag=True):
    word: str
    is_confirmed: bool


class Expire(msgspec.Struct, tag=True):
    word: str


async def timers():
    outbox = Outbox()
    expire = outbox.timer(Expire)

    def apply(db, context: ApplyContext, proposal: Hold | Expire) -> None:
        if isinstance(proposal, Expire):
            db.execute("DELETE FROM words WHERE word = ?", (proposal.word,))
            return
        add(db, context, proposal.word)
        timer = expire.enqueue(context, Expire(proposal.word), not_before=timedelta(minutes=1))
        if proposal.is_confirmed:
            enqueue_cancel(context, timer)

    async with Cluster(
        1, machine=lambda path: SqliteMachine(path, schema=SCHEMA, apply=apply), outbox=outbox
    ) as cluster:
        node = cluster.nodes["n1"]
        await node.propose(Hold("confirmed", True))
        applied = await node.propose(Hold("expired", False))
        equal(await node.read(words), ["confirmed", "expired"])
        await applied.commands[0].result(timeout_s=120)
        equal(await node.read(words), ["confirmed"])


async def with_sqlalchemy():
    from sqlalchemy import func, select
    from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column

    class Base(DeclarativeBase):
        pass

    class Guest(Base):
        __tablename__ = "guests"
        name: Mapped[str] = mapped_column(primary_key=True)

    @with_session
    def invite(session, context: ApplyContext, name: str) -> None:
        session.add(Guest(name=name))

    @with_session
    def invite_the_host(session, context: ApplyContext) -> None:
        session.add(Guest(name="Host"))

    def prepare(db):
        db.create_function("fold", 1, str.casefold, deterministic=True)

    steps = {"schema": schema_sql(Base.metadata), "migrations": [invite_the_host]}
    machine = SqliteMachine("guests.db", apply=invite, on_connect=prepare, **steps)
    async with Node(NodeSettings(cluster_id="guests", node_id="n1", data_dir="n1", **PORTS), machine) as node:
        await node.propose("Strauß", timeout_s=60)
        with raises(ProposalRejected, "PROPOSAL_REJECTED"):
            await node.propose("Host")
        folded = select(func.fold(Guest.name)).order_by(Guest.name)
        equal(await node.read(with_session(lambda session: session.scalars(folded).all())), ["host", "strauss"])


bad = False
for part in (an_imported_database, split_replicas, abandoning_in_memory, stopping_on_disk, timers, with_sqlalchemy):
    with tempfile.TemporaryDirectory() as folder:
        os.chdir(folder)
        try:
            if part is not with_sqlalchemy or find_spec("sqlalchemy"):
                (simulate if part in (abandoning_in_memory, timers) else asyncio.run)(part())
        except Exception as error:
            bad = True
            print(f"{part.__name__.replace('_', ' ')}: {type(error).__name__}: {error}".splitlines()[0])
        os.chdir("..")
sys.exit(bad)
