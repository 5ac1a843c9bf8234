"""Reads an effect's types from its function, and finds the types that cannot work."""

import inspect
from annotationlib import Format, get_annotations
from collections.abc import Callable, Mapping
from contextlib import suppress
from types import SimpleNamespace
from typing import Any, get_type_hints

from msgspec.inspect import CustomType, DataclassType, Field, StructType, Type, TypedDictType, type_info

from ..base.errors import ConfigurationError
from ..base.foreign import is_model, model_problem
from ..base.signatures import signature_of
from ..base.values import ExactNumber

_JSON_TYPES = (dict, list, str, int, float, bool, bytes, ExactNumber, type(None))


def payload_type_of(function: Callable[..., Any], effect: str, scope: Mapping[str, Any]) -> Any:
    """The annotation of the function's second parameter, or ``Any``."""
    parameters = list(signature_of(function).parameters.values())
    if len(parameters) < 2 or parameters[1].kind > inspect.Parameter.POSITIONAL_OR_KEYWORD:
        raise ConfigurationError(
            f"effect {effect!r}: {function!r} has no second parameter to take the payload's type from",
            next_step="write it as handler(context, payload), give its decorators functools.wraps, or pass payload=",
        )
    return _resolved(function, "payload", parameters[1].annotation, effect, scope)


def result_type_of(function: Callable[..., Any], effect: str, scope: Mapping[str, Any]) -> Any:
    """The return annotation of ``function``, or ``Any``."""
    annotation = get_annotations(function, format=Format.FORWARDREF).get("return", Any)
    return _resolved(function, "return", annotation, effect, scope)


def _resolved(function: Callable[..., Any], what: str, annotation: Any, effect: str, scope: Mapping[str, Any]) -> Any:
    """Evaluate one annotation, since the others may name types that are imported only for a type checker.

    ``scope`` has the local names of the code that defines the effect, such as classes inside a function.
    """
    alone = SimpleNamespace(__annotations__={what: Any if annotation is inspect.Parameter.empty else annotation})
    original = inspect.unwrap(getattr(function, "func", function))
    module = getattr(original, "__globals__", None) or getattr(inspect.getmodule(original), "__dict__", {})
    names = {**module, **scope} if "<locals>" in getattr(original, "__qualname__", "") else {**scope, **module}
    try:
        return get_type_hints(alone, names, {}, include_extras=what == "payload")[what]
    except Exception as error:
        raise ConfigurationError(
            f"effect {effect!r}: the {what} annotation of {function!r} cannot be read: {error}",
            next_step="define or import the type above the function, and not only for a type checker",
        ) from error


def check_type(type_: Any, what: str, *, thorough: bool) -> None:
    """Raise :class:`ConfigurationError` if the type contains a class that cannot be made from JSON.

    Unless ``thorough``, only required fields count, since a value that leaves out the others can work.
    """
    seen: set[int] = set()
    pending: list[Any] = [type_info(type_)]
    for each in pending:
        if id(each) in seen:
            continue
        seen.add(id(each))
        if isinstance(each, CustomType) and (problem := _problem(each.cls)):
            raise ConfigurationError(f"{what} cannot be represented in JSON: {problem}")
        if isinstance(each, Field):
            pending += [each.type] if thorough or each.required else []
        elif isinstance(each, tuple):
            pending += each
        elif isinstance(each, Type):
            names = each.__struct_fields__ if thorough else {"type", "fields"}.intersection(each.__struct_fields__)
            pending += (getattr(each, name) for name in names)


def required_fields(type_: Any) -> list[str]:
    """The keys without which no JSON object fits the type, as far as that is certain."""
    if is_model(type_):
        if type_.__pydantic_root_model__ or type_.__pydantic_custom_init__ or _has_model_validators(type_):
            return []
        return [name for name, each in type_.model_fields.items() if each.is_required() and not each.validation_alias]
    info = type_info(type_)
    if not isinstance(info, DataclassType | StructType | TypedDictType) or getattr(info, "array_like", False):
        return []
    return [each.encode_name for each in info.fields if each.required]


def _has_model_validators(model: Any) -> bool:
    """Whether the model has a validator that might supply missing fields."""
    decorators = model.__pydantic_decorators__
    return bool(decorators.model_validators or decorators.root_validators)


def _problem(cls: type) -> str:
    """Why the class cannot be made from JSON, or empty. One that a JSON value is an instance of needs no decoding."""
    if is_model(cls):
        return model_problem(cls, set())
    with suppress(TypeError):  # A protocol may not support the check.
        if any(isinstance(each(), cls) for each in _JSON_TYPES):
            return ""
    return f"{cls.__qualname__} is not a dataclass, Pydantic model, msgspec struct, typed dict or simple type"
