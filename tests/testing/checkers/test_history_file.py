"""Parsing of history files, inference of the model, and error messages with file and line."""

import json
from pathlib import Path
from typing import Any

import pytest

from fencepost.base.errors import HistoryInvalid, Outcome
from fencepost.base.token import FencingToken
from fencepost.testing.checkers import (
    ApplyValue,
    CasValue,
    Operation,
    Status,
    Verdict,
    check,
    parse_history,
    read_history,
)
from fencepost.testing.checkers.history_file import PROBLEMS_SHOWN

READ: dict[str, Any] = {"process": 0, "op": "read", "key": "x", "out": None, "invoke": 1, "return": 2}


def row(**fields: Any) -> dict[str, Any]:
    """A valid read with these fields changed. The value ``...`` removes a field."""
    found = {**READ, **{name.rstrip("_"): value for name, value in fields.items()}}
    return {name: value for name, value in found.items() if value is not ...}


def raw(*rows: dict[str, Any]) -> bytes:
    return b"".join(json.dumps(each).encode() + b"\n" for each in rows)


def parsed(*rows: dict[str, Any]) -> list[Operation]:
    return parse_history(raw(*rows), "h.jsonl").operations


def model_of(*rows: dict[str, Any]) -> str:
    return parse_history(raw(*rows), "h.jsonl").model.name


# -- valid lines ---------------------------------------------------------------------------------------


CAS = {"op": "cas", "from": 1, "to": 2}
APPLIED = {"op": "apply", "token": 5, "idem": "c", "out": "stale"}
TOKEN = {"incarnation": "1", "term": "7"}


def operation(op: str, value: object = None, out: object = None, **changed: Any) -> Operation:
    return Operation(0, op, "x", value, out, 1, 2)._replace(**changed)


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ({}, operation("read")),
        ({"value": None, "status": "ok"}, operation("read")),
        ({"process": "c1", "key": 7, "out": [1]}, operation("read", None, [1], process="c1", key=7)),
        ({"comment": {"any": "thing"}}, operation("read")),
        ({"op": "write", "value": 3, "out": ...}, operation("write", 3)),
        ({"op": "write", "value": None}, operation("write")),
        ({**CAS, "out": True}, operation("cas", CasValue(1, 2), True)),
        ({"op": "cas", "value": {"from": 1, "to": 2}, "out": False}, operation("cas", CasValue(1, 2), False)),
        (APPLIED, operation("apply", ApplyValue(5, "c"), "stale")),
        ({**APPLIED, "token": TOKEN}, operation("apply", ApplyValue(FencingToken(1, 7), "c"), "stale")),
        (
            {"op": "apply", "value": {"token": 5, "idem": 3}, "out": ..., "status": "info", "return": None},
            operation("apply", ApplyValue(5, 3), return_=None, status=Status.INFO),
        ),
        ({"op": "append", "value": 1}, operation("append", 1)),
        ({"op": "sappend", "value": "a", "out": "b"}, operation("sappend", "a")),
        ({"status": "info", "return": ..., "out": ...}, operation("read", return_=None, status=Status.INFO)),
        ({"status": "info", "return": -7, "out": 3}, operation("read", return_=-7, status=Status.INFO)),
        ({"status": "fail", "return": None, "out": ...}, operation("read", return_=None, status=Status.FAIL)),
        ({"status": "done", "position": 4}, operation("read", status=Status.DONE, position=4)),
        ({"position": None}, operation("read")),
        ({"invoke": -5, "return": 10**30}, operation("read", invoke=-5, return_=10**30)),
        ({"out": "\U0001f600"}, operation("read", None, "\U0001f600")),
    ],
    ids=str,
)
def test_valid_line_is_parsed(fields: dict[str, Any], expected: Operation) -> None:
    assert parsed(row(**fields)) == [expected]


def test_line_numbers_count_blank_lines() -> None:
    text = b"\xef\xbb\xbf" + raw(READ) + b"\n  \r\n" + raw(row(invoke=3, return_=4)).replace(b"\n", b"\r\n") + b"\n"
    history = parse_history(text, "h.jsonl")
    assert history.numbers == [1, 4]
    assert [operation.invoke for operation in history.operations] == [1, 3]


def test_empty_file_is_legal() -> None:
    for text in (b"", b"\n\n"):
        history = parse_history(text, "h.jsonl")
        assert history.operations == []
        assert check(history.operations, history.model).verdict is Verdict.OK


def test_last_line_needs_no_newline() -> None:
    assert len(parse_history(raw(READ).rstrip(b"\n"), "h.jsonl").operations) == 1


# -- inferring the model -------------------------------------------------------------------------------

WRITE = row(op="write", value="a")
APPEND, SAPPEND = row(op="append", value="a", process=1), row(op="sappend", value="a", process=2)
APPLY = row(op="apply", token=1, idem="a", out="accepted")


@pytest.mark.parametrize(
    ("rows", "name"),
    [
        ([READ], "register"),
        ([WRITE], "register"),
        ([READ, row(op="cas", from_=1, to=2, out=True, process=1)], "register"),
        ([APPLY], "fenced"),
        ([SAPPEND, READ], "string"),
        ([APPEND, READ], "list"),
        ([APPEND, row(out=["a"])], "list"),
        ([APPEND, row(out="a")], "string"),
        ([APPEND, WRITE], "string"),
        ([APPEND, SAPPEND], "string"),
    ],
)
def test_model_is_inferred(rows: list[dict[str, Any]], name: str) -> None:
    assert model_of(*rows) == name


# -- invalid input -------------------------------------------------------------------------------------

BAD_LINES = {
    b"{": "not JSON: Expecting property name enclosed in double quotes at column 2",
    b"[1]": "a line must be a JSON object, not an array",
    b"7": "a line must be a JSON object, not an integer",
    b"null": "a line must be a JSON object, not null",
    b'{"a": NaN}': "not JSON: NaN is not a number",
    b'{"op": "read", "op": "read"}': "field 'op' appears twice",
    b'{"a": \xff}': "not UTF-8: byte 7 of the line",
    b"[" * 100_000: "unsupported JSON: nested too deeply",
    b'{"a": ' + b"9" * 5000 + b"}": "unsupported JSON: Exceeds the limit (4300 digits)",
    b'{"a": 1e999}': "unsupported JSON: 1e999 is too large",
    b'{"a": "\\ud800"}': "invalid Unicode: a lone surrogate",
    b"{} {}": "not JSON: Extra data at column 4",
    b"{}": "field 'op' is missing",
}


@pytest.mark.parametrize("line", BAD_LINES, ids=lambda line: repr(line[:20]))
def test_malformed_line_is_refused(line: bytes) -> None:
    with pytest.raises(HistoryInvalid) as caught:
        parse_history(raw(READ) + line + b"\n", "h.jsonl")
    assert caught.value.message.startswith(f"h.jsonl:2: {BAD_LINES[line]}")


BAD_FIELDS: list[tuple[dict[str, Any], str]] = [
    *((({name: ...}), f"field {name!r} is missing") for name in READ),
    ({"process": 1.5}, "field 'process' is a number with a fraction and not an integer or a string"),
    ({"process": True}, "field 'process' is true or false and not an integer or a string"),
    ({"key": None}, "field 'key' is null and not a string or an integer"),
    ({"op": 3}, "field 'op' is an integer and not a string"),
    ({"op": "raed"}, "unknown op 'raed'; expected one of append, apply, cas, read, sappend, write"),
    ({"invoke": "1"}, "field 'invoke' is a string and not an integer"),
    ({"invoke": 1.0}, "field 'invoke' is a number with a fraction and not an integer"),
    ({"return": True}, "field 'return' is true or false and not an integer"),
    ({"return": "2", "status": "info"}, "field 'return' is a string and not an integer"),
    ({"return": None}, "has status ok but no return time"),
    ({"return": 0}, "returns at 0, before it is invoked at 1"),
    ({"return": 0, "status": "fail"}, "returns at 0, before it is invoked at 1"),
    ({"status": "maybe"}, "unknown status 'maybe'; expected one of ok, fail, info, done"),
    ({"status": None}, "field 'status' is null and not a string"),
    ({"position": "4"}, "field 'position' is a string and not an integer"),
    ({"op": "write"}, "field 'value' is missing"),
    ({"op": "cas", "to": 1}, "field 'from' is missing"),
    ({"op": "cas", "from": 1}, "field 'to' is missing"),
    ({"op": "cas", "from": 1, "to": 1}, "`out` of a cas must be true or false"),
    ({"op": "cas", "from": 1, "to": 1, "out": 1}, "`out` of a cas must be true or false"),
    ({"op": "cas", "from": 1, "to": 1, "out": ...}, "field 'out' is missing"),
    ({"op": "apply", "idem": "a"}, "field 'token' is missing"),
    ({"op": "apply", "token": 1}, "field 'idem' is missing"),
    ({"op": "apply", "token": "1", "idem": "a"}, "`token` must be an integer, or incarnation and term"),
    ({"op": "apply", "token": True, "idem": "a"}, "`token` must be an integer, or incarnation and term"),
    ({"op": "apply", "token": {"term": "7"}, "idem": "a"}, "`token` must be an integer, or incarnation and term"),
    ({"op": "apply", "token": -1, "idem": "a", "out": "stale"}, "`token` must be a non-negative integer"),
    ({"op": "apply", "token": 1, "idem": None}, "field 'idem' is null and not a string or an integer"),
    (
        {"op": "apply", "token": 1, "idem": "a", "out": "done"},
        "`out` of an apply must be one of accepted, duplicate, stale",
    ),
    ({"op": "sappend", "value": 1}, "`value` appended to a string is not a string"),
]


@pytest.mark.parametrize(("fields", "says"), BAD_FIELDS, ids=str)
def test_invalid_field_is_refused(fields: dict[str, Any], says: str) -> None:
    """Each case makes one change to an otherwise valid line."""
    with pytest.raises(HistoryInvalid) as caught:
        parsed(row(**fields))
    assert caught.value.message.startswith(f"h.jsonl:1: {says}")


@pytest.mark.parametrize(
    ("rows", "says"),
    [
        ([APPLY, row(process=1)], "h.jsonl:2: 'read' and 'apply' do not belong to one kind of object"),
        ([APPEND, row(op="cas", from_=1, to=1, out=True)], "h.jsonl:2: 'cas' and 'append' do not belong to one"),
        ([APPEND, row(out="a"), row(out=["a"], process=2)], "h.jsonl:3: `out` is not a string"),
        ([SAPPEND, row(op="write", value=["a"])], "h.jsonl:2: `value` is not a string"),
        ([APPEND, row(out=3)], "h.jsonl:2: `out` is not a list, as the other operations require"),
        (
            [APPLY, {**APPLY, "process": 1, "token": {"incarnation": "1", "term": "1"}}],
            "h.jsonl:2: tokens must be all integers or all (incarnation, term) pairs",
        ),
        (
            [row(return_=5), row(invoke=3, return_=9)],
            "h.jsonl:2: process 0 is invoked at 3, while its operation at the same key is under way from 1 to 5",
        ),
        (
            [row(invoke=3, return_=9), row(return_=5)],
            "h.jsonl:1: process 0 is invoked at 3, while its operation at the same key is under way from 1 to 5",
        ),
        ([row(return_=5), row(invoke=3, status="info")], "h.jsonl:2: process 0 is invoked at 3, while its operation"),
        ([row(return_=5, status="fail"), row(invoke=3, return_=9)], "h.jsonl:2: process 0 is invoked at 3, while"),
        (
            [row(position=4), row(process=1, position=4, key="y")],
            'h.jsonl:2: position 4 is already taken by: process 0 read() = null [1, 2] at position 4',
        ),
    ],
)  # fmt: skip
def test_inconsistent_lines_are_refused(rows: list[dict[str, Any]], says: str) -> None:
    with pytest.raises(HistoryInvalid) as caught:
        parsed(*rows)
    assert caught.value.message.startswith(says)


@pytest.mark.parametrize(
    "rows",
    [
        [row(return_=5), row(invoke=5, return_=9)],
        [row(return_=5), row(invoke=3, return_=9, key="y")],
        [row(return_=5), row(invoke=3, return_=9, process=1)],
        [row(status="info", return_=5), row(invoke=3, return_=9)],
        [row(invoke=3, return_=3), row(invoke=3, return_=9)],
        [row(invoke=3, return_=9), row(invoke=3, return_=3)],
        [row(return_=5), row(status="done", invoke=3, return_=9, position=1)],
    ],
)
def test_consistent_lines_are_accepted(rows: list[dict[str, Any]]) -> None:
    assert len(parsed(*rows)) == 2


def test_all_problems_are_listed_up_to_a_limit() -> None:
    with pytest.raises(HistoryInvalid) as caught:
        parsed(*[row(process=None)] * PROBLEMS_SHOWN)
    assert caught.value.message.startswith("h.jsonl:1: ")
    assert [line.split(": ")[0] for line in caught.value.tried] == [
        f"h.jsonl:{n}" for n in range(2, PROBLEMS_SHOWN + 1)
    ]
    with pytest.raises(HistoryInvalid) as caught:
        parsed(*[row(process=None)] * (PROBLEMS_SHOWN + 5))
    assert caught.value.tried[-1] == "and 5 more"


def test_error_has_code_and_next_step() -> None:
    with pytest.raises(HistoryInvalid) as caught:
        parsed(row(process=None))
    assert (caught.value.code, caught.value.exit_code) == ("HISTORY_INVALID", 2)
    assert (caught.value.outcome, caught.value.next_step) == (Outcome.REFUSED, "fencepost explain HISTORY_INVALID")


def test_unreadable_file_is_reported(tmp_path: Path) -> None:
    for path, why in ((tmp_path / "none.jsonl", "No such file or directory"), (tmp_path, "Is a directory")):
        with pytest.raises(HistoryInvalid, match=f"cannot read {path}: {why}"):
            read_history(path)


def test_in_memory_history_is_validated_too() -> None:
    (good,) = parsed(READ)
    model = parse_history(raw(READ), "h.jsonl").model
    for bad, says in (
        (good._replace(op="apply"), "'apply' is not an operation of a register, which has cas, read, write"),
        (good._replace(return_=0), "returns at 0, before it is invoked at 1"),
        (good._replace(op="cas", value=(1, 2)), "a cas needs `from` and `to`"),
        (good._replace(op="write", value=bytearray()), "bytearray is not a JSON value"),
    ):
        with pytest.raises(HistoryInvalid) as caught:
            check([bad], model)
        assert caught.value.message.startswith("operation 0, process 0 ")
        assert caught.value.message.endswith(says)
