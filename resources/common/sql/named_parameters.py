"""Named parameters in SQL for a server that numbers them: ``:account`` becomes ``$1``."""

import re
from typing import NamedTuple

_TOKENS = re.compile(
    r"""
      (?P<comment>--[^\n]*)
    | (?P<block>/\*)
    | (?P<escaped>[eE]'(?:[^'\\]|''|\\.)*')
    | (?P<string>'(?:[^']|'')*')
    | (?P<identifier>"(?:[^"]|"")*")
    | (?P<dollar>\$(?P<tag>(?:[A-Za-z_]\w*)?)\$.*?\$(?P=tag)\$)
    | (?P<number>\$\d+)
    | (?P<cast>::)
    | :(?P<name>[^\W\d]\w*(?:\.\w+)*)
    | (?P<word>[^\W\d][\w$]*)
    | (?P<end>;)
    """,
    re.VERBOSE | re.DOTALL,
)
_BLOCK_ENDS = re.compile(r"/\*|\*/")


class Numbered(NamedTuple):
    """A statement as PostgreSQL takes it."""

    sql: str
    names: tuple[str, ...]
    """The parameter names that ``$1``, ``$2`` and so on stand for. A name that is used twice has one number."""
    words: tuple[str, ...]
    """Every word and quoted identifier outside strings and comments, in lower case, in order."""
    identifiers: frozenset[str]
    """The entries of ``words``, in the letter case that PostgreSQL's catalog uses."""


def number_parameters(sql: str) -> Numbered:
    """Replace each ``:name`` outside strings, identifiers and comments. ``::type`` is a cast and stays.

    Raises ValueError for a numbered parameter and for a second statement.
    """
    parts: list[str] = []
    names: list[str] = []
    words: list[str] = []
    spellings: set[str] = set()
    position, ended = 0, False
    while (found := _TOKENS.search(sql, position)) is not None:
        parts.append(sql[position : found.start()])
        position = found.end()
        kind = found.lastgroup
        if kind == "number":
            raise ValueError("its parameters must have names, as in :account")
        if kind == "word" and ended:
            raise ValueError("it has multiple commands, and must be one statement")
        ended = ended or (kind == "end" and bool(words))
        if kind == "block":
            position = _end_of_comment(sql, found.end())
        elif kind == "word":
            words.append(found[0].lower())
            spellings.add(found[0].encode().lower().decode())  # The server folds only ASCII.
        elif kind == "identifier":
            words.append(found[0][1:-1].replace('""', '"').lower())
            spellings.add(found[0][1:-1].replace('""', '"'))
        if kind == "name":
            name = found["name"]
            if name not in names:
                names.append(name)
            parts.append(f"${names.index(name) + 1}")
        else:
            parts.append(sql[found.start() : position])
    parts.append(sql[position:])
    return Numbered("".join(parts), tuple(names), tuple(words), frozenset(spellings))


def _end_of_comment(sql: str, position: int) -> int:
    """Find the end of a block comment. In standard SQL, block comments nest."""
    depth = 1
    while depth:
        found = _BLOCK_ENDS.search(sql, position)
        if found is None:
            return len(sql)
        depth += 1 if found[0] == "/*" else -1
        position = found.end()
    return position
