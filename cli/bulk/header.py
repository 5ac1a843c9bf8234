"""Finds the header among the first rows of a table, and gives each column the name of its field."""

import re
from collections import Counter
from collections.abc import Collection, Iterator
from itertools import chain
from typing import NamedTuple

from ...base.errors import CommandInvalid
from ...base.values import shown
from .escapes import unescaped
from .layout import RESULT_COLUMNS, Doubt, TextRow

_LABEL_ROWS_MAX = 20
_TITLE_ROWS_MAX = 50_000
_LINE_BREAK = re.compile(r"\s*[\r\n]\s*")


class Header(NamedTuple):
    above: list[TextRow]
    line: int
    cells: list[str]

    @property
    def is_of_results(self) -> bool:
        """A file that lacks any of the added columns has columns of the user's own."""
        return {*RESULT_COLUMNS} <= {*self.cells}

    def names(self, id_column: str, named: Collection[str], needed: Collection[str]) -> list[str]:
        """The name of each column, or "". ``named`` has the columns that options name, ``needed`` the effect's fields.

        A column gets the spelling of a needed field that it differs from only in letter case. So it does for the
        options if the id differs in that way.
        """
        cells = [unescaped(each) for each in self.cells] if self.is_of_results else self.cells
        spelling = {each.casefold(): each for each in needed if each not in cells}
        if id_column in cells:
            spelling = {key: each for key, each in spelling.items() if key not in map(str.casefold, named)}
        else:
            spelling |= {each.casefold(): each for each in (*named, id_column)}
        names = [each if each == id_column else spelling.get(each.casefold(), each) for each in cells]
        if twice := next((name for name, count in Counter(names).items() if name and count > 1), ""):
            raise Doubt(f"the CSV header has the column {shown(twice)} twice")
        return names


def has_column(cells: list[str], name: str) -> bool:
    return name.casefold() in map(str.casefold, tidied(cells))


def tidied(cells: list[str]) -> list[str]:
    return [_LINE_BREAK.sub(" ", cell.strip().strip("\ufeff")) for cell in cells]


def read_header(rows: Iterator[TextRow], id_column: str, *, is_file: bool) -> tuple[Header, Iterator[TextRow]]:
    """The first row that has the id column, and the rows after it."""
    above: list[TextRow] = []
    for line, cells in rows:
        if has_column(cells, id_column):
            header = Header(above, line, tidied(cells))
            # Looking ahead in a pipe delays its first command.
            return _below_labels(header, rows, id_column, _LABEL_ROWS_MAX if is_file else 1)
        if len(above) == _TITLE_ROWS_MAX:
            break
        above.append((line, cells))
    first = next((cells for _, cells in above if any(cells)), [])
    raise CommandInvalid(f"no row has a column {id_column!r} (name yours with --id-field); the first is {shown(first)}")


def _below_labels(
    header: Header, rows: Iterator[TextRow], id_column: str, rows_max: int
) -> tuple[Header, Iterator[TextRow]]:
    """Look below a row such as ``ID,Remark`` for a header that spells the id exactly, which makes that row mere labels.

    A row that fits the first and has ``id`` in some other column is data: that is also the code of a language.
    """
    read: list[TextRow] = []
    at = [each.casefold() for each in header.cells].index(id_column.casefold())
    while id_column not in header.cells and rows_max and len(read) < 2 * _LABEL_ROWS_MAX and (row := next(rows, None)):
        cells = tidied(row[1])
        if id_column in cells and not (len(cells) == len(header.cells) and cells[at] != id_column):
            return Header([*header.above, (header.line, header.cells), *read], row[0], cells), rows
        read.append(row)
        rows_max -= any(cells)
    return header, chain(read, rows)
