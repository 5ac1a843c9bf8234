"""Objects of libraries that the application may use. They are recognised by name, so none has to be installed."""

import json
import math
from collections.abc import Callable
from functools import lru_cache
from typing import Any, TypeAliasType, get_args, get_origin


def is_instance(value: object, module: str, *names: str) -> bool:
    kind: type = value.__class__
    return _inherits(kind, module, names)


@lru_cache(maxsize=1024)
def _inherits(kind: type, module: str, names: tuple[str, ...]) -> bool:
    return any(each.__module__.startswith(module) and each.__name__ in names for each in kind.__mro__)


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


def model_problem(type_: Any, seen: set[object]) -> str:
    """Why a model, or an annotation inside one, cannot be read back from :func:`dump_model`. Empty if it can."""
    if hasattr(type_, "get_secret_value"):
        return _SECRET
    inner = list(get_args(type_))
    if isinstance(alias := get_origin(type_) or type_, TypeAliasType) and alias not in seen:
        seen.add(alias)
        inner.append(alias.__value__)
    if is_model(type_) and type_ not in seen:
        seen.add(type_)
        if type_.model_config.get("table"):
            return f"{type_.__name__} is a table, whose fields SQLModel reads without converting them; pass its key"
        for name, field in type_.model_fields.items():
            read_as = getattr(field.validation_alias, "choices", [field.validation_alias])
            if field.serialization_alias not in (None, name, *read_as):
                return f"{type_.__name__}.{name} is written as {field.serialization_alias!r}, but not read as that"
            inner.append(field.annotation)
    return next(filter(None, (model_problem(each, seen) for each in inner)), "")


def check_models_kept(
    sent: Any, read: Any, path: str = "$", *, in_model: bool = False, post_init: bool = False
) -> None:
    """Raise ValueError if a model in ``sent`` differs in ``read``, which was read back from its JSON.

    A union may choose another member, a validator may change a value again, and a serialiser may leave one out. A value
    may only change its type, as a date does in a field of type ``Any``. With ``post_init``, a dataclass or struct
    that has a ``__post_init__`` counts as a model, since that method runs again too.
    """
    if sent == read:
        return
    members: list[tuple[Any, Any, Any]]
    if is_model(type(sent)) and is_model(type(read)):
        in_model, changed = True, False
        ours, theirs = (type(each).__name__.partition("[")[0] for each in (sent, read))
        if ours != theirs:
            raise ValueError(f"{path} would arrive as a {theirs}, not a {ours}")
        # Defaults count too, because they are validated only on arrival. An excluded one is made anew there.
        fields = {name for name, field in type(sent).model_fields.items() if not field.exclude} | sent.model_fields_set
        members = [(name, getattr(sent, name), getattr(read, name, None)) for name in sorted(fields)]
    elif isinstance(sent, dict) and isinstance(read, dict):
        changed, members = len(sent) != len(read), [(key, sent[key], read[key]) for key in sent if key in read]
    elif isinstance(sent, list | tuple) and isinstance(read, list | tuple):
        changed, members = len(sent) != len(read), list(zip(range(len(sent)), sent, read, strict=False))
    else:
        names = getattr(read, "__dataclass_fields__", None) or getattr(read, "__struct_fields__", ())
        members = [(name, getattr(sent, name, None), getattr(read, name, None)) for name in names]
        in_model = in_model or (post_init and hasattr(read, "__post_init__"))
        # Compare texts too, because a time in the hour that a clock repeats equals no time of another zone.
        has_text = not names and type(sent) is type(read) and repr(sent) != object.__repr__(sent)
        changed = read is None or (has_text and str(sent) != str(read))
    if in_model and changed:
        raise ValueError(f"{path} would arrive with another value; look at its validators, serialisers and exclude")
    for name, member, arrived in members:
        check_models_kept(member, arrived, f"{path}.{name}", in_model=in_model, post_init=post_init)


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
