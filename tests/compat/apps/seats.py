"""A state machine on disk that enqueues commands, written against fencepost 0.6.0. It runs in the folder of its node.

python seats.py fill KEPT     works, and says on stdout what the node has; KEPT is "snapshot" or "log"
python seats.py open          says what the node has now, and takes up what was left
python seats.py fill-busy     saves busy.snapshot while commands wait for their indexes, and prints a count
python seats.py busy COUNT    finds those commands in a directory that was restored from that backup
"""

import asyncio
import hashlib
import json
import re
import shutil
import sys
import time
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from sqlite3 import Connection

import msgspec

from fencepost import (
    ApplyContext,
    Client,
    EffectContext,
    Ending,
    MachineTooOld,
    Node,
    NodeSettings,
    NotFound,
    OperationIdReused,
    Outbox,
    Permanent,
    ProposalRejected,
    ProposalRetention,
    SqliteMachine,
    enqueue,
    enqueue_cancel,
)

FAR = datetime(2099, 1, 1, tzinfo=UTC)
FOR_EVER = ProposalRetention(10**6, 1 << 40, 10**9)
CLIENT = "127.0.0.1:26171"
LETTERS = 300

# The machine's file holds a digest of these texts, so they must never change.
SCHEMA = """
CREATE TABLE seats (seat INTEGER PRIMARY KEY, guest TEXT NOT NULL, command TEXT, at TEXT DEFAULT CURRENT_TIMESTAMP);
CREATE TABLE endings (number INTEGER PRIMARY KEY, command TEXT, state TEXT, result TEXT)
"""
MEALS = "ALTER TABLE seats ADD COLUMN meal TEXT NOT NULL DEFAULT 'none'"


def serve_soup(db: Connection, context: ApplyContext) -> None:
    db.execute("UPDATE seats SET meal = meal || ', soup of version ' || ?", (context.version,))


MIGRATIONS = [MEALS, serve_soup, "ALTER TABLE seats ADD COLUMN price INTEGER DEFAULT 7"]
"""The stored machine has version 3. The check raises it to 4."""


class Book(msgspec.Struct, tag=True):
    seat: int
    how: str
    guest: str = "Jürgen 🦔"


class Cancel(msgspec.Struct, tag=True):
    command: str


class Announce(msgspec.Struct, tag=True):
    news: int


class Ended(msgspec.Struct, tag=True):
    ending: Ending[Book | None, str]


def application():
    """An outbox belongs to one node."""
    outbox = Outbox()
    outbox.handlers("cards", guarantee="keyed", horizon=0)
    outbox.handlers("mail", guarantee="keyed", horizon=0)

    async def handle(context: EffectContext, booking: Book) -> str:
        with Path("calls.txt").open("a") as calls:
            calls.write(context.operation_id + "\n")
        if booking.how == "declined":
            raise Permanent("Karte abgelehnt")
        return f"receipt {booking.seat}"

    charge = outbox.effect("charge", resource="cards", on_end=Ended)(handle)
    send = outbox.effect("send", resource="mail", on_end=Ended)(handle)

    def apply(db: Connection, context: ApplyContext, command: Book | Cancel | Announce | Ended) -> tuple[str, int]:
        identity = ""
        match command:
            case Book(seat, how, guest):
                named = {"id": f"{how}-{seat}", "metadata": {"guest": guest}}
                if how == "unnamed":
                    identity = charge.enqueue(context, command)
                elif how == "waiting":
                    identity = send.enqueue(context, command, lane="büro", **named)
                elif how == "invalid":
                    identity = enqueue(context, "cards", "charge", b"x" * (2 << 20), id=named["id"])
                else:
                    due = FAR if how in ("far", "unwanted") else None
                    identity = charge.enqueue(context, command, not_before=due, **named)
                db.execute("INSERT INTO seats (seat, guest, command) VALUES (?, ?, ?)", (seat, guest, identity))
                if context.version >= 2:
                    db.execute("UPDATE seats SET meal = 'bread' WHERE seat = ?", (seat,))
            case Cancel(identity):
                enqueue_cancel(context, identity)
            case Announce(news):
                for number in range(LETTERS):
                    send.enqueue(context, Book(number, "news"), id=f"news-{news}-{number}", lane="news")
            case Ended(ending):
                values = (ending.command_id, str(ending.state), ending.result)
                db.execute("INSERT INTO endings (command, state, result) VALUES (?, ?, ?)", values)
        return identity, context.version

    return outbox, apply


# -- what its developers do with it ---------------------------------------------------------------------

BOOKINGS = {
    1: {1: "paid", 2: "far", 3: "waiting"},
    2: {4: "unnamed", 5: "declined", 6: "unwanted", 7: "invalid"},
    3: {8: "waiting", 9: "paid", 10: "declined"},
}
"""By version and seat. The machine has not yet got the endings of the last version."""


def tables(db: Connection) -> dict:
    return {name: db.execute(f"SELECT * FROM {name} ORDER BY 1").fetchall() for name in ("seats", "endings")}


def digest(db: Connection) -> bytes:
    return hashlib.sha256(json.dumps(tables(db)).encode()).digest()


def started(version: int) -> Node:
    """Nothing is forgotten by age, and the node takes no snapshot by itself."""
    outbox, apply = application()
    machine = SqliteMachine("seats.db", schema=SCHEMA, apply=apply, migrations=MIGRATIONS[: version - 1], digest=digest)
    place = {"cluster_id": "seats", "node_id": "n1", "data_dir": "data", "peer": "127.0.0.1:26071", "client": CLIENT}
    settings = NodeSettings(**place, retention_s=0, retention_count=0, snapshot_entries=0, retained_entries=1)
    return Node(settings, machine, outbox=outbox, retention=FOR_EVER)


async def until(ask, wanted: object, what: str) -> None:
    end = time.monotonic() + 60
    while (found := await ask()) != wanted:
        assert time.monotonic() < end, f"{what}: {found!r}, not {wanted!r}"
        await asyncio.sleep(0.05)


async def has_version(node: Node, version: int) -> None:
    await until(lambda: node.read(lambda db: node.status.machine_version, timeout_s=60), version, "the version")


async def reached(client: Client, identity: str, state: str) -> None:
    async def ask():
        with suppress(NotFound):
            return (await client.get(identity)).state

    await until(ask, state, identity)


async def has_endings(node: Node, client: Client, count: int) -> list:
    """The machine's endings, once it has so many and the outbox has none left for it."""

    async def ask():
        endings = (await node.read(tables))["endings"]
        return len(endings), {each.state async for each in client.commands(resource="state-machine")}

    await until(ask, (count, {"succeeded"}), "the number of endings in the machine, and their states in the outbox")
    return [tuple(each[1:]) for each in (await node.read(tables))["endings"]]


async def book(node: Node, seat: int, how: str) -> dict:
    applied = await node.propose(Book(seat, how), id=f"booking-{seat}", timeout_s=60)
    said = {"index": applied.index, "term": applied.term, "result": applied.result, "replayed": applied.replayed}
    return said | {"commands": [each.operation_id for each in applied.commands]}


async def rejected(node: Node, identity: str, seat: int) -> str:
    try:
        await node.propose(Book(seat, "twice"), id=identity)
    except ProposalRejected as error:
        return error.code
    raise AssertionError(f"seat {seat} was booked twice")


async def say(node: Node, client: Client) -> None:
    """Every proposal is repeated, and must get its first result."""
    said = {
        "proposals": {seat: await book(node, seat, how) for each in BOOKINGS.values() for seat, how in each.items()},
        "rejected": await rejected(node, "booking-twice", 1),
        "version": node.status.machine_version,
        "tables": await node.read(tables),
        "commands": {each.id: await client.call("command.get", {"id": each.id}) async for each in client.commands()},
    }
    print(json.dumps(said))


def copy_machine(folder: str) -> None:
    Path(folder).mkdir()
    for file in Path().glob("seats.db*"):
        shutil.copy(file, folder)


async def fill(client: Client, kept: str) -> None:
    async with started(1) as node:
        await client.pause("mail", note="Inventur")
        for seat, how in BOOKINGS[1].items():
            await book(node, seat, how)
        await rejected(node, "booking-twice", 1)
        await has_endings(node, client, 1)
    copy_machine("outdated")
    async with started(2) as node:
        await has_version(node, 2)
        for seat, how in BOOKINGS[2].items():
            await book(node, seat, how)
        await node.propose(Cancel("unwanted-6"))
        await has_endings(node, client, 5)
    async with started(3) as node:
        await has_version(node, 3)
        await client.pause("state-machine")
        for seat, how in BOOKINGS[3].items():
            await book(node, seat, how)
        for identity, state in {"paid-9": "succeeded", "declined-10": "failed"}.items():
            await reached(client, identity, state)
            await reached(client, (await client.get(identity)).follow_ups[0].id, "committed")
        await say(node, client)
        await node.backup("saved.snapshot")
        if kept == "snapshot":
            await node.snapshot()
    assert any(Path("data/snapshots").glob("*.snapshot")) == (kept == "snapshot")


async def fill_busy(client: Client) -> None:
    """A backup with enqueued commands that have no index yet: the chunks `E` in docs/contributing/encodings.md."""
    async with started(3) as node:
        await client.pause("mail")
        for news in range(20):
            await node.propose(Announce(news), timeout_s=60)
            await node.backup(f"{news}.snapshot")
            if re.search(rb"(?s)M\0\0\0\x02....E", Path(f"{news}.snapshot").replace("busy.snapshot").read_bytes()):
                print(news + 1)
                return
    raise AssertionError("no backup has a waiting item")


async def busy(client: Client, count: str) -> None:
    async def listed():
        return [each.id async for each in client.commands(resource="mail")]

    async with started(3):
        wanted = [f"news-{news}-{number}" for news in range(int(count)) for number in range(LETTERS)]
        await until(listed, wanted, "the commands that had no index")


async def go_on(client: Client) -> None:
    async with started(3) as node:
        await say(node, client)
        with suppress(OperationIdReused):
            await node.propose(Book(1, "other"), id="booking-1")
            raise AssertionError("another proposal under an old id was taken")
        await rejected(node, "booking-twice-again", 9)
        assert (await client.resume("state-machine")).changed, "the endings were not paused"
        endings = sorted((await has_endings(node, client, 7))[5:])
        assert endings == [("declined-10", "failed", None), ("paid-9", "succeeded", "receipt 9")], endings
        assert (await client.resume("mail")).changed, "the mail was not paused"
        await has_endings(node, client, 9)
        await node.propose(Cancel("far-2"))
        await has_endings(node, client, 10)
        await client.discard("invalid-7")
        endings = sorted(each[:2] for each in (await has_endings(node, client, 11))[7:])
        states = {"far-2": "cancelled", "invalid-7": "failed", "waiting-3": "succeeded", "waiting-8": "succeeded"}
        assert endings == [*states.items()], endings
        calls = Path("calls.txt").read_text().split()
        assert calls[5:] == ["waiting-3", "waiting-8"], f"the handlers were called for {calls}"
    with suppress(MachineTooOld):
        async with started(2):
            raise AssertionError("a program of an older version has started")
    async with started(4) as node:
        await has_version(node, 4)
        assert (result := (await book(node, 11, "paid"))["result"]) == ("paid-11", 4), result
        await has_endings(node, client, 12)
        prices = await node.read(lambda db: db.execute("SELECT price, count(*) FROM seats GROUP BY 1").fetchall())
        assert prices == [(7, 11)], prices


async def main(what: str, *words: str) -> None:
    async with Client([CLIENT], timeout_s=90) as client:
        await {"fill": fill, "open": go_on, "fill-busy": fill_busy, "busy": busy}[what](client, *words)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
