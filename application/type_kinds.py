"""Finds the fields of a payload's type that are required, and those that are numbers, dates or text."""

import re
from collections.abc import Callable
from functools import cache
from typing import Any

from msgspec import inspect as types

from ..base.field_kinds import FieldKind, FieldKinds, unknown_kinds
from ..base.foreign import is_model
from ..base.type_tree import Record, alternatives, is_array, opened

_KINDS: dict[type, FieldKind] = {
    types.IntType: "integer",
    **dict.fromkeys((types.FloatType, types.DecimalType), "number"),
    **dict.fromkeys((types.DateType, types.DateTimeType), "date"),
    **dict.fromkeys((types.StrType, types.UUIDType, types.EnumType, types.LiteralType, types.BoolType), "text"),
}
"""A field with a validator that gets the text first has none of these, since it may expect the file's own format."""
_CELLS: dict[type, tuple[str, Callable[[str], Any]]] = {
    types.IntType: (r"-?[0-9]{1,100}(\.0+)?", lambda text: int(text.partition(".")[0])),
    types.FloatType: (r"-?[0-9]{1,100}(\.[0-9]+)?", float),
    types.BoolType: ("(?i)true|false", lambda text: text.lower() == "true"),
}
"""The texts that have only one meaning. msgspec's lax mode would also read 20270131 as a time in 1970."""


def kinds_of_type(type_: Any) -> FieldKinds:
    if (record := _record_of(type_)) is None:
        return unknown_kinds()
    kinds = {name: _KINDS.get(info, "unknown") for name, (info, _) in _fields_of(type_).items()}
    return kinds if getattr(record, "rest", None) is None else kinds | unknown_kinds()


def required_fields(type_: Any) -> list[str]:
    """The keys without which no JSON object fits the type, as far as that is certain."""
    return [each.encode_name for each in record.fields if each.required] if (record := _record_of(type_)) else []


def read_cells(type_: Any, row: Any) -> Any:
    """Give a payload's numbers and truth values their types if they came as text, as a spreadsheet's cells do.

    Pydantic does that by itself. An empty text is None in an optional field for a number, a date or a truth value.
    """
    if type(row) is not dict or is_model(type_):
        return row
    read = dict(row)
    for name, (info, is_optional) in _fields_of(type_).items():
        if type(text := row.get(name)) is not str:
            continue
        if info in _CELLS and re.fullmatch(_CELLS[info][0], text):
            read[name] = _CELLS[info][1](text)
        elif not text and is_optional and (info in _CELLS or _KINDS.get(info) in ("number", "date")):
            read[name] = None
    return read


def _record_of(type_: Any) -> Record | None:
    kind = opened(types.type_info(type_))
    return kind if isinstance(kind, Record) and not is_array(kind) else None


@cache
def _fields_of(type_: Any) -> dict[str, tuple[type, bool]]:
    """For each field, the class with which msgspec describes its type, and whether it also takes None."""
    record = _record_of(type_)
    return {each.encode_name: _of_field(each.type) for each in record.fields} if record else {}


def _of_field(kind: types.Type) -> tuple[type, bool]:
    options = alternatives(kind)
    others = [type(each) for each in options if not isinstance(each, types.NoneType)]
    return (others[0], len(options) > 1) if len(others) == 1 else (types.AnyType, False)
