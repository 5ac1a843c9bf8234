"""Finds the fields of a payload that its handler's type lacks, and would drop.

A type is described as plain data, so that a worker can tell the leader, and the leader a bulk run.
"""

import json
from collections.abc import Iterable, Mapping, Sequence
from functools import lru_cache
from typing import Any, cast

from msgspec import Struct

ANY = -1
"""In place of a shape's number: nothing inside this value can be dropped."""
COLUMNS_KEY = "fencepost-columns"
"""The metadata in which a bulk run lists the fields that its options name, such as the id. A type may lack those.

Removing them from the payload would make a row another command whenever the type changes.
"""
NAMES_SHOWN = 5
NAME_CHARACTERS_MAX = 80


class Shape(Struct, omit_defaults=True):
    """An object, an array or a union. It refers to other shapes by their places in a list, or by -1 to any value.

    An object has `fields`, and an array has `items`. `rest` is the shape of further members, or null if they would be
    dropped. A union chooses among its `options` by their `required` fields, and by the values that their `tags` allow.
    """

    fields: dict[str, int] | None = None
    items: list[int] | None = None
    rest: int | None = None
    options: list[int] = []
    required: list[str] = []
    tags: dict[str, list[Any]] = {}


class _Key(str):
    """A key of a mapping. It is a value of the payload, so no message shows it."""


_Found = list[tuple[tuple[str | int, ...], Any]]
"""The path and the value of each unknown field."""


def unknown_fields(shapes: Sequence[Shape], value: Any, metadata: Mapping[str, str], at: int = 0) -> list[str]:
    """The dotted names in a command's payload that the shape numbered ``at`` lacks."""
    if not (found := _find(shapes, at, value)):
        return []
    named = _columns(metadata.get(COLUMNS_KEY, ""))
    return sorted({_shown(path) for path, each in found if not _is_named(path, each, named)})


def lacks_fields(names: Sequence[str]) -> str:
    more = f" and {len(names) - NAMES_SHOWN} more" if len(names) > NAMES_SHOWN else ""
    shown = ", ".join(repr(each[:NAME_CHARACTERS_MAX]) for each in names[:NAMES_SHOWN])
    return f"the handler's type has no field {shown}{more}"


def columns_metadata(paths: Iterable[str]) -> dict[str, str]:
    return {COLUMNS_KEY: json.dumps(sorted(set(paths)), separators=(",", ":"))}


def _find(shapes: Sequence[Shape], at: int, value: Any) -> _Found:
    if not 0 <= at < len(shapes):
        return []
    shape = shapes[at]
    members: Iterable[tuple[Any, Any]]
    known: Mapping[Any, int]
    if shape.fields is not None and type(value) is dict:
        members, known = value.items(), cast("Mapping[Any, int]", shape.fields)
    elif shape.items is not None and type(value) is list:
        members, known = enumerate(value), dict(enumerate(shape.items))
    else:  # If no option fits, the conversion says what is wrong.
        fitting = (_find(shapes, each, value) for each in shape.options if _fits(shapes[each], value))
        return min(fitting, key=len, default=[])
    found: _Found = []
    for key, each in members if known or shape.rest != ANY else ():
        if (inner := known.get(key, shape.rest)) is None:
            found.append(((key,), each))
        elif inner != ANY and (deeper := _find(shapes, inner, each)):
            step = key if key in known or type(key) is int else _Key(key)
            found += [((step, *path), member) for path, member in deeper]
    return found


def _fits(shape: Shape, value: Any) -> bool:
    if shape.fields is not None and type(value) is dict:
        has_tags = all(value[name] in allowed for name, allowed in shape.tags.items() if name in value)
        return has_tags and all(name in value for name in shape.required)
    if shape.items is not None and type(value) is list:
        return not value or all(value[0] in allowed for allowed in shape.tags.values())
    return bool(shape.options)


def _shown(path: tuple[str | int, ...]) -> str:
    return ".".join([*(each if type(each) is str else "*" for each in path[:-1]), str(path[-1])])


@lru_cache(maxsize=64)
def _columns(text: str) -> frozenset[str]:
    try:
        return frozenset(map(_folded, json.loads(text)))
    except ValueError, TypeError, RecursionError:
        return frozenset()


def _folded(name: object) -> str:
    """A bulk run reads a column of metadata in any letter case."""
    return str(name).strip().casefold()


def _is_named(path: tuple[str | int, ...], value: Any, named: frozenset[str]) -> bool:
    """Whether the field is a named one, is inside one, or holds only such fields."""
    dotted = _folded(".".join(map(str, path)))
    if dotted in named or any(dotted.startswith(f"{each}.") for each in named):
        return True
    inner = list(value.items() if type(value) is dict else enumerate(value) if type(value) is list else ())
    return bool(named and inner) and all(_is_named((*path, key), each, named) for key, each in inner)
