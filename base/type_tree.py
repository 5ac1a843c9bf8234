"""The one walker of declared types. It lists the types that it can see into, and refuses any other.

A type is described as msgspec describes it, and ``model_types.py`` gives a Pydantic model that form too.
"""

from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any

from msgspec import inspect as types

from .foreign import is_model
from .model_types import Prepared, type_of_model
from .values import ExactNumber

Record = types.StructType | types.DataclassType | types.TypedDictType | types.NamedTupleType
Table = types.DictType | types.FrozenDictType

_LEAVES = (
    *(types.AnyType, types.NoneType, types.BoolType, types.IntType, types.FloatType, types.DecimalType),
    *(types.StrType, types.BytesType, types.ByteArrayType, types.MemoryViewType, types.RawType, types.ExtType),
    *(types.DateTimeType, types.DateType, types.TimeType, types.TimeDeltaType, types.UUIDType),
    *(types.EnumType, types.LiteralType, types.CustomType),
)
_JSON_TYPES = (dict, list, str, int, float, bool, bytes, ExactNumber, type(None))


def inner_types(kind: types.Type) -> tuple[types.Type, ...]:
    """The types directly inside this one. Raises TypeError for a description that is not listed here."""
    match kind:
        case types.UnionType(types=inner) | types.TupleType(item_types=inner):
            return inner
        case types.Metadata(type=one) | Prepared(type=one) | types.CollectionType(item_type=one):
            return (one,)
    if isinstance(kind, Table):
        return kind.key_type, kind.value_type
    if isinstance(kind, Record):
        return tuple(field.type for field in kind.fields)
    if isinstance(kind, _LEAVES):
        return ()
    raise TypeError(f"msgspec's {type(kind).__name__} is not supported")


def alternatives(kind: types.Type) -> list[types.Type]:
    if isinstance(kind, types.UnionType | types.Metadata):
        return [each for inner in inner_types(kind) for each in alternatives(inner)]
    return [kind]


def is_array(record: types.Type) -> bool:
    return isinstance(record, types.NamedTupleType) or getattr(record, "array_like", False)


def model_of(kind: types.Type) -> Any:
    """The class, if this is a Pydantic model that has not been opened."""
    return kind.cls if isinstance(kind, types.CustomType) and is_model(kind.cls) else None


def opened(kind: types.Type) -> types.Type:
    """The type without its annotations, and with the fields of a model."""
    if isinstance(kind, types.Metadata):
        return opened(kind.type)
    return opened(type_of_model(model)) if (model := model_of(kind)) else kind


def walk(root: types.Type, read_model: Callable[[Any], types.Type]) -> Iterator[types.Type]:
    """The type and each one inside it, once. In place of a Pydantic model comes what ``read_model`` makes of it."""
    waiting, seen = [root], {}
    for each in waiting:
        kind = read_model(model) if (model := model_of(each)) else each
        if id(kind) not in seen:
            seen[id(kind)] = kind
            waiting += inner_types(kind)
            yield kind


def check_type(type_: Any, *, in_models: bool) -> None:
    """Raise TypeError if the type holds a class that cannot be decoded, or that no check could see into."""

    def read_model(model: Any) -> types.Type:
        # A model that names a class which is defined later is checked when it is first used.
        return type_of_model(model) if in_models and model.__pydantic_complete__ else types.AnyType()

    for kind in walk(types.type_info(type_), read_model):
        if isinstance(kind, types.CustomType) and not _needs_no_decoding(kind.cls):
            name = getattr(kind.cls, "__qualname__", kind.cls)
            raise TypeError(f"{name} is not a dataclass, Pydantic model, msgspec struct, typed dict or simple type")


def _needs_no_decoding(cls: type) -> bool:
    with suppress(TypeError):  # A protocol may not support the check.
        return any(isinstance(each(), cls) for each in _JSON_TYPES)
    return False
