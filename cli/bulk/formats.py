"""Splitting bulk input into records, in bounded memory: JSON lines, JSON arrays, indented JSON objects, or CSV."""

import csv
import io
import json
import re
from collections.abc import Generator, Iterable, Iterator, Sequence
from itertools import chain
from typing import IO, Self

from ...base.errors import CommandInvalid
from ...base.values import dumps, shown
from ..input_files import RECORD_CHARACTERS_MAX, TOO_LONG, text_chunks
from .layout import ID_COLUMN, STATE_COLUMN, EarlierResult, Layout, Table
from .sums import Cells, CsvRow, without_sums

Record = tuple[int, str | CommandInvalid]
"""A line number (in multi-line JSON, the element's position), with the record's JSON text or its error."""


class CsvRecord(str):
    """The JSON text of a CSV row."""

    cells: Cells

    def __new__(cls, cells: Cells) -> Self:
        record = super().__new__(cls, dumps(cells))
        record.cells = cells
        return record


_PREAMBLE_CHARACTERS_MAX = 1 << 20
_HEADER_CHARACTERS_MAX = 1 << 16
_LABEL_ROWS_MAX = 20
_ARRAY = re.compile(r"\s*\[(\s*[{\]]|[ \t]*([\r\n]|\Z))")
_INDENTED = re.compile(r'\s*\{[ \t]*[\r\n]\s*"')
_UNDECIDED = re.compile(r"\s*+[{[]?\s*+")
_SEPARATORS = re.compile(r"[\s,]*")
# This decoder only finds where a JSON element ends. The element is then parsed exactly by base.values.
_SCANNER = json.JSONDecoder(parse_float=str, parse_int=str)


def records(
    stream: IO[bytes],
    id_field: str,
    *,
    other_fields: Sequence[str] = (),
    allow_sums: bool = False,
    layout: Layout | None = None,
) -> Generator[Record]:
    """Yield each record as soon as it is complete. If the rest is unreadable, the last record carries that error."""
    number, layout = 0, layout or Layout()
    try:
        chunks = text_chunks(stream, errors="surrogateescape", codec_for=layout.codec_for)
        start = ""
        while _UNDECIDED.fullmatch(start) and len(start) < _PREAMBLE_CHARACTERS_MAX and (more := next(chunks, "")):
            start += more
        chunks = chain([start], chunks)
        found: Iterator[Record]
        # A numeric id field such as "0" means that each line is an array, rather than the file being one array.
        if _INDENTED.match(start) or (_ARRAY.match(start) and not id_field.split(".")[0].isdigit()):
            found = enumerate(_elements(chunks), 1)
        else:
            found = _by_line(
                _lines(chunks), id_field, other_fields, allow_sums, _LABEL_ROWS_MAX if stream.seekable() else 1, layout
            )
        for number, record in found:
            yield number, record
    except CommandInvalid as error:
        yield number + 1, error


def _lines(chunks: Iterator[str]) -> Iterator[str]:
    """Yield lines with their endings. A line that is longer than a record may be comes in several pieces."""
    rest = ""
    for chunk in chunks:
        if rest.endswith("\r"):  # Only the next character tells whether this is the whole ending.
            rest, chunk = rest[:-1], "\r" + chunk
        lines = io.StringIO(chunk, newline="").readlines()
        unfinished = lines.pop() if lines and not chunk.endswith("\n") else ""
        for line in lines:
            yield rest + line
            rest = ""
        rest += unfinished
        if len(rest) > RECORD_CHARACTERS_MAX and not rest.endswith("\r"):
            yield rest
            rest = ""
    if rest:
        yield rest


def _by_line(
    lines: Iterator[str], id_field: str, other_fields: Sequence[str], allow_sums: bool, ahead: int, layout: Layout
) -> Iterator[Record]:
    """The first line that starts like JSON, or is a CSV header with the id column, decides the format.

    ``ahead`` is how many rows may be read to tell a header from labels. In a pipe, they delay the first command.
    """
    head: list[str] = []
    size = 0
    while line := next(lines, ""):
        head.append(line)
        if line.lstrip("\ufeff \t").startswith(("{", "[")) or len(line) > RECORD_CHARACTERS_MAX:
            return _json_lines(chain(head, lines))
        if (size := size + len(line)) > _PREAMBLE_CHARACTERS_MAX:
            break
        for delimiter in ",;\t|":
            header = _cells(line, delimiter)
            # A header that spells the id in another letter case is read with the options' spelling of all fields.
            spelling = {} if id_field in header else {each.casefold(): each for each in (*other_fields, id_field)}
            names = [spelling.get(name.casefold(), name) for name in header]
            if id_field in names:
                if spelling:
                    read, is_labels = _read_to_exact_header(lines, id_field, names, delimiter, ahead)
                    lines = chain(read, lines)
                    if is_labels:
                        break
                is_padded = line.count(f"{delimiter} ") == line.count(delimiter) > 0
                layout.table = Table(head, header, delimiter, is_padded)
                left_out = {names[at] for at in layout.table.result_positions} - {id_field, *other_fields}
                rows = _csv_rows(layout.table, lines, names, left_out, layout)
                rows = rows if allow_sums else without_sums(rows, id_field)
                return ((number, row if isinstance(row, CommandInvalid) else CsvRecord(row)) for number, row in rows)
    if first := next(filter(str.strip, head), "").strip():
        raise CommandInvalid(
            f"the input is not JSON, nor CSV with a column {id_field!r} (name yours with --id-field); "
            f"it starts with {first[:80]!r}"
        )
    return _json_lines(chain(head, lines))


def _cells(line: str, delimiter: str) -> list[str]:
    cells = next(csv.reader([line[:_HEADER_CHARACTERS_MAX]], delimiter=delimiter, skipinitialspace=True))
    return [cell.strip() for cell in cells]


def _read_to_exact_header(
    lines: Iterator[str], id_field: str, names: list[str], delimiter: str, rows_max: int
) -> tuple[list[str], bool]:
    """Look below a row such as ``ID,Remark`` for a header that spells the id exactly, which makes that row mere labels.

    Returns the lines that were read, and whether the last one is such a header. A row that fits ``names`` and has
    ``id`` in some other column is data: that is also the code of a language.
    """
    read: list[str] = []
    quotes = 0
    for line in lines:
        read.append(line)
        cells = _cells(line, delimiter)
        is_data = len(cells) == len(names) and cells[names.index(id_field)] != id_field
        if id_field in cells and not is_data and quotes % 2 == 0:
            return read, True
        quotes += line.count('"')
        rows_max -= any(cells)
        if not rows_max or len(read) > 2 * _LABEL_ROWS_MAX:
            break
    return read, False


def _json_lines(lines: Iterator[str]) -> Iterator[Record]:
    for number, line in enumerate(lines, 1):
        if len(line) > RECORD_CHARACTERS_MAX:
            yield number, CommandInvalid(f"the line is {TOO_LONG}")
            rest = line
            while not rest.endswith(("\n", "\r")):
                rest = next(lines, "\n")
        elif record := line.lstrip("\ufeff").strip():
            # Each of several concatenated files may start with a byte order mark.
            yield number, record


def _elements(chunks: Iterator[str]) -> Iterator[str]:
    """Yield the JSON text of each element of a top-level array, and of each top-level object."""
    buffer, at, in_array = "", 0, False
    while True:
        at = separators.end() if (separators := _SEPARATORS.match(buffer, at)) else at
        if buffer.startswith("]" if in_array else "[", at):
            at, in_array = at + 1, not in_array
            continue
        try:
            end = _SCANNER.raw_decode(buffer, at)[1]
        except RecursionError:
            raise CommandInvalid("the element is nested too deeply; the rest was not read") from None
        except json.JSONDecodeError as error:
            problem = f"not JSON ({error.msg}: {buffer[error.pos : error.pos + 40]!r})"
            # No token spans lines, so more input cannot repair an error that a line break already follows.
            final = "\n" in buffer[error.pos :]
            buffer, at = buffer[at:], 0
            if len(buffer) > RECORD_CHARACTERS_MAX:
                raise CommandInvalid(f"the element is {problem} or {TOO_LONG}; the rest was not read") from None
            if not final and (more := next(chunks, "")):
                buffer += more
            elif buffer:
                raise CommandInvalid(f"the element is {problem}; the rest was not read") from None
            elif in_array:
                raise CommandInvalid("the JSON array is not closed: the input is truncated") from None
            else:
                return
        else:
            yield buffer[at:end]
            at = end


def _csv_rows(
    table: Table, lines: Iterable[str], names: list[str], left_out: set[str], layout: Layout
) -> Iterator[CsvRow]:
    """Convert each CSV row to an object of strings. Guessing types would turn the postcode 01234 into a number.

    ``names`` has each column's key in those objects.
    """
    head, header, delimiter, is_padded = table
    is_results_file = bool(table.result_positions)
    if twice := next((name for name in names if name and names.count(name) > 1), ""):
        raise CommandInvalid(f"the CSV header has the column {shown(twice)} twice")
    for number, line in enumerate(head[:-1], 1):
        if line.strip(f"{delimiter} \r\n") and not line.startswith("sep="):
            yield number, CommandInvalid("the line is above the CSV header")
    size = gap = 0
    written: list[str] = []

    def bounded() -> Iterator[str]:
        nonlocal size
        for line in lines:
            written.append(line)
            if (size := size + len(line)) > RECORD_CHARACTERS_MAX:
                raise csv.Error(f"a row is {TOO_LONG}")
            yield line

    csv.field_size_limit(RECORD_CHARACTERS_MAX)
    reader = csv.reader(bounded(), delimiter=delimiter, strict=True, skipinitialspace=is_padded)
    try:
        for cells in reader:
            number, size, text = len(head) + reader.line_num, 0, "".join(written)
            written.clear()
            if not any(stripped := [cell.strip("\ufeff \t") for cell in cells]) or stripped == header:
                gap += 1
                continue
            if layout.rows is not None:
                if gap:
                    layout.gaps[number], gap = gap, 0
                layout.rows[number] = text if len(cells) == len(names) and not is_results_file else cells
            if len(cells) != len(names):
                yield number, CommandInvalid(f"the CSV row has {len(cells)} fields and the header {len(names)}")
            elif any(cell and not name for name, cell in zip(names, cells, strict=True)):
                yield number, CommandInvalid("the CSV row has a value in a column without a name")
            else:
                row = {name: cell for name, cell in zip(names, cells, strict=True) if name and name not in left_out}
                if is_results_file:
                    row = EarlierResult(row)
                    row.state = cells[names.index(STATE_COLUMN)].strip()
                    row.operation_id = cells[names.index(ID_COLUMN)]
                yield number, row
    except csv.Error as error:
        layout.unparsed = chain(written, lines)
        raise CommandInvalid(f"invalid CSV: {error}; the rest was not read") from error
