"""Which commands the features of two programs let through."""

import random
from dataclasses import dataclass, field, make_dataclass
from datetime import date
from enum import Enum, IntFlag
from typing import Any, Literal, NamedTuple, NotRequired, TypedDict, Union

import msgspec
import pytest
from msgspec import Struct, defstruct

from fencepost.api.proposals.codec import MsgpackCodec
from fencepost.machines.applying.features import FEATURES_MAX, Features, common


def features(type_):
    return Features(MsgpackCodec(type_))


def refused(old, new, command):
    """What the program with the type ``new`` says about a command, while a member has the type ``old``."""
    ours = features(new)
    lacking = ours.lacking(common([features(old).known, ours.known]))
    return [ours.describe(name) for name in ours.used(MsgpackCodec(new).encode(command), lacking)]


def kind(tag, *fields, **options):
    return defstruct(tag, fields, tag=True, **options)


def record(*fields, **options):
    return defstruct("Record", fields, **options)


Pay, Reset, TippedPay = kind("Pay", ("cents", int)), kind("Reset"), kind("Pay", ("cents", int), ("tip", float, 0))
Line, FeeLine = record(("cents", int)), make_dataclass("Other", [("cents", int), ("fee", int, 0)])
Service = Enum("Service", {"POST": "post", "EXPRESS": "express"})
Rights = IntFlag("Rights", ["READ", "WRITE"])


class Lenient(Enum):
    POST = "post"

    @classmethod
    def _missing_(cls, value):
        return cls.POST


class Point(NamedTuple):
    x: int


class Point2(NamedTuple):
    x: int
    y: int = 0


class Noted(TypedDict):
    cents: int
    note: NotRequired[str]


class Tree(Struct):
    children: list[Tree] = []


class NamedTree(Struct):
    children: list[NamedTree] = []
    name: str = ""


class Batch(Struct, tag=True):
    items: list[Batch | Pay]


class NewBatch(Struct, tag="Batch"):
    items: list[NewBatch | TippedPay | Reset]


@dataclass(frozen=True)
class Key:
    number: int


def ship(service, *default):
    return kind("Ship", ("service", service, *default))


@pytest.mark.parametrize(
    ("old", "new", "command", "expected"),
    [
        (Pay, Pay | Reset, Reset(), ["proposals of the kind Reset"]),
        (Pay, Pay | Reset, Pay(1), []),
        (Pay, Reset, Reset(), ["proposals of the kind Reset"]),
        (str, str | Reset, Reset(), ["proposals of the kind Reset"]),
        (Pay, Pay | Literal["stop"], "stop", ["the proposal 'stop'"]),
        (Pay, TippedPay, TippedPay(1, 2), ["the field tip of Pay"]),
        (Pay, TippedPay, TippedPay(1, 0.0), []),
        (TippedPay, Pay, Pay(1), []),
        (list[Line], list[FeeLine], [FeeLine(1), FeeLine(1, 2)], ["the field [].fee"]),
        (dict[str, Line], dict[str, FeeLine], {"a": FeeLine(1, 2)}, ["the field [].fee"]),
        (Line, Noted, {"cents": 1}, []),
        (Line, Noted, {"cents": 1, "note": ""}, ["the field note"]),
        (record(("x", int), array_like=True), Point2, Point2(1), []),
        (record(("other", int), array_like=True), Point2, Point2(1, 2), ["the field y"]),
        (dict[Literal["post"], int], dict[Service, int], {Service.EXPRESS: 1}, ["the value 'express' of [key]"]),
        # These old types fail on a field that they do not know.
        (Point, Point2, Point2(1), ["the field y"]),
        (
            kind("Pay", forbid_unknown_fields=True),
            kind("Pay", ("tip", int, 0), forbid_unknown_fields=True),
            {"type": "Pay", "tip": 0},
            ["the field tip of Pay"],
        ),
        (kind("Pay"), kind("Pay", ("tip", int, 0), forbid_unknown_fields=True), {"type": "Pay", "tip": 0}, []),
        # Recursive types.
        (Tree, NamedTree, NamedTree([NamedTree([NamedTree()])]), []),
        (Tree, NamedTree, NamedTree([NamedTree([NamedTree(name="a")])]), ["the field name"]),
        (record(("children", Any)), NamedTree, NamedTree([NamedTree(name="a")]), []),
        (Tree, record(("children", list[Tree])), {"children": [Tree([Tree()])]}, []),
        (Batch | Pay, NewBatch | TippedPay | Reset, NewBatch([NewBatch([TippedPay(1)])]), []),
        (Batch | Pay, NewBatch | TippedPay | Reset, NewBatch([NewBatch([TippedPay(1, 2)])]), ["the field tip of Pay"]),
        (Batch | Pay, NewBatch | TippedPay | Reset, NewBatch([Reset()]), ["the kind Reset in items[] of Batch"]),
    ],
)
def test_a_command_is_refused_for_what_the_old_type_lacks(old, new, command, expected):
    assert refused(old, new, command) == expected


@pytest.mark.parametrize(
    ("old", "new", "value"),
    [
        (Any, list[Pay | Reset], [Pay(1)]),
        (dict, FeeLine, FeeLine(1, 2)),
        (dict[str, Any], Pay | Reset, Pay(1)),
        (dict[str, int], FeeLine, FeeLine(1, 2)),
        (record(("a", Line)), dict[str, Line], {"a": Line(1)}),
        (list[int], Point2, Point2(1, 2)),
        (tuple[int, int], Point2, Point2(1, 2)),
        (tuple[Line, Line], list[Line], [Line(1), Line(2)]),
        (set[Service], list[Service] | None, [Service.POST]),
        (Line, Pay, Pay(1)),
        (Pay, Line, Line(1)),
        (str, Service, Service.EXPRESS),
        (Literal["post"] | int, Literal["post", 1], 1),
        (Literal["express", "post"], Service, Service.EXPRESS),
        (Lenient, Service, Service.EXPRESS),
        (Rights, Literal[3], 3),
    ],
)
def test_another_type_that_the_old_one_decodes_is_not_refused(old, new, value):
    command = ship(new)(value)
    MsgpackCodec(ship(old)).decode(MsgpackCodec(ship(new)).encode(command))
    assert refused(ship(old), ship(new), command) == []


def test_a_new_value_is_used_as_a_default_only_if_the_old_type_reads_the_field():
    new = ship(Service, Service.EXPRESS)
    assert refused(ship(Literal["post"]), new, new()) == ["the value 'express' of service"]
    assert refused(kind("Ship"), new, new()) == []


def test_a_default_record_uses_none_of_its_fields():
    new = make_dataclass("Order", [("line", FeeLine, field(default_factory=lambda: FeeLine(1, 2)))])
    assert refused(record(), new, new()) == []
    assert refused(record(), new, new(FeeLine(1))) == ["the field line", "the field line.cents"]


def test_a_dict_with_records_as_keys_does_not_hide_the_kind():
    new = kind("Count", ("counts", dict[Key, int]))
    ours = features(Pay | new)
    data = msgspec.msgpack.encode(new({Key(1): 1}))
    used = ours.used(data, ours.lacking(features(Pay).known))
    assert [(ours.describe(name), ours.is_kind(name)) for name in used] == [
        ("proposals of the kind Count", True),
        ("the field counts of Count", False),
    ]


def test_pydantic_models_have_fields_and_values():
    pydantic = pytest.importorskip("pydantic")
    model = pydantic.create_model
    old = model("Old", cents=(int, pydantic.Field(alias="c")), line=(model("A", service=(Literal["post"], ...)), ...))
    line = model("B", service=(Service, ...), day=(date, date(2020, 1, 1)), raw=(bytes, b"a"))
    new = model("New", cents=(int, ...), line=(line, ...), tags=(set[str], set("abcdef")))
    assert refused(old, new, new(cents=1, line=line(service="post"))) == []
    command = new(cents=1, line=line(service="express", raw=b"b"))
    assert refused(old, new, command) == ["the field line.raw", "the value 'express' of line.service"]
    assert refused(model("Open", __config__={"extra": "allow"}), new, command) == []


def test_custom_codecs_and_untyped_commands_have_no_gate():
    class Custom:
        encode = decode = staticmethod(bytes)

    for ours in (Features(Custom()), features(Any)):
        assert (ours.known, ours.lacking(features(Pay).known)) == ((), frozenset())
    assert common([(), ()]) == common([]) == ()
    assert common([(), features(Pay).known]) == features(Pay).known
    assert not features(Pay).lacking(())


def test_a_type_with_more_than_features_max_has_no_gate():
    room = FEATURES_MAX - len(features(record()).known)
    fields = [(f"f{number}", int) for number in range(room + 1)]
    assert len(features(record(*fields[:room])).known) == FEATURES_MAX
    assert features(record(*fields)).known == ()


def test_hashes_are_those_that_other_releases_announce():
    assert features(ship(list[Service]) | kind("Row", ("x", dict))).known == (
        0,
        337093604,
        379577191,
        681196580,
        932710071,
        1249121696,
        1527320696,
        1851571340,
        2071989967,
        2160973546,
        2482433173,
        2787522188,
        3190861000,
        3310165299,
    )
    assert features(record(("a", int), ("b", Line))).known == features(record(("b", Line), ("a", int))).known


def draw(rng, depth):
    """An old type, a new type that extends it, and a function that makes a value of the new one."""
    form = rng.choice(["int", "values", "open", "list", "dict", "record", "kinds"][: 7 if depth else 2])
    if form == "int":
        return int, int, lambda: rng.randrange(2)
    if form == "values":
        return rng.choice([Literal["a"], Literal["a", "b"], str]), Literal["a", "b"], lambda: rng.choice("aaab")
    if form == "record":
        return draw_record(rng, depth, array_like=rng.random() < 0.3)
    if form == "kinds":
        array_like = rng.random() < 0.3
        olds, news, makers = zip(
            *(draw_record(rng, depth, tag=tag, array_like=array_like) for tag in "ABC"), strict=True
        )
        return Union[olds[: rng.randint(1, 3)]], Union[news], lambda: rng.choice(makers)()  # noqa: UP007
    old, new, make = draw(rng, depth - 1)
    if form == "open":
        return Any, new, make
    if form == "list":
        return list[old], list[new], lambda: [make() for _ in range(rng.randrange(3))]
    return dict[str, old], dict[str, new], lambda: {"key": make()}


def draw_record(rng, depth, **options):
    parts = [draw(rng, depth - 1) for _ in range(rng.randint(1, 3))]
    defaults = [make() for _, _, make in parts]
    old = [(f"f{at}", part[0]) for at, part in enumerate(parts[: rng.randint(0, 3)])]
    new = record(
        *((f"f{at}", parts[at][1], msgspec.field(default_factory=lambda d=d: d)) for at, d in enumerate(defaults)),
        **options,
    )
    return (
        record(*old, **options),
        new,
        lambda: new(*(rng.choice([d, p[2]()]) for d, p in zip(defaults, parts, strict=True))),
    )


@pytest.mark.parametrize("seed", range(4))
def test_a_command_is_admitted_exactly_if_it_survives_the_old_type(seed):
    rng, outcomes = random.Random(seed), []
    for _ in range(60):
        old, new, make = draw_record(rng, 3)
        theirs, ours = MsgpackCodec(old), MsgpackCodec(new)
        gate = Features(ours)
        lacking = gate.lacking(common([Features(theirs).known, gate.known]))
        assert not gate.lacking(common([gate.known, gate.known]))
        for command in (make() for _ in range(8)):
            data = ours.encode(command)
            try:
                survives = ours.decode(theirs.encode(theirs.decode(data))) == command
            except msgspec.ValidationError:
                survives = False
            assert (not gate.used(data, lacking)) == survives, command
            outcomes.append(survives)
    assert 0.1 < sum(outcomes) / len(outcomes) < 0.9
