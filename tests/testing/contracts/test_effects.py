"""A world may return an effect of an ``Outbox`` as it is written."""

import sqlite3
import tempfile
from contextlib import closing
from dataclasses import dataclass
from functools import partial

import pytest

from fencepost import ConfigurationError, Outbox, Permanent
from fencepost.testing import Verdict, World, effect_contract


@dataclass
class Charge:
    cents: int


class Charges(World):
    payload, other_payload, refused_payload = Charge(1), Charge(2), Charge(-1)
    is_keyed = True

    def __init__(self):
        self.charged = []

    def node(self):
        outbox = Outbox()
        outbox.handlers("payments", guarantee="keyed")

        @outbox.around
        def outcomes(context):
            try:
                yield
            except ValueError as error:
                raise Permanent(str(error)) from error

        @outbox.effect(resource="payments", query=lambda context, order: context.operation_id in self.charged)
        def charge(context, order: Charge) -> int:
            assert context.effect == "charge"
            if order.cents < 0:
                raise ValueError("negative")
            if context.operation_id not in self.charged or not self.is_keyed:
                self.charged.append(context.operation_id)
            return order.cents

        return charge

    def effects(self):
        return self.charged


def test_an_effect_runs_with_its_payload_type_and_hooks():
    report = effect_contract(Charges, "keyed", only=["one-effect", "same-id-twice", "refused"])
    assert [cell.verdict for cell in report.cells] == [Verdict.HELD] * 3


def test_a_wrong_effect_is_still_caught():
    world = type("Unkeyed", (Charges,), {"is_keyed": False})
    assert effect_contract(world, "keyed", only=["same-id-twice"]).cells[0].verdict is Verdict.VIOLATED


def test_a_payload_of_the_wrong_type_is_no_violation():
    world = type("Mistyped", (Charges,), {"payload": {"euros": 1}})
    with pytest.raises(ConfigurationError, match=r"does not fit <Effect payments\.charge>"):
        effect_contract(world, "keyed", only=["one-effect"])


class Credits(World):
    def __init__(self):
        self.folder = tempfile.TemporaryDirectory()
        self.close, self.connect = self.folder.cleanup, partial(sqlite3.connect, f"{self.folder.name}/app.db")
        with closing(self.connect()) as db:
            db.execute("CREATE TABLE credits (id)")

    def node(self):
        outbox = Outbox()
        outbox.database("db", connect=self.connect)

        @outbox.effect(resource="db")
        def credit(context, order: Charge, db) -> None:
            db.execute("INSERT INTO credits VALUES (?)", (context.operation_id,))

        return credit

    def foreign(self):
        return self.node()

    def effects(self):
        with closing(self.connect()) as db:
            return [name for (name,) in db.execute("SELECT id FROM credits ORDER BY rowid")]


@pytest.mark.slow
def test_an_effect_of_a_database_runs_behind_its_fence():
    report = effect_contract(Credits, "fenced", steps_max=1)
    report.check()
    held = {cell.cell for cell in report.cells if cell.verdict is Verdict.HELD}
    assert {"same-id-twice", "stale-after-newer", "other-payload", "wrong-cluster", "frozen"} <= held
