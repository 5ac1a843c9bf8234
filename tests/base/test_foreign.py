"""Pydantic's models and frameworks' texts as payloads and results."""

from contextlib import ExitStack
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from pathlib import Path
from typing import Annotated, Any
from uuid import UUID, uuid4
from zoneinfo import ZoneInfo

import pytest

from fencepost import Command, CommandInvalid, ConfigurationError, Ending, Node, Outbox, Retryable
from fencepost.base.values import InvalidValue, encode, parse
from fencepost.client.command import converted
from fencepost.testing.cluster.local import free_peer_addresses

from ..embedded.effects import ENDED, call, taking
from ..waiting import eventually_async

pydantic = pytest.importorskip("pydantic")
pytestmark = pytest.mark.slow


class Charge(pydantic.BaseModel, strict=True, frozen=True):
    payer: str = pydantic.Field(alias="from")
    note: str = pydantic.Field("", validation_alias="remark")
    amount: Decimal
    due: datetime


class Box[T](pydantic.BaseModel):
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
    assert echo.decode_result(encode(call(echo, stored))) == value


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
        call(taking(Charge), STORED | {"amount": "much"})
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


class Pay(pydantic.BaseModel):
    cents: int
    rehearsal: bool = pydantic.Field(False, exclude=True)
    copies: list[str] = pydantic.Field([], exclude=True)
    voucher: str | None = pydantic.Field(None, exclude=True)


class Refund(pydantic.BaseModel):
    cents: int


class PayInYen(Pay):
    currency: str = "jpy"


@dataclass
class Run:
    payments: dict[str, list[Pay]]


Cents = Annotated[int, pydantic.AfterValidator(lambda euros: euros * 100)]
Masked = Annotated[str, pydantic.PlainSerializer(lambda number: "*" + number[-2:])]


class Fee(pydantic.BaseModel):
    cents: Cents = 500  # Pydantic validates no default, but the handler's model is given it as a value.


@pytest.mark.parametrize(
    ("type_", "value", "why"),
    [
        (Fee, Fee(), r"\$.cents would arrive with another value"),
        (Box[Pay | Refund], boxed(Pay | Refund, Refund(cents=1)), r"\$.content would arrive as a Pay, not a Refund"),
        (Pay | None, Refund(cents=1), "as a Pay, not a Refund"),
        (Run, Run({"a": [PayInYen(cents=1)]}), r"\$.payments.a.0 would arrive as a Pay, not a PayInYen"),
        (Box[Cents], boxed(Cents, 5), r"\$.content would arrive with another value"),
        (Box[list[Masked]], boxed(list[Masked], ["4242"]), r"\$.content.0 would arrive with another value"),
        (Pay, Pay(cents=1, rehearsal=True), "rehearsal"),
        (Pay, Pay(cents=1, copies=["ada"]), "copies"),
        (Pay, Pay(cents=1, voucher="half"), "voucher"),
    ],
)
def test_a_model_that_would_arrive_changed_is_refused(type_, value, why):
    with pytest.raises(CommandInvalid, match=why):
        taking(type_).encode(value)


def test_what_json_always_changes_is_no_reason_to_refuse_a_model():
    class Loose(pydantic.BaseModel):
        anything: Any
        when: datetime
        box: Box
        unvalidated: float = 5
        own: UUID = pydantic.Field(default_factory=uuid4, exclude=True)

    anything = {1: (Path("/"), timedelta(hours=1), Decimal(1), {2, 1}), "pay": Pay(cents=1), "none": None}
    ambiguous = datetime(2031, 10, 26, 2, 30, tzinfo=ZoneInfo("Europe/Berlin"))  # It equals no time of another zone.
    value = Loose(anything=anything, when=ambiguous, box=boxed(int, 1))
    assert taking(Loose).encode(value) == encode(value)


def test_a_model_gets_every_digit_of_a_number():
    digits = "12345678901234567.123456789012345678"
    stored = parse(encode(STORED).replace(b'"0.10"', digits.encode()))
    assert taking(Charge)._typed(stored) == CHARGE.model_copy(update={"amount": Decimal(digits)})


def test_a_model_that_cannot_be_read_back_is_refused_where_it_is_declared():
    class OneWay(pydantic.BaseModel):
        user_id: int = pydantic.Field(0, serialization_alias="userId")

    type Keys[Other] = pydantic.SecretStr | Other | list[Keys[Other]]

    for type_, why in (
        (Box[list[OneWay]], "OneWay.user_id"),
        (Box[pydantic.SecretStr | None], "secret"),
        (Box[Keys[int]], "secret"),
    ):
        with pytest.raises(ConfigurationError, match=why):
            taking(type_)


def test_a_table_of_sqlmodel_is_refused_because_its_amounts_and_dates_would_arrive_as_strings():
    class Order(pydantic.BaseModel):
        model_config = pydantic.ConfigDict(table=True)  # SQLModel thus marks a class that it does not validate.

    with pytest.raises(ConfigurationError, match="Order is a table"):
        taking(Box[Order])


def test_the_texts_of_django_are_texts():
    from django.utils.functional import SimpleLazyObject, lazystr
    from django.utils.safestring import mark_safe

    for text in (lazystr("<p>"), mark_safe("<p>"), mark_safe(lazystr("<p>"))):
        payload = {"id": UUID(int=1), "text": text, text: boxed(Any, text)}
        assert parse(encode(payload)) == {"id": str(UUID(int=1)), "text": "<p>", "<p>": {"in": "<p>"}}
        assert taking(str).encode(text) == encode(SimpleLazyObject(lambda text=text: str(text))) == b'"<p>"'
