"""A machine that applies on the leader, written against fencepost 0.8.0. It runs in the folder of its node.

python tickets.py fill KEPT    works, and says on stdout what the node has; KEPT is "snapshot" or "log"
python tickets.py open         says what the node has now, and goes on with it

In a folder named "everywhere", it is deterministic and has the default mode. A replay then runs its program again.
"""

import asyncio
import json
import sys
import time
import uuid
from pathlib import Path
from sqlite3 import Connection

import msgspec
from seats import FOR_EVER, has_version, reached, until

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
)

CLIENT = "127.0.0.1:26196"
ON_LEADER = Path.cwd().name != "everywhere"

# The machine's file holds a digest of these texts, so they must never change.
SCHEMA = """
CREATE TABLE guests (name TEXT PRIMARY KEY);
CREATE TABLE tickets (
    guest TEXT REFERENCES guests DEFERRABLE INITIALLY DEFERRED, code BLOB, sold REAL, at TEXT DEFAULT CURRENT_TIMESTAMP,
    cents INTEGER CHECK (cents > 0), mailed TEXT
);
CREATE TABLE halvings (cents INTEGER);
CREATE TRIGGER halve AFTER INSERT ON halvings WHEN new.cents > 1 BEGIN INSERT INTO halvings VALUES (new.cents / 2); END
"""
REBUILD = """
PRAGMA foreign_keys = OFF;
CREATE TABLE new_guests (name TEXT PRIMARY KEY, pin BLOB);
INSERT INTO new_guests (name) SELECT name FROM guests;
DROP TABLE guests;
ALTER TABLE new_guests RENAME TO guests
"""


class Sell(msgspec.Struct, tag=True):
    guest: str
    cents: int = 4


class Mailed(msgspec.Struct, tag=True):
    ending: Ending[str, None]


def chance(context: ApplyContext) -> tuple[bytes, float]:
    """A random value and the clock's time, which no later run can compute again."""
    return (uuid.uuid4().bytes, time.time()) if ON_LEADER else (bytes([context.index]), context.time_ns / 1e9)


def give_pins(db: Connection, context: ApplyContext) -> None:
    names = db.execute("SELECT name FROM guests ORDER BY name").fetchall()
    db.executemany("UPDATE guests SET pin = ? WHERE name = ?", [(chance(context)[0], name) for (name,) in names])


outbox = Outbox()
outbox.handlers("post", guarantee="keyed", horizon=0)


@outbox.effect(resource="post", on_end=Mailed)
async def mail(context: EffectContext, guest: str) -> None:
    with Path("calls.txt").open("a") as calls:
        calls.write(guest + "\n")


def apply(db: Connection, context: ApplyContext, proposal: Sell | Mailed) -> str:
    """The ticket is written before its guest, which only a deferred key allows."""
    if isinstance(proposal, Mailed):
        db.execute(
            "UPDATE tickets SET mailed = ? WHERE guest = ?", (proposal.ending.command_id, proposal.ending.request)
        )
        return ""
    code, sold = chance(context)
    row = {"guest": proposal.guest, "code": code, "sold": sold, "cents": proposal.cents}
    db.execute("INSERT INTO tickets (guest, code, sold, cents) VALUES (:guest, :code, :sold, :cents)", row)
    if proposal.guest == "faulty":
        raise KeyError(proposal.guest)
    if proposal.guest != "nobody":
        db.execute("INSERT INTO guests (name) VALUES (?)", (proposal.guest,))
    db.execute("INSERT INTO halvings VALUES (?)", (proposal.cents,))
    mail.enqueue(context, proposal.guest)
    return code.hex()


# -- what its developers do with it ---------------------------------------------------------------------

EARLY = {"first": Sell("Jürgen 🦔"), "orphan": Sell("nobody"), "unpaid": Sell("Bob", 0), "abandoned": Sell("faulty")}
LATE = {"free": Sell("Eve", 0)}
"""By id, the proposals before the migrations and after them. Only the last migration allows a free ticket."""


def started(*, is_migrated: bool) -> Node:
    """Nothing is forgotten by age, and the node takes no snapshot by itself."""
    machine = SqliteMachine(
        "tickets.db",
        schema=SCHEMA,
        apply=apply,
        migrations=[REBUILD, give_pins, {"ignore_check_constraints": True}] if is_migrated else [],
        pragmas={"recursive_triggers": True},
        apply_on="leader" if ON_LEADER else "all",
    )
    place = {"cluster_id": "tickets", "node_id": "n1", "data_dir": "data", "peer": "127.0.0.1:26096", "client": CLIENT}
    settings = NodeSettings(**place, retention_s=0, retention_count=0, snapshot_entries=0, retained_entries=1)
    return Node(settings, machine, outbox=outbox, retention=FOR_EVER)


def tables(db: Connection) -> dict:
    rows = {name: db.execute(f"SELECT rowid, * FROM {name} ORDER BY 1") for name in ("guests", "tickets", "halvings")}
    return {name: [repr(row) for row in each] for name, each in rows.items()}


async def answer(node: Node, client: Client, identity: str, proposal: Sell) -> dict:
    """It returns once the machine has heard that the ticket was mailed."""
    try:
        applied = await client.propose(proposal, id=identity)
    except FencepostError as error:
        return {"code": error.code}
    await reached(client, command := applied.command_ids[0], "succeeded")
    await until(lambda: node.read(lambda db: command in str(tables(db)), timeout_s=60), True, "whether it was mailed")
    await reached(client, (await client.get(command)).follow_ups[0].id, "succeeded")
    return {"index": applied.index, "result": applied.result, "replayed": applied.replayed, "command": command}


async def say(node: Node, client: Client) -> None:
    """Every proposal is repeated, and must get its first answer."""
    said = {"proposals": {name: await answer(node, client, name, each) for name, each in (EARLY | LATE).items()}}
    said |= {"tables": await node.read(tables), "version": node.status.machine_version}
    said["commands"] = {each.id: await client.call("command.get", {"id": each.id}) async for each in client.commands()}
    print(json.dumps(said, ensure_ascii=False))


async def fill(client: Client, kept: str) -> None:
    async with started(is_migrated=False) as node:
        codes = [(await answer(node, client, name, each)).get("code") for name, each in EARLY.items()]
        assert codes == [None, "PROPOSAL_REJECTED", "PROPOSAL_REJECTED", "PROPOSAL_ABANDONED"], codes
    async with started(is_migrated=True) as node:
        await has_version(node, 4)
        assert "result" in (free := await answer(node, client, "free", LATE["free"])), free
        await say(node, client)
        await node.backup("saved.snapshot")
        if kept == "snapshot":
            await node.snapshot()


async def go_on(client: Client) -> None:
    async with started(is_migrated=True) as node:
        await say(node, client)
        assert (orphan := await answer(node, client, "new-1", Sell("nobody"))) == {"code": "PROPOSAL_REJECTED"}, orphan
        for identity, proposal in {"new-2": Sell("Ann", 8), "new-3": Sell("Max", 0)}.items():
            assert "result" in (sold := await answer(node, client, identity, proposal)), sold
        halvings = await node.read(lambda db: [cents for (cents,) in db.execute("SELECT cents FROM halvings")])
        assert halvings == [4, 2, 1, 0, 8, 4, 2, 1, 0], f"the recursive trigger has written {halvings}"
        assert len(calls := Path("calls.txt").read_text().splitlines()) == 4, f"the handler was called for {calls}"
        findings = (await client.call("machine.status", {}, leader=True))["findings"]
        assert not any(each for name, each in findings.items() if not name.startswith("abandoned")), findings


async def main(what: str, *words: str) -> None:
    async with Client([CLIENT], timeout_s=90) as client:
        await {"fill": fill, "open": go_on}[what](client, *words)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
