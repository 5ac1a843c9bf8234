"""Parses the runnable blocks of Markdown pages.

A fenced block names its language. A comment before it may say how to treat it:

- ``<!-- file: n1.toml -->``: the block is written to that file in the page's scratch folder.
- ``<!-- example: kv -->``: examples/kv is copied to the same path in the scratch folder.
- ``<!-- exits: 4 -->``: the last command of the console block exits with this status instead of 0.
- ``<!-- not executed: why -->``: the block is skipped, for the given reason.
"""

import re
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

RUN = frozenset({"console", "python"})
"""Languages that are executed. JSON and TOML blocks are only parsed, and the rest are not checked."""
SHOWN = frozenset({"text", "toml", "json", "jsonl", "sql", "makefile", "mermaid", "nginx"})

_FENCE = re.compile(r"^(?P<mark>`{3,})(?P<language>[\w-]*)\s*$")
_COMMENT = re.compile(r"^<!--\s*(?P<key>file|example|exits|not executed):\s*(?P<value>.*?)\s*-->$")


class Block(NamedTuple):
    page: str
    line: int
    language: str
    text: str
    file: str
    example: str
    exits: int
    not_executed: str
    """The reason from a ``not executed`` comment, or empty."""


class Command(NamedTuple):
    line: str
    expected: str
    exits: int


def blocks(page: Path, root: Path) -> Iterator[Block]:
    """The fenced blocks of a page, in order. Raises ValueError for one that is never closed."""
    name = page.relative_to(root).as_posix()
    directives: dict[str, str] = {}
    mark, language, opened = "", "", 0
    body: list[str] = []
    for number, line in enumerate(page.read_text(encoding="utf-8").splitlines(), 1):
        if mark:
            if line.rstrip() == mark:
                yield _block(name, opened, language, body, directives)
                mark, body, directives = "", [], {}
            else:
                body.append(line)
            continue
        if fence := _FENCE.match(line):
            mark, language, opened = fence["mark"], fence["language"], number
        elif comment := _COMMENT.match(line):
            directives[comment["key"]] = comment["value"]
        elif line.strip():
            directives = {}
    if mark:
        raise ValueError(f"{name}:{opened}: the block is never closed")


def _block(page: str, line: int, language: str, body: list[str], directives: dict[str, str]) -> Block:
    return Block(
        page=page,
        line=line,
        language=language,
        text="".join(f"{row}\n" for row in body),
        file=directives.get("file", ""),
        example=directives.get("example", ""),
        exits=int(directives.get("exits", "0")),
        not_executed=directives.get("not executed", ""),
    )


def commands(block: Block) -> list[Command]:
    """The commands of a console block: ``$ `` starts one, ``> `` continues it, the rest is its output."""
    found: list[tuple[list[str], list[str]]] = []
    for row in block.text.splitlines():
        if row.startswith("$ "):
            found.append(([row[2:]], []))
        elif not found:
            raise ValueError(f"{block.page}:{block.line}: a console block starts with `$ `")
        elif row.startswith("> ") and not found[-1][1]:
            found[-1][0].append(row[2:])
        else:
            found[-1][1].append(row)
    last = len(found) - 1
    return [
        Command("\n".join(lines), "\n".join(output), block.exits if place == last else 0)
        for place, (lines, output) in enumerate(found)
    ]


def matches(expected: str, printed: str) -> bool:
    """Whether ``printed`` matches the output shown on the page.

    ``...`` matches anything, including several lines. Runs of spaces count as one, because column widths vary. If the
    page shows no output, anything matches.
    """
    if not expected.strip():
        return True
    parts = [re.escape(part.strip(" ")) for part in _squeezed(expected).split("...")]
    return re.fullmatch(r"\s*.*?\s*".join(parts), _squeezed(printed), re.DOTALL) is not None


def _squeezed(text: str) -> str:
    return "\n".join(" ".join(line.split()) for line in text.strip().splitlines())
