"""Recognises the rows of totals in a spreadsheet's CSV export, which would otherwise be submitted as commands."""

import math
import re
import unicodedata
from collections.abc import Iterator

from ...base.errors import CommandInvalid
from ...base.values import shown

Cells = dict[str, str]
CsvRow = tuple[int, Cells | CommandInvalid]

HELD_MAX = 100
"""The most CSV rows that are held back at one time because they look like a spreadsheet's totals.

Such rows are submitted if an ordinary row follows, and refused if the file ends first.
"""

_WORDS = """
total totals subtotal subtotals sum sums grandtotal totale totali totaux totales totais totaal subtotaal eindtotaal
somme somma soma suma summa summe summen gesamt insgesamt gesamtsumme gesamtbetrag gesamtergebnis ergebnis endsumme
zwischensumme totalt totalsumma ialt yhteensä razem łącznie ogółem celkem součet spolu összesen végösszeg ukupno skupaj
kokku toplam jumlah tổng итого итог всего сумма разом всього общо σύνολο المجموع الإجمالي סה״כ סה"כ कुल รวม
合计 总计 小计 总和 合計 總計 総計 小計 합계 총계 소계 총합계 ∑
"""
_SUM_WORDS = frozenset(unicodedata.normalize("NFKC", _WORDS).casefold().split())
_WORD_SEPARATORS = re.compile(r"[\s:;,.*=()\[\]]+")
_AMOUNT = re.compile(r"([^\d.,]{0,5})(\d[\d.,'\u2019\s]{0,40}+)([^\d.,]{0,5})")
_GROUPING = re.compile(r"['\u2019\s]")


def without_sums(rows: Iterator[CsvRow], id_field: str) -> Iterator[CsvRow]:
    """Replace sum rows with refusals.

    A row that has a word such as "total" and also equals the sum of earlier rows is refused anywhere in the file. A row
    that only resembles a sum is held back. It is submitted if an ordinary row follows, and refused otherwise. No other
    row is delayed.
    """
    above = _RowsAbove(id_field)
    held: list[tuple[int, Cells]] = []
    failure = None
    try:
        for number, cells in rows:
            if isinstance(cells, CommandInvalid):
                yield number, cells
            elif above.is_subtotal(cells):
                yield number, _refusal(cells)
            elif above.resembles_sum(cells) and len(held) < HELD_MAX:
                held.append((number, cells))
            else:
                yield from held
                held.clear()
                above.add(cells)
                yield number, cells
    except CommandInvalid as error:
        failure = error
    yield from ((number, _refusal(cells)) for number, cells in held)
    if failure is not None:
        raise failure


def _refusal(cells: Cells) -> CommandInvalid:
    return CommandInvalid(
        f"the row {shown(_label(cells))} looks like a spreadsheet's sum, not a command; "
        "remove it, or pass --allow-sums to submit it"
    )


def _label(cells: Cells) -> str:
    return next(filter(None, map(str.strip, cells.values())), "")


def _words(cell: str) -> list[str]:
    words = _WORD_SEPARATORS.split(unicodedata.normalize("NFKC", cell).casefold())
    return [word.removeprefix("sub-").removeprefix("sous-") for word in words if word]


def _amount(cell: str, point: str) -> float:
    """The number in a CSV field such as ``$1,220.25`` or ``1.220,25 €``, or NaN. ``point`` is the decimal mark."""
    if not (found := _AMOUNT.fullmatch(cell.strip())):
        return math.nan
    digits = _GROUPING.sub("", found[2]).replace("," if point == "." else ".", "").replace(point, ".")
    negative = any(sign in found[1] + found[3] for sign in "-\u2212(")
    return math.nan if digits.count(".") > 1 else -float(digits) if negative else float(digits)


class _RowsAbove:
    """Statistics of the CSV rows read so far, such as column sums, used to tell whether the next row is a total."""

    def __init__(self, id_field: str) -> None:
        self._id_field = id_field
        self._count = 0
        self._numbered = True
        """Whether every id so far has contained a digit."""
        self._filled: list[str] = []
        """The columns that no row has left empty."""
        self._sums: dict[tuple[str, str], float] = {}
        """Running sums by column and decimal mark. Both marks are tried, since the file does not say which it uses."""
        self._at_subtotal: dict[tuple[str, str], float] = {}

    def add(self, cells: Cells) -> None:
        if not self._count:
            self._filled = list(cells)
            self._sums = {(name, point): 0.0 for name in cells for point in ".," if name != self._id_field}
        self._count += 1
        self._numbered = self._numbered and self._has_numbered_id(cells)
        self._filled = [name for name in self._filled if cells[name].strip()]
        for name, point in list(self._sums):
            self._sums[name, point] += _amount(cells[name], point) if cells[name].strip() else 0
            if math.isnan(self._sums[name, point]):
                del self._sums[name, point]

    def is_subtotal(self, cells: Cells) -> bool:
        """Whether the row has a word such as "total", and equals the sum of the rows since the previous subtotal."""
        if self._is_labelled(cells) and self._adds_up(cells, self._at_subtotal):
            self._at_subtotal = dict(self._sums)
            return True
        return False

    def resembles_sum(self, cells: Cells) -> bool:
        """Whether the row may be a total.

        A word for "sum" is somebody's name in another language, so it needs a second sign: an empty cell, the right
        amount, or no digits where all other ids have some. A row with no such word needs the right amount and one more
        sign.
        """
        if self._is_labelled(cells):
            return self._has_gap(cells) or self._adds_up(cells, {}) or self._has_odd_id(cells)
        if self._count < 2 or self._has_numbered_id(cells):
            return False
        return (self._numbered or self._has_gap(cells)) and self._adds_up(cells, {})

    def _is_labelled(self, cells: Cells) -> bool:
        return not _SUM_WORDS.isdisjoint(_words(cells[self._id_field].strip() or _label(cells)))

    def _has_numbered_id(self, cells: Cells) -> bool:
        return any(map(str.isdigit, cells[self._id_field]))

    def _has_odd_id(self, cells: Cells) -> bool:
        return self._count > 0 and self._numbered and not self._has_numbered_id(cells)

    def _has_gap(self, cells: Cells) -> bool:
        return not all(cells[name].strip() for name in self._filled)

    def _adds_up(self, cells: Cells, since: dict[tuple[str, str], float]) -> bool:
        """Whether any field of the row equals its column's sum.

        Amounts are rounded, so a cent's difference is allowed. An ordinary row that repeats the amount of the only row
        above it is no sum.
        """
        if self._count < 2 and not (self._has_gap(cells) or self._has_odd_id(cells)):
            return False
        sums = ((name, point, total - since.get((name, point), 0)) for (name, point), total in self._sums.items())
        return any(
            total and math.isclose(_amount(cells[name], point), total, abs_tol=0.011) for name, point, total in sums
        )
