"""Tells a spreadsheet's totals and notes from its commands.

A total shows four signs: a word such as "Total", an id unlike the others, an empty cell where the other rows have
none, and an amount that equals the sum of rows above or below it. Any one of them also occurs in real rows. So a row is
only skipped if it has three, and its id is missing or shows one of them. With fewer it is a doubt, or else a command.
"""

import re
import unicodedata
from collections import Counter, deque
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from ...base.values import shown
from .layout import Doubt, Reading
from .numbers import MARKS, number_readings

SAMPLE_ROWS = 500
"""How many rows at the start of the input show what a usual row is like."""
TOTAL, NOTE = "a total", "a note"

_WORDS = """
total totals subtotal subtotals sum sums grandtotal totale totali totaux totales totais totaal subtotaal eindtotaal
somme somma soma suma summa summe summen gesamt insgesamt gesamtsumme gesamtbetrag gesamtergebnis ergebnis endsumme
zwischensumme totalt totalsumma ialt yhteensä razem łącznie ogółem celkem součet spolu összesen végösszeg ukupno skupaj
kokku toplam jumlah tổng итого итог всего сумма разом всього общо σύνολο المجموع الإجمالي סה״כ סה"כ कुल รวม
合计 总计 小计 总和 合計 總計 総計 小計 합계 총계 소계 총합계 ∑ sub-total sous-total
"""
_SUM_WORDS = frozenset(unicodedata.normalize("NFKC", _WORDS).casefold().split())
_LABEL_WORDS = _SUM_WORDS | {"grand", "sub", "général", "general", "amount"}
_PUNCTUATION = str.maketrans(dict.fromkeys(":;,.*=()[]", " "))
_DIGIT, _ONLY_WORDS = re.compile(r"\d"), re.compile(r"\W*+[^\W\d]\D*")
_WITHOUT_DIGIT = re.compile(r"\0[^\d\0]*+\0")
_HEADING = "another header: submit the rows below it as a file of their own, or if their columns are the same"
_EDGE_ROWS, _DOUBTS_MAX = 3, 10


class _Signs(NamedTuple):
    label: bool = False
    odd_id: bool = False
    gap: bool = False
    is_named: bool = False
    """Whether the id itself marks the row, so that it can be skipped."""
    is_doubtful: bool = False
    """Whether the row is a doubt whatever its amount, unless many are like it. A total may be stale or filtered."""
    is_heading: bool = False
    """Whether the row has words for its id and all its amounts, like a header in another language."""

    @property
    def number(self) -> int:
        return self.label + self.odd_id + self.gap

    @property
    def is_left_out(self) -> bool:
        return self.is_named and self.number > 1


@dataclass(slots=True)
class _Suspect:
    line: int
    name: str
    amounts: Counter[tuple[int, str]]
    """By column and decimal mark, because the input may not have shown its mark yet."""
    sums: Counter[tuple[int, str]]
    """The running sums, including this row unless it is left out."""
    rows: int
    adds_up: bool = False


@dataclass(slots=True)
class _Group:
    """The rows that have the same signs."""

    count: int = 0
    adding_up: int = 0
    first: list[_Suspect] = field(default_factory=list)
    last: deque[_Suspect] = field(default_factory=lambda: deque(maxlen=_EDGE_ROWS))
    doubtful: dict[int, str] = field(default_factory=dict)


class Totals:
    def __init__(self, id_at: int, named: Sequence[int], reading: Reading, *, is_pipe: bool) -> None:
        """``named`` has the positions of the columns, and ``id_at`` that of the id."""
        self._is_pipe = self._adds = is_pipe
        self._id_at, self._others, self._reading = id_at, [at for at in named if at != id_at], reading
        self._sample: Counter[tuple[bool, bool]] = Counter()
        """How many ids have a digit, and a space."""
        self._empty: Counter[tuple[bool, bool, int]] = Counter()
        self._numbers: Counter[int] = Counter()
        self._has_digit, self._has_space = False, True
        self._filled: list[int] = []
        self._amounts: list[int] = []
        self._sums: Counter[tuple[int, str]] = Counter()
        self._rows = 0
        self._groups: dict[_Signs, _Group] = {}

    def learn(self, cells: Sequence[str]) -> None:
        """Take a row as a sample, if more are needed."""
        if self._sample.total() >= SAMPLE_ROWS:
            return
        name = cells[self._id_at].strip()
        if not name or _has_label(name) or (len(self._others) > 1 and not any(cells[at] for at in self._others)):
            return
        form = bool(_DIGIT.search(name)), " " in name
        self._sample[form] += 1
        for at in self._others:
            if not cells[at].strip():
                self._empty[*form, at] += 1
            else:
                self._numbers[at] += 1 if number_readings(cells[at]) else -1
        # In a short file, the rows of a footer may outnumber the commands. But they have more empty cells.
        filled = {
            each: [at for at in self._others if self._empty[*each, at] <= (count > 3)]
            for each, count in self._sample.items()
            if 5 * count >= self._sample.total()
        }
        usual = max(filled, key=lambda each: (len(filled[each]), self._sample[each], each[0], not each[1]))
        (self._has_digit, self._has_space), self._filled = usual, filled[usual]
        self._amounts = [at for at in self._others if self._numbers[at] > 0]

    def are_usual(self, lines: Sequence[int], columns: Sequence[Sequence[str]], text: str) -> bool:
        """A quick test of many rows, of which ``text`` has all the cells. If it holds, they are all commands."""
        ids = "\0".join(columns[self._id_at])
        if (" " in ids and not self._has_space) or (self._has_digit and _WITHOUT_DIGIT.search(f"\0{ids}\0")):
            return False
        is_filled = all(all(map(str.strip, columns[at])) for at in (self._id_at, *self._filled))
        return is_filled and not _has_label(text) and self._reading.skip_lines.isdisjoint(lines)

    def begin_adding(self) -> bool:
        """Prepare to see the same rows again, and to add them up. False if no row needs that, as in most files."""
        self._adds, self._rows, self._groups = bool(self._groups), 0, {}
        return self._adds

    def skipped_as(self, line: int, cells: Sequence[str], *, is_new: bool) -> str:
        """What the row is, if it is no command. With ``is_new``, it also counts towards :meth:`doubts`."""
        if line in self._reading.skip_lines:
            return "named by --skip-line"
        name, signs = cells[self._id_at].strip(), _Signs()
        if line not in self._reading.keep_lines:
            is_odd = not name or (self._has_digit and not _DIGIT.search(name)) or (" " in name and not self._has_space)
            gaps = sum(not cells[at].strip() for at in self._filled)
            if not (name and self._reading.allow_sums):
                if self._is_note(cells, name, is_odd, gaps):
                    return NOTE
                signs = self._signs(cells, name, is_odd, gaps)
        if is_new and signs.number and not (signs.is_left_out and signs.number == 3):
            self._suspect(line, cells, signs)
        elif is_new and not signs.is_left_out:
            self._add(cells, self._sums)
            self._rows += 1
        return TOTAL if signs.is_left_out else ""

    def _is_note(self, cells: Sequence[str], name: str, is_odd: bool, gaps: int) -> bool:
        """Whether the row has too little to be a command, like a footer or the title of a section."""
        if not (gaps or not name) or any(_DIGIT.search(cells[at]) for at in self._amounts):
            return False
        is_alone = sum(bool(cells[at].strip()) for at in (self._id_at, *self._others)) == 1
        if not is_odd:  # Where ids are names, a footer is only told by its many empty cells.
            return is_alone and gaps > 1 and " " in name and not _DIGIT.search(name)
        return is_alone or bool(gaps and self._amounts and (not name or " " in name or name.endswith(":")))

    def _signs(self, cells: Sequence[str], name: str, is_odd: bool, gaps: int) -> _Signs:
        is_label = _has_label(name)
        texts = [*filter(None, self._texts(cells))]
        # A payee's name or a remark may contain the word too. Only a cell without any other word is a label.
        mentions = [each for each in texts if _has_label(each)]
        labels = [each for each in mentions if _LABEL_WORDS.issuperset(_words(each))]
        label, is_bare = is_label or bool(labels), len(texts) == len(labels)
        if not name:  # A row that lacks nothing else is refused for its id, and not skipped.
            return _Signs(label, True, True, True) if label or (is_bare and self._amounts) else _Signs()
        is_odd |= is_label and self._is_pipe and not self._sample  # There is no row to compare it with yet.
        if is_label or (label and is_odd):  # With a payee, it takes the right amount too to skip the row.
            return _Signs(True, is_odd, gaps > 0 and (is_bare or not is_odd), True)
        is_heading = is_odd and bool(self._amounts) and all(_ONLY_WORDS.fullmatch(cells[at]) for at in self._amounts)
        return _Signs(label or bool(mentions), is_odd, gaps > 0, False, label or (is_odd and gaps > 0), is_heading)

    def _texts(self, cells: Sequence[str]) -> Iterator[str]:
        return (cells[at].strip() for at in self._others if at not in self._amounts)

    def _add(self, cells: Sequence[str], sums: Counter[tuple[int, str]]) -> None:
        for at in self._amounts if self._adds else ():
            readings = number_readings(cells[at])
            for mark in MARKS:
                if value := readings.get(mark):
                    sums[at, mark] += float(value)  # type: ignore[assignment]  # A Counter can hold any numbers.

    def _suspect(self, line: int, cells: Sequence[str], signs: _Signs) -> None:
        group = self._groups.setdefault(signs, _Group())
        self._add(cells, amounts := Counter[tuple[int, str]]())
        row = _Suspect(line, " ".join(" ".join(cells).split()), amounts, self._sums, self._rows)
        group.count += 1
        if signs.is_left_out:
            group.doubtful[line] = row.name
        self._compare(signs, row)
        if group.last:  # The rows between two suspects may belong to either.
            self._compare(signs, row, since=group.last[-1])
            self._compare(signs, group.last[-1], since=group.last[-1])
        if not signs.is_left_out:
            self._sums.update(amounts)
            self._rows += 1
        row.sums, row.rows = self._sums.copy(), self._rows
        group.last.append(row)
        if len(group.first) < _DOUBTS_MAX:
            group.first.append(row)

    def _compare(self, signs: _Signs, row: _Suspect, since: _Suspect | None = None, *, includes: bool = False) -> None:
        """Note whether ``row`` has the sum of the rows so far, or of those after ``since``. Sums may be rounded."""
        rows = self._rows - (since.rows if since else 0) - includes
        if row.adds_up or rows < (1 if signs.is_left_out else 2):
            return
        sums = {key: self._sums[key] - (since.sums[key] if since else 0) for key in row.amounts}
        equal = {key[0] for key, each in row.amounts.items() if each and abs(sums[key] - each * (1 + includes)) < 0.011}
        # An empty cell alone says so little that one matching column, such as a quantity, is not enough.
        if equal and (signs.label or signs.odd_id or equal == {at for at, _ in row.amounts}):
            row.adds_up, group = True, self._groups[signs]
            group.adding_up += 1
            if signs.is_left_out:
                del group.doubtful[row.line]
            elif len(group.doubtful) < _DOUBTS_MAX:
                group.doubtful[row.line] = row.name

    def end(self) -> None:
        """Call this when all rows have been seen."""
        for signs, group in self._groups.items():
            self._compare(signs, group.last[-1], since=group.last[-1])
            for row in (*group.first, *group.last):
                self._compare(signs, row, includes=not signs.is_left_out)

    def doubts(self) -> Iterator[Doubt]:
        for signs, group in self._groups.items():
            if signs.is_heading or (signs.is_doubtful and group.count <= _DOUBTS_MAX):
                rows = {row.line: row.name for row in group.first}
            else:  # Among many rows of one kind, some equal a sum by chance.
                rows = group.doubtful if signs.is_left_out or 2 * group.adding_up >= group.count else {}
            for line, name in list(rows.items())[:_DOUBTS_MAX]:
                advice = f"pass --skip-line {line}; for a command, pass --keep-line {line}"
                what = _HEADING if signs.is_heading else "a total: for a total"
                yield Doubt(f"the row {shown(name)} may be {what}, {advice}", line=line)


def _words(text: str) -> list[str]:
    text = text if text.isascii() else unicodedata.normalize("NFKC", text)
    return text.casefold().translate(_PUNCTUATION).split()


def _has_label(text: str) -> bool:
    return not _SUM_WORDS.isdisjoint(_words(text))
