"""Finds the header among the first rows of a table, and gives each column the name of its field."""

import re
from collections.abc import Collection, Iterator
from itertools import chain, count, dropwhile
from typing import NamedTuple

from ...base.errors import CommandInvalid
from ...base.values import shown
from .escapes import unescaped
from .layout import RESULT_COLUMNS, Doubt, TextRow

_LABEL_ROWS_MAX = 20
_TITLE_ROWS_MAX = 50_000
_LINE_BREAK = re.compile(r"\s*[\r\n]\s*")
_DIGIT, _SEPARATOR = re.compile(r"\d"), re.compile(r"[,;\t|]")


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
        return [each if each == id_column else spelling.get(each.casefold(), each) for each in cells]

    def order_under(self, line: int, cells: list[str], *, is_decided: bool) -> list[int] | None:
        """If the row is this header again, as in joined exports, where it has each of the columns.

        Raises :class:`Doubt` if it is a header with other columns or separators, unless the line is decided.
        """
        own, other = _keys(self.cells), _keys(cells)
        # In a file of one column, ``ID`` may as well be a country.
        if sorted(own) == sorted(other) and (any(own[:-1]) or self.cells[0] in tidied(cells)):
            places = dict(zip(_by_name(self.cells), _by_name(cells), strict=True))
            return [places[at] for at in range(len(own))]
        names, other = {*own} - {""}, _keys(_SEPARATOR.split(cells[0])) if len(cells) == 1 else other
        has_values = any(map(_DIGIT.search, {*other} - names))
        if is_decided or not (names <= {*other} or (len(names.intersection(other)) > 1 and not has_values)):
            return None
        advice = "give all parts of the file the same columns and separator, or submit each part as a file of its own"
        problem = f"the row {shown(tidied(cells))} looks like a header, with other columns than line {self.line}"
        raise Doubt(f"{problem}: {advice}; for a command, pass --keep-line {line}", line=line)


def _keys(cells: list[str]) -> list[str]:
    """The names up to the last one, in any letter case. A byte order mark within a file leaves the quotes on a name."""
    return [each.strip('"').casefold() for each in dropwhile(lambda each: not each, tidied(cells[::-1]))][::-1]


def _by_name(cells: list[str]) -> list[int]:
    """The positions, sorted by name. The exact spelling tells ``ID`` from ``id`` in a header that has both."""
    return [at for *_, at in sorted(zip(_keys(cells), tidied(cells), count(), strict=False))]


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

    A row that fits the first and has ``id`` in some other column is data: that is also the code of a language. And
    if the two share more names and have rows between them, they are the headers of joined exports.
    """
    read: list[TextRow] = []
    at = [each.casefold() for each in header.cells].index(id_column.casefold())
    while id_column not in header.cells and rows_max and len(read) < 2 * _LABEL_ROWS_MAX and (row := next(rows, None)):
        cells = tidied(row[1])
        is_joined = len({*_keys(cells)} & {*_keys(header.cells)} - {""}) > 1 and any(any(each) for _, each in read)
        if id_column in cells and not (is_joined or (len(cells) == len(header.cells) and cells[at] != id_column)):
            return Header([*header.above, (header.line, header.cells), *read], row[0], cells), rows
        read.append(row)
        rows_max -= any(cells)
    return header, chain(read, rows)
