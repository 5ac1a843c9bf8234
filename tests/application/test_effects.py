"""An effect's name and types come from its function."""

from __future__ import annotations

import functools
import sqlite3
from collections.abc import Hashable
from contextlib import closing
from dataclasses import dataclass
from typing import TYPE_CHECKING, Annotated

import msgspec
import pytest

from fencepost import CommandInvalid, ConfigurationError, Ending, Outbox, Retryable
from fencepost.outbox.resource import Guarantee
from fencepost.resources.python.runner import HandlerRunner, PythonEffect
from fencepost.sources.sqlite import SCHEMA
from fencepost.testing import enqueued

from ..embedded.effects import ENDED, call, effect, taking

if TYPE_CHECKING:
    from fencepost import EffectContext


@dataclass
class Order:
    number: int


class Parcel:
    pass


@dataclass
class Shipment:
    parcel: Parcel


@dataclass
class Tree:
    children: list[Tree]
    parcel: Parcel | None = None


async def test_name_and_types_are_read_through_a_decorator_from_another_module():
    @functools.singledispatch
    async def charge(context: EffectContext, order: Order, session: Parcel) -> Order:
        return Order(order.number + session)

    made = effect(functools.wraps(charge)(lambda *arguments: charge(*arguments)))
    assert (made.name, made.payload, made.result) == ("charge", Order, Order)
    assert await made(None, Order(1), 2) == Order(3)
    assert await call(effect(charge.__wrapped__), {"number": 1}, 2) == Order(3)
    assert effect(charge, name="older").name == "older"


async def test_a_function_can_have_its_old_name_beside_its_new_one():
    async def charge(context, order: Order) -> Order:
        return Order(order.number + 1)

    older = effect(effect(charge), name="older")
    assert (older.payload, older.result) == (Order, Order)
    assert await call(older, {"number": 1}) == Order(2)


def test_a_generator_is_refused_because_calling_it_does_nothing():
    def plain(context, order: Order):
        yield

    async def awaiting(context, order: Order):
        yield

    for function in (plain, awaiting):
        with pytest.raises(ConfigurationError, match="is a generator"):
            effect(function)
        with pytest.raises(ConfigurationError, match="is a generator"):
            HandlerRunner("shop", {"charge": PythonEffect(function)}, guarantee=Guarantee.KEYED, concurrency=1).load()


def test_a_payload_without_annotation_is_json():
    assert call(effect(lambda context, value: value, name="echo"), {"a": [1]}) == {"a": [1]}


def test_a_function_that_lacks_name_or_payload_is_refused():
    def lonely(context): ...
    def hidden(context, payload: EffectContext): ...

    for function, why in ((lambda a, b: 0, "no name"), (lonely, "no second parameter"), (hidden, "cannot be read")):
        with pytest.raises(ConfigurationError, match=why):
            effect(function)


def test_enqueue_refuses_a_payload_that_post_init_would_change_again():
    @dataclass
    class Price:
        amount: int
        currency: str

        def __post_init__(self):
            self.amount *= 100
            self.currency = self.currency.upper()

    charge = taking(list[Price])
    with closing(sqlite3.connect(":memory:")) as db:
        db.executescript(SCHEMA)
        with pytest.raises(CommandInvalid, match=r"\$.0.amount would arrive with another value"):
            charge.enqueue(db, [Price(5, "eur")])
        charge.enqueue(db, [Price(0, "eur")])
        assert [each.payload for each in enqueued(db)] == [b'[{"amount":0,"currency":"EUR"}]']
    assert charge.encode([Price(5, "eur")]) == b'[{"amount":500,"currency":"EUR"}]'


def test_enqueue_checks_the_payload_and_passes_the_options_on():
    charge, count = taking(Order), taking(Annotated[int, msgspec.Meta(gt=0)])
    with closing(sqlite3.connect(":memory:")) as db:
        db.executescript(SCHEMA)
        for made, wrong in ((charge, {"number": 1}), (charge, Order("1")), (count, 0)):
            with pytest.raises(CommandInvalid, match="does not fit"):
                made.enqueue(db, wrong)
        assert charge.enqueue(db, Order(1), id="a", lane="b", metadata={"c": "d"}) == "a"
        [command] = enqueued(db)
    assert (command, command.metadata) == (("a", "shop", "echo", "b", b'{"number":1}', 0, 0), {"c": "d"})


def test_an_ending_converts_its_request_and_result():
    seen = []

    def settle(context, ending: Ending[Order, Order]):
        seen.append((ending.request, ending.result))

    def bare(context, ending: Ending):
        seen.append((ending.request, ending.result))

    whole = ENDED | {"request": {"number": 1}, "result": {"number": 2}}
    call(effect(settle), whole)
    call(effect(settle), ENDED | {"request": None, "result": None, "omitted": ["request"]})
    call(effect(bare), whole)
    assert seen == [(Order(1), Order(2)), (None, None), ({"number": 1}, {"number": 2})]
    with pytest.raises(Retryable, match=r"\$\.request"):
        call(effect(settle), ENDED | {"request": 1})


@pytest.mark.parametrize("type_", [Parcel, Shipment, Tree, dict[str, list[Parcel]], Ending[Parcel, str]])
def test_a_type_that_json_cannot_make_is_refused(type_):
    with pytest.raises(ConfigurationError, match="its payload cannot be represented in JSON: Parcel"):
        taking(type_)
    with pytest.raises(ConfigurationError, match="its result cannot be represented in JSON: Parcel"):
        taking(int, type_)


@pytest.mark.parametrize("type_", [Shipment, Tree, frozendict[str, Parcel]])
def test_such_a_type_is_refused_however_it_is_declared(type_):
    outbox = Outbox()
    outbox.handlers("shop", guarantee="keyed")
    for declare in (
        lambda: outbox.effect("a", resource="shop", payload=type_)(lambda context, value: None),
        lambda: outbox.declare("a", resource="bank", payload=type_),
        lambda: outbox.declare("a", resource="bank", payload=int, result=type_),
        lambda: outbox.timer(type_, name="a"),
    ):
        with pytest.raises(ConfigurationError, match="cannot be represented in JSON: Parcel"):
            declare()


def test_a_class_that_json_values_are_instances_of_needs_no_decoding():
    assert taking(Hashable).encode(1) == taking(object).encode(1) == b"1"
