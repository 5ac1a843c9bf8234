"""Parses and runs scenario texts.

A text is a list of directives that run in order on one :class:`Stage`. Each directive is followed by a line ``----``,
its complete expected output, and an empty line.

To write a text, list the directives with ``----`` below each and run ``python -m tests.raft.core.scenarios.texts
FILE...`` to fill in the output. Check that the output is correct before you commit it.
"""

import sys
from pathlib import Path
from typing import NamedTuple

from .stage import Stage

FOLDER = Path(__file__).resolve().parent


class Part(NamedTuple):
    line: int
    """The directive's line number, counted from 1."""
    before: list[str]
    """The comments and empty lines above the directive."""
    directive: str
    expected: list[str]


def parse(text: str) -> list[Part]:
    """Raises ValueError for a directive without its ``----``."""
    parts: list[Part] = []
    lines = text.split("\n")
    place = 0
    before: list[str] = []
    while place < len(lines):
        line = lines[place]
        if not line.strip() or line.startswith("#"):
            before.append(line)
            place += 1
            continue
        if place + 1 >= len(lines) or lines[place + 1] != "----":
            raise ValueError(f"line {place + 1}: {line!r} has no ---- below it")
        end = place + 2
        while end < len(lines) and lines[end].strip():
            end += 1
        parts.append(Part(place + 1, before, line, lines[place + 2 : end]))
        before, place = [], end
    return parts


def differences(text: str) -> list[str]:
    """Describe the first directive whose output differs from the text. Returns an empty list if all match."""
    stage = Stage()
    for part in parse(text):
        happened = stage.do(part.directive)
        if happened != part.expected:
            wanted, got = "\n  ".join(part.expected), "\n  ".join(happened)
            return [f"line {part.line}: {part.directive}\n written:\n  {wanted}\n happened:\n  {got}"]
    return []


def rewritten(text: str) -> str:
    stage = Stage()
    lines: list[str] = []
    for part in parse(text):
        lines += [*part.before, part.directive, "----", *stage.do(part.directive)]
    return "\n".join(lines) + "\n"


if __name__ == "__main__":
    for name in sys.argv[1:]:
        Path(name).write_text(rewritten(Path(name).read_text()))
