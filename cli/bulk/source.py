"""The input of a bulk run, which is read twice if it is a file: once to survey it, and once for its records."""

import codecs
import os
import stat
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from dataclasses import replace
from typing import IO

from ...base.errors import CommandInvalid
from ..app import UsageProblem
from ..input_files import ZIP_START
from .fields import Fields
from .formats import open_text
from .header import Header, read_header
from .layout import Doubt, Layout, Reading, Record, TextRow
from .table import Table
from .target import Target
from .workbook import read_workbook


class Source:
    """The constructor and the iterators block."""

    def __init__(self, stream: IO[bytes], fields: Fields, reading: Reading, encoding: str, stack: ExitStack) -> None:
        self._stream, self._fields, self._reading = stream, fields, reading
        self.layout = Layout(encoding)
        self.is_file = is_regular_file(stream)
        self.table: Table | None = None
        self.count: int | None = None
        """How many records there are, without the skipped rows. Known once a file has been surveyed."""
        self._start = stream.tell() if self.is_file else 0
        self._sheet = None
        if self.is_file and os.pread(stream.fileno(), len(ZIP_START), self._start) == ZIP_START:
            self.layout = Layout("utf-8", codecs.BOM_UTF8, is_workbook=True)  # Excel needs the mark in the results.
            self._sheet, self.layout.hidden = read_workbook(stream, reading, stack)
        elif reading.sheet:
            raise UsageProblem("--sheet: only for a workbook that is given as @FILE; nothing was sent")

    def survey(self, target: Target) -> Iterator[Record]:
        """Yield the doubts that keep the run from beginning."""
        if not self.is_file:
            return
        count = 0
        try:
            found = self._open()
            if isinstance(found, tuple):
                table = self._table(found[0], target)
                yield from ((doubt.line, doubt) for doubt in table.survey(self._rows))
                count = table.count
            else:
                for _ in found:
                    count += 1
        except Doubt as doubt:
            yield doubt.line, doubt
            return
        except CommandInvalid:
            count += 1  # It becomes the last record.
        self.count = count

    def records(self, target: Target) -> Iterator[Record]:
        """Yield each record as soon as it is complete. If the rest is unreadable, the last record has that error."""
        number = 0
        try:
            found = self._open()
            if isinstance(found, tuple):
                found = self._table(found[0], target).records(found[1])
            for number, record in found:
                yield number, record
        except CommandInvalid as error:
            yield (isinstance(error, Doubt) and error.line) or number + 1, error

    def _table(self, header: Header, target: Target) -> Table:
        self.table = self.table or Table(header, self._fields, self._reading, target, self.layout, is_file=self.is_file)
        return self.table

    def _rows(self) -> Iterator[TextRow]:
        return found[1] if isinstance(found := self._open(), tuple) else iter(())

    def _open(self) -> Iterator[Record] | tuple[Header, Iterator[TextRow]]:
        id_column = self._fields.column(self._fields.operation_id)
        if self._sheet is not None:
            return read_header(self._sheet(), id_column, is_file=True)
        if self.is_file:
            self._stream.seek(self._start)
        found = open_text(self._stream, id_column, self.layout)
        if not isinstance(found, tuple) and replace(self._reading, allow_sums=False) != Reading():
            raise Doubt("the input is JSON, and the options for the columns and lines of a spreadsheet do not apply")
        return found


def is_regular_file(stream: IO[bytes]) -> bool:
    with suppress(OSError, ValueError):
        return stat.S_ISREG(os.fstat(stream.fileno()).st_mode)
    return False
