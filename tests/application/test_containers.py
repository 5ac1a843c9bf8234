"""The guards on numbers and fields hold inside every type that can be declared, and other types are refused."""

import typing
from collections import OrderedDict, defaultdict, deque
from collections.abc import Iterable, Mapping, MutableMapping, Sequence
from dataclasses import dataclass, make_dataclass
from decimal import Decimal
from enum import Enum
from pathlib import PurePosixPath
from types import MappingProxyType
from typing import Annotated, Any, NamedTuple, NewType, NotRequired, TypedDict

import attrs
import msgspec
import pydantic
import pytest
from msgspec import inspect as types
from pydantic import BaseModel, ConfigDict, RootModel, create_model
from pydantic_core import core_schema

from fencepost import CommandInvalid, ConfigurationError, Permanent
from fencepost.api.proposals.codec import MsgpackCodec, dropped_fields
from fencepost.api.record_json import JsonForm
from fencepost.base.model_types import _Reader
from fencepost.base.type_tree import inner_types
from fencepost.base.values import InvalidValue, encode, plain
from fencepost.machines.machine_codecs import codecs_of
from fencepost.resources.python.endings import LacksField

from ..embedded.effects import call, taking

pytestmark = pytest.mark.slow


@dataclass
class Share:
    amount: Decimal


class ShareModel(BaseModel):
    amount: float


@dataclass
class Box[T]:
    a: T


class Row[T](NamedTuple):
    a: T


class Typed[T](TypedDict):
    a: NotRequired[T]


type Alias[T] = frozendict[str, T]


def listed(value):
    return [value]


def keyed(value):
    return {"a": value}


def same(value):
    return value


COMMON = {
    "list": (lambda each: list[each], listed),
    "tuple": (lambda each: tuple[each, ...], listed),
    "fixed tuple": (lambda each: tuple[each], listed),
    "Sequence": (lambda each: Sequence[each], listed),
    "NamedTuple": (lambda each: Row[each], listed),
    "dict": (lambda each: dict[str, each], keyed),
    "frozendict": (lambda each: frozendict[str, each], keyed),
    "Mapping": (lambda each: Mapping[str, each], keyed),
    "MutableMapping": (lambda each: MutableMapping[str, each], keyed),
    "TypedDict": (lambda each: Typed[each], keyed),
    "generic": (lambda each: Box[each], keyed),
    "alias": (lambda each: Alias[each], keyed),
    "model": (lambda each: create_model("Model", a=each), keyed),
    "NewType": (lambda each: NewType("New", each), same),
    "Annotated": (lambda each: Annotated[each, "note"], same),
    "optional": (lambda each: each | None, same),
}
OF_MSGSPEC = {
    "struct": (lambda each: msgspec.defstruct("Struct", [("a", each)]), keyed),
    "attrs": (lambda each: attrs.define(type("Attrs", (), {"__annotations__": {"a": each}})), keyed),
}
OF_PYDANTIC = {
    "deque": (lambda each: deque[each], listed),
    "OrderedDict": (lambda each: OrderedDict[str, each], keyed),
    "defaultdict": (lambda each: defaultdict[str, list[each]], lambda value: {"a": [value]}),
    "root": (lambda each: RootModel[each], same),
}


CASES = {
    **{
        name: (make_dataclass("Outer", [("inner", make(ShareModel if name == "model" else Share))]), wrap)
        for name, (make, wrap) in (COMMON | OF_MSGSPEC).items()
    },
    **{
        f"{name} in a model": (create_model("Outer", inner=make(ShareModel)), wrap)
        for name, (make, wrap) in (COMMON | OF_PYDANTIC).items()
    },
}


@pytest.mark.parametrize("name", CASES)
def test_a_handler_gets_every_field_and_only_finite_numbers(name):
    type_, wrap = CASES[name]
    effect = taking(type_)
    good = {"inner": wrap({"amount": "1.5"})}
    assert effect._typed(msgspec.json.decode(effect._encode(effect._typed(good)))) == effect._typed(good)
    for text in ("nan", " -Inf", "n_a_n"):
        with pytest.raises(Permanent, match="would become the number"):
            call(effect, {"inner": wrap({"amount": text})})
    with pytest.raises(LacksField, match="fee"):
        call(effect, {"inner": wrap({"amount": "1", "fee": 2})})


@pytest.mark.parametrize("name", COMMON | OF_MSGSPEC)
def test_a_proposal_or_record_loses_no_field_and_gets_only_finite_numbers(name):
    type_, wrap = CASES[name]
    codec = MsgpackCodec(type_)
    data = msgspec.msgpack.encode({"inner": wrap({"amount": "1", "fee": 2})})
    [dropped] = dropped_fields(codec, data, codec.decode(data), in_models=True)
    assert dropped.endswith("fee")
    with pytest.raises(ValueError, match="would become the number"):
        JsonForm(codec, type_).from_json(encode({"inner": wrap({"amount": "nan"})}))


class Open(BaseModel, extra="allow"):
    __pydantic_extra__: dict[str, float]


@pytest.mark.parametrize(
    ("type_", "payload"),
    [
        (dict[Decimal, int], {"nan": 1}),
        (frozenset[Decimal], ["inf"]),
        (Open, {"a": "nan"}),
        (create_model("Text", a=pydantic.Json[list[float]]), {"a": "[1, NaN]"}),
    ],
)
def test_a_number_is_found_in_keys_sets_extra_fields_and_nested_json(type_, payload):
    with pytest.raises(Permanent, match="would become the number"):
        call(taking(type_), payload)


class Money:
    def __init__(self, text):
        self.amount = Decimal(text)


class Limit(Enum):
    NONE = "inf"


class Price(BaseModel):
    name: str = ""
    limit: Limit | None = None
    money: Annotated[Any, pydantic.AfterValidator(Money)]


def test_a_text_that_could_hide_as_a_number_in_an_unknown_class_is_refused():
    read = taking(Price)._typed
    assert read({"name": "Nan", "limit": "inf", "money": "5"}).money.amount == 5
    with pytest.raises(Permanent, match=r"'nan' may become a number in a Money at \$\.money"):
        read({"money": "nan"})


def test_the_usual_classes_of_a_model_hide_no_number():
    usual = create_model("Usual", url=pydantic.HttpUrl, path=PurePosixPath, host=pydantic.IPvAnyAddress)
    payload = {"url": "https://example.org/", "path": "a", "host": "192.0.2.1", "commit": "12e4567"}
    assert taking(usual, ignore_extra_fields=True)._typed(payload).path.name == "a"


@pytest.mark.parametrize("make", [dict, frozendict, MappingProxyType, OrderedDict])
def test_any_mapping_is_encoded_canonically_or_refused(make):
    assert encode(make({"b": make({1: {8, 1, 16}})})) == b'{"b":{"1":[1,8,16]}}'
    with pytest.raises(InvalidValue, match="two keys"):
        plain(make({1: 1, "1": 2}))
    with pytest.raises(InvalidValue, match="NaN"):
        encode(make({"a": float("nan")}))
    deep = make({})
    for _ in range(513):
        deep = make({"a": deep})
    with pytest.raises(InvalidValue, match="too deeply"):
        encode(deep)


@pytest.mark.parametrize(("type_", "make"), [(frozendict[str, Any], keyed), (deque[Any], listed)])
def test_what_pydantic_would_lose_is_found_in_any_container(type_, make):
    model = create_model("Model", a=type_)
    assert b"[1,8,16]" in encode(model(a=make({8, 1, 16})))
    with pytest.raises(InvalidValue, match="NaN"):
        encode(model(a=make(float("nan"))))


@attrs.define
class Doubled:
    cents: int

    def __attrs_post_init__(self):
        self.cents *= 2


def test_a_record_that_would_arrive_changed_is_found_in_a_frozendict():
    with pytest.raises(CommandInvalid, match=r"\$\.a\.cents would arrive with another value"):
        taking(frozendict[str, Doubled])._encode(frozendict(a=Doubled(1)))


@dataclass
class Fee:
    cents: int = 5


def test_a_record_from_json_stores_the_defaults_inside_a_frozendict():
    stored = JsonForm(MsgpackCodec(Alias[Fee]), Alias[Fee]).from_json(b'{"a": {}}')
    assert msgspec.msgpack.decode(stored)["a"]["cents"] == 5


type Endless = list[Endless] | int
ARBITRARY = ConfigDict(arbitrary_types_allowed=True)


@pytest.mark.parametrize(
    "type_",
    [
        deque[Share],
        Endless,
        create_model("Lazy", a=Iterable[float]),
        create_model("Foreign", a=list[Money], __config__=ARBITRARY),
        create_model("Hidden", a=Box[pydantic.Secret[int]]),
    ],
)
def test_an_unknown_type_is_refused_when_it_is_declared(type_):
    with pytest.raises(ConfigurationError, match="its payload cannot be represented in JSON"):
        taking(type_)


def test_a_model_may_have_a_class_that_a_default_or_a_validator_supplies():
    made = Annotated[Money, pydantic.BeforeValidator(Money)]
    model = create_model("Supplied", a=made, b=(Money | None, None), __config__=ARBITRARY)
    assert taking(model)._typed({"a": "5"}).a.amount == 5


def test_a_machine_needs_a_codec_only_for_the_type_that_is_unknown():
    class Machine:
        def apply(self, index: int, term: int, command: Share) -> Money: ...

    with pytest.raises(ConfigurationError, match="Money is not a dataclass"):
        codecs_of(Machine())
    own = MsgpackCodec(str)
    assert codecs_of(Machine(), results=own)[1] is own


def test_the_walker_knows_what_the_installed_libraries_describe():
    """A failure means that a library has a new kind of type, which users cannot declare until it is listed."""

    class Novel(types.Type): ...

    with pytest.raises(TypeError, match="Novel is not supported"):
        inner_types(Novel())
    refused = set()
    for name in typing.get_args(core_schema.CoreSchemaType):
        try:
            _Reader().read({"type": name}, {}, is_needed=True)
        except TypeError:
            refused.add(name)
        except KeyError:  # The kind is known, and needs more keys.
            pass
    assert refused == {"invalid", "generator", "arguments", "arguments-v3"}
