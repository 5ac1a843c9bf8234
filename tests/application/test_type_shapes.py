"""Which fields of a payload a handler's type would drop."""

from collections import deque
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Annotated, Any, Literal, NamedTuple, TypedDict

import msgspec
import pydantic
import pytest
from pydantic import AliasChoices, AliasPath, BaseModel, Field, RootModel

from fencepost.application.type_shapes import shapes_of
from fencepost.base.shapes import Shape, columns_metadata, lacks_fields, unknown_fields

pytestmark = pytest.mark.slow


@dataclass
class Plain:
    amount: int


class Struct(msgspec.Struct):
    amount: int


class Typed(TypedDict):
    amount: int


class Model(BaseModel):
    amount: int


@dataclass
class PlainBox[T]:
    inner: T


class ModelBox[T](BaseModel):
    inner: T


def unknown(type_, value, *named):
    shapes = msgspec.json.decode(msgspec.json.encode(shapes_of(type_)), type=list[Shape])
    return unknown_fields(shapes, value, columns_metadata(named) if named else {})


@pytest.mark.parametrize("box", [PlainBox, ModelBox])
@pytest.mark.parametrize("record", [Plain, Struct, Typed, Model])
def test_field_is_found_at_any_depth_and_no_key_or_value_is_shown(record, box):
    if (box, record) == (ModelBox, Struct):
        return  # Pydantic cannot hold a struct.
    for type_, wrap, path in (
        (record, lambda each: each, ""),
        (record | None, lambda each: each, ""),
        (Annotated[record, "note"], lambda each: each, ""),
        (list[record], lambda each: [each], "*."),
        (Sequence[record], lambda each: [each], "*."),
        (tuple[record, ...], lambda each: [each, each], "*."),
        (tuple[int, record], lambda each: [1, each], "*."),
        (dict[str, record], lambda each: {"ada@example.org": each}, "*."),
        (Mapping[str, list[record]], lambda each: {"ada": [each]}, "*.*."),
    ):
        fits, extra = wrap({"amount": 5}), wrap({"amount": 5, "currency": "JPY"})
        assert (unknown(type_, fits), unknown(type_, extra)) == ([], [f"{path}currency"])
        assert unknown(box[type_], {"inner": fits}) == []
        assert unknown(box[type_], {"inner": extra, "more": None}) == [f"inner.{path}currency", "more"]


@pytest.mark.parametrize("box", [PlainBox, ModelBox])
def test_a_renamed_field_is_found_in_an_optional_model(box):
    assert unknown(box[Model | None], {"inner": {"cents": 5}}) == ["inner.cents"]


@pytest.mark.parametrize("type_", [Any, object, int, dict, dict[str, Any], list[dict[str, int]], int | None])
def test_type_that_keeps_everything_has_no_shapes(type_):
    assert shapes_of(type_) == []


class Card(msgspec.Struct, tag=True, rename="camel"):
    card_number: str = ""


class Bank(msgspec.Struct, tag=True):
    currency: str = ""


class CardModel(BaseModel):
    type: Literal["Card"]


class BankModel(BaseModel):
    type: Literal["Bank"]
    currency: str = ""


class Wider(Model):
    currency: str
    country: str


class Pair(NamedTuple):
    left: Plain


class Row(msgspec.Struct, array_like=True):
    amount: int


@dataclass
class Tree:
    children: list[Tree]


class ModelTree(BaseModel):
    children: list[ModelTree]


class Aliased(BaseModel):
    one: int = Field(alias="One")
    two: int = Field(validation_alias=AliasChoices("b", AliasPath("deep", "x")))

    @pydantic.computed_field
    def total(self) -> int:
        return 3

    @pydantic.model_validator(mode="after")
    def check(self):
        return self


class Open(BaseModel, extra="allow"):
    inner: Model


TAGGED = Annotated[CardModel | BankModel, Field(discriminator="type")]
DEEP_TREE = {"children": [{"children": [{"children": [], "x": 1}]}]}


@pytest.mark.parametrize(
    ("type_", "value", "names"),
    [
        (Card | Bank, {"type": "Card", "cardNumber": "1"}, []),
        (Card | Bank, {"type": "Card", "currency": "JPY"}, ["currency"]),
        (Card | Bank, {"type": "Bank", "currency": "JPY"}, []),
        (RootModel[TAGGED], {"type": "Card", "currency": "JPY"}, ["currency"]),
        (RootModel[TAGGED], {"type": "Bank", "currency": "JPY"}, []),
        (RootModel[Model | Wider], {"amount": 1, "currency": "JPY"}, ["currency"]),
        (RootModel[Model | Wider], {"amount": 1, "currency": "JPY", "country": "JP"}, []),
        (RootModel[deque[Model]], [{"amount": 1, "x": 1}], ["*.x"]),
        (Pair, [{"amount": 1, "x": 1}], ["*.x"]),
        (RootModel[Pair], [{"amount": 1, "x": 1}], ["*.x"]),
        (Row, [1, "JPY"], ["1"]),
        (Tree, DEEP_TREE, ["children.*.children.*.x"]),
        (ModelTree, DEEP_TREE, ["children.*.children.*.x"]),
        (Aliased, {"One": 1, "one": 1, "b": 2, "deep": {"x": 2}, "total": 3, "x": 1}, ["x"]),
        (Open, {"inner": {"amount": 1, "x": 1}, "kept": 1}, ["inner.x"]),
        (Plain, [1], []),
    ],
)
def test_unions_aliases_arrays_and_recursive_types(type_, value, names):
    assert unknown(type_, value) == names


def test_fields_that_a_bulk_run_has_named_do_not_count():
    row = {"amount": 1, "id": "a", "Note": "", "about": {"lane": "b"}, "who": {"name": "c", "age": 3}}
    assert unknown(Plain, row, "id", "note", "about.lane", "who.name") == ["who"]


def test_error_names_only_the_first_fields():
    assert lacks_fields(["a" * 999, *"bcdefg"]).endswith(f"no field '{'a' * 80}', 'b', 'c', 'd', 'e' and 2 more")
