"""The fault matrix of ``effect_contract``. Nodes are frozen and crashed in the resource's own code too."""

import os
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from fencepost import Outbox, Permanent
from fencepost.application import database
from fencepost.testing import World, effect_contract
from fencepost.testing.contracts.cells import CELLS

from .support import DRIVERS, handler_of, pay, using

STEPS = int(os.environ.get("CONTRACT_STEPS", "2"))
"""At how many lines each cell interrupts a node, or 0 for all. Unless it is set, only sqlite3 runs those cells."""
LONG = "CONTRACT_STEPS" in os.environ
CONCURRENCY = 2


def refusing(context, payload, connection):
    result = yield from pay(context, payload, connection)
    if payload < 0:
        raise Permanent("a negative amount")
    return result


class BankWorld(World):
    effect, payload, other_payload, refused_payload = "pay", 1, 2, -1
    steps_in = tuple(Path(database.__file__).with_name(f"{each}.py") for each in ("attempt", "steps", "transaction"))

    def __init__(self, bank):
        self.bank = bank
        self.prefix = "fencepost." if bank.url else "fencepost_"
        self.tables = ["payments", *(self.prefix + each for each in ("fence", "claims", "operations", "lanes"))]
        self._execute(f"DELETE FROM {each}" for each in self.tables)

    def _execute(self, statements):
        if self.bank.url:
            self.bank.query(";".join(statements))
        else:
            with closing(sqlite3.connect(self.bank.path)) as connection:
                connection.executescript(f"BEGIN; {';'.join(statements)}; COMMIT")

    def node(self, cluster="cluster"):
        """Each node has a pool of exactly ``concurrency`` connections."""
        outbox = Outbox()
        outbox.database("db", connect=self.bank.limited(CONCURRENCY if self.bank.url else 1), concurrency=CONCURRENCY)
        outbox.effect("pay", resource="db")(handler_of(refusing, awaits=self.bank.awaits))
        return outbox._definition("db", cluster).resource

    def foreign(self):
        return self.node("another")

    def effects(self):
        return self.bank.payments()

    def save(self):
        self._execute(f"CREATE TABLE copy{n} AS SELECT * FROM {each}" for n, each in enumerate(self.tables))

    def restore(self, _):
        overriding = "OVERRIDING SYSTEM VALUE" if self.bank.url else ""
        self._execute(
            f"DELETE FROM {each}; INSERT INTO {each} {overriding} SELECT * FROM copy{n}"
            for n, each in enumerate(self.tables)
        )


@pytest.mark.endure
@using(*(each for each in DRIVERS if "pool" not in each))
async def test_a_database_holds_the_contract_of_a_fenced_resource(bank):
    if bank.awaits and "+" in bank.driver:  # Each node has its own event loop, and an async pool belongs to one.
        await bank.connected(bank.driver, poolclass=pytest.importorskip("sqlalchemy").NullPool)
    await bank.resource(token=None)  # This creates the ledger.
    only = (
        [each.name for each in CELLS if not each.steps and each.name != "lost-answer"]
        if bank.driver != "sqlite3" and not LONG
        else None
    )
    options = {"queryable": True, "ordered": True, "steps_max": STEPS, "only": only}
    report = effect_contract(lambda: BankWorld(bank), "fenced", **options)
    report.check()
    assert [each.name for each in report.cells if each.verdict != "held"] == []
    assert bank.refusals == 0
