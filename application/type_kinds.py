"""Finds the fields of a payload's type that are numbers, dates or text, from what msgspec and Pydantic know of it."""

from collections.abc import Mapping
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


def kinds_of_type(type_: Any) -> FieldKinds:
    if is_model(type_):
        return _of_model(type_)
    info = types.type_info(type_)
    if not isinstance(info, types.StructType | types.DataclassType | types.TypedDictType):
        return unknown_kinds()
    return {each.encode_name: _of_field(each.type) for each in info.fields}


def _of_field(info: types.Type) -> FieldKind:
    if isinstance(info, types.Metadata):
        return _of_field(info.type)
    if isinstance(info, types.UnionType):
        options = [each for each in info.types if not isinstance(each, types.NoneType)]
        return _of_field(options[0]) if len(options) == 1 else "unknown"
    return _KINDS.get(type(info).__name__.lower().removesuffix("type"), "unknown")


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
