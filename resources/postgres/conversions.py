"""Finds the parameters that a statement takes as text and converts itself, as in ``NULLIF($1, '')::numeric``.

The server reports such a parameter only as text, so its value would escape the checks of the type that it becomes.
"""

import re
from collections.abc import Iterator

_TYPE = r"""(?:\w+|"[^"]+")(?:\.(?:\w+|"[^"]+"))?(?:\s+precision)?"""
_TOKENS = re.compile(
    rf"""(?P<skipped>--[^\n]*|/\*.*?\*/)|'[^']*'|"[^"]*"|\$(?P<parameter>\d+)|::\s*(?P<cast>{_TYPE})(?:\[\])*"""
    rf"|\bas\s+(?P<named>{_TYPE})(?![\w(])|\bas\s+(?P<sized>{_TYPE})(?=\()"
    r"|(?<!\.)\b(?P<keyword>case|when|then|else|end)\b|(?P<function>\w*)\(|\w+|\S",
    re.IGNORECASE | re.DOTALL,
)
_EDITING = (
    *("btrim", "ltrim", "rtrim", "concat", "left", "right", "replace", "regexp_replace", "translate", "split_part"),
    *("substr", "substring", "unnest", "string_to_array"),
)
_KEEP_TEXT = frozenset({"", "cast", "nullif", "coalesce", "trim", "lower", "upper", *_EDITING})
"""The functions whose result can be the text of an argument. The empty name stands for plain parentheses."""
_BRANCHES = frozenset({"when", "then", "else"})


def conversions_of(sql: str) -> Iterator[tuple[int, str]]:
    """The number of a parameter and the name of a type, for each cast that the parameter's text can reach."""
    calls: list[tuple[str, set[int]]] = [("", set())]
    operand: set[int] = set()
    for token in _TOKENS.finditer(sql):
        function, parameters = calls[-1]
        if token["skipped"]:
            continue
        if token["cast"]:
            yield from ((number, token["cast"]) for number in operand)
            continue
        operand, keyword = set(), (token["keyword"] or "").lower()
        if token["parameter"]:
            operand = {int(token["parameter"])}
        elif keyword == "case":
            calls.append(("when", set()))
        elif keyword == "end" and function in _BRANCHES:
            operand = calls.pop()[1]
        elif keyword in _BRANCHES and function in _BRANCHES:
            calls[-1] = (keyword, parameters)
        elif token["function"] is not None:
            calls.append((token["function"].lower(), set()))
        elif token[0] == ")" and len(calls) > 1:
            calls.pop()
            operand = parameters if function in _KEEP_TEXT else set()
        elif token[0].lower() == "select":
            calls[-1] = ("select", parameters)
        elif function == "cast" and (name := token["named"] or token["sized"]):
            yield from ((number, name) for number in parameters)
        if calls[-1][0] != "when":  # A condition's text is not the result of its CASE, so it may be any word.
            calls[-1][1].update(operand)


def edits_text(sql: str) -> bool:
    """Whether the statement may change a text before it converts it, and so expects a format of its own."""
    return "||" in sql or any((token["function"] or "").lower() in _EDITING for token in _TOKENS.finditer(sql))


def expected_texts(sql: str, number: int) -> frozenset[str]:
    """The literals that the SQL compares a parameter with, as in ``NULLIF($1, 'nan')``. Its author expects those."""
    runs = re.findall(rf"\${number}\b((?:[\s,()=]|::\s*text\b|'[^']*'|\b(?:when|in)\b)*)", sql, re.IGNORECASE)
    return frozenset(re.findall(r"'([^']*)'", " ".join(runs)))
