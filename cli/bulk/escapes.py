"""Keeps a spreadsheet from running or changing a cell of a results file, in a way that reading the file undoes."""

import re
from functools import lru_cache

from .numbers import currency_of

SIGNS = "-=+@\uff0d\uff1d\uff0b\uff20"
_MONTH_STARTS = """
jan feb mar apr may jun jul aug sep oct nov dec jän mär mrz mai okt dez fév fev avr jui aoû aou déc ene abr ago dic gen
mag giu lug set ott out mrt mei maj des sty lut kwi cze lip sie wrz paź lis gru oca şub nis haz tem ağu eyl eki kas ara
янв фев мар апр май июн июл авг сен окт ноя дек
"""
_MONTHS = tuple(_MONTH_STARTS.split())
_PLAIN_NUMBER = re.compile(r"-?(?:0|[1-9]\d{0,10})(?:[.,]\d\d?)?", re.ASCII)
"""With three decimals, a spreadsheet of another country would read the number differently."""
_FORMULA = re.compile(rf"""[\s"']*[{SIGNS}]|[\t\r]""")
_SIMPLE = re.compile(r"([A-Za-z]++)[\w .:/~-]*+", re.ASCII)
_EXPONENT = re.compile(r"\s*[\d.,]+[Ee][-+]?\d+\s*")
_DIGIT, _WORD = re.compile(r"\d"), re.compile(r"[^\W\d_]+")
# A spreadsheet that assumes another separator begins a new cell at these places.
_INNER = re.compile(rf"""(?<=[,;|\t\r\n])(?=["']*[{SIGNS}])""")
_ESCAPED_INNER = re.compile(rf"""(?<=[,;|\t\r\n])'(?=["']*[{SIGNS}])""")


def escaped(cell: str, *, is_name: bool = False) -> str:
    """``is_name`` marks an id, which becomes another one if 1.10 is saved as 1.1."""
    if _PLAIN_NUMBER.fullmatch(cell) and (not is_name or cell.isdigit()):
        return cell
    if not cell or ((simple := _SIMPLE.fullmatch(cell)) and not _may_be_in_value(simple[1])):
        return cell
    return "'" * _is_at_risk(cell) + _INNER.sub("'", cell)


def unescaped(cell: str) -> str:
    if "'" not in cell:
        return cell
    cell = _ESCAPED_INNER.sub("", cell)
    return cell[1:] if is_escaped(cell) else cell


def is_escaped(cell: str) -> bool:
    return cell.startswith("'") and _is_at_risk(cell)


def _is_at_risk(cell: str) -> bool:
    """Whether a spreadsheet may take the cell, apart from leading apostrophes, for anything but text."""
    text = cell.lstrip("'")
    if _FORMULA.match(text):
        return True
    if not _DIGIT.search(text):
        return text.lower() in ("true", "false")
    return all(map(_may_be_in_value, _WORD.findall(text))) or bool(_EXPONENT.fullmatch(text))


@lru_cache(maxsize=4096)
def _may_be_in_value(word: str) -> bool:
    name = word.lower()
    return (
        name.startswith(_MONTHS) or name in ("true", "false", "am", "pm", "年", "月", "日") or bool(currency_of(word))
    )
