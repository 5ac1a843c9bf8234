"""Refuses a string such as ``nan``, ``$12.5`` or ``12,5`` where a SQLite statement needs a number.

In arithmetic, SQLite reads ``nan`` as 0 and ``12,5`` as 12. Outside a STRICT table, it also keeps such a string as text
in a numeric column (Datatypes In SQLite, Type Affinity), where it compares as greater than every number.

Arithmetic is found in the SQL. To find the column, the written row is read back, which is slow. A parameter normally
goes to the same column every time, so that ends once its string has been seen in a column for text.
"""

import math
import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from itertools import dropwhile, takewhile
from typing import Any, NamedTuple

from ..common.sql.values import misfit
from .values import is_text

NUMERIC = re.compile(
    r"\b((TINY|SMALL|MEDIUM|BIG|U)?INT(EGER|\d*)|REAL|FLOAT\d*|DOUBLE|NUM(ERIC|BER)?|DEC(IMAL)?|MONEY)\b", re.IGNORECASE
)
"""Declared types that mean a number. Others, such as DATE and JSON, also have numeric affinity but should hold text."""
_TOKENS = re.compile(r"""'[^']*'|"[^"]*"|`[^`]*`|\[[^]]*]|--[^\n]*|/\*.*?\*/|->>?|\|\||[:@$]?\w+|\S""", re.DOTALL)
_ARITHMETIC = frozenset("+-*/%")
_TIGHTER = frozenset({"||", "->", "->>"})
_PASSING = frozenset({"nullif", "coalesce", "ifnull", "trim"})
_OF_NUMBERS = frozenset({"abs", "round"})
_COMPARING = frozenset({"=", "!", "<", ">", "is", "not", "in", "when"})
_ADVICE = "send a plain number such as 12.5, or null"


class Use(NamedTuple):
    """One place of a parameter. Its tokens include the parentheses and functions that pass the value on."""

    name: str
    first: int
    last: int
    removed: set[str]
    """The texts that a NULLIF removes."""
    is_operand: bool
    """Whether the SQL computes with the value."""


def uses_of(sql: str) -> tuple[list[str], list[Use]]:
    """The tokens of a statement, between some empty ones, and the places of its parameters."""
    tokens = ["", "", *(each for each in _TOKENS.findall(sql) if not each.startswith(("--", "/*"))), "", "", ""]
    closing, opened = {}, []
    for at, token in enumerate(tokens):
        if token == "(":
            opened.append(at)
        elif token == ")" and opened:
            closing[opened.pop()] = at
    uses = []
    for at, token in enumerate(tokens):
        if not re.fullmatch(r"[:@$]\w+", token):
            continue
        first, last, removed = at, at, set()
        # Step out of the parentheses and functions that pass the value on.
        while tokens[first - 1] == "(" and first - 1 in closing:
            function, end = tokens[first - 2].lower(), closing[first - 1]
            if function not in _PASSING and (function.isidentifier() or end != last + 1):
                break
            if tokens[last + 1] not in (",", ")"):
                break
            if function == "nullif":
                removed.add(tokens[last + 2].strip("'"))
            first, last = first - 1 - (function in _PASSING), end
        beside = {tokens[first - 1], tokens[last + 1]}
        function = tokens[first - 2].lower() if tokens[first - 1] == "(" else ""
        is_cast = function == "cast" and tokens[last + 1].lower() == "as" and NUMERIC.search(tokens[last + 2])
        is_operand = not beside & _TIGHTER and bool(beside & _ARITHMETIC or function in _OF_NUMBERS or is_cast)
        uses.append(Use(token[1:], first, last, removed, is_operand))
    return tokens, uses


def _operands(sql: str) -> dict[str, set[str]]:
    """The parameters that the SQL computes with, each with the texts that it compares them with or a NULLIF removes."""
    tokens, uses = uses_of(sql)
    found: dict[str, set[str]] = {}
    for use in uses:
        if use.is_operand:
            found[use.name] = found.get(use.name, use.removed) & use.removed
    return {name: removed | _compared(tokens, name) for name, removed in found.items()}


def _compared(tokens: Sequence[str], name: str) -> set[str]:
    """The literals that the SQL compares a parameter with, as in ``:v = ''``. Its author expects those."""
    texts: set[str] = set()
    for at in (at for at, token in enumerate(tokens) if token in (f":{name}", f"@{name}", f"${name}")):
        after = list(dropwhile(lambda each: each == ")", tokens[at + 1 :]))
        if after[0].lower() in _COMPARING:
            run = takewhile(lambda each: each.lower() in _COMPARING or each.startswith(("'", "(", ",")), after)
            texts.update(each[1:-1] for each in run if each.startswith("'"))
    return texts


class TextInNumbers:
    """The checks for one statement. They raise :class:`NotBindable`.

    ``fields`` maps the name of each parameter to its spelling in messages. ``columns`` has the names and declared types
    in the rows that the statement writes, and is empty if those cannot be read back. ``updated`` has the columns that
    an UPDATE sets, and is empty for other statements.
    """

    def __init__(
        self, sql: str, fields: Mapping[str, str], columns: Iterable[tuple[str, str]], updated: Collection[str] = ()
    ) -> None:
        self._fields = fields
        self._operands = {fields[name]: removed for name, removed in _operands(sql).items() if name in fields}
        self._numeric = {name for name, kind in columns if NUMERIC.search(kind)}
        self._columns = self._numeric.intersection(updated or self._numeric)
        """The numeric columns that are written. Text in the others was there before, so it must not fail a command."""
        self._untraced = set(fields) if self._columns else set()
        """The parameters whose strings have not yet been seen in a column for text, and so still need checking."""

    def check_operands(self, values: Mapping[str, Any]) -> None:
        """``values`` are the parameters under their spelling in messages. Any thread may call this."""
        for field, removed in self._operands.items():
            value = values.get(field)
            if type(value) is str and value not in removed and (is_text(value) or math.isinf(float(value))):
                raise misfit(field, value, f"and the SQL computes with it; {_ADVICE}")

    def needs_rows(self, parameters: Mapping[str, Any]) -> bool:
        return any(is_text(parameters[name]) for name in self._untraced)

    def needs_rows_for_any(self, name: str, values: Iterable[Any]) -> bool:
        return name in self._untraced and str in set(map(type, values)) and any(map(is_text, values))

    def check_row(self, parameters: Mapping[str, Any], columns: Sequence[str], row: Sequence[Any]) -> None:
        """Refuse a written row that holds a parameter's text in a numeric column."""
        cells = [(column, cell.strip().lower()) for column, cell in zip(columns, row, strict=True) if type(cell) is str]
        texts = {name: value.strip().lower() for name, value in parameters.items() if is_text(value)}
        for name, text in texts.items():
            holders = [column for column, cell in cells if cell == text]
            if numeric := [column for column in holders if column in self._columns]:
                why = f"and the column {numeric[0]} is for numbers; {_ADVICE}"
                raise misfit(self._fields[name], parameters[name], why)
            # If two parameters have the same text, the row does not show which of them it holds.
            if not self._numeric.issuperset(holders) and [*texts.values()].count(text) == 1:
                self._untraced.discard(name)
