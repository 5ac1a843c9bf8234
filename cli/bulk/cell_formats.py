"""Turns a workbook's number into text, and lists the formats that are known to show a value as it is.

A format is judged by the *shape* of each of its sections. That keeps the places for digits and the signs, and has ``d``
or ``h`` for a part of a date, ``G`` for the general form, ``9`` for a fixed digit and ``x`` for any other fixed text.
"""

import operator
import re
from collections.abc import Callable
from contextlib import suppress
from datetime import date, datetime, time, timedelta
from decimal import ROUND_HALF_UP, Decimal
from functools import lru_cache

lazy from openpyxl.styles.numbers import BUILTIN_FORMATS
lazy from openpyxl.utils.datetime import from_excel

from .numbers import CURRENCY, Exact, currency_of

DIGITS_MAX = 15
"""A spreadsheet keeps so many digits of a number. Any further ones are noise, or zeros in place of what was typed."""

# Those of East Asia and Thailand differ by language, but not in their kind. openpyxl's 44 lacks its semicolons.
_MORE_BUILT_IN = {
    **dict.fromkeys((*range(27, 37), *range(50, 59), 71, 72, 73, 74, 81), "yyyy-mm-dd"),
    **dict.fromkeys((32, 33, 75, 76, 77, 78, 80), "h:mm:ss"),
    **{44: '"$"#,##0.00', 59: "0", 60: "0.00", 61: "#,##0", 62: "#,##0.00", 67: "0%", 68: "0.00%", 79: "[h]:mm:ss"},
}
_TOKEN = re.compile(
    r'(?P<quoted>"[^"]*"|\\.)|\[(?P<comparison>[<>=]+)(?P<bound>-?[\d.]+)]|(?P<elapsed>(?i:\[(?:h+|m+|s+)]))'
    r"|(?P<unseen>[_*].|(?i:\[(?:\$|color|dbnum|natnum|black|blue|cyan|green|magenta|red|white|yellow)[^]]*]))"
    rf"|(?P<G>(?i:general|standard))|(?P<E>[Ee][-+][0#]+)|(?P<x>{CURRENCY.pattern})|(?P<h>[Hh])|(?P<d>[YMDSymds])"
    r"|(?P<code>[0#?.,%@/;[])|."
)
_SIGNS = dict(zip("-\u2212() \u00a0\u202f,'\u2019\u066c\u066b0123456789", "--()   ''',.9999999999", strict=True))
_COMPARISONS = {"<": "lt", "<=": "le", "=": "eq", "<>": "ne", ">=": "ge", ">": "gt"}
_DATE = re.compile(r"(?=.*[dht])(?:[dt][.,'x]0+|[^0#?%EG[])+")
_DIGITS = r"[0#?]+(?:[, ()-]+[0#?]+)*"
# A comma after the digits would show thousands, and a fixed point or digit would show another number.
_NUMBER = re.compile(
    rf"[x %()-]*(?:[G@]|(?:{_DIGITS}|(?:[0#?]+')+[0#?]{{3}}|(?=\.[0#?]))(?:\.(?:{_DIGITS})?)?E?)(?:x9|[x %()'.-])*"
)
_NEGATIVE = re.compile(r"[x ]*(?:-.*|\(.*[0#?G]%?[x ]*\)[x ]*)")


def built_in(number: int) -> str:
    """The format that a workbook may name without defining it. One that is not known is not plain."""
    return _MORE_BUILT_IN.get(number) or BUILTIN_FORMATS.get(number, f"[built-in {number}]")


def number_text(value: float, pattern: str, epoch: datetime) -> str:
    shape = _shape(value, pattern)
    if _DATE.fullmatch(shape):
        with suppress(OverflowError, ValueError):
            return date_text(from_excel(value, epoch, timedelta="t" in shape), pattern)
    if not abs(value) < 10**DIGITS_MAX:
        return f"{value:.5E}"  # A CSV file would have this, and it is refused in the same way.
    number = Decimal(f"{value:.{DIGITS_MAX}g}")
    if number >= 0 and number == int(number) and (mask := _mask(pattern)):
        digits = str(int(number)).zfill(len(mask) - 1)
        extra = len(digits) - len(mask) + 2  # The first place takes the digits that the mask has no room for.
        return "".join(map(str.__add__, mask, (digits[:extra], *digits[extra:], "")))
    width, places_min, places_max = _digits_shown(pattern)
    whole, _, fraction = f"{number.copy_abs():f}".partition(".")
    text = Exact(f"{'-' * (number < 0)}{whole.zfill(width)}.{fraction.ljust(places_min, '0')}".rstrip("."))
    if currency := _currency(pattern):
        text.currency = currency
    if value and not _shows_number(shape, value > 0):
        text.unknown_format = pattern
    elif places_max is not None and len(fraction) > places_max:
        shown = number.quantize(Decimal(1).scaleb(-places_max), ROUND_HALF_UP)
        if abs(shown - number) < Decimal("1e-9"):  # A difference of amounts keeps some noise, such as 1000.1 - 1000.
            return number_text(float(shown), pattern, epoch)
        text.shown = f"{shown:f}"
    return text


def date_text(value: date | time | timedelta | None, pattern: str) -> str:
    if isinstance(value, datetime) and value.time() == time() and "h" not in _shape(1, pattern):
        value = value.date()
    return Exact(value.isoformat()) if isinstance(value, date | time) else str(value).upper()


def is_plain(pattern: str) -> bool:
    """Whether the format is known to show every number and text."""
    shapes = ((_shape(value, pattern), value > 0) for value in (1, 1e12, -1))
    return shows_text(pattern) and all(_DATE.fullmatch(each[0]) or _shows_number(*each) for each in shapes)


@lru_cache(maxsize=256)
def shows_text(pattern: str) -> bool:
    return all("@" in shape for shape in _sections(pattern)[0][3:])


@lru_cache(maxsize=256)
def _shows_number(shape: str, is_positive: bool) -> bool:
    return bool(_NUMBER.fullmatch(shape)) and not (is_positive and _NEGATIVE.fullmatch(shape))


def _shape(value: float, pattern: str) -> str:
    """The shape of the section that shows this value."""
    for holds, bound, shape in _sections(pattern)[1]:
        if holds(value, bound):
            return shape
    return ""


@lru_cache(maxsize=256)
def _sections(pattern: str) -> tuple[list[str], list[tuple[Callable[[float, float], bool], float, str]]]:
    """The shapes of all sections, and those for numbers with their conditions."""
    whole, conditions = "", {}
    for token in _TOKEN.finditer(pattern or "General"):
        match token.lastgroup:
            case "bound":
                conditions[whole.count(";")] = _COMPARISONS[token["comparison"]], float(token["bound"])
            case "quoted" | None:
                whole += "".join(_SIGNS.get(each, "x") for each in _unquoted(token[0]))
            case name:
                whole += {"code": token[0], "unseen": "", "elapsed": "t"}.get(name, name)
    shapes = whole.split(";")
    numeric = [shape for at, shape in enumerate(shapes[:3]) if not at or "@" not in shape]
    usual = [*[("ge", 0.0), ("lt", 0.0)][: len(numeric) - 1], ("ne", float("nan"))]  # The last one takes the rest.
    tests = (conditions.get(at, each) for at, each in enumerate(usual))
    return shapes, [(getattr(operator, name), bound, each) for (name, bound), each in zip(tests, numeric, strict=True)]


def _unquoted(token: str) -> str:
    return token[1:] if token[0] == "\\" else token.strip('"')


@lru_cache(maxsize=256)
def _currency(pattern: str) -> str:
    return currency_of(pattern.replace("[$", "["))  # That dollar only introduces a currency or a locale.


@lru_cache(maxsize=256)
def _mask(pattern: str) -> list[str]:
    """For the format of a reference, such as ``"INV-"0000`` or ``00-00-00``, the texts around its digits."""
    texts = [""]
    for token in _TOKEN.finditer(pattern):
        if token[0] == "0":
            texts.append("")
        elif token[0][0] in '"\\-( )':
            texts[-1] += _unquoted(token[0])
        else:
            return []
    return texts if any(map(str.strip, texts[:-1])) and not _currency(pattern) else []


@lru_cache(maxsize=256)
def _digits_shown(pattern: str) -> tuple[int, int, int | None]:
    """The fewest digits before the point that a number format shows, and the fewest and most after it."""
    shape = _sections(pattern)[0][0]
    if not re.search("[0#]", shape) or re.search("[E/]", shape):
        return 0, 0, None
    whole, _, fraction = shape.partition(".")
    hundredths = 2 * ("%" in shape)
    return whole.count("0"), fraction.count("0") + hundredths, len(re.findall("[0#?]", fraction)) + hundredths
