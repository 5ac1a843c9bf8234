"""Objects of libraries that the application may use. They are recognised by name, so none has to be installed."""

import json
import math
from collections.abc import Callable
from functools import lru_cache
from typing import Any

from .members import Form, form_of, members, origins

SECRET = "a secret would be stored as asterisks; let the handler look it up, or pass it as a plain string"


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


def check_models_kept(
    sent: Any, read: Any, path: str = "$", *, in_model: bool = False, post_init: bool = False
) -> None:
    """Raise ValueError if a model in ``sent`` differs in ``read``, which was read back from its JSON.

    A union may choose another member, a validator may change a value again, and a serialiser may leave one out. A value
    may only change its type, as a date does in a field of type ``Any``. With ``post_init``, a dataclass or struct
    that has a ``__post_init__`` counts as a model, since that method runs again too. So does a class of attrs.
    """
    if sent == read:
        return
    ours, theirs, form = members(sent), members(read), form_of(read)
    if is_model(type(sent)) and is_model(type(read)):
        in_model, changed = True, False
        was, becomes = (type(each).__name__.partition("[")[0] for each in (sent, read))
        if was != becomes:
            raise ValueError(f"{path} would arrive as a {becomes}, not a {was}")
        # Defaults count too, because they are validated only on arrival. An excluded one is made anew there.
        fields = {name for name, field in type(sent).model_fields.items() if not field.exclude} | sent.model_fields_set
        keys = sorted(fields)
    elif form in (Form.MAPPING, Form.SEQUENCE) and form is form_of(sent):
        changed, keys = len(ours) != len(theirs), [key for key in ours if key in theirs]
    elif form is Form.RECORD:
        changed, keys = False, list(theirs)
        in_model = in_model or (post_init and (hasattr(read, "__post_init__") or hasattr(read, "__attrs_attrs__")))
    else:
        # Compare texts too, because a time in the hour that a clock repeats equals no time of another zone.
        has_text = type(sent) is type(read) and repr(sent) != object.__repr__(sent)
        changed, keys = read is None or (has_text and str(sent) != str(read)), []
    if in_model and changed:
        raise ValueError(f"{path} would arrive with another value; look at its validators, serialisers and exclude")
    for key in keys:
        check_models_kept(ours.get(key), theirs.get(key), f"{path}.{key}", in_model=in_model, post_init=post_init)


def _repaired(source: Any, value: Any) -> Any:
    """Walk an object beside Pydantic's JSON for it, to sort its sets and to find the values that were lost.

    Sets come in hash order, which differs between processes, so a repeated command would not equal the first.
    """
    if hasattr(source, "get_secret_value") and value == "**********":
        raise ValueError(SECRET)
    if value is None and isinstance(source, float) and not math.isfinite(source):
        return source  # The caller refuses it with its path.
    if getattr(source, "__pydantic_root_model__", False):
        return _repaired(source.root, value)
    if isinstance(value, dict):
        return dict(zip(value, map(_repaired, origins(source, value, value), value.values()), strict=True))
    if isinstance(value, list):
        items = list(map(_repaired, origins(source, value, range(len(value))), value))
        return sorted(items, key=_order) if form_of(source) is Form.SET and len(source) == len(items) else items
    return value


def _order(member: Any) -> tuple[int, Any]:
    return (0, member) if isinstance(member, int | float) else (1, json.dumps(member, sort_keys=True))
