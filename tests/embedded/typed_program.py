"""A module that mypy checks. Each ``type: ignore`` marks a mistake, and is itself an error unless mypy finds that."""

import sqlite3
from dataclasses import dataclass
from pathlib import Path
from typing import Any, assert_type

from fencepost import ApplyContext, Effect, EffectContext, Ending, Node, OnEnd, Outbox, SqliteMachine
from fencepost.testing import Cluster, check_state_machine

outbox = Outbox()
outbox.handlers("shop", guarantee="keyed")


@dataclass
class Order:
    number: int


@outbox.effect(resource="shop")
def settle(context: EffectContext, ending: Ending[Order, str], db: sqlite3.Connection) -> int:
    assert_type(ending.result, str | None)
    return ending.request.number


@outbox.effect(resource="shop")
async def note(context: EffectContext, ending: Ending, db: sqlite3.Connection) -> None:
    assert_type(ending.request, Any)
    assert_type(ending.result, Any)


@outbox.effect(resource="shop")
def log(context: EffectContext, ending: dict[str, Any]) -> None: ...


async def pay(context: EffectContext, order: Order) -> str:
    return "paid"


def count(context: EffectContext, order: Order) -> int:
    return 1


def greet(context: EffectContext, name: str) -> str:
    return name


def define() -> None:
    assert_type(settle, Effect[Ending[Order, str], int])
    assert_type(log, Effect[dict[str, Any], None])
    assert_type(outbox.effect(resource="shop")(pay), Effect[Order, str])
    assert_type(outbox.effect("other", resource="shop")(count), Effect[Order, int])
    assert_type(outbox.effect(resource="shop", on_end=settle)(pay), Effect[Order, str])
    assert_type(outbox.effect(resource="shop", on_end=note)(pay), Effect[Order, str])
    assert_type(outbox.effect(resource="shop", on_end=log)(count), Effect[Order, int])
    assert_type(outbox.effect(resource="shop", on_end=OnEnd("shop", "settle"))(count), Effect[Order, int])
    outbox.effect(resource="shop", on_end=settle)(count)  # type: ignore[arg-type]
    outbox.effect(resource="shop", on_end=settle)(greet)  # type: ignore[arg-type]


async def use(db: sqlite3.Connection, charge: Effect[Order, str]) -> None:
    assert_type(charge.enqueue(db, Order(1), id="a"), str)
    assert_type(await charge.enqueue_async(db, Order(1)), str)
    charge.enqueue(db, {"number": 1})  # type: ignore[arg-type]
    await charge.enqueue_async(db, 1)  # type: ignore[arg-type]


class Orders:
    last = 0

    def apply(self, entry: ApplyContext, order: Order) -> int:
        return entry.index

    def snapshot(self) -> list[bytes]:
        return []

    def restore(self, chunks: object) -> None: ...


def insert(db: sqlite3.Connection, context: ApplyContext, order: Order) -> str:
    return "stored"


def stored(path: Path) -> SqliteMachine[Order, str]:
    return SqliteMachine(path, schema="", apply=insert)


async def use_machines() -> None:
    in_memory, on_disk = Node("n1.toml", Orders()), Node("n1.toml", stored(Path("orders.db")))
    assert_type((await in_memory.propose(Order(1))).result, int)
    assert_type((await on_disk.propose(Order(1))).result, str)
    assert_type(await in_memory.read(lambda: 1), int)
    assert_type(await on_disk.read(lambda db: str(db.execute("SELECT 1").fetchone())), str)
    assert_type(await on_disk.snapshot(), int)
    await in_memory.propose(1)  # type: ignore[arg-type]
    await on_disk.propose(1)  # type: ignore[arg-type]
    assert_type(Cluster(machine=Orders), Cluster[Orders])
    assert_type(Cluster(machine=stored), Cluster[SqliteMachine[Order, str]])
    check_state_machine(Orders, [Order(1)], state=lambda orders: orders.last)
    check_state_machine(Orders, [Order(1)], state=lambda orders: orders.first)  # type: ignore[attr-defined]
    check_state_machine(stored, [Order(1)], state=lambda db: db.execute("SELECT 1").fetchall())
