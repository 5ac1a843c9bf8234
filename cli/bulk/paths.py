"""The dotted paths by which options name the fields of a record. A number in a path indexes a list."""

import unicodedata
from functools import lru_cache
from typing import Any

MISSING = object()


def find(value: Any, path: str) -> Any:
    """The value at a dotted path, or ``MISSING``.

    For ``a.b``, the key ``b`` inside ``a`` is tried first, and then a key that is literally ``a.b``.
    """
    if "." not in path and isinstance(value, dict):
        return value.get(path, MISSING)
    parts = path.split(".")
    for count in range(1, len(parts) + 1):
        key = ".".join(parts[:count])
        if isinstance(value, dict) and key in value:
            found = value[key]
        elif isinstance(value, list) and key.isascii() and key.isdigit() and int(key) < len(value):
            found = value[int(key)]
        else:
            continue
        if count == len(parts) or (found := find(found, path[len(key) + 1 :])) is not MISSING:
            return found
    return MISSING


def has_field(value: Any, path: str) -> bool:
    return find(value, path) is not MISSING


def similar_path(value: Any, path: str) -> str:
    """A path of ``value`` that differs from ``path`` at most in letter case, width and outer spaces, or ""."""
    wanted = _folded(path)
    items = value.items() if isinstance(value, dict) else enumerate(value) if isinstance(value, list) else ()
    for key, inner in items:
        name = _folded(str(key))
        if name == wanted:
            return str(key)
        if wanted.startswith(f"{name}.") and (rest := similar_path(inner, wanted[len(name) + 1 :])):
            return f"{key}.{rest}"
    return ""


@lru_cache(maxsize=1024)
def _folded(name: str) -> str:
    visible = "".join(each for each in name if unicodedata.category(each) != "Cf")
    return unicodedata.normalize("NFKC", visible).casefold().strip()
