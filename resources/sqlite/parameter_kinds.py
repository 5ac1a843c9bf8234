"""Finds what a statement takes each parameter as, from its arithmetic and from the columns that get the values."""

import re
from collections.abc import Iterator, Sequence

from ...base.field_kinds import FieldKind
from .text_in_numbers import NUMERIC, uses_of

_ENDS = frozenset({",", ")", ";", "", "and", "or", "where", "returning", "from", "on", "order", "limit"})
_EDITING = frozenset({"replace", "substr", "substring", "instr"})


def parameter_kinds(sql: str, columns: Sequence[tuple[str, str]]) -> Iterator[tuple[str, FieldKind]]:
    """The name and kind of each use of a parameter. ``columns`` has the names and declared types of the target."""
    declared = {name.lower(): kind for name, kind in columns}
    tokens, uses = uses_of(sql)
    words = [each.lower().strip('"`[]') for each in tokens]
    inserted = _inserted(words, list(declared))
    # SQL that takes a text apart expects the file's own format, and would misread a converted value.
    edited = {use.name for use in uses if words[use.first - 1] == "(" and words[use.first - 2] in _EDITING}
    for name, first, last, _, is_operand in uses:
        column = words[first - 2] if words[first - 1] == "=" else inserted.get(first, "")
        kind = _kind(declared.get(column, "")) if words[last + 1] in _ENDS else "unknown"
        yield name, "unknown" if name in edited else "number" if is_operand else kind


def without_excluded(sql: str, columns: Sequence[tuple[str, str]]) -> str:
    """The statement with the inserted parameter in place of each ``excluded.COLUMN``, to show what computes with it."""
    tokens, uses = uses_of(sql)
    words = [each.lower().strip('"`[]') for each in tokens]
    inserted = _inserted(words, [name.lower() for name, _ in columns])
    values = {
        inserted[first]: tokens[first : last + 1]
        for _, first, last, *_ in uses
        if first in inserted and words[last + 1] in _ENDS
    }
    for at in reversed(range(len(words))):
        if words[at : at + 2] == ["excluded", "."] and words[at + 2] in values:
            tokens[at : at + 3] = values[words[at + 2]]
    return " ".join(tokens)


def _inserted(words: list[str], columns: list[str]) -> dict[int, str]:
    """The column of each value of an INSERT's first row, by the position of the value's first token."""
    at = words.index("into") if "into" in words else len(words)
    start = next((at for at in range(at, len(words)) if words[at] in ("values", "select")), 0)
    if not start:
        return {}
    if "(" in words[at:start]:
        columns = words[words.index("(", at) + 1 : start : 2]
    firsts, depth = [start + 1 + (words[start] == "values")], 0
    for at in range(firsts[0], len(words)):
        depth += (words[at] == "(") - (words[at] == ")")
        if depth < 0 or (depth == 0 and words[at] in ("from", "where")):
            break
        if depth == 0 and words[at] == ",":
            firsts.append(at + 1)
    return dict(zip(firsts, columns, strict=True)) if len(firsts) == len(columns) else {}


def _kind(declared: str) -> FieldKind:
    """An INTEGER column keeps fractions too, so 1.250 has two readings there."""
    if NUMERIC.search(declared):
        return "number"
    if re.search("(?i)DATE|TIMESTAMP", declared):
        return "date"
    return "text" if re.search("(?i)CHAR|CLOB|TEXT", declared) else "unknown"
