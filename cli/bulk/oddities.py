"""Warns of input that is valid but hardly intended. Nothing is changed."""

from __future__ import annotations

import re
from collections.abc import AsyncIterator, Callable

from ...base.values import shown
from ..spaces import outer_space_warning
from .fields import FieldCheck, Fields
from .numbers import is_error_value, is_formatted_number
from .rows import Refusal, Row

_ROUNDED = re.compile(r"\d(?:[.,]\d+)?[Ee]\+\d+")


async def with_warnings(
    rows: AsyncIterator[Row | Refusal], check: FieldCheck, warn: Callable[[str], None], formatted: list[str]
) -> AsyncIterator[Row | Refusal]:
    """Pass the rows on. The CSV columns that have formatted numbers or error values are added to ``formatted``."""
    empty, oddities = True, _Oddities(check.fields, warn, formatted)
    async for row in rows:
        empty = False
        if isinstance(row, Row):
            oddities.look_at(row)
        yield row
    check.end()
    if empty:
        warn("the input has no commands")


class _Oddities:
    """Reports each kind of oddity once for each field, at the first line that has it."""

    def __init__(self, fields: Fields, warn: Callable[[str], None], formatted: list[str]) -> None:
        self._fields, self._warn, self._formatted = fields, warn, formatted
        self._told: set[tuple[str, str]] = set()

    def look_at(self, row: Row) -> None:
        own_id = row.command.operation_id.removeprefix(self._fields.id_prefix)
        if _ROUNDED.fullmatch(own_id):
            text = f"the id {row.command.operation_id} looks like a number that a spreadsheet has rounded"
            self._tell(row, "rounded", "id", f"{text}, so different rows may share it; export that column as text")
        for what, name in (("id", own_id), ("lane", row.command.lane)):
            if text := outer_space_warning(what, name):
                self._tell(row, "space", what, f"{text}; it is sent as it is, like any later {what} of this kind")
        for column, cell in (row.cells or {}).items():
            self._look_at_cell(row, column, cell)

    def _look_at_cell(self, row: Row, column: str, cell: str) -> None:
        fields = self._fields
        is_name = column in (fields.operation_id, fields.lane)
        is_data = column == fields.payload if fields.payload else not is_name
        if (is_data or is_name) and is_error_value(cell):
            kind, advice = "a spreadsheet's error", "correct the cell, and export the file again"
        elif is_data and ("a formatted number", column) not in self._told and is_formatted_number(cell):
            kind, advice = "a formatted number", "if the effect needs a number, write it like 1234.50"
        else:
            return
        if column not in self._formatted:
            self._formatted.append(column)
        text = f"{shown(column)} is {shown(cell)}, which looks like {kind} and is sent as that text; {advice}"
        self._tell(row, kind, column, text)

    def _tell(self, row: Row, kind: str, field: str, text: str) -> None:
        if (kind, field) not in self._told:
            self._told.add((kind, field))
            self._warn(f"line {row.line}: {text}")
