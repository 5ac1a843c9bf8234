"""A comparable copy of an object's data, for the check of state machines."""

import sys
from collections import deque
from collections.abc import Iterator, Mapping
from collections.abc import Set as AbstractSet
from enum import Enum

Flat = dict[str, str]
"""The ``repr`` of each value by its path, such as ``state.accounts['a'].cents``."""

_STANDARD_LIBRARY = sys.stdlib_module_names - {"types", "__main__"}


def flatten(value: object, path: str) -> Flat:
    """Map each path inside ``value`` to the ``repr`` found there. The order of dicts and sets is ignored, and so is the
    content of opaque objects such as locks.
    """
    return dict(_leaves(value, path, frozenset()))


def difference(first: Flat, second: Flat) -> str:
    """The first path at which ``first`` and ``second`` differ; empty if they are equal."""
    for path in (*first, *second):
        if first.get(path) != second.get(path):
            return f"{path} is {second.get(path, 'missing')[:200]} instead of {first.get(path, 'missing')[:200]}"
    return ""


def _leaves(value: object, path: str, parents: frozenset[int]) -> Iterator[tuple[str, str]]:
    inner = parents | {id(value)}
    if id(value) in parents:
        yield path, "a reference to its container"
    elif isinstance(value, Mapping):
        for key, item in value.items():
            yield from _leaves(item, f"{path}[{_text(key)}]", inner)
    elif isinstance(value, AbstractSet):
        yield path, "{" + ", ".join(sorted(map(_text, value))) + "}"
    elif isinstance(value, list | tuple | deque):
        yield path, f"a {type(value).__name__} of {len(value)}"
        for at, item in enumerate(value):
            yield from _leaves(item, f"{path}[{at}]", inner)
    elif isinstance(value, Enum | str | bytes | int | float):
        yield path, repr(value)
    elif attributes := _attributes(value):
        for name, item in attributes.items():
            yield from _leaves(item, f"{path}.{name}", inner)
    else:
        has_value = value is None or type(value).__eq__ is not object.__eq__
        yield path, repr(value) if has_value else type(value).__name__


def _text(key: object) -> str:
    return ", ".join(flatten(key, "").values())


def _attributes(value: object) -> dict[str, object]:
    """The data of an instance, including slots and class-level defaults. Empty for the standard library's classes."""
    if type(value).__module__.partition(".")[0] in _STANDARD_LIBRARY:
        return {}
    names = dict.fromkeys(getattr(value, "__dict__", ()))
    for kind in type(value).__mro__:
        for name, member in vars(kind).items():
            is_slot = type(member).__name__ == "member_descriptor"
            if is_slot or not (name.startswith("_") or hasattr(member, "__get__")):
                names[name] = None
    return {name: getattr(value, name) for name in sorted(names) if hasattr(value, name)}
