"""Machines on disk, versions, the commands that a machine enqueues, and the test kit for all of these."""

import asyncio
import json
import os
import sqlite3
import sys
import tempfile
from contextlib import contextmanager
from dataclasses import dataclass, replace
from datetime import timedelta
from pathlib import Path

import msgspec

from fencepost import (
    ApplyContext,
    CommandFailed,
    DiskStateMachine,
    EffectContext,
    Ending,
    EnqueuedCommand,
    MachineTooOld,
    Node,
    NodeSettings,
    Outbox,
    Permanent,
    ProposalRejected,
    SnapshotFailed,
    SqliteMachine,
    StateMismatch,
    enqueue,
    enqueue_cancel,
)
from fencepost.testing import Cluster, StateMachineFaulty, check_state_machine, enqueued

SETTINGS = NodeSettings(
    cluster_id="shop", node_id="n1", data_dir="n1", peer="127.0.0.1:26501", client="127.0.0.1:26601"
)
SCHEMA = "CREATE TABLE seats (seat INTEGER PRIMARY KEY, charge UNIQUE, payment)"
MEALS = "ALTER TABLE seats ADD COLUMN meal TEXT DEFAULT 'soup'"


class Book(msgspec.Struct, tag=True):
    seat: int
    card: str = "good"


class Charged(msgspec.Struct, tag=True):
    ending: Ending[Book, str]


outbox = Outbox()
outbox.handlers("cards", guarantee="keyed")


@outbox.effect(resource="cards", on_end=Charged)
async def charge(context: EffectContext, booking: Book) -> str:
    if booking.card == "expired":
        raise Permanent("declined")
    return "charged"


def apply(db: sqlite3.Connection, context: ApplyContext, command: Book | Charged) -> int:
    match command:
        case Book(seat, card):
            identity = charge.enqueue(context, command)
            db.execute("INSERT INTO seats (seat, charge, payment) VALUES (?, ?, 'open')", (seat, identity))
            if card == "stolen":
                raise ProposalRejected("the card is stolen")
            if card == "lucky":
                db.execute("SELECT random()").fetchall()
        case Charged(ending):
            db.execute("UPDATE seats SET payment = ? WHERE charge = ?", (ending.state, ending.command_id))
    return context.version


def seats(path):
    return SqliteMachine(path, schema=SCHEMA, apply=apply, migrations=[MEALS], digest=lambda db: b"")


def reads_the_process_id(path):
    def apply(db: sqlite3.Connection, context: ApplyContext, seat: int) -> None:
        db.execute("INSERT INTO seats (seat, payment) VALUES (?, ?)", (seat, os.getpid()))

    return SqliteMachine(path, schema=SCHEMA, apply=apply, apply_on="all")


class Total(DiskStateMachine):
    """A storage engine of a user's own: one file, which each commit replaces."""

    def __init__(self, path):
        self.path = Path(path)

    def open(self):
        self.stored = json.loads(self.path.read_text()) if self.path.exists() else (0, [])
        self.total = self.stored[0]
        return [bytes.fromhex(bookmark) for _, bookmark in self.stored[1]]

    def apply(self, context: ApplyContext, command: int) -> int:
        if command < 0:
            raise ProposalRejected("negative")
        self.total += command
        return self.total

    def commit(self, index, bookmark, keep_from):
        self._store([*(each for each in self.stored[1] if each[0] >= keep_from), (index, bookmark.hex())])

    def _store(self, bookmarks):
        new = self.path.with_suffix(".new")
        new.write_text(json.dumps((self.total, bookmarks)))
        new.replace(self.path)
        self.stored = (self.total, bookmarks)

    def sync(self):
        pass  # This program never loses power.

    @contextmanager
    def view(self):
        yield self.stored[0]

    @contextmanager
    def snapshot(self):
        yield [str(self.stored[0]).encode()]

    def restore(self, chunks, index, bookmark):
        self.total = self.stored[0]  # The open batch is rolled back, also if reading the chunks raises.
        self.total = int(b"".join(chunks))
        self._store([(index, bookmark.hex())])

    def close(self):
        pass


@dataclass
class Versioned:
    """A machine in memory that takes a context."""

    machine_version: int
    migrated: tuple = ()

    def apply(self, context: ApplyContext, command: str) -> tuple[int, int, int, bool]:
        return context.version, context.index, context.term, context.time_ns > 0

    def migrate(self, context: ApplyContext) -> None:
        self.migrated += (context.version,)

    def snapshot(self):
        if self.migrated:
            raise ValueError("this version takes no snapshots")
        return [b"first"]

    def restore(self, chunks):
        self.migrated = ()


def equal(found, wanted):
    assert found == wanted, f"{found!r}, not {wanted!r}"


@contextmanager
def raises(kind, code=None):
    try:
        yield
    except kind as error:
        equal(code and error.code, code)
        return
    raise AssertionError(f"no {kind.__name__}")


async def until(node, query, wanted):
    for _ in range(1200):
        if (found := await node.read(query, timeout_s=60)) == wanted:
            return
        await asyncio.sleep(0.05)
    equal(found, wanted)


async def a_cluster_on_sqlite():
    async with Cluster(3, machine=seats, outbox=outbox, election_timeout_s=3) as cluster:
        await cluster.leader(timeout_s=60)
        node = cluster.nodes[name := await cluster.follower()]
        await until(node, lambda db: node.status.machine_version, 2)
        status = node.status
        equal(
            (dict(status.version_held_back_by), status.version_needs_cluster_upgrade, status.stalled), ({}, False, "")
        )
        applied = await node.propose(Book(1), id="one")
        assert isinstance(applied.commands[0], EnqueuedCommand), applied
        equal((applied.result, await applied.commands[0].result(timeout_s=60)), (2, "charged"))
        async with cluster.client() as client:
            equal((await client.get(applied.commands[0].operation_id)).enqueued_by, applied.index)
            equal(((status := await client.status()).machine.version, status.stalled), (2, ""))
        with raises(CommandFailed):
            await (await node.propose(Book(2, "expired"))).commands[0].result(60)
        for booking in (Book(1), Book(3, "stolen"), Book(3, "lucky")):
            with raises(ProposalRejected, "PROPOSAL_REJECTED"):
                await node.propose(booking)
        await cluster.restart(name)
        rows, node = [(1, "succeeded", "soup"), (2, "failed", "soup")], cluster.nodes[name]
        await until(node, lambda db: db.execute("SELECT seat, payment, meal FROM seats ORDER BY 1").fetchall(), rows)
        count, index = await node.read_with_index(lambda db: db.execute("SELECT count(*) FROM seats").fetchone()[0])
        equal((count, await node.snapshot() >= index), (2, True))


async def another_engine():
    for replayed in (False, True):
        async with Node(SETTINGS, Total("total.json")) as node:
            applied = await node.propose(5, id="five", timeout_s=60)
            equal((applied.result, applied.replayed, await node.read(lambda total: total)), (5, replayed, 5))
            with raises(ProposalRejected):
                await node.propose(-1)
    with raises(StateMismatch, "STATE_MISMATCH"):
        async with Node(replace(SETTINGS, data_dir="another"), Total("total.json")):
            pass


async def versions_in_memory():
    async with Node(SETTINGS, machine := Versioned(3)) as node:
        await until(node, lambda: machine.migrated, (2, 3))
        applied = await node.propose("hello")
        equal(applied.result, (3, applied.index, applied.term, True))
        with raises(SnapshotFailed, "SNAPSHOT_FAILED"):
            await node.snapshot()
    with raises(MachineTooOld, "MACHINE_TOO_OLD"):
        async with Node(SETTINGS, Versioned(2)):
            pass


def a_context_in_a_unit_test():
    context = ApplyContext(index=1, term=1, time_ns=10**18)
    equal(context.version, 1)
    identity = charge.enqueue(context, Book(7), lane="l", not_before=timedelta(seconds=1))
    enqueue(context, "cards", "charge", {"seat": 8}, id="unwanted")
    equal([each.operation_id for each in enqueued(context)], [identity, "unwanted"])
    enqueue_cancel(context, "unwanted")
    (command,) = enqueued(context)
    equal((command.lane, command.payload), ("l", b'{"card":"good","seat":7,"type":"Book"}'))
    equal(command.not_before_ns, 10**18 + 10**9)


def the_check_of_machines():
    check_state_machine(seats, [Book(7), Book(7, "expired")], earlier={1: [Book(1)]}, other_processes=False)
    check_state_machine(Total, [1, -1, 2], state=lambda total: total, other_processes=False)
    with raises(StateMachineFaulty):
        check_state_machine(reads_the_process_id, [1, 2])


if __name__ == "__main__":
    bad = False
    parts = (a_cluster_on_sqlite, another_engine, versions_in_memory, a_context_in_a_unit_test, the_check_of_machines)
    for part in parts:
        with tempfile.TemporaryDirectory() as folder:
            os.chdir(folder)
            try:
                if (work := part()) is not None:
                    asyncio.run(work)
            except Exception as error:
                bad = True
                print(f"{part.__name__.replace('_', ' ')}: {type(error).__name__}: {error}".splitlines()[0])
            os.chdir("..")
    sys.exit(bad)
