"""Reads and writes surface.txt, which has one name a line: ``section > name > inner name = JSON``."""

import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

GROUPED = ("configuration", "http", "json", "python")
"""The sections whose names lie in groups: in tables, routes, objects or modules."""
INNER = {"commands": "options", "python": "members"}
"""By section, the field that holds a name's inner names. These get lines of their own."""
EVERY_COMMAND = "*"
"""The options that all commands have are written once, under this name."""


def write(file: Path, surface: dict[str, Any]) -> None:
    shortened = surface | {"commands": _with_shared_options(surface["commands"])}
    lines = (line for section in sorted(surface) for line in _lines([section], shortened[section]))
    file.write_text("".join(lines), encoding="utf-8")
    assert read(file) == surface, f"{file} cannot hold this surface"


def read(file: Path) -> dict[str, Any]:
    surface: dict[str, Any] = {}
    for line in file.read_text(encoding="utf-8").splitlines():
        names, text = re.split(r" = (?=[{[])", line, maxsplit=1)
        path, value, place = names.split(" > "), json.loads(text), surface
        for depth, name in enumerate(path[:-1]):
            place = place.setdefault(name, {})
            if not _is_group(path[: depth + 1]):
                place = place.setdefault(INNER[path[0]], {})
        if path[0] == "python" and value.get("signature"):
            value["signature"] = list(_parameters(value["signature"]))
        place[path[-1]] = value
    shared = surface["commands"].pop(EVERY_COMMAND)["options"]
    for command in surface["commands"].values():
        command["options"] |= shared
    return surface


def _is_group(path: list[str]) -> bool:
    return len(path) <= (2 if path[0] in GROUPED else 1)


def _lines(path: list[str], value: Any) -> Iterator[str]:
    if _is_group(path) and value:
        inner = value
    else:
        inner = {}
        if (field := INNER.get(path[0])) and value.get(field):
            value = dict(value)
            inner = value.pop(field)
        if path[0] == "python" and value.get("signature"):
            value = value | {"signature": list(_words(value["signature"]))}
        yield f"{' > '.join(path)} = {json.dumps(value, ensure_ascii=False, sort_keys=True)}\n"
    for name in sorted(inner):
        yield from _lines([*path, name], inner[name])


def _with_shared_options(commands: dict[str, Any]) -> dict[str, Any]:
    shared = {
        name: option
        for name, option in commands["fencepost"]["options"].items()
        if all(each["options"].get(name) == option for each in commands.values())
    }
    own = {
        command: each | {"options": {name: option for name, option in each["options"].items() if name not in shared}}
        for command, each in commands.items()
    }
    return own | {EVERY_COMMAND: {"options": shared}}


# -- signatures, in Python's own notation: ["self", "/", "name", "*", "limit=10", "**more"] -----------

STARS = {"VAR_POSITIONAL": "*", "VAR_KEYWORD": "**"}


def _words(parameters: list[dict[str, Any]]) -> Iterator[str]:
    kinds = [None, *(each["kind"] for each in parameters), None]
    for before, each, after in zip(kinds[:-2], parameters, kinds[2:], strict=True):
        if each["kind"] == "KEYWORD_ONLY" and before not in ("KEYWORD_ONLY", "VAR_POSITIONAL"):
            yield "*"
        yield STARS.get(each["kind"], "") + each["name"] + ("" if each["default"] is None else f"={each['default']}")
        if each["kind"] == "POSITIONAL_ONLY" and after != "POSITIONAL_ONLY":
            yield "/"


def _parameters(words: list[str]) -> Iterator[dict[str, Any]]:
    kind = "POSITIONAL_ONLY" if "/" in words else "POSITIONAL_OR_KEYWORD"
    for word in words:
        name, has_default, default = word.lstrip("*").partition("=")
        starred = "VAR_KEYWORD" if word.startswith("**") else "VAR_POSITIONAL" if word.startswith("*") else None
        if word not in ("/", "*"):
            yield {"name": name, "kind": starred or kind, "default": default if has_default else None}
        if word == "/":
            kind = "POSITIONAL_OR_KEYWORD"
        elif starred:
            kind = "KEYWORD_ONLY"
