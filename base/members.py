"""The one walker of Python objects. It lists the classes that it can see into, and calls any other unknown."""

import dataclasses
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Set
from enum import Enum, auto
from functools import lru_cache
from itertools import count
from types import NoneType
from typing import Any

Path = tuple[str | int, ...]

_SCALAR_MODULES = {"datetime", "decimal", "fractions", "ipaddress", "msgspec", "pathlib", "pydantic.networks", "uuid"}
"""The classes of these modules have no members, and neither have their subclasses, unless those are records."""


class Form(Enum):
    SCALAR = auto()
    MAPPING = auto()
    SEQUENCE = auto()
    SET = auto()
    RECORD = auto()
    UNKNOWN = auto()


_FORMS: dict[Form, tuple[type, ...]] = {
    Form.SCALAR: (NoneType, str, int, float, bytes, bytearray, memoryview, Enum, type),
    Form.MAPPING: (Mapping,),
    Form.SEQUENCE: (list, tuple, deque),
    Form.SET: (Set,),
}


def _read_layout(kind: Any) -> tuple[Form, dict[Any, str]]:
    """The form of a class, and for a record its attributes, by the key or position under which each is written."""
    if (fields := getattr(kind, "__pydantic_fields__", None)) is not None:
        return Form.RECORD, {each.serialization_alias or name: name for name, each in fields.items()}
    for form, bases in _FORMS.items():
        if issubclass(kind, bases):
            return form, {}
    if config := getattr(kind, "__struct_config__", None):
        keys = count(config.tag is not None) if config.array_like else kind.__struct_encode_fields__
        return Form.RECORD, dict(zip(keys, kind.__struct_fields__, strict=False))
    fields = dataclasses.fields(kind) if dataclasses.is_dataclass(kind) else getattr(kind, "__attrs_attrs__", None)
    if fields is not None:
        return Form.RECORD, {each.name: each.name for each in fields}
    return Form.UNKNOWN if _SCALAR_MODULES.isdisjoint(each.__module__ for each in kind.__mro__) else Form.SCALAR, {}


_layout: Callable[[type], tuple[Form, dict[Any, str]]] = lru_cache(maxsize=1024)(_read_layout)


def form_of(value: object) -> Form:
    return _layout(type(value))[0]


def members(value: Any) -> dict[Any, Any]:
    """The members of an object by their key, position or attribute. It has none if it is a scalar, or unknown."""
    form, names = _layout(type(value))
    if form is Form.RECORD:
        found = {name: getattr(value, name) for name in names.values() if hasattr(value, name)}
        return found | (getattr(value, "__pydantic_extra__", None) or {})
    if form is Form.MAPPING:  # The encoders ignore any order that a subclass of dict keeps.
        return dict(dict.items(value) if isinstance(value, dict) else value)
    return dict(enumerate(value)) if form in (Form.SEQUENCE, Form.SET) else {}


def walk(root: Any) -> Iterator[tuple[Path, Any]]:
    """An object and all that it holds at any depth, the keys of mappings too, each with its path."""
    waiting: list[tuple[Path, Any]] = [((), root)]
    seen = set()
    for path, each in waiting:
        yield path, each
        if (form := form_of(each)) is not Form.SCALAR and id(each) not in seen:
            seen.add(id(each))
            waiting += [((*path, key), member) for key, member in members(each).items()]
            waiting += [(path, key) for key in each] if form is Form.MAPPING else ()


def origins(source: Any, value: Any, keys: Iterable[Any]) -> list[Any]:
    """For these keys of the dict or list ``value``, what they were converted from in ``source``, or else None."""
    form, names = _layout(type(source))
    if names or form is Form.UNKNOWN:
        return [getattr(source, names.get(key) or str(key), None) for key in keys]
    if len(own := members(source)) != len(value):
        own = {}
    elif isinstance(value, dict) and own.keys() != value.keys():  # The keys have become strings.
        own = dict(zip(value, own.values(), strict=True))
    return list(map(own.get, keys))
