"""Finds the format of bulk input: JSON lines, a JSON array, indented JSON objects, or CSV."""

import csv
import io
import re
from collections.abc import Iterable, Iterator
from itertools import chain
from typing import IO

from ...base.errors import CommandInvalid
from ..input_files import RECORD_CHARACTERS_MAX, TOO_LONG, text_chunks
from .header import Header, has_column, read_header
from .json_records import json_elements, json_lines
from .layout import Layout, Record, TextRow

HEADER_CHARACTERS_MAX = 1 << 16
_PREAMBLE_CHARACTERS_MAX = 1 << 20
_ARRAY = re.compile(r"\s*\[(\s*[{\]]|[ \t]*([\r\n]|\Z))")
_INDENTED = re.compile(r'\s*\{[ \t]*[\r\n]\s*"')
_UNDECIDED = re.compile(r"\s*+[{[]?\s*+")
_JSON_LINE = re.compile(r"[\ufeff \t]*(\{|\[(?![A-Z]))")
"""A title may begin with a bracket too, as in ``[Draft]``."""


def open_text(stream: IO[bytes], id_column: str, layout: Layout) -> Iterator[Record] | tuple[Header, Iterator[TextRow]]:
    """The records of JSON, or the header and rows of CSV. This and the iterators raise :class:`CommandInvalid`."""
    chunks = text_chunks(stream, errors="surrogateescape", codec_for=layout.codec_for)
    start = ""
    while _UNDECIDED.fullmatch(start) and len(start) < _PREAMBLE_CHARACTERS_MAX and (more := next(chunks, "")):
        start += more
    chunks = chain([start], chunks)
    # A numeric id field such as "0" means that each line is an array, rather than the file being one array.
    if _INDENTED.match(start) or (_ARRAY.match(start) and not id_column.split(".")[0].isdigit()):
        return enumerate(json_elements(chunks), 1)
    # The first line that starts like JSON, or the first CSV record that has the id column, decides the format.
    lines, head, size = _lines(chunks), list[str](), 0
    searches = [_HeaderSearch(delimiter) for delimiter in ",;\t|"]
    while size <= _PREAMBLE_CHARACTERS_MAX and (line := next(lines, "")):
        head.append(line)
        if _JSON_LINE.match(line) or len(line) > RECORD_CHARACTERS_MAX:
            return json_lines(chain(head, lines))
        size += len(line)
        for search in searches:
            if text := search.header_after(line, id_column):
                layout.delimiter, layout.ending = search.delimiter, line[len(line.rstrip("\r\n")) :] or "\n"
                layout.is_padded = text.count(f"{search.delimiter} ") == text.count(search.delimiter) > 0
                rows = chain(search.above, _csv_rows(chain(search.pending, lines), search.lines_above, layout))
                return read_header(rows, id_column, is_file=stream.seekable())
    if first := next(filter(str.strip, head), "").strip():
        raise CommandInvalid(
            f"the input is not JSON, nor CSV with a column {id_column!r} (name yours with --id-field); "
            f"it starts with {first[:80]!r}"
        )
    return json_lines(chain(head, lines))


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


class _HeaderSearch:
    """Parses the first lines under one delimiter, and takes no line before it has arrived."""

    def __init__(self, delimiter: str) -> None:
        self.delimiter = delimiter
        self.above: list[TextRow] = []
        self.lines_above = 0
        self.pending: list[str] = []
        """The lines of the current record."""
        self._size = 0

    def header_after(self, line: str, id_column: str) -> str:
        """The text of the record that this line ends, if it has the column."""
        self.pending.append(line)
        self._size += len(line)
        is_too_long = self._size > HEADER_CHARACTERS_MAX
        if len(self.pending) > 1 and '"' not in line and not is_too_long:
            return ""
        csv.field_size_limit(2 * RECORD_CHARACTERS_MAX)
        reader = csv.reader([*self.pending, ""], delimiter=self.delimiter, skipinitialspace=True)
        cells = next(reader)
        if reader.line_num > len(self.pending) and not is_too_long:
            return ""  # A quoted cell goes on in the next line.
        if has_column(cells, id_column):
            if is_too_long:
                raise CommandInvalid(f"the CSV header is longer than the limit of {HEADER_CHARACTERS_MAX} characters")
            return "".join(self.pending)
        self.lines_above += len(self.pending)
        self.above.append((self.lines_above, cells))
        self.pending, self._size = [], 0
        return ""


def _csv_rows(lines: Iterable[str], lines_above: int, layout: Layout) -> Iterator[TextRow]:
    size = 0

    def bounded() -> Iterator[str]:
        nonlocal size
        for line in lines:
            if (size := size + len(line)) > RECORD_CHARACTERS_MAX:
                raise csv.Error(f"a row is {TOO_LONG}")
            yield line

    source = bounded()
    # Hand-written headers have spaces around their quotes, which would be an error in a row.
    header = csv.reader(source, delimiter=layout.delimiter, skipinitialspace=True)
    reader = csv.reader(source, delimiter=layout.delimiter, strict=True, skipinitialspace=layout.is_padded)
    try:
        cells = next(header)
        yield (lines_above := lines_above + header.line_num), cells
        for cells in reader:
            size = 0
            yield lines_above + reader.line_num, cells
    except csv.Error as error:
        raise CommandInvalid(f"invalid CSV: {error}") from error
