"""The values that a spreadsheet's cell can have as a date, under each order of day, month and year."""

import re
from contextlib import suppress
from datetime import date, time
from functools import lru_cache

from .numbers import Readings

ORDERS = ("dmy", "mdy", "ymd")
YEARS_AHEAD = 10
"""A year of two digits is in this century, and at most so far ahead. A later one could be a year of birth."""

_MONTHS = "january february march april may june july august september october november december"
_MONTH_NUMBERS = {name[:end]: at for at, name in enumerate(_MONTHS.split(), 1) for end in (3, 4, None)}
_ISO = re.compile(r"\s*\d{4}-\d\d-\d\d(?:[T ]\d\d:?\d\d.*|\s*)", re.ASCII | re.IGNORECASE)
_PART = r"(\d{1,4}|[a-z]{3,9})(?:st|nd|rd|th|\.)?"
_DATE = re.compile(
    rf"(?:(?:mon|tue|wed|thu|fri|sat|sun)[a-z]*,? )?{_PART}(?:[-/.]|,? ){_PART}(?:[-/.]|,? ){_PART}"
    r"(?:(?:t|,? )(\d\d?):(\d\d)(?::(\d\d))?(\.\d+)? ?([ap]m)?(z|[-+]\d\d:?\d\d)?)?",
    re.ASCII,
)
_COMPACT = re.compile(r"((?:19|20)\d\d)(\d\d)(\d\d)", re.ASCII)


@lru_cache(maxsize=4096)
def date_readings(cell: str) -> Readings:
    if _ISO.fullmatch(cell):
        return dict.fromkeys(ORDERS, cell)
    text = " ".join(cell[:80].lower().split())
    if not (found := _DATE.fullmatch(f"{c[1]}-{c[2]}-{c[3]}" if (c := _COMPACT.fullmatch(text)) else text)):
        return {}
    parts, readings = found.groups("")[:3], {}
    for order in ("ymd",) if len(parts[0]) == 4 and parts[0].isdigit() else ORDERS:
        with suppress(ValueError):
            readings[order] = _day(**dict(zip(order, parts, strict=True))) + _time(*found.groups("")[3:])
    if not all(map(str.isdigit, parts)):
        readings.pop("ymd" if len(parts[0]) == 2 else "", None)  # Spreadsheets write 04-Jan-27 with the day first.
    elif len(parts[0]) != 4:
        return readings
    # A named month, or a year in front, leaves no doubt, and says nothing about the order of the column's other dates.
    return dict.fromkeys(ORDERS, next(iter(readings.values()))) if readings else {}


@lru_cache(maxsize=4096)
def may_be_date(pattern: str) -> bool:
    """Whether a cell has the outline of a date. Its digits make no difference to that."""
    text = " ".join(pattern[:80].lower().split())
    return bool(_ISO.fullmatch(pattern) or _DATE.fullmatch(text) or (len(text) == 8 and text.isdigit()))


def _day(d: str, m: str, y: str) -> str:
    year = int(y) + (2000 if len(y) == 2 else 0)
    if len(y) not in (2, 4) or len(d) > 2 or (len(y) == 2 and year > date.today().year + YEARS_AHEAD):
        raise ValueError(y)
    return date(year, _MONTH_NUMBERS.get(m) or int(m), int(d)).isoformat()


def _time(hour: str, minute: str, second: str, fraction: str, half: str, zone: str) -> str:
    if not hour:
        return ""
    hours = int(hour) % 12 + 12 * (half == "pm") if half else int(hour)
    return f"T{time(hours, int(minute), int(second or 0))}{fraction}{zone.upper()}"
