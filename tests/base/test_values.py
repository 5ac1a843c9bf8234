"""Encoding of payloads and results: exact round trips, stable bytes, and errors that name the offending value."""

import json
import re
import uuid
from collections import OrderedDict
from dataclasses import dataclass
from datetime import date
from decimal import Decimal

import msgspec
import pytest
from hypothesis import given

from fencepost.base import values
from fencepost.base.errors import CommandInvalid
from fencepost.outbox.state.codec import Command, check_command
from fencepost.transport.wire.codec import decode_body, encode_reply
from fencepost.transport.wire.framing import FrameDecoder
from tests.strategies import exact, json_texts


@pytest.mark.slow
@given(json_texts())
def test_round_trip_is_exact_canonical_and_compatible(text):
    data = values.encode(values.parse(text, unique_keys=True))
    assert exact(data) == exact(text)
    assert values.encode(values.parse(text)) == values.encode(values.parse(data)) == data
    earlier = json.dumps(json.loads(text), sort_keys=True, separators=(",", ":"), ensure_ascii=False).encode()
    assert values.rounded(data) == earlier
    assert (data == earlier) == (exact(earlier) == exact(text))


def test_numbers_are_parsed_as_floats_unless_that_loses_precision():
    parsed = values.parse("[1.10, 1e3, 0.30000000000000004, 19933688932870350000, 98765432109876543.210]")
    assert list(map(type, parsed)) == [float, float, float, int, values.ExactNumber]
    assert values.encode(parsed) == b"[1.1,1000.0,0.30000000000000004,19933688932870350000,98765432109876543.21]"
    assert values.dumps(["\ud800", parsed[-1]]) == '["\ud800", 98765432109876543.21]'


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ('{"a": [0, 1e999]}', "1e999 is out of range at $.a[1]"),
        ('{"a b": 1e-999999999}', "1e-999999999 is out of range at $['a b']"),
        ("[1e99999999999999999999]", "out of range at $[0]"),
        (f"[{'1' * 5000}]", "more than 4300 digits at $[0]"),
        *(("[" * depth + "]" * depth, "nested too deeply") for depth in (513, 1000, 100_000)),
    ],
    ids=lambda text: text[:20],
)
def test_values_beyond_the_limits_are_refused_but_can_still_be_displayed(text, message):
    with pytest.raises(values.InvalidValue, match=re.escape(message)):
        values.parse(text)
    with pytest.raises(CommandInvalid, match=re.escape(message)):
        check_command(Command("id", "r", "e", "", text.encode()))
    assert values.json_or_text(text.encode()) == text


@pytest.mark.parametrize(
    "payload", [b"", b"\xff\x00", b"123e4567", b"[1e999] is a log line", b'["%s"]' % (b"[" * 2000)], ids=len
)
def test_non_json_payloads_and_brackets_inside_strings_are_accepted(payload):
    check_command(Command("id", "r", "e", "", payload))


@dataclass
class Tagged:
    tags: set


class Renamed(msgspec.Struct, rename="camel", tag=True):
    all_tags: set


class Positional(msgspec.Struct, array_like=True, tag="p"):
    ordered: list
    tags: set


def test_python_objects_and_nested_sets_are_encoded_canonically():
    moved = OrderedDict(a={8, 1}, b=[8, 1])
    moved.move_to_end("a")
    source = [Tagged({8, 1, "a", None}), Renamed({8, 1}), Positional([8, 1], {8, 1}), {3: ({8, 1},)}, moved]
    assert json.loads(values.encode(source)) == [
        {"tags": [1, 8, "a", None]},
        {"allTags": [1, 8], "type": "Renamed"},
        ["p", [8, 1], [1, 8]],
        {"3": [[1, 8]]},
        {"a": [1, 8], "b": [8, 1]},
    ]
    scalars = [Decimal("1.10"), date(2027, 1, 2), uuid.UUID(int=1)]
    assert values.encode(scalars) == b'["1.10","2027-01-02","00000000-0000-0000-0000-000000000001"]'


@pytest.mark.parametrize("bad", [object(), float("nan"), "\ud800", {"\ud800": 1}, {1: 1, "1": 2}], ids=range(5))
def test_encoding_error_names_the_path_of_the_value(bad):
    with pytest.raises(values.InvalidValue, match=r"at \$\.a\[0\]$"):
        values.encode({"a": [bad]})


def test_older_clients_get_long_numbers_as_strings():
    body = {"result": values.parse("[89490200001234567890, 1.000000000000000001, 1.5]")}
    [frame] = FrameDecoder(1 << 20).feed(encode_reply(1, body))
    assert msgspec.msgpack.decode(frame.body)[1]["result"] == ["89490200001234567890", "1.000000000000000001", 1.5]
    assert decode_body(frame.type, frame.body).body == body


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-be", "utf-32"])
def test_text_is_decoded_from_common_encodings_and_line_endings(encoding):
    assert values.decode_text("a = 'é'\r\nb\rc".encode(encoding)) == "a = 'é'\nb\nc"


@pytest.mark.parametrize("sign", [1, -1])
def test_an_integer_with_too_many_digits_is_refused_within_a_record_too(sign):
    assert values.plain({"a": [sign * 10**4299]}) == {"a": [sign * 10**4299]}
    with pytest.raises(values.InvalidValue, match=r"more than 4300 digits at \$\.a\[0\]"):
        values.plain({"a": [sign * 10**4300]})
