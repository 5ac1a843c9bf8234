"""Accounts with a journal, as a user would write them. Each release is a copy of this file with other TRAITS."""

import random
import sqlite3
import time
from collections.abc import Callable, Iterable
from datetime import timedelta
from functools import partial
from pathlib import Path
from typing import Any

from msgspec import Struct

from fencepost import ApplyContext, EffectContext, Ending, Outbox, ProposalRejected, SqliteMachine

TRAITS: tuple[str, ...] = ()

POISON_CENTS = 13
SHAKY_CENTS = 17
"""A payment of this amount calls the SQL function ``echo``."""
SET, FIRED = "timer set", "timer fired"
SCHEMA = """
CREATE TABLE accounts (name TEXT PRIMARY KEY, cents INTEGER NOT NULL);
CREATE TABLE journal (position INTEGER PRIMARY KEY, id TEXT, account TEXT, cents INTEGER, balance INTEGER, note, salt);
CREATE TABLE mailed (id TEXT);
CREATE TABLE rates (name TEXT, percent INTEGER);
INSERT INTO rates VALUES ('the rate', 100);
INSERT INTO accounts VALUES ('a', 0), ('b', 0), ('c', 0);
"""
_INDEX = "UNIQUE INDEX" if "bad-migration" in TRAITS else "INDEX"
_MIGRATION = f"ALTER TABLE journal ADD COLUMN entry INTEGER; CREATE {_INDEX} by_account ON journal (account);"

# The rig replaces these. They stand for imported modules, which are no part of a build.
FEE_CENTS = 0
uniform: Callable[[], float] = random.random
clock: Callable[[], float] = time.time
send: Callable[[str, str], None] = print
echo: Callable[[str, str], str] = "{1}".format
"""The SQL function ``echo``. It gets the node's name and a text, and returns the text unless the rig breaks it."""


class Pay(Struct, tag=True):
    id: str
    account: str
    cents: int
    if "field" in TRAITS:
        note: str = ""


class Refund(Pay):
    pass


class Mailed(Struct, tag=True):
    ending: Ending[str, str]


class Due(Struct, tag=True):
    id: str


class Receipt(Struct):
    position: int
    balance: int
    if "stamps" in TRAITS:
        stamp: str = ""
    if "result" in TRAITS:
        currency: str = "EUR"


Command: Any = Pay | Refund if "kind" in TRAITS else Pay
if "ending" in TRAITS:
    Command |= Mailed

outbox = Outbox()
outbox.handlers("mail", guarantee="keyed")
if "timer" in TRAITS:
    Command |= Due
    due = outbox.timer(Due)


@outbox.effect(resource="mail", on_end=Mailed if "ending" in TRAITS else None)
async def mail(context: EffectContext, payment: str) -> str:
    send(payment, context.operation_id)
    return "sent"


def apply(db: sqlite3.Connection, context: ApplyContext, command: Command) -> Receipt:
    if isinstance(command, Mailed):
        db.execute("INSERT INTO mailed VALUES (?)", (command.ending.request.split()[0],))
        return Receipt(0, 0)
    if isinstance(command, Due):
        db.execute("INSERT INTO mailed VALUES (?)", (f"{command.id} {FIRED}",))
        return Receipt(0, 0)
    cents = command.cents * db.execute("SELECT percent FROM rates").fetchone()[0] // 100
    cents += ("logic" in TRAITS and command.cents % 5 == 0) - FEE_CENTS * (command.cents < 0)
    balance = db.execute("SELECT cents FROM accounts WHERE name = ?", (command.account,)).fetchone()[0] + cents
    if "free" in TRAITS:
        return _pay_freely(db, context, command, cents, balance)
    if balance < 0:
        raise ProposalRejected("overdrawn")
    if "reworded" in TRAITS:
        db.execute(
            "UPDATE accounts SET cents = cents + :cents WHERE :name = name", {"cents": cents, "name": command.account}
        )
    else:
        db.execute("UPDATE accounts SET cents = ? WHERE name = ?", (balance, command.account))
    mail.enqueue(context, command.id)
    if "raising" in TRAITS and command.cents == POISON_CENTS:
        raise KeyError(command.cents)
    salt = uniform() if "random" in TRAITS else None
    position = db.execute(
        "INSERT INTO journal (id, account, cents, balance, note, salt) VALUES (?, ?, ?, ?, ?, ?) RETURNING position",
        (command.id, command.account, cents, balance, getattr(command, "note", ""), salt),
    ).fetchall()[0][0]
    if context.version > 1:
        db.execute("UPDATE journal SET entry = ? WHERE position = ?", (context.index, position))
    return Receipt(position, balance)


def _pay_freely(db: sqlite3.Connection, context: ApplyContext, command: Pay, cents: int, balance: int) -> Receipt:
    """Only a leader may run this. Each run has another stamp, which is in its answer, its row and its mail.

    Python computes every value, so the SQL would also succeed on a state that this run has not seen.
    """
    stamp = f"{clock():.6f}/{uniform():.9f}"
    [(position,)] = db.execute("SELECT coalesce(max(position), 0) + 1 FROM journal")
    db.execute("UPDATE accounts SET cents = ? WHERE name = ?", (balance, command.account))
    mail.enqueue(context, f"{command.id} {stamp}")
    if "timer" in TRAITS and uniform() < 0.3:
        due.enqueue(context, Due(command.id), not_before=timedelta(seconds=2 * uniform()))
        db.execute("INSERT INTO mailed VALUES (?)", (f"{command.id} {SET}",))
    if balance < 0 or uniform() < 0.05:
        raise ProposalRejected(f"declined at position {position - 1} with balance {balance - cents}, {stamp}")
    if "raising" in TRAITS and command.cents == POISON_CENTS:
        raise KeyError(stamp)
    salt = "echo(?)" if command.cents == SHAKY_CENTS else "?"
    db.execute(
        f"INSERT INTO journal (position, id, account, cents, balance, note, salt) VALUES (?, ?, ?, ?, ?, ?, {salt})",
        (position, command.id, command.account, cents, balance, getattr(command, "note", ""), stamp),
    )
    return Receipt(position, balance, stamp)


def _migrate_freely(db: sqlite3.Connection, context: ApplyContext) -> None:
    """It is deterministic unless the release is ``free``."""
    db.executescript(_MIGRATION)
    if "free" in TRAITS:
        rows = [(f"{uniform()}", *row) for row in db.execute("SELECT position FROM journal")]
        value = "echo(?)" if "shaky-migration" in TRAITS else "?"
        db.executemany(f"UPDATE journal SET entry = {value} WHERE position = ?", rows)


MIGRATIONS: list[Any] = [_migrate_freely if "stamps" in TRAITS else _MIGRATION] * ("migration" in TRAITS)


def digest(db: sqlite3.Connection) -> bytes:
    return repr(db.execute("SELECT * FROM accounts ORDER BY name").fetchall()).encode()


def on_disk(path: Path) -> SqliteMachine[Any, Receipt]:
    own = digest if "digest" in TRAITS else None
    return SqliteMachine(
        path,
        schema=SCHEMA,
        apply=apply,
        migrations=MIGRATIONS,
        digest=own,
        on_connect=lambda db: db.create_function("echo", 1, partial(echo, path.stem)),
        apply_on=None if "leader" in TRAITS else "all",
    )


class InMemory:
    """The same program as a machine in memory. It undoes nothing, so a command that raises leaves half a change."""

    machine_version = 1 + len(MIGRATIONS)

    def __init__(self) -> None:
        self.db = sqlite3.connect(":memory:", isolation_level=None)
        self.db.executescript(SCHEMA)

    def apply(self, context: ApplyContext, command: Command) -> Receipt:
        return apply(self.db, context, command)

    def migrate(self, context: ApplyContext) -> None:
        self.db.executescript(_MIGRATION)

    def snapshot(self) -> Iterable[bytes]:
        return ["\n".join(self.db.iterdump()).encode()]

    def restore(self, chunks: Iterable[bytes]) -> None:
        self.db.close()
        self.db = sqlite3.connect(":memory:", isolation_level=None)
        self.db.executescript(b"".join(chunks).decode())

    def __del__(self) -> None:
        self.db.close()

    if "digest" in TRAITS:

        def state_digest(self) -> bytes:
            return digest(self.db)
