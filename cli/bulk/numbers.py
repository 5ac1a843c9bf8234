"""The values that a spreadsheet's cell can have as a number, under each decimal mark."""

import re
import unicodedata
from collections.abc import Mapping
from functools import lru_cache

MARKS = ("point", "comma")
Readings = Mapping[str, str]
"""For each format that a cell fits, its value in plain form. The value of a plain cell is that cell, unchanged."""

_CHARACTERS_MAX = 80
_CURRENCY_WORDS = """
USD EUR GBP CHF JPY CNY INR CAD AUD NZD SEK NOK DKK PLN CZK HUF RON BRL MXN ZAR RUB TRY KRW SGD HKD
kr Kr Fr Rs Rp Ft zł Kč lei 元 円 원
"""
CURRENCY = re.compile(rf"[A-Z]{{0,2}}[$¢£¤¥฿\u20a0-\u20c0]|(?:{'|'.join(_CURRENCY_WORDS.split())})\.?")
_PLAIN = re.compile(r"\s*[-+]?(?=\.?\d)(\d*)(\.\d*)?([eE][-+]?\d+)?\s*", re.ASCII)
_SIGNED = re.compile(r"([-+(]?) *([\d.,'][\d.,' ]*?)(?:[.,]--?|([Ee][-+]?\d+))? *([-)]?)")
_SIGNS = {"": "", "+": "", "-": "-", "()": "-"}
_DIGITS = {
    mark: re.compile(
        rf"(\d*|[1-9]\d{{0,2}}([{group}' ])\d{{3}}(?:\2\d{{3}})*"
        rf"|[1-9]\d?(?:{group}\d\d)+{group}\d{{3}})(?:{point}(\d+))?"
    )
    for mark, point, group in zip(MARKS, (r"\.", ","), (",", r"\."), strict=True)
}
# Japanese accounts mark a negative amount with a triangle. The last two are the marks of Arabic script.
_SIMPLER = str.maketrans("\u2212\u2013▲△\u2019\u066b\u066c", "----'.,", "\u200e\u200f")
_UNUSUAL = re.compile(r"[^ -~£€]")
_NOT_DIGITS = re.compile(r"\D")


class Exact(str):
    """A workbook's number or date, in plain form. It needs no format."""

    currency = ""
    shown = ""
    """What the sheet displays, if that is rounded."""
    unknown_format = ""
    """The cell's format, if that is not known to show the number as it is."""


@lru_cache(maxsize=4096, typed=True)
def number_readings(cell: str) -> Readings:
    if len(cell) > _CHARACTERS_MAX:
        return {}
    if plain := _PLAIN.fullmatch(cell):
        whole, fraction, exponent = plain.groups("")
        if not fraction or type(cell) is Exact:
            return {"point": cell, "comma": cell}
        if len(fraction) == 4 and 0 < len(whole) <= 3 and whole[0] != "0" and not exponent:
            return {"point": cell, "comma": cell.strip().lstrip("+").replace(".", "")}
        return {"point": cell}
    text = CURRENCY.sub("", _simplified(cell), count=1).strip()
    if not (found := _SIGNED.fullmatch(text)) or (sign := _SIGNS.get(found[1] + found[4])) is None:
        return {}
    return {
        mark: f"{sign}{_NOT_DIGITS.sub('', digits[1]) or 0}{'.' + digits[3] if digits[3] else ''}{found[3] or ''}"
        for mark, pattern in _DIGITS.items()
        if (digits := pattern.fullmatch(found[2]))
    }


def integer_readings(cell: str) -> Readings:
    """Where the effect takes only whole numbers, 1.250 has one reading, and 1.000 has two."""
    readings = number_readings(cell)
    parts = {mark: value.partition(".") for mark, value in readings.items()}
    return {mark: whole for mark, (whole, _, rest) in parts.items() if whole and not rest.strip("0 ")} or readings


def currency_of(cell: str) -> str:
    found = CURRENCY.search(_simplified(cell))
    return found[0] if found else ""


def _simplified(cell: str) -> str:
    """The cell with ASCII in place of other digits, marks and spaces."""
    if cell.isascii():
        return cell
    return _UNUSUAL.sub(lambda found: _simpler(found[0]), cell)


@lru_cache(maxsize=1024)
def _simpler(character: str) -> str:
    return (
        str(int(character)) if character.isdecimal() else unicodedata.normalize("NFKC", character).translate(_SIMPLER)
    )
