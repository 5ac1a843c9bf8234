"""Recognises numbers that a spreadsheet has formatted for people. SQLite would store them as text, without an error."""

from __future__ import annotations

import re
import unicodedata

CELL_CHARACTERS_MAX = 40

_CURRENCY_WORDS = """
USD EUR GBP CHF JPY CNY INR CAD AUD NZD SEK NOK DKK PLN CZK HUF RON BRL MXN ZAR RUB TRY KRW SGD HKD
kr Kr Fr Rs Rp Ft zł Kč lei 元 円
"""
_UNIT = rf"(?:[A-Z]{{0,2}}¤|%|(?:{'|'.join(_CURRENCY_WORDS.split())})\.?)"
_SIGN = r"[-+\u2212]"
_GROUPED = r"[1-9]\d{0,2}(?:(?:,\d\d)*(?:,\d{3})+(?:\.\d+)?|(?:\.\d{3})+(?:,\d+)?|(?:[ '\u2019]\d{3})+(?:[.,]\d+)?)"
_DIGITS = rf"(?:{_GROUPED}|\d+(?:[.,]\d+)?|\.\d+)"
_AMOUNT = rf"{_SIGN}?(?:{_UNIT} *{_SIGN}?)?{_DIGITS}(?:[.,]?-)?(?: *{_UNIT})?"
_NUMBER = re.compile(rf"{_AMOUNT}|(?:{_UNIT} *)?\({_AMOUNT}\)")
_PLAIN = re.compile(r"[-+]?\d*\.?\d+", re.ASCII)
_IP_ADDRESS = re.compile(r"\d+(?:\.\d+){3}")
_DIGIT = re.compile(r"\d")


def is_formatted_number(cell: str) -> bool:
    """Whether the cell is a number such as ``12,50``, ``$12.50``, ``1 220`` or ``(7%)``, and not a plain one."""
    text = cell.strip()
    if len(text) > CELL_CHARACTERS_MAX or _PLAIN.fullmatch(text) or not _DIGIT.search(text):
        return False
    text = text.replace("$", "¤") if text.isascii() else "".join(map(_simplified, text))
    return bool(_NUMBER.fullmatch(text)) and not _IP_ADDRESS.fullmatch(text)


def _simplified(character: str) -> str:
    """One character for all currency signs, and one for all spaces."""
    return {"Sc": "¤", "Zs": " "}.get(unicodedata.category(character), character)
