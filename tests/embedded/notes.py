"""Releases of a small program on SQLite, with the mistakes that an operator has to deal with."""

from sqlite3 import Connection
from uuid import uuid4

from fencepost import ApplyContext, SqliteMachine

from ..waiting import eventually_async
from .upgrades import Fleet

SCHEMA = "CREATE TABLE notes (k INTEGER PRIMARY KEY, text TEXT, stamp TEXT)"


def write(db: Connection, context: ApplyContext, text: str) -> None:
    if text.startswith("bad"):
        raise KeyError(text)
    if text == "clear":
        db.execute("DELETE FROM notes")
    else:
        db.execute("INSERT INTO notes (text, stamp) VALUES (?, ?)", (text, context.index))


def write_at_random(db: Connection, context: ApplyContext, text: str) -> None:
    db.execute("INSERT INTO notes (text, stamp) VALUES (?, ?)", (text, str(uuid4())))


def first(path):
    return SqliteMachine(path, schema=SCHEMA, apply=write, apply_on="all")


def unique(path):
    return SqliteMachine(
        path, schema=SCHEMA, apply=write, migrations=["CREATE UNIQUE INDEX once ON notes (text)"], apply_on="all"
    )


def careless(path):
    return SqliteMachine(path, schema=SCHEMA, apply=write_at_random, apply_on="all")


def three(program, **options) -> Fleet:
    return Fleet(program, program, program, on_disk=True, **options)


async def propose(fleet: Fleet, *texts: str) -> None:
    for text in texts:
        await fleet.nodes[await fleet.leader()].propose(text)


async def release(fleet: Fleet, program, *names: str) -> None:
    for name in names or fleet.names:
        await fleet.deploy(program, name)
        await eventually_async(lambda name=name: fleet.nodes[name].status.leader)


async def rows(fleet: Fleet, name: str) -> list:
    return await fleet.nodes[name].read(lambda db: db.execute("SELECT * FROM notes ORDER BY k").fetchall())
