"""Decides how a column writes its numbers or dates, from all of its cells and from what the effect takes it as."""

import re
import shlex
from collections.abc import Callable, Sequence
from itertools import combinations

from ...base.field_kinds import FieldKind
from ...base.values import shown
from .dates import ORDERS, date_readings, may_be_date
from .layout import Doubt, Reading
from .numbers import MARKS, Exact, Readings, currency_of, integer_readings, number_readings

_DIGIT = re.compile(r"\d")
_ONES = bytes.maketrans(b"23456789", b"1" * 8)
_LONG_RUN = re.compile(rb"[01]{9,}")
_PATTERNS_MAX = 10_000
_READINGS: dict[str, Callable[[str], Readings]] = {
    "number": number_readings,
    "integer": integer_readings,
    "date": date_readings,
}


def column_option(name: str, kind: str) -> str:
    return shlex.join(("--column", f"{name}={kind}"))


class Typed:
    """A column of numbers or of dates. Each cell rules out the formats that it does not fit."""

    def __init__(self, name: str, kind: FieldKind, reading: Reading, *, is_strict: bool) -> None:
        """Unless ``is_strict``, a word is left to the effect, whose SQL may give it a meaning."""
        self.name, self.kind, self._readings, self._is_strict = name, kind, _READINGS[kind], is_strict
        self._option, self.declared, formats = (
            ("--date-order", reading.date_order, ORDERS)
            if kind == "date"
            else ("--decimal-mark", reading.decimal_mark, MARKS)
        )
        self._formats = [self.declared] if self.declared else list(formats)
        self._settled_by = f"{self._option} {self.declared}"
        self._differences: dict[tuple[str, str], tuple[int, str]] = {}
        """For each pair of formats, the first cell that they read differently."""
        self._currency, self._has_exact = "", False
        self._misfit: Doubt | None = None
        self.formatted: tuple[int, str] | None = None
        """A cell that may not be sent as it is: the first such text, if there is one."""
        self._leads: dict[str, int] = {}
        self.lead = 0
        """By how many the cells that have a reading outnumber the other filled ones."""

    def see(self, lines: Sequence[int], cells: Sequence[str]) -> None:
        """Cells of one pattern fit the same formats, so only the first of them is read."""
        patterns = _patterns(cells)
        if self.kind == "date":
            patterns = [cell if may_be_date(each) else each for cell, each in zip(cells, patterns, strict=True)]
        if len(self._leads) > _PATTERNS_MAX:
            self._leads.clear()
        if not self._leads.keys() >= {*patterns}:
            for line, cell, pattern in zip(lines, cells, patterns, strict=True):
                if pattern not in self._leads:
                    self._leads[pattern] = self._see(line, cell)
        self.lead += sum(map(self._leads.__getitem__, patterns))

    def _see(self, line: int, cell: str) -> int:
        """Returns what the cell adds to ``lead``."""
        if not cell.strip():
            return 0
        if not (readings := self._readings(cell)):
            if not self._misfit and (self._is_strict or _DIGIT.search(cell)):
                self._refuse(line, cell, f"which cannot be read as a {'date' if self.kind == 'date' else 'number'}")
            return -1
        self._has_exact |= isinstance(cell, Exact)
        if self.kind != "date" and (currency := cell.currency if isinstance(cell, Exact) else currency_of(cell)):
            self._currency = self._currency or currency
            if currency != self._currency:
                self._refuse(line, cell, f"in {currency}, but an earlier amount is in {self._currency}")
        formats = self._formats
        fitting = [each for each in formats if each in readings]
        if not fitting or any(readings[each] != cell for each in fitting):
            self._see_formatted(line, cell, readings, fitting)
        if fitting and fitting != formats:
            self._formats, self._settled_by = fitting, f"{shown(cell)} in line {line}"
        return 1

    def _see_formatted(self, line: int, cell: str, readings: Readings, fitting: list[str]) -> None:
        if self.formatted is None or isinstance(self.formatted[1], Exact):
            self.formatted = line, cell
        if not fitting:
            self._refuse(line, cell, f"which does not have the format of {self._settled_by}")
        for pair in combinations(fitting, 2):
            if readings[pair[0]] != readings[pair[1]]:
                self._differences.setdefault(pair, (line, cell))

    def _refuse(self, line: int, cell: str, why: str) -> None:
        advice = f"correct it, or pass --skip-line {line} to leave its row out"
        self._misfit = self._misfit or self._doubt(line, cell, f"{why}; {advice}")

    def _doubt(self, line: int, cell: str, why: str) -> Doubt:
        return Doubt(f"{shown(self.name)} is {shown(cell)}, {why}", line=line)

    def choices(self) -> tuple[int, str, list[tuple[str, str]]] | None:
        """The first cell that still has several readings, and each of those with the option that chooses it."""
        found = [cell for pair, cell in self._differences.items() if {*pair} <= {*self._formats}]
        if not found:
            return None
        line, cell = min(found)
        return line, cell, [(self._readings(cell)[each], f"{self._option} {each}") for each in self._formats]

    def doubt(self) -> Doubt | None:
        if self._has_exact and self.formatted and not isinstance(self.formatted[1], Exact):
            # A spreadsheet that opens another country's CSV converts the cells that it can, and gets them wrong.
            why = f"which is text, while other cells are {self.kind}s that the spreadsheet may have misread"
            return self._doubt(
                *self.formatted, f"{why}; check them and enter this one again, or submit the original CSV"
            )
        if self._misfit or not (found := self.choices()):
            return self._misfit
        return self._doubt(*found[:2], f"which has several readings: {_advice(found[2])}")

    def any_value(self, cell: str) -> str:
        readings = self._readings(cell)
        return readings.get(self._formats[0]) or next(iter(readings.values()))

    def value(self, cell: str) -> str:
        """The cell in plain form. Raises :class:`Doubt` if the input has changed since its cells were seen."""
        if (value := self._readings(cell).get(self._formats[0])) is None and _DIGIT.search(cell):
            raise self._doubt(0, cell, "which it was not when the run began")
        return value or cell


class Untyped:
    """A column that the effect may take as anything. If most of its cells are numbers or dates, plain ones are sent as
    they are, and any other needs the user's word."""

    def __init__(self, name: str, reading: Reading, why: str) -> None:
        self.name, self._why = name, why
        self._numbers = Typed(name, "number", reading, is_strict=True)
        self._dates = Typed(name, "date", reading, is_strict=True)

    def see(self, lines: Sequence[int], cells: Sequence[str]) -> None:
        # A telephone number looks like a number in groups, and an account's number may look like a date.
        self._numbers.see(lines, ["" if cell.startswith("+") and " " in cell else cell for cell in cells])
        self._dates.see(lines, ["" if cell.isdigit() else cell for cell in cells])

    @property
    def likely(self) -> Typed | None:
        """The type in which cells would be sent otherwise than as text."""
        return next((each for each in (self._numbers, self._dates) if each.formatted and each.lead >= 0), None)

    def doubt(self) -> Doubt | None:
        if (typed := self.likely) is None or typed.formatted is None:
            return None
        if typed.declared:
            if doubt := typed.doubt():
                doubt.message += f", or {column_option(self.name, 'text')} if the column is text"
            return doubt
        line, cell, choices = typed.choices() or (*typed.formatted, [])
        option = column_option(self.name, typed.kind)
        choices = [(value, f"{option} {more}") for value, more in choices] or [(typed.any_value(cell), option)]
        advice = _advice([*choices, ("this text", column_option(self.name, "text"))])
        return Doubt(f"{shown(self.name)} is {shown(cell)}, and {self._why}: {advice}", line=line)

    def value(self, cell: str) -> str:
        return typed.value(cell) if (typed := self.likely) else cell


def shown_otherwise(line: int, name: str, cell: Exact, kind: FieldKind) -> Doubt:
    """A sheet may show 33.33 for a third of 100. Its reader has approved the one, and its total is of the other."""
    problem, remedy = f"the sheet shows {cell.shown}", f"for {cell.shown}, use ROUND in the sheet"
    if cell.unknown_format:
        problem, remedy = f"its format {cell.unknown_format} may show something else", "or give it a usual format"
    option = column_option(name, kind if kind in ("text", "integer") else "number")
    return Doubt(f"{shown(name)} is {cell}, but {problem}: for {cell}, pass {option}; {remedy}", line=line)


def _patterns(cells: Sequence[str]) -> list[str]:
    """The cells with 1 for every digit but 0. No format tells those apart, nor the lengths of long runs."""
    text = "\0".join(cells).encode(errors="replace").translate(_ONES)
    patterns = _LONG_RUN.sub(b"1" * 9, text).decode().split("\0")
    if len(patterns) != len(cells):
        return list(cells)
    if Exact in {*map(type, cells)}:  # Text with the same characters may have other readings.
        return [
            f"{each}\0{cell.currency}" if type(cell) is Exact else each
            for cell, each in zip(cells, patterns, strict=True)
        ]
    return patterns


def _advice(choices: list[tuple[str, str]]) -> str:
    return "; ".join(f"for {value}, pass {option}" for value, option in choices)
