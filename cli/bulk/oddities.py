"""Warns of input that is valid but hardly intended. Nothing is changed."""

import re
from collections.abc import AsyncIterator, Callable
from contextlib import suppress

from ...base.values import shown
from ..spaces import outer_space_warning
from .fields import FieldCheck, Fields
from .layout import Layout
from .numbers import is_error_value, is_formatted_number
from .rows import Refusal, Row
from .summary import Summary

_ROUNDED = re.compile(r"\d(?:[.,]\d+)?[Ee]\+\d+")
_THOUSANDS = re.compile(r"\s*-?[1-9]\d{0,2}\.\d{3}\s*")
_DATE = re.compile(r"\s*(0?[1-9]|1[0-2])([/.-]) ?(0?[1-9]|1[0-2])\2 ?(?:19|20)?\d\d(?:\s*|[ T,]+\d\d?[:.]\d\d.*)")
"""A date that begins with two numbers of which either could be the month."""


async def with_warnings(
    rows: AsyncIterator[Row | Refusal], check: FieldCheck, warn: Callable[[str], None], summary: Summary, layout: Layout
) -> AsyncIterator[Row | Refusal]:
    """Pass the rows on. The CSV columns that have odd numbers or dates are noted in ``summary``."""
    empty, oddities = True, _Oddities(check.fields, warn, summary, layout)
    async for row in rows:
        empty = False
        if isinstance(row, Row):
            oddities.look_at(row)
            if not layout.encoding.startswith("utf") and not row.command.payload.isascii():
                oddities.look_at_encoding(row, layout.encoding)
        yield row
    check.end()
    if empty:
        warn("the input has no commands")


class _Oddities:
    """Reports each kind of oddity once for each field, at the first line that has it."""

    def __init__(self, fields: Fields, warn: Callable[[str], None], summary: Summary, layout: Layout) -> None:
        self._fields, self._warn, self._summary, self._layout = fields, warn, summary, layout
        self._names = (fields.column(fields.operation_id), fields.column(fields.lane))
        self._payload = fields.column(fields.payload)
        self._told: set[tuple[str, str]] = set()

    def look_at(self, row: Row) -> None:
        own_id = (row.own_id or row.command.operation_id).removeprefix(self._fields.id_prefix)
        if _ROUNDED.fullmatch(own_id):
            text = f"the id {row.command.operation_id} looks like a number that a spreadsheet has rounded"
            self._tell(row, "rounded", "id", f"{text}, so different rows may share it; export that column as text")
        for what, name in (("id", own_id), ("lane", row.command.lane)):
            if text := outer_space_warning(what, name):
                self._tell(row, "space", what, f"{text}; it is sent as it is, like any later {what} of this kind")
        for column, cell in (row.cells or {}).items():
            self._look_at_cell(row, column, cell)

    def look_at_encoding(self, row: Row, encoding: str) -> None:
        """Warn if the line is valid UTF-8 despite ``--encoding``. Text in other encodings hardly ever is."""
        with suppress(UnicodeError):
            row.command.payload.decode().encode(encoding).decode()
            text = f"the line looks like UTF-8, and --encoding {encoding} garbles its letters; leave that option out"
            self._tell(row, "encoding", "", text)

    def _look_at_cell(self, row: Row, column: str, cell: str) -> None:
        is_name, noted = column in self._names, self._summary.formatted_numbers
        is_data = column == self._payload if self._payload else not is_name
        if (is_data or is_name) and is_error_value(cell):
            kind, advice = "a spreadsheet's error", "correct the cell, and export the file again"
        elif is_data and ("a formatted number", column) not in self._told and self._is_formatted(cell):
            kind, advice = "a formatted number", "if the effect needs a number, write it like 1234.50"
        elif is_data and (date := _DATE.fullmatch(cell)) and int(date[1]) != int(date[3]):
            kind, noted = "a date whose day and month can be swapped", self._summary.ambiguous_dates
            advice = "the target decides which comes first, so write it like 2027-01-31"
        else:
            return
        if column not in noted:
            noted.append(column)
        text = f"{shown(column)} is {shown(cell)}, which looks like {kind} and is sent as that text; {advice}"
        self._tell(row, kind, column, text)

    def _is_formatted(self, cell: str) -> bool:
        """Spreadsheets separate cells with semicolons in the countries where 1.250 means 1250."""
        table = self._layout.table
        return is_formatted_number(cell) or bool(table and table.delimiter == ";" and _THOUSANDS.fullmatch(cell))

    def _tell(self, row: Row, kind: str, field: str, text: str) -> None:
        if (kind, field) not in self._told:
            self._told.add((kind, field))
            self._warn(f"line {row.line}: {text}")
