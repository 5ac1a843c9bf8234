"""Reads one sheet of an Excel workbook as rows of text."""

import pickle
import re
import shlex
import tempfile
import warnings
import zipfile
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack
from datetime import date, datetime, time
from decimal import ROUND_HALF_UP, Decimal
from functools import lru_cache
from itertools import batched
from typing import IO, TYPE_CHECKING, Any
from xml.parsers import expat

from ...base.errors import CommandInvalid
from .damage import Merged, Uncalculated
from .layout import TextRow
from .numbers import Exact, currency_of

if TYPE_CHECKING:
    from openpyxl.worksheet._read_only import ReadOnlyWorksheet

UNPACKED_BYTES_MAX = 256 << 20
DIGITS_MAX = 15
"""A spreadsheet keeps so many digits of a number. Any further ones are noise, or zeros in place of what was typed."""

_TOKENS = re.compile(r'"[^"]*"|\\.|.')
_LITERALS = re.compile(r'"[^"]*"|\[[^]]*]|[\\_*].')
_CONTROL = re.compile(r"_x(00[01][0-9A-Fa-f])_")
"""How a workbook stores a control character, such as a carriage return. openpyxl leaves it so."""
_UNCALCULATED = (b'fullCalcOnLoad="1"', b'fullCalcOnLoad="true"', b"</f></c>", b"</x:f></x:c>")
"""A program that writes formulas saves 0 or nothing as their values, and leaves one of these marks."""
_UNSEEN = (b"hidden=", b"mergeCell")


def read_workbook(stream: IO[bytes], sheet: str, stack: ExitStack) -> tuple[Callable[[], Iterator[TextRow]], set[int]]:
    """Returns a function that iterates over the rows, and the lines that are hidden or struck through.

    Parsing is slow, so the rows wait in a file.
    """
    try:
        from openpyxl import load_workbook
    except ImportError:
        raise CommandInvalid(
            "reading a workbook needs openpyxl; nothing was sent", next_step="pip install '/path/to/fencepost[xlsx]'"
        ) from None
    try:
        archive = zipfile.ZipFile(stream)
        if (size := sum(each.file_size for each in archive.infolist())) > UNPACKED_BYTES_MAX:
            limit = f"the workbook has {size >> 20} MiB when unpacked, and the limit is {UNPACKED_BYTES_MAX >> 20} MiB"
            raise CommandInvalid(f"{limit}; nothing was sent", next_step="split it, or save it as CSV")
        copy = stack.enter_context(tempfile.TemporaryFile())  # noqa: SIM115 - the stack closes it
        with warnings.catch_warnings(action="ignore"):  # They are about features that would be lost in saving.
            book = load_workbook(stream, read_only=True, data_only=_is_calculated(archive), keep_links=False)
            for each in book.worksheets:
                each.reset_dimensions()  # Some programs state too few rows, and the others would be dropped.
            hidden, merged = _hidden_and_merged(chosen := _chosen(book.worksheets, sheet))
            styles = (archive.open(name) for name in archive.namelist() if name.endswith("styles.xml"))
            may_strike = any(_has_any(each, (b"strike",)) for each in styles)
            for rows in batched(enumerate(chosen.iter_rows(), 1), 100, strict=False):
                pickle.dump([(line, _texts(row, merged.get(line, ()))) for line, row in rows], copy)
                if may_strike:
                    hidden.update(line for line, row in rows if any(x.value and x.font.strike for x in row))
    except CommandInvalid:
        raise
    except Exception as error:  # The library passes on whatever its parsers raise.
        raise CommandInvalid(
            f"the input cannot be read as an Excel workbook: {error}; nothing was sent",
            next_step="unpack it, or save it as .xlsx or CSV",
        ) from error

    def read() -> Iterator[TextRow]:
        copy.seek(0)
        while copy.peek(1):
            yield from pickle.load(copy)

    return read, hidden


def _is_calculated(archive: zipfile.ZipFile) -> bool:
    return not any(_has_any(archive.open(name), _UNCALCULATED) for name in archive.namelist())


def _has_any(part: IO[bytes], marks: tuple[bytes, ...]) -> bool:
    with part:
        text = b""
        while more := part.read(1 << 20):
            text = text[-32:] + more
            if any(mark in text for mark in marks):
                return True
    return False


def _hidden_and_merged(sheet: ReadOnlyWorksheet) -> tuple[set[int], dict[int, list[int]]]:
    """The hidden lines, and by line the cells that are merged with one above. openpyxl's streaming tells neither."""
    from openpyxl.utils import range_boundaries

    hidden, merged, line = set[int](), dict[int, list[int]](), 0

    def see(tag: str, attributes: dict[str, str]) -> None:
        nonlocal line
        if (tag := tag.rpartition(":")[2]) == "row":
            line = int(float(attributes.get("r", line + 1)))
            if attributes.get("hidden") in ("1", "true"):
                hidden.add(line)
        elif tag == "mergeCell":
            column, top, _, bottom = range_boundaries(attributes["ref"])
            for below in range((top or 1) + 1, min(bottom or line, line) + 1):
                merged.setdefault(below, []).append((column or 1) - 1)

    source = sheet._get_source  # type: ignore[attr-defined]  # It is private, so typeshed omits it.
    if _has_any(source(), _UNSEEN):
        parser = expat.ParserCreate()
        parser.StartElementHandler = see
        with source() as part:
            parser.ParseFile(part)
    return hidden, merged


def _texts(row: Iterable[Any], merged: Iterable[int]) -> list[str]:
    texts = list(map(_text, row))
    for at in merged:
        texts += [""] * (at + 1 - len(texts))
        texts[at] = texts[at] or Merged()
    return texts


def _chosen(sheets: list[Any], name: str) -> Any:
    if name:
        found = [each for each in sheets if each.title.casefold() == name.casefold()]
    else:  # Some programs add empty sheets to every new workbook.
        found = [each for each in sheets if any(map(any, each.iter_rows(values_only=True)))] or sheets[:1]
    if len(found) != 1:
        problem = f"the workbook has no sheet {name!r}" if name else "the workbook has several sheets"
        options = (shlex.join(("--sheet", each.title)) for each in found or sheets)
        raise CommandInvalid(f"{problem}; nothing was sent", next_step=f"pass {' or '.join(options)}")
    return found[0]


def _text(cell: Any) -> str:
    value = cell.value
    if value is None:
        return ""
    if cell.data_type == "f":
        return Uncalculated(value if type(value) is str else "{=…}")
    if type(value) is str:
        return _CONTROL.sub(lambda found: chr(int(found[1], 16)), value) if "_x" in value else value
    if type(value) in (int, float):
        return _number(value, cell.number_format)
    if isinstance(value, datetime) and value.time() == time() and "h" not in cell.number_format.lower():
        value = value.date()
    return Exact(value.isoformat()) if isinstance(value, date | time) else str(value).upper()


def _number(value: float, pattern: str) -> str:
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
    if places_max is not None and len(fraction) > places_max:
        shown = number.quantize(Decimal(1).scaleb(-places_max), ROUND_HALF_UP)
        if abs(shown - number) < Decimal("1e-9"):  # A difference of amounts keeps some noise, such as 1000.1 - 1000.
            return _number(float(shown), pattern)
        text.shown = f"{shown:f}"
    return text


@lru_cache(maxsize=256)
def _currency(pattern: str) -> str:
    return currency_of(pattern.replace("[$", "["))  # That dollar only introduces a currency or a locale.


@lru_cache(maxsize=256)
def _mask(pattern: str) -> list[str]:
    """For the format of a reference, such as ``"INV-"0000`` or ``00-00-00``, the texts around its digits."""
    texts = [""]
    for token in _TOKENS.findall(pattern):
        if token == "0":
            texts.append("")
        elif token[0] in '"\\-( )':
            texts[-1] += token[1:] if token[0] == "\\" else token.strip('"')
        else:
            return []
    return texts if any(map(str.strip, texts[:-1])) and not _currency(pattern) else []


@lru_cache(maxsize=256)
def _digits_shown(pattern: str) -> tuple[int, int, int | None]:
    """The fewest digits before the point that a number format shows, and the fewest and most after it."""
    pattern = _LITERALS.sub("", pattern).partition(";")[0]
    if not re.search("[0#]", pattern) or re.search("[Ee/]", pattern):
        return 0, 0, None
    whole, _, fraction = pattern.partition(".")
    hundredths = 2 * ("%" in pattern)
    return whole.count("0"), fraction.count("0") + hundredths, len(re.findall("[0#?]", fraction)) + hundredths
