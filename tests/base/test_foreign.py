"""Pydantic's models and frameworks' texts as payloads and results."""

from contextlib import ExitStack
from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal
from typing import Any, Generic, TypeVar
from uuid import UUID

import pytest

from fencepost import Command, CommandInvalid, ConfigurationError, Ending, Node, Outbox, Retryable
from fencepost.base.values import InvalidValue, encode, parse
from fencepost.jepsen.cluster.local import free_peer_addresses
from fencepost.transport.client.command import converted

from ..runtime.embedding.effects import ENDED, taking
from ..waiting import eventually_async

pydantic = pytest.importorskip("pydantic")
pytestmark = pytest.mark.slow
T = TypeVar("T")


class Charge(pydantic.BaseModel, strict=True, frozen=True):
    payer: str = pydantic.Field(alias="from")
    note: str = pydantic.Field("", validation_alias="remark")
    amount: Decimal
    due: datetime


class Box(pydantic.BaseModel, Generic[T]):
    content: T = pydantic.Field(alias="in")


@dataclass
class Batch:
    charges: list[Charge]
    first: Charge | None


CHARGE = Charge(**{"from": "al"}, remark="hi", amount=Decimal("0.10"), due=datetime(2031, 1, 31, tzinfo=UTC))
STORED = {"from": "al", "note": "hi", "amount": "0.10", "due": "2031-01-31T00:00:00Z"}


def boxed(type_, content):
    return Box[type_](**{"in": content})


@pytest.mark.parametrize(
    ("type_", "value", "stored"),
    [
        (Charge, CHARGE, STORED),
        (dict[str, list[Charge]], {"a": [CHARGE]}, {"a": [STORED]}),
        (Batch, Batch([CHARGE], None), {"charges": [STORED], "first": None}),
        (Box[frozenset[Charge]], boxed(frozenset[Charge], {CHARGE}), {"in": [STORED]}),
        (Box[dict[int, set[int]]], boxed(dict[int, set[int]], {1: {16, 8, 1}}), {"in": {"1": [1, 8, 16]}}),
        (pydantic.RootModel[set[str]], pydantic.RootModel[set[str]](set("hgfedcba")), list("abcdefgh")),
        (
            Ending[Charge, Charge],
            Ending(**ENDED, request=CHARGE),
            ENDED | {"request": STORED, "result": None, "error": None, "omitted": []},
        ),
    ],
)
def test_a_model_reaches_the_handler_and_comes_back(type_, value, stored):
    echo = taking(type_, type_)
    assert echo.encode(value) == converted(Command("a", "r", "e", payload=value)).payload == encode(stored)
    assert echo._typed(stored) == value
    assert echo.decode_result(encode(echo.handler()(None, stored))) == value


async def test_a_node_carries_models_to_a_handler_and_its_follow_up(tmp_path):
    outbox, endings = Outbox(), []
    outbox.handlers("shop", guarantee="keyed")

    @outbox.effect(resource="shop")
    def settle(context, ending: Ending[Charge, Box[Decimal]]) -> None:
        endings.append((ending.request, ending.result))

    @outbox.effect(resource="shop", on_end=settle)
    async def charge(context, wanted: Charge) -> Box[Decimal]:
        return boxed(Decimal, wanted.amount)

    with ExitStack() as ports:
        [address] = free_peer_addresses(["n1"], reserved=ports).values()
        async with Node.single(tmp_path, outbox=outbox, address=address, http=False):
            result = await (await outbox.submit(charge, CHARGE)).result()
            await eventually_async(lambda: endings)
    assert (result.content, endings) == (Decimal("0.10"), [(CHARGE, result)])


def test_a_payload_that_its_model_rejects_is_retried():
    with pytest.raises(Retryable, match="amount"):
        taking(Charge).handler()(None, STORED | {"amount": "much"})
    with pytest.raises(CommandInvalid, match="it is a dict"):
        taking(Charge).encode(STORED)


@pytest.mark.parametrize(
    ("model", "why"),
    [
        (boxed(list[pydantic.SecretStr], ["key"]), "secret"),
        (boxed(float, float("nan")), r"NaN is not a JSON number at \$\.in"),
        (boxed(Any, [float("inf")]), "Infinity is not a JSON number"),
        (boxed(Any, object()), "unsupported"),
    ],
)
def test_a_value_that_pydantic_would_lose_is_refused(model, why):
    with pytest.raises(InvalidValue, match=why):
        encode(model)


def test_a_model_that_cannot_be_read_back_is_refused_where_it_is_declared():
    class OneWay(pydantic.BaseModel):
        user_id: int = pydantic.Field(0, serialization_alias="userId")

    for type_, why in ((Box[list[OneWay]], "OneWay.user_id"), (Box[pydantic.SecretStr | None], "secret")):
        with pytest.raises(ConfigurationError, match=why):
            taking(type_)


def test_the_texts_of_django_are_texts():
    from django.utils.functional import SimpleLazyObject, lazystr
    from django.utils.safestring import mark_safe

    for text in (lazystr("<p>"), mark_safe("<p>"), mark_safe(lazystr("<p>"))):
        payload = {"id": UUID(int=1), "text": text, text: boxed(Any, text)}
        assert parse(encode(payload)) == {"id": str(UUID(int=1)), "text": "<p>", "<p>": {"in": "<p>"}}
        assert taking(str).encode(text) == encode(SimpleLazyObject(lambda text=text: str(text))) == b'"<p>"'
