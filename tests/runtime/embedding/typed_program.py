"""A module that mypy checks. Each ``type: ignore`` marks a mistake, and is itself an error unless mypy finds that."""

import sqlite3
from dataclasses import dataclass
from typing import Any, assert_type

from fencepost import Effect, EffectContext, Ending, OnEnd, Outbox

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
