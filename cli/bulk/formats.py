"""Splitting bulk input into records, in bounded memory: JSON lines, JSON arrays, indented JSON objects, or CSV."""

from __future__ import annotations

import csv
import json
import re
from collections.abc import Generator, Iterable, Iterator
from itertools import chain
from typing import IO

from ...raft.core.errors import CommandInvalid
from ...raft.values import dumps, shown
from ..input_files import RECORD_CHARACTERS_MAX, TOO_LONG, as_text
from .sums import CsvRow, without_sums

Record = tuple[int, str | CommandInvalid]
"""A line number (in multi-line JSON, the element's position), with the record's JSON text or its error."""

_PREAMBLE_CHARACTERS_MAX = 1 << 20
_CHUNK = 1 << 16
_ARRAY = re.compile(r"\s*\[\s*(\{|\]|$)")
_INDENTED = re.compile(r'\s*\{\s*"')
_SEPARATORS = re.compile(r"[\s,]*")
# This decoder only finds where a JSON element ends. The element is then parsed exactly by raft.values.
_SCANNER = json.JSONDecoder(parse_float=str, parse_int=str)


def records(stream: IO[bytes], id_field: str, *, allow_sums: bool = False) -> Generator[Record, None, None]:
    """Yield the records of a stream. If the rest of the stream is unreadable, the last record carries that error."""
    number = 0
    try:
        with as_text(stream, errors="surrogateescape") as text:
            for number, record in _by_format(text, id_field, allow_sums):
                yield number, record
    except CommandInvalid as error:
        yield number + 1, error


def _by_format(text: IO[str], id_field: str, allow_sums: bool) -> Iterator[Record]:
    """The first line that starts like JSON, or is a CSV header with the id column, decides the format."""
    lines = iter(lambda: text.readline(RECORD_CHARACTERS_MAX + 1), "")
    head: list[str] = []
    size = 0
    for line in lines:
        head.append(line)
        if line.lstrip("\ufeff \t").startswith(("{", "[")) or len(line) > RECORD_CHARACTERS_MAX:
            if opening := line.strip() == "{":
                head.append(next(lines, ""))
            start = "".join(head)
            # A numeric id field such as "0" means that each line is an array, rather than the file being one array.
            if _INDENTED.match(start) if opening else _ARRAY.match(start) and not id_field.split(".")[0].isdigit():
                return enumerate(_elements(start, text), 1)
            return _json_lines(chain(head, lines))
        if (size := size + len(line)) > _PREAMBLE_CHARACTERS_MAX:
            break
        for delimiter in ",;\t|":
            names = [
                name.strip() for name in next(csv.reader([line[:_CHUNK]], delimiter=delimiter, skipinitialspace=True))
            ]
            if id_field in names:
                rows = _csv_rows(head, lines, names, delimiter)
                rows = rows if allow_sums else without_sums(rows, id_field)
                return ((number, row if isinstance(row, CommandInvalid) else dumps(row)) for number, row in rows)
    if first := next(filter(str.strip, head), "").strip():
        raise CommandInvalid(
            f"the input is not JSON, nor CSV with a column {id_field!r} (see --id-field); it starts with {first[:80]!r}"
        )
    return _json_lines(chain(head, lines))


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


def _elements(buffer: str, text: IO[str]) -> Iterator[str]:
    """Yield the JSON text of each element of a top-level array, and of each top-level object."""
    at, in_array = 0, False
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
            buffer, at = buffer[at:], 0
            if len(buffer) > RECORD_CHARACTERS_MAX:
                raise CommandInvalid(f"the element is {problem} or {TOO_LONG}; the rest was not read") from None
            if more := text.read(max(_CHUNK, len(buffer))):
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


def _csv_rows(head: list[str], lines: Iterable[str], names: list[str], delimiter: str) -> Iterator[CsvRow]:
    """Convert each CSV row to an object of strings. Guessing types would turn the postcode 01234 into a number."""
    if twice := next((name for name in names if name and names.count(name) > 1), ""):
        raise CommandInvalid(f"the CSV header has the column {shown(twice)} twice")
    for number, line in enumerate(head[:-1], 1):
        if line.strip(f"{delimiter} \r\n") and not line.startswith("sep="):
            yield number, CommandInvalid("the line is above the CSV header")
    size = 0

    def bounded() -> Iterator[str]:
        nonlocal size
        for line in lines:
            if (size := size + len(line)) > RECORD_CHARACTERS_MAX:
                raise csv.Error(f"a row is {TOO_LONG}")
            yield line

    padded = head[-1].count(f"{delimiter} ") == head[-1].count(delimiter) > 0
    csv.field_size_limit(RECORD_CHARACTERS_MAX)
    reader = csv.reader(bounded(), delimiter=delimiter, strict=True, skipinitialspace=padded)
    try:
        for cells in reader:
            number, size = len(head) + reader.line_num, 0
            if not any(stripped := [cell.strip("\ufeff \t") for cell in cells]) or stripped == names:
                continue
            if len(cells) != len(names):
                yield number, CommandInvalid(f"the CSV row has {len(cells)} fields and the header {len(names)}")
            elif any(cell and not name for name, cell in zip(names, cells, strict=True)):
                yield number, CommandInvalid("the CSV row has a value in a column without a name")
            else:
                yield number, {name: cell for name, cell in zip(names, cells, strict=True) if name}
    except csv.Error as error:
        raise CommandInvalid(f"invalid CSV: {error}; the rest was not read") from error
