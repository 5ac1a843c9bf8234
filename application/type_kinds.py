"""Finds the fields of a payload's type that are numbers, dates or text, from what msgspec and Pydantic know of it."""

import re
from collections.abc import Callable, Mapping
from functools import cache
from typing import Any

from msgspec import inspect as types

from ..base.field_kinds import FieldKind, FieldKinds, unknown_kinds
from ..base.foreign import is_model

_KINDS: dict[str, FieldKind] = {
    "int": "integer",
    "float": "number",
    "decimal": "number",
    "date": "date",
    "datetime": "date",
    **dict.fromkeys(("str", "uuid", "enum", "literal", "bool"), "text"),
}
"""By Pydantic's name of a type, which msgspec's differs from only by a suffix and its letter case."""
_TRANSPARENT = ("definitions", "model", "default", "nullable", "function-after")
"""Any other validator may get the text first, and expect the file's own format."""
_CELLS: dict[type, tuple[str, Callable[[str], Any]]] = {
    types.IntType: (r"-?[0-9]{1,100}(\.0+)?", lambda text: int(text.partition(".")[0])),
    types.FloatType: (r"-?[0-9]{1,100}(\.[0-9]+)?", float),
    types.BoolType: ("(?i)true|false", lambda text: text.lower() == "true"),
}
"""The texts that have only one meaning. msgspec's lax mode would also read 20270131 as a time in 1970."""


def kinds_of_type(type_: Any) -> FieldKinds:
    if is_model(type_):
        return _of_model(type_)
    if (fields := _fields_of(type_)) is None:
        return unknown_kinds()
    return {name: _kind_of(info) for name, (info, _) in fields.items()}


def read_cells(type_: Any, row: Any) -> Any:
    """Give a payload's numbers and truth values their types if they came as text, as a spreadsheet's cells do.

    Pydantic does that by itself. An empty text is None in an optional field for a number, a date or a truth value.
    """
    if type(row) is not dict or is_model(type_):
        return row
    read = dict(row)
    for name, (info, is_optional) in (_fields_of(type_) or {}).items():
        if type(text := row.get(name)) is not str:
            continue
        if info in _CELLS and re.fullmatch(_CELLS[info][0], text):
            read[name] = _CELLS[info][1](text)
        elif not text and is_optional and (info in _CELLS or _kind_of(info) in ("number", "date")):
            read[name] = None
    return read


@cache
def _fields_of(type_: Any) -> dict[str, tuple[type, bool]] | None:
    """For each field, the class with which msgspec describes its type, and whether it also takes None."""
    info = types.type_info(type_)
    if not isinstance(info, types.StructType | types.DataclassType | types.TypedDictType):
        return None
    return {each.encode_name: _of_field(each.type) for each in info.fields}


def _of_field(info: types.Type) -> tuple[type, bool]:
    if isinstance(info, types.Metadata):
        return _of_field(info.type)
    options = info.types if isinstance(info, types.UnionType) else ()
    others = [each for each in options if not isinstance(each, types.NoneType)]
    return (_of_field(others[0])[0], True) if len(others) == 1 else (type(info), False)


def _kind_of(info: type) -> FieldKind:
    return _KINDS.get(info.__name__.lower().removesuffix("type"), "unknown")


def _of_model(model: Any) -> FieldKinds:
    schema = _inner(model.__pydantic_core_schema__)
    if schema["type"] != "model-fields" or model.__pydantic_custom_init__:
        return unknown_kinds()
    kinds = unknown_kinds() if model.model_config.get("extra") == "allow" else {}
    for name, field in schema["fields"].items():
        kinds[name] = _KINDS.get(_inner(field["schema"])["type"], "unknown")
        alias = field.get("validation_alias", name)
        kinds |= {alias: kinds[name]} if isinstance(alias, str) else unknown_kinds()
    return kinds


def _inner(schema: Mapping[str, Any]) -> Mapping[str, Any]:
    return _inner(schema["schema"]) if schema["type"] in _TRANSPARENT else schema
