"""Objects of libraries that the application may use. They are recognised by name, so none has to be installed."""

from __future__ import annotations

import json
import math
from collections.abc import Callable
from typing import Any, get_args


def is_instance(value: object, module: str, *names: str) -> bool:
    return any(each.__module__.startswith(module) and each.__name__ in names for each in value.__class__.__mro__)


def is_lazy_text(value: object) -> bool:
    """Whether ``str(value)`` is the text that it stands for, as with the translations of Django, Flask and Babel."""
    return is_instance(value, "django", "Promise") or is_instance(
        value, "", "LazyString", "_LazyString", "LazyProxy", "UserString"
    )


def is_model(type_: object) -> bool:
    """Whether this is the class of a Pydantic model."""
    return isinstance(type_, type) and hasattr(type_, "model_validate_json")


def dump_model(model: Any, fallback: Callable[[Any], Any]) -> Any:
    """A Pydantic model as JSON values, under its aliases. Raises ValueError or TypeError."""
    return _repaired(model, model.model_dump(mode="json", by_alias=True, round_trip=True, fallback=fallback))


def model_problem(type_: Any, seen: set[type]) -> str:
    """Why a model, or an annotation inside one, cannot be read back from :func:`dump_model`. Empty if it can."""
    if hasattr(type_, "get_secret_value"):
        return _SECRET
    inner = list(get_args(type_))
    if is_model(type_) and type_ not in seen:
        seen.add(type_)
        for name, field in type_.model_fields.items():
            read_as = getattr(field.validation_alias, "choices", [field.validation_alias])
            if field.serialization_alias not in (None, name, *read_as):
                return f"{type_.__name__}.{name} is written as {field.serialization_alias!r}, but not read as that"
            inner.append(field.annotation)
    return next(filter(None, (model_problem(each, seen) for each in inner)), "")


_SECRET = "a secret would be stored as asterisks; let the handler look it up, or pass it as a plain string"


def _repaired(source: Any, value: Any) -> Any:
    """Walk an object beside Pydantic's JSON for it, to sort its sets and to find the values that were lost.

    Sets come in hash order, which differs between processes, so a repeated command would not equal the first.
    """
    if hasattr(source, "get_secret_value") and value == "**********":
        raise ValueError(_SECRET)
    if value is None and isinstance(source, float) and not math.isfinite(source):
        return source  # The caller refuses it with its path.
    if getattr(source, "__pydantic_root_model__", False):
        return _repaired(source.root, value)
    if isinstance(source, list | tuple | set | frozenset) and isinstance(value, list) and len(source) == len(value):
        members = list(map(_repaired, source, value))
        return sorted(members, key=_order) if isinstance(source, set | frozenset) else members
    if not isinstance(value, dict):
        return value
    if isinstance(source, dict) and len(source) == len(value):
        return dict(zip(value, map(_repaired, source.values(), value.values()), strict=True))
    fields = getattr(type(source), "__pydantic_fields__", {})
    names: dict[str, str] = {field.serialization_alias or name: name for name, field in fields.items()}
    return {key: _repaired(getattr(source, names.get(key) or key, None), each) for key, each in value.items()}


def _order(member: Any) -> tuple[int, Any]:
    return (0, member) if isinstance(member, int | float) else (1, json.dumps(member, sort_keys=True))
