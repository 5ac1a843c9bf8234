"""Decides what the rows and columns of a spreadsheet mean, and turns its rows into records.

A file is surveyed whole before any record is taken from it. A pipe is surveyed row by row, and ends at its first doubt.
"""

from bisect import bisect
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from itertools import repeat

from ...base.errors import CommandInvalid
from ...base.field_kinds import OTHERS, FieldKind
from ...base.values import shown
from .columns import Typed, Untyped, column_option, shown_otherwise
from .damage import Doubtful, is_error_value, is_rounded, may_be_damaged
from .escapes import is_escaped, unescaped
from .fields import NOT_UTF8, Fields, likeliest
from .header import Header
from .layout import (
    ID_COLUMN,
    RESULT_COLUMNS,
    SKIPPED,
    STATE_COLUMN,
    Doubt,
    EarlierResult,
    Layout,
    Reading,
    Record,
    Skipped,
    TextRow,
)
from .numbers import Exact
from .target import Target
from .totals import SAMPLE_ROWS, Totals

_Shaped = tuple[int, list[str], int]
"""A row's line, its cells, and how many of those the input has."""
_BATCH_CHARACTERS = 1 << 20


class Table:
    """The constructor raises :class:`CommandInvalid` if the header does not fit the options."""

    def __init__(
        self, header: Header, fields: Fields, reading: Reading, target: Target, layout: Layout, *, is_file: bool
    ) -> None:
        self._header, self._layout, self._reading, self._line = header, layout, reading, header.line
        id_column = fields.column(fields.operation_id)
        named = {*map(fields.column, (fields.lane, fields.payload, *fields.metadata)), *fields.columns.values()}
        self._names = names = header.names(id_column, named, {*target.required} - fields.columns.keys())
        layout.is_results_file = header.is_of_results
        self._added = {*map(names.index, RESULT_COLUMNS)} if header.is_of_results else set()
        self._named_width = max(at for at, name in enumerate(names) if name) + 1
        self._usual_width = 0
        self._unnamed = [at for at, name in enumerate(names[: self._named_width]) if not name]
        left_out = {names[at] for at in self._added} - {id_column, *named}
        positions = {name: at for at, name in enumerate(names) if name and name not in left_out}
        self._positions: dict[str, int] = fields.renamed(positions, is_csv=True)
        """By the name of each field, its column."""
        self._totals = Totals(
            names.index(id_column),
            [at for at in positions.values() if at not in self._added],
            reading,
            is_pipe=not is_file,
        )
        self._declared = self._declared_kinds(reading)
        kinds = {name: kind for name in self._positions if (kind := self._kind(name, fields, target))}
        needed = {*map(fields.column, kinds), *named, *reading.kinds, *(names[at] for at in self._added)}
        for name in (name for name, count in Counter(names).items() if name and count > 1):
            if name in needed:
                raise Doubt(f"the header has the column {shown(name)} twice; rename or delete one", line=header.line)
            self._positions.pop(name)  # Neither is sent, so that nothing can ever take the wrong one.
        self._used = {self._positions[name]: kind for name, kind in kinds.items()}
        self.amounts = {name: kind for name, kind in kinds.items() if name not in (fields.operation_id, fields.lane)}
        """The fields that may have amounts."""
        unknown = target.failure and f"the leader has not said what the effect takes it as ({target.failure})"
        self._columns: list[tuple[int, Typed | Untyped]] = []
        for name, kind in kinds.items():
            at = self._positions[name]
            if kind == "unknown":
                self._columns.append((at, Untyped(names[at], reading, unknown or "the effect does not give its type")))
            elif kind != "text":
                self._columns.append((at, Typed(names[at], kind, reading, is_strict=at in self._declared)))
        self._check_formats_apply(set(kinds.values()))
        self._faults: dict[int, Doubt] = {}
        """The first damaged cell of each column, and under -1 the first hidden row."""
        self._is_file = is_file
        self._unusual: list[int] = []
        """The bounds of the ranges of lines in which some row may be no command."""
        self.count = 0
        """How many rows have been seen that are to be commands."""
        layout.head = [*header.above, (header.line, self._own(header.cells[: self._named_width]))]
        if header.is_of_results:
            layout.head = [(line, list(map(unescaped, cells))) for line, cells in layout.head]
        layout.id_at = sum(at not in self._added for at in range(names.index(id_column)))

    def _declared_kinds(self, reading: Reading) -> dict[int, FieldKind]:
        known = {self._names[at]: at for at in self._positions.values()} | self._positions
        for name in reading.kinds.keys() - known.keys():
            hint = f"did you mean {similar!r}?" if (similar := likeliest(name, known)) else f"it has {shown([*known])}"
            raise Doubt(f"the header has no {name!r}, which --column names; {hint}")
        return {known[name]: kind for name, kind in reading.kinds.items()}

    def _check_formats_apply(self, kinds: set[FieldKind]) -> None:
        for option, value, applies_to in (
            ("--decimal-mark", self._reading.decimal_mark, ("number", "integer", "unknown")),
            ("--date-order", self._reading.date_order, ("date", "unknown")),
        ):
            if value and kinds.isdisjoint(applies_to):
                advice = f"name one with {column_option('NAME', applies_to[0])}, or leave the option out"
                raise Doubt(f"{option} applies to no column, because the effect takes no {applies_to[0]}; {advice}")

    def _kind(self, name: str, fields: Fields, target: Target) -> FieldKind | None:
        if name == fields.operation_id:
            return "text"
        if declared := self._declared.get(self._positions[name]):
            return declared
        others = target.kinds.get(OTHERS)
        kind = target.kinds.get(name, others) if not fields.payload else others if name == fields.payload else None
        return kind or ("text" if name in (fields.lane, *fields.metadata) else None)

    def survey(self, read: Callable[[], Iterator[TextRow]]) -> list[Doubt]:
        """``read`` gives all rows of a file. If there is no doubt, :meth:`records` can then be given the same rows."""
        try:
            for batch in _batches(self._shaped(read())):
                if not self._usual_width:
                    self._note_usual_width(Counter(width for _, _, width in batch).most_common(1)[0][0])
                    for _, cells, _ in batch:
                        self._totals.learn(cells)
                self._see(batch)
            if self._totals.begin_adding():
                for line, cells, _ in self._shaped(read()):
                    self._skipped_as(line, cells, is_new=True)
        except Doubt as doubt:
            return [doubt]
        except CommandInvalid as error:
            return [Doubt(error.message, line=self._line + 1)]
        self._totals.end()
        return self._doubts()

    def records(self, rows: Iterator[TextRow]) -> Iterator[Record]:
        for line, cells in self._header.above:
            if (text := _text(cells)) and not text.startswith("sep="):
                yield line, Skipped("a title", text)
        is_new, kept = not self._is_file, self._layout.rows
        columns = self._columns if is_new else [(at, each) for at, each in self._columns if _converts(each)]
        for line, cells, width in self._shaped(rows, None if kept is None else self._layout.gaps):
            if not self._usual_width:
                self._note_usual_width(width)
            what = problem = ""
            if is_new:
                self._totals.learn(cells)
            if is_new or bisect(self._unusual, line) % 2:
                what = self._skipped_as(line, cells, is_new=is_new)
                problem = "" if what else self._misshape(cells, width)
            if kept is not None:
                kept[line] = self._own(cells[: width if problem else self._named_width])
            if is_new:
                if not (what or problem):
                    self._see_cells([line], [*zip(cells)])
                if doubts := self._doubts():
                    yield line, doubts[0]
                    return
            if what or problem:
                yield line, Skipped(what, _text(self._own(cells))) if what else CommandInvalid(problem)
                continue
            for at, column in columns:
                cells[at] = column.value(cells[at])
            row = {name: str(cells[at]) for name, at in self._positions.items()}
            if self._layout.is_results_file:
                row = EarlierResult(row)
                row.state, row.operation_id = self._state(cells), cells[self._names.index(ID_COLUMN)]
            yield line, row

    def formatted(self, *, dates: bool) -> list[str]:
        """The columns that have numbers, or dates, in another form than the plain one."""
        found = (each if isinstance(each, Typed) else each.likely for _, each in self._columns)
        return [each.name for each in found if each and each.formatted and (each.kind == "date") == dates]

    def _shaped(self, rows: Iterator[TextRow], gaps: dict[int, int] | None = None) -> Iterator[_Shaped]:
        """The rows that are neither empty nor a header, padded and in the first header's order, with their widths."""
        gap, named, header = 0, self._named_width, self._header.cells[: self._named_width]
        names = {mark + name.casefold() for name in header if name for mark in ("", "\ufeff")}
        decided = self._reading.skip_lines | self._reading.keep_lines
        order = usual = [*range(named)]
        for line, cells in rows:
            self._line, width = line, len(cells)
            may_be_header = width == 1 < named or not names.isdisjoint(map(str.casefold, map(str.strip, cells)))
            if may_be_header and (found := self._header.order_under(line, cells, is_decided=line in decided)):
                order, cells = found, []
            cells += [""] * (named - len(cells))
            if order != usual:
                cells[:named] = [cells[at] for at in order]
            if self._layout.is_workbook:  # No value can slip into another column there, so remarks beside are harmless.
                cells, width = [cell if name else "" for name, cell in zip(header, cells, strict=False)], named
            if not "".join(cells).strip("\ufeff \t"):
                gap += 1
                continue
            if gap and gaps is not None:
                gaps[line] = gap
            gap = 0
            yield line, list(map(unescaped, cells)) if self._layout.is_results_file else cells, width

    def _note_usual_width(self, width: int) -> None:
        """A comma in every amount makes all rows wider than the header, and their last cell may well be empty."""
        self._usual_width = min(width, len(self._names)) if self._layout.delimiter == "," else width

    def _misshape(self, cells: list[str], width: int) -> str:
        """A row that is wider than the others may have a separator in a value, even if its last cell is empty."""
        named = self._named_width
        if width not in (named, max(named, self._usual_width)):
            return f"the CSV row has {width} fields and the header {named}"
        if (width > named and "".join(cells[named:]).strip()) or (
            self._unnamed and any(cells[at].strip() for at in self._unnamed)
        ):
            return "the CSV row has a value in a column without a name"
        return ""

    def _own(self, cells: list[str]) -> list[str]:
        return [cell for at, cell in enumerate(cells) if at not in self._added] if self._added else cells

    def _state(self, cells: list[str]) -> str:
        return cells[self._names.index(STATE_COLUMN)].strip()

    def _skipped_as(self, line: int, cells: list[str], *, is_new: bool) -> str:
        if self._layout.is_results_file and self._state(cells) == SKIPPED and line not in self._reading.keep_lines:
            return f"marked in {STATE_COLUMN}"
        return self._totals.skipped_as(line, cells, is_new=is_new)

    def _see(self, batch: list[_Shaped]) -> None:
        """Survey some rows. Most batches have only usual ones, and are looked at column by column."""
        lines, rows, widths = zip(*batch, strict=True)
        columns, text = list(zip(*rows, strict=False)), " ".join(map(" ".join, rows))
        is_shaped = {*widths} == {self._usual_width} and not self._misshape(list(map("".join, columns)), widths[0])
        if is_shaped and not self._layout.is_results_file and self._totals.are_usual(lines, columns, text):
            self.count += len(batch)
        else:
            self._unusual += (lines[0], lines[-1] + 1)
            batch = [row for row in batch if not self._skipped_as(*row[:2], is_new=True)]
            self.count += len(batch)
            if not (batch := [row for row in batch if not self._misshape(*row[1:])]):
                return
            lines, rows, _ = zip(*batch, strict=True)
            columns = list(zip(*rows, strict=False))
        self._see_cells(lines, columns)

    def _see_cells(self, lines: Sequence[int], columns: Sequence[Sequence[str]]) -> None:
        if line := min((self._layout.hidden.keys() & lines) - self._reading.keep_lines, default=0):
            advice = f"or for this one pass --keep-line {line} or --skip-line {line}"
            self._faults.setdefault(-1, Doubt(f"this row {self._layout.hidden[line]}, {advice}", line=line))
        for at, column in self._columns:
            column.see(lines, columns[at])
        for at in self._positions.values():
            text = "".join(columns[at])
            is_odd = may_be_damaged(text) or "'" in text or not (text.isascii() or text.isprintable())
            if is_odd or (self._layout.is_workbook and {*map(type, columns[at])} != {str}):
                for doubt in filter(None, map(self._fault, lines, repeat(at), columns[at])):
                    self._faults.setdefault(at, doubt)

    def _fault(self, line: int, at: int, cell: str) -> Doubt | None:
        name, declared = self._names[at], self._declared.get(at)
        if not cell.isascii() and cell.encode(errors="ignore").decode() != cell:
            why = f"which is {NOT_UTF8}"
        elif is_rounded(cell):
            why = "which has lost its last digits in a spreadsheet; format the column as text, and enter them again"
        elif type(cell) is Doubtful and at in self._used:
            why = cell.why
        elif at not in self._used or declared == "text":
            return None
        elif is_error_value(cell):
            why = f"which is a spreadsheet's error; correct the cell{self._as_it_is(at)}"
        elif is_escaped(cell) and not self._layout.is_results_file:
            why = f"as in a results file: for {cell[1:]}, remove the apostrophe{self._as_it_is(at)}"
        elif type(cell) is Exact and (cell.shown or cell.unknown_format) and not declared:
            return shown_otherwise(line, name, cell, self._used[at])
        else:
            return None
        return Doubt(f"{shown(name)} is {shown(cell.encode(errors='replace').decode())}, {why}", line=line)

    def _as_it_is(self, at: int) -> str:
        """In a column of numbers or dates, that advice would also send the other cells unconverted."""
        if any(at == each for each, _ in self._columns):
            return ""
        return f", or pass {column_option(self._names[at], 'text')} to send it as it is"

    def _doubts(self) -> list[Doubt]:
        if totals := list(self._totals.doubts()):
            return totals  # The cells of such a row may be the cause of any other doubt.
        columns = (column.doubt() for at, column in self._columns if at not in self._faults)
        return sorted((*self._faults.values(), *filter(None, columns)), key=lambda doubt: doubt.line)


def _batches(rows: Iterator[_Shaped]) -> Iterator[list[_Shaped]]:
    batch: list[_Shaped] = []
    size = 0
    for row in rows:
        batch.append(row)
        size += len("".join(row[1]))
        if len(batch) == SAMPLE_ROWS or size > _BATCH_CHARACTERS:
            yield batch
            batch, size = [], 0
    if batch:
        yield batch


def _converts(column: Typed | Untyped) -> bool:
    return bool(column.formatted if isinstance(column, Typed) else column.likely)


def _text(cells: list[str]) -> str:
    return " ".join(" ".join(cells).split())
