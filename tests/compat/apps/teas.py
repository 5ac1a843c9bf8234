"""A shop on an imported database that has made its mistakes, written against fencepost 0.7.0.

It runs in the folder of its node, into which old.db was imported with ``--schema teas.sql``.

python teas.py original     writes old.db
python teas.py fill KEPT    works, and says on stdout what the node has; KEPT is "snapshot" or "log"
python teas.py open         says what the node has now, and takes up what was left
python teas.py damaged      must not serve the row that was altered in its file
"""

import asyncio
import json
import re
import shutil
import sqlite3
import sys
from contextlib import closing
from datetime import timedelta
from pathlib import Path
from sqlite3 import Connection

import msgspec
from seats import FAR, FOR_EVER, has_version, reached, until

from fencepost import (
    ApplyContext,
    Client,
    EffectContext,
    Ending,
    FencepostError,
    Node,
    NodeSettings,
    Outbox,
    SqliteMachine,
    enqueue_cancel,
)

CLIENT = "127.0.0.1:26191"
ORIGINAL = """
PRAGMA user_version = 42;
CREATE TABLE teas (name TEXT PRIMARY KEY, stock INTEGER NOT NULL);
CREATE INDEX folded ON teas (fold(name));
CREATE TABLE notes (number INTEGER PRIMARY KEY, text TEXT, at TEXT DEFAULT (datetime('now')));
INSERT INTO teas (rowid, name, stock) VALUES (3, 'Assam', 10), (70, 'Weißer Tee', 10), (900, 'WEISSER TEE', 0);
"""

# The machine's file holds a digest of these texts, so they must never change.
MIGRATIONS = ["ALTER TABLE teas ADD COLUMN price INTEGER DEFAULT 7", "CREATE UNIQUE INDEX one ON teas (fold(name))"]
"""The stored machine has version 2, because the migration to version 3 has failed on two rows of the import."""


class Sell(msgspec.Struct, tag=True):
    tea: str


class Drop(msgspec.Struct, tag=True):
    tea: str


class Remind(msgspec.Struct, tag=True):
    when: str


class Forget(msgspec.Struct, tag=True):
    timer: str


class Ring(msgspec.Struct, tag=True):
    when: str


class Ship(msgspec.Struct, tag=True):
    tea: str


class Shipped(msgspec.Struct, tag=True):
    ending: Ending[Ship, None]


def prepare(db: Connection) -> None:
    db.create_function("fold", 1, str.casefold, deterministic=True)


def note(db: Connection, text: str) -> int:
    """The function and the row id need the rules of feature level 7, and so does the time in the column's default."""
    statement = "WITH new(text) AS (VALUES (?)) INSERT INTO notes (text) SELECT text FROM new WHERE text REGEXP '.'"
    return db.execute(statement, (text,)).lastrowid


def application(is_corrected: bool):
    """The corrected program sells an unknown tea too, so it would change rows for an abandoned or skipped entry."""
    outbox = Outbox()
    outbox.handlers("post", guarantee="keyed", horizon=0)
    ring = outbox.timer(Ring)

    async def handle(context: EffectContext, parcel: Ship) -> None:
        with Path("calls.txt").open("a") as calls:
            calls.write(context.operation_id + "\n")

    ship = outbox.effect("ship", resource="post", on_end=Shipped)(handle)
    thank = outbox.effect("thank", resource="post")(handle)

    def apply(db: Connection, context: ApplyContext, proposal: Sell | Drop | Remind | Forget | Ring | Shipped) -> str:
        match proposal:
            case Sell(tea):
                number = note(db, f"sold {tea}")
                sold = db.execute("UPDATE teas SET stock = stock - 1 WHERE name = ?", (tea,)).rowcount
                if not sold and not is_corrected:
                    raise KeyError(tea)
                ship.enqueue(context, Ship(tea), id=f"parcel-{number}")
                return f"parcel-{number}"
            case Drop(tea):
                db.execute("DELETE FROM teas WHERE name = ?", (tea,))
            case Remind(when):
                return ring.enqueue(context, Ring(when), not_before=FAR if when == "far" else timedelta(milliseconds=1))
            case Forget(timer):
                enqueue_cancel(context, timer)
            case Ring(when):
                note(db, f"rang {when}")
            case Shipped(ending):
                note(db, f"thanked with {thank.enqueue(context, ending.request)}")
        return ""

    return outbox, apply


# -- what its developers do with it ---------------------------------------------------------------------

PROPOSALS = {
    "result-lost": Remind("far"),
    "sold": Sell("Assam"),
    "rung": Remind("early"),
    "unwanted": Remind("far"),
    "dismissed": Sell("Mate"),
    "skipped": Sell("Rooibos"),
    "abandoned": Sell("Pu-Erh"),
    "waiting": Remind("late"),
}
"""By id. The timer of the last one is due, but the machine has not got it yet."""


def started(version: int, *, is_corrected: bool = False, **options) -> Node:
    """Nothing is forgotten by age, and the node takes no snapshot by itself."""
    outbox, apply = application(is_corrected)
    steps = {"schema": Path("teas.sql").read_text(encoding="utf-8"), "migrations": MIGRATIONS[: version - 1]}
    machine = SqliteMachine("teas.db", apply=apply, on_connect=prepare, apply_on="all", **steps)
    place = {"cluster_id": "teas", "node_id": "n1", "data_dir": "data", "peer": "127.0.0.1:26091", "client": CLIENT}
    limits = {"retention_s": 0, "retention_count": 0, "snapshot_entries": 0, "retained_entries": 1}
    settings = NodeSettings(**place, **limits, bootstrap=False)
    return Node(settings, machine, outbox=outbox, hold_version=True, **{"retention": FOR_EVER, **options})


def tables(db: Connection) -> dict:
    return {name: db.execute(f"SELECT rowid, * FROM {name} ORDER BY 1").fetchall() for name in ("teas", "notes")}


async def answer(node: Node, identity: str) -> dict:
    try:
        applied = await node.propose(PROPOSALS[identity], id=identity, timeout_s=60)
    except FencepostError as error:
        return {"code": error.code}
    return {"index": applied.index, "result": applied.result, "replayed": applied.replayed}


async def has_notes(node: Node, count: int) -> list[str]:
    def texts(db: Connection) -> list[str]:
        return [text for (text,) in db.execute("SELECT text FROM notes ORDER BY number")]

    await until(lambda: node.read(lambda db: len(texts(db)), timeout_s=60), count, "the number of notes")
    return await node.read(texts)


async def findings(client: Client) -> dict:
    return (await client.call("machine.status", {}, leader=True))["findings"]


async def say(node: Node, client: Client) -> None:
    """Every proposal is repeated, and must get its first answer."""
    said = {"proposals": {identity: await answer(node, identity) for identity in PROPOSALS}}
    found = await findings(client)
    # The index is left out, because another SQLite makes the cluster try the migration again.
    said["failed migration"] = found["failed_migration"]["version"]
    said["abandoned"] = [[each["index"], each["error"]] for each in found["abandoned"]]
    said["version"] = node.status.machine_version
    said["tables"] = await node.read(tables)
    said["commands"] = {each.id: await client.call("command.get", {"id": each.id}) async for each in client.commands()}
    print(json.dumps(said, ensure_ascii=False))


async def skip() -> None:
    try:
        async with started(1, on_error="stop") as node:
            await answer(node, "skipped")
            await asyncio.wait_for(node.stopped(), 60)
    except FencepostError as error:
        index = int(re.search(r"skip_entries=\[(\d+)", f"{error} {error.next_step}")[1])
    async with started(1, on_error="stop", skip_entries=[index]) as node:
        await node.read(tables, timeout_s=60)


async def fill(client: Client, kept: str) -> None:
    async def failed_version() -> int | None:
        return ((await findings(client))["failed_migration"] or {}).get("version")

    async def rewrite() -> str | None:
        return ((await client.call("machine.status", {}, leader=True))["members"][0]["rewrite"] or {}).get("state")

    async with started(1, retention=FOR_EVER._replace(result_bytes=1)) as node:
        await answer(node, "result-lost")
        await answer(node, "sold")
    Path("outdated").mkdir()
    for file in Path().glob("teas.db*"):
        shutil.copy(file, "outdated")
    async with started(1) as node:
        await reached(client, (await has_notes(node, 2))[1].removeprefix("thanked with "), "succeeded")
        await reached(client, (await answer(node, "rung"))["result"], "succeeded")
        await node.propose(Forget(unwanted := (await answer(node, "unwanted"))["result"]))
        await reached(client, unwanted, "cancelled")
        assert await answer(node, "dismissed") == {"code": "PROPOSAL_ABANDONED"}
        await client.call("machine.dismiss", {}, leader=True)
        await client.call("machine.shrink", {}, leader=True)
        await until(rewrite, "done", "the rewriting of the file")
    await skip()
    async with started(3) as node:
        assert await answer(node, "abandoned") == {"code": "PROPOSAL_ABANDONED"}
        await client.call("machine.upgrade", {}, leader=True)
        await until(failed_version, 3, "the version whose migration has failed")
        await has_version(node, 2)
        await client.pause("state-machine")
        await reached(client, (await answer(node, "waiting"))["result"], "committed")
        await say(node, client)
        await node.backup("saved.snapshot")
        if kept == "snapshot":
            await node.snapshot()


async def go_on(client: Client) -> None:
    async with started(3, is_corrected=True) as node:
        await say(node, client)
        assert (await client.resume("state-machine")).changed, "the timers were not paused"
        assert (notes := await has_notes(node, 4))[2:] == ["rang early", "rang late"], notes
        await node.propose(Drop("WEISSER TEE"))
        await client.call("machine.dismiss", {}, leader=True)
        await client.call("machine.upgrade", {}, leader=True)
        await has_version(node, 3)
        assert (parcel := (await node.propose(Sell("Mate"))).result) == "parcel-5", parcel
        await reached(client, (await has_notes(node, 6))[5].removeprefix("thanked with "), "succeeded")
        assert len(calls := Path("calls.txt").read_text().split()) == 4, f"the handlers were called for {calls}"
        by_index = "SELECT rowid, stock, price FROM teas INDEXED BY folded WHERE fold(name) = 'weisser tee'"
        assert (rows := await node.read(lambda db: db.execute(by_index).fetchall())) == [(70, 10, 7)], rows
        assert not any((found := await findings(client)).values()), found


async def damaged(client: Client) -> None:
    """The file is still a valid database, so only its checksums can tell. The node may repair it or stop."""
    try:
        async with started(3) as node:
            notes = await has_notes(node, 3)
    except FencepostError as error:
        if error.code != "STORAGE_CORRUPT":
            raise
    else:
        assert notes[0] == "sold Assam", notes


async def original(client: Client) -> None:
    with closing(sqlite3.connect("old.db")) as db:
        prepare(db)
        db.executescript(ORIGINAL)


async def main(what: str, *words: str) -> None:
    async with Client([CLIENT], timeout_s=90) as client:
        await {"original": original, "fill": fill, "open": go_on, "damaged": damaged}[what](client, *words)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
