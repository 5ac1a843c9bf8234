"""A shallow look at the attributes of a machine in memory. It finds two mistakes that no snapshot can show."""

import re
import reprlib
from collections import Counter, OrderedDict, defaultdict, deque
from contextlib import suppress
from itertools import islice
from typing import Any
from zlib import crc32

ATTRIBUTES_MAX = 50
"""How many attributes of one object are looked at."""
_KINDS = frozenset({int, dict, list, set, deque, bytearray, tuple, frozenset, defaultdict, Counter, OrderedDict})
"""Subclasses are left out, because theirs may be any code."""
_ADDRESS = re.compile(r" at 0x[0-9a-fA-F]+")
_OUTLINE = reprlib.Repr(maxlevel=3, maxdict=30, maxlist=30, maxset=30, maxdeque=30, maxother=200)


def _attributes(machine: object) -> dict[str, Any]:
    """The numbers and collections of the machine, and of the objects from its own module that it holds."""
    found: dict[str, Any] = {}
    for name, value in islice(getattr(machine, "__dict__", {}).items(), ATTRIBUTES_MAX):
        if type(value) in _KINDS:
            found[name] = value
        elif type(value).__module__ == type(machine).__module__:
            parts = islice(getattr(value, "__dict__", {}).items(), ATTRIBUTES_MAX)
            found |= {f"{name}.{key}": part for key, part in parts if type(part) in _KINDS}
    return found


def sizes(machine: object) -> dict[str, int]:
    """The length of each collection, and for each number whether it is not 0. The size of the state costs nothing."""
    try:
        found = _attributes(machine).items()
        return {name: int(each != 0) if type(each) is int else len(each) for name, each in found}
    except Exception:  # Another thread may add an attribute.
        return {}


def shrunk(before: dict[str, int], after: dict[str, int]) -> list[str]:
    return [] if before == after else [name for name, size in before.items() if after.get(name, 0) < size]


def outlines(machine: object) -> dict[str, int]:
    """A hash of the beginning of each attribute, which is the same in every process."""
    with suppress(Exception):  # The application's objects may raise anything.
        texts = {name: _ADDRESS.sub("", _OUTLINE.repr(each)) for name, each in _attributes(machine).items()}
        return {name: crc32(ascii(text).encode()) for name, text in texts.items()}
    return {}
