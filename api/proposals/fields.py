"""Finds the fields of an encoded command that its type would drop.

msgspec ignores fields that it does not know. While two versions of a program run side by side, the older one would
therefore apply a different command. A field is named by its path, such as ``items[].fee``.
"""

from collections.abc import Callable, Iterator
from contextlib import suppress
from enum import Enum
from functools import cache
from typing import Any

import msgspec
from msgspec import inspect as types

from ...base.type_tree import Record, Table, inner_types, is_array, model_of, walk

_NO_DEFAULT = object()

IN_MODELS = "*"
"""A marker in the list of dispensable fields, which asks the leader to check the fields of Pydantic models too.

Only clients send the marker. Members do not need it, because the leader knows their types and checks against those.
"""


class _Use(Enum):
    UNKNOWN = "the type has no such field"
    DEFAULT = "the field has its default value"
    SET = "the field has another value"


class Fields:
    """The fields of the records, such as dataclasses, that a type holds at any depth."""

    def __init__(self, type_: Any, *, in_models: bool = False) -> None:
        """With ``in_models``, Pydantic models count as records."""
        self.root = types.type_info(type_)
        self._read_model = cache(record_of_model if in_models else lambda _: types.AnyType())
        self._known = {
            id(kind): {key: (field.type, default_of(field)) for key, field in keyed_fields(kind).items()}
            for kind in walk(self.root, self._read_model)
            if isinstance(kind, Record)
        }
        """For the ``id`` of each record type: each field's type and default, by its key in the encoding."""
        self.exist = bool(self._known)

    def unknown(self, data: bytes) -> set[str]:
        """The fields of the MessagePack ``data`` that decoding drops."""
        return {path for path, use in self._uses(data) if use is _Use.UNKNOWN}

    def unknown_in(self, value: object) -> set[str]:
        """The same for data that was decoded without a type."""
        return {path for path, use in self._walk(self.root, value, "") if use is _Use.UNKNOWN}

    def dispensable(self, data: bytes) -> list[str]:
        """The fields of ``data`` that can be dropped without changing what this version of the type decodes."""
        uses = self._uses(data)
        return sorted({path for path, _ in uses} - {path for path, use in uses if use is _Use.SET})

    def _uses(self, data: bytes) -> list[tuple[str, _Use]]:
        try:
            return list(self._walk(self.root, msgspec.msgpack.decode(data), ""))
        # Without its type, a dict whose keys are records cannot be decoded. Such a command is not checked.
        except TypeError, msgspec.DecodeError, RecursionError:
            return []

    def _walk(self, kind: types.Type, value: object, path: str) -> Iterator[tuple[str, _Use]]:
        """Visit ``value`` as a ``kind``. A member of a union that has another shape or tag yields nothing."""
        if not isinstance(value, dict | list):
            return
        if model := model_of(kind):
            kind = self._read_model(model)
        if isinstance(kind, Record):
            known = self._known[id(kind)]
            for key, item in (items_of_record(kind, value) or {}).items():
                inner_path = f"{path}.{key}" if path else str(key)
                if key in known:
                    inner, default = known[key]
                    is_default = type(item) is type(default) and item == default
                    yield inner_path, _Use.DEFAULT if is_default else _Use.SET
                    yield from self._walk(inner, item, inner_path)
                else:
                    yield inner_path, _Use.UNKNOWN
        elif isinstance(kind, types.UnionType | types.Metadata):
            for inner in inner_types(kind):
                yield from self._walk(inner, value, path)
        elif isinstance(kind, types.TupleType) and isinstance(value, list):
            for position, (inner, item) in enumerate(zip(kind.item_types, value, strict=False)):
                yield from self._walk(inner, item, f"{path}[{position}]")
        elif isinstance(kind, Table) and isinstance(value, dict):
            for item in value.values():
                yield from self._walk(kind.value_type, item, f"{path}[]")
        elif isinstance(kind, types.CollectionType) and isinstance(value, list):
            for item in value:
                yield from self._walk(kind.item_type, item, f"{path}[]")


def items_of_record(kind: types.Type, value: object) -> dict[Any, Any] | None:
    """The fields of ``value`` by name or position, without the tag. None if ``value`` is not of this kind."""
    tag, tag_field = getattr(kind, "tag", None), getattr(kind, "tag_field", None)
    if is_array(kind):
        if isinstance(value, list) and (tag is None or value[:1] == [tag]):
            return dict(enumerate(value if tag is None else value[1:]))
    elif isinstance(value, dict) and value.get(tag_field, tag) == tag:
        return value if tag is None else {key: item for key, item in value.items() if key != tag_field}
    return None


def keyed_fields(record: Record) -> dict[object, types.Field]:
    """The fields of a record by their keys in the encoding."""
    return {position if is_array(record) else field.encode_name: field for position, field in enumerate(record.fields)}


def default_of(field: types.Field, encode: Callable[[Any], bytes] = msgspec.msgpack.encode) -> object:
    """The field's default as it looks when it is decoded without a type."""
    # Encoding fails if there is no default, and the application's factory may raise anything.
    with suppress(Exception):
        default = field.default if field.default_factory is msgspec.NODEFAULT else field.default_factory()
        return msgspec.msgpack.decode(encode(default))
    return _NO_DEFAULT


def record_of_model(model: Any) -> types.Type:
    """A Pydantic model as a record with a field for each name that it reads. Any if its own code decides on those."""
    with suppress(Exception):  # The class may only look like a model.
        hooks = model.__pydantic_decorators__
        is_custom = hooks.model_serializers or any(
            each.info.mode != "after" for each in hooks.model_validators.values()
        )
        if not (is_custom or model.__pydantic_root_model__ or model.model_config.get("extra") == "allow"):
            return types.DataclassType(model, tuple(_fields_of_model(model)))
    return types.AnyType()


def _fields_of_model(model: Any) -> Iterator[types.Field]:
    defaults = {}
    with suppress(Exception):  # The model's serialisers may need the required fields.
        defaults = model.model_construct().model_dump(mode="json", round_trip=True, by_alias=False, warnings=False)
    for name, field in model.model_fields.items():
        try:
            kind = types.type_info(field.annotation)
        except TypeError, ValueError, NameError:  # Pydantic has more types than msgspec, such as unions of models.
            kind = types.AnyType()
        default, factory = field.default, field.default_factory or msgspec.NODEFAULT
        if name in defaults and not isinstance(
            default, set | frozenset
        ):  # The codec sorts a set, and Pydantic does not.
            default, factory = defaults[name], msgspec.NODEFAULT
        keys = (name, field.serialization_alias, *getattr(field.validation_alias, "choices", [field.validation_alias]))
        for key in sorted({key for key in keys if isinstance(key, str)}):
            yield types.Field(name, key, kind, field.is_required(), default, factory)
