"""The results file: every row of the input in its order, with its id, state, result and error.

Lines end in any order, and one that is stuck may end long after the others. So each is formatted when it ends and put
into a scratch database, which sorts them. The file is written when the run is over, and appears whole.
"""

import os
import re
import shutil
import sqlite3
import tempfile
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import IO

from ...base.errors import CommandInvalid, StorageError
from ...base.fsync import fsync
from ...base.private_files import private
from ...base.values import dumps, json_or_text
from ..app import UsageProblem
from .formats import CsvRecord, Record
from .layout import RESULT_COLUMNS, Layout, Table
from .scratch import scratch_database
from .summary import UNSURE_STATES, Fate, LineOutcome, Status

CELL_CHARACTERS_MAX = 30_000
"""A longer result or error is cut. Excel has a limit of 32,767, and would put the rest into rows of its own."""

_UNSENT = Status(
    Fate.NOT_SUBMITTED.words, "", "this run did not send the row, but an earlier one may have; run it again"
)
_MISSHAPEN = "the row had too few fields"
_STORED_AT_ONCE = 1 << 18
_SIGNS = "-=+@\uff0d\uff1d\uff0b\uff20"
_is_plain = re.compile(r"\w[\w .:/~-]{0,999}|-\d{1,99}(?:\.\d{1,99})?", re.ASCII).fullmatch
_CHANGING_NUMBER = re.compile(r"0\d+|\d{12,}|\d+[.,]\d*0|\d+[Ee]\d+")
_FORMULA = re.compile(rf"""[\s"']*[{_SIGNS}]""")
_INNER_FORMULA = re.compile(rf'[,;|](?="*[{_SIGNS}])')
_CONTROL = re.compile(r"[\x00-\x1f\x7f\x85\u2028\u2029\ud800-\udfff]")
_NEEDS_QUOTES = re.compile(r'[,;|\t"\r\n]|^ ')


class Results:
    """Collects the results of a run.

    The constructor raises :class:`UsageProblem` if the file cannot be written, before any command is sent.
    """

    def __init__(self, path: Path, layout: Layout, stack: ExitStack) -> None:
        self._is_device = path.exists() and not path.is_file()
        self.path = path if self._is_device else path.resolve()
        try:
            if path.is_dir() or (path.exists() and not os.access(path, os.W_OK)):
                raise OSError("it is a directory" if path.is_dir() else "it is read-only")
            if not self._is_device:
                tempfile.TemporaryFile(dir=self.path.parent).close()
        except OSError as error:
            raise UsageProblem(f"--results {path}: {error.strerror or error}; nothing was sent") from error
        self.is_earlier = path.is_file()
        """Whether an earlier run has left the file."""
        self._layout = layout
        self._open: dict[int, str | list[str]] = {}
        """The rows that have been read and have not ended."""
        layout.rows = self._open
        self._records: Iterator[Record] = iter(())
        self._reading = threading.Lock()
        self._database = scratch_database("CREATE TABLE results (line INTEGER, text BLOB)", stack)
        self._formatted: list[tuple[int, bytes]] = []
        self._formatted_bytes = 0
        self._failure: Exception | None = None
        self._shape: _CsvShape | None = None

    def watch(self, records: Iterator[Record]) -> Iterator[Record]:
        """Pass the records on. The iterator may be used on another thread."""
        self._records = records
        while True:
            with self._reading:
                if (record := self._read()) is None:
                    return
            yield record

    def _read(self) -> Record | None:
        if (record := next(self._records, None)) is not None and not isinstance(record[1], CsvRecord):
            self._open.setdefault(record[0], "" if isinstance(record[1], CommandInvalid) else record[1])
        return record

    def add(self, ending: LineOutcome) -> None:
        line, operation_id, fate, error, status, _ = ending
        if status is not None:
            status = status._replace(state="replaced") if status.error and ending.was_replaced else status
        elif fate is Fate.NOT_SUBMITTED:
            status = _UNSENT._replace(error=f"{_UNSENT.error} ({error.code})") if error else _UNSENT
        else:
            status = Status(fate.words, "", error.message if error else "the run ended before the answer; run it again")
        self._add(line, operation_id, status)

    def _add(self, line: int, operation_id: str, status: Status) -> None:
        row, table = self._open.pop(line, ""), self._layout.table
        if table is None:
            text = _json_line(line, str(row), operation_id, status)
        elif line < len(table.head):
            return  # A line above the header stays where it is.
        else:
            self._shape = self._shape or _CsvShape(table, self._layout.encoding)
            # If a spreadsheet changed this copy of the id too, the next run could not notice the change.
            if status.state in UNSURE_STATES and _CHANGING_NUMBER.fullmatch(operation_id):
                operation_id = f"'{operation_id}"
            # Empty rows are kept, so that each row has the same number in both files.
            text = self._shape.ending * self._layout.gaps.pop(line, 0) + self._shape.line(row, operation_id, *status)
        self._formatted.append((line, data := self._encoded(text)))
        self._formatted_bytes += len(data)
        if self._formatted_bytes > _STORED_AT_ONCE:
            self._store()

    def _encoded(self, text: str) -> bytes:
        encoding = "utf-8" if self._layout.table is None else self._layout.encoding
        try:
            return text.encode(encoding, "surrogateescape")  # Bytes that could not be decoded are written back.
        except UnicodeError:
            return text.encode(encoding, "replace")

    def _store(self) -> None:
        """Move the formatted rows to the scratch database. A failure is kept for later, so that the run can go on."""
        try:
            if self._failure is None:
                self._database.executemany("INSERT INTO results VALUES (?, ?)", self._formatted)
        except sqlite3.Error as error:
            self._failure = OSError(f"its temporary copy failed: {error}")
        self._formatted, self._formatted_bytes = [], 0

    def write(self, *, reads_rest: bool) -> None:
        """Write the file. ``reads_rest`` adds the rows that the run did not get to. Raises :class:`StorageError`."""
        if reads_rest:
            with self._reading:
                while record := self._read():
                    self._add(record[0], "", _UNSENT)
        for line in list(self._open):
            self._add(line, "", _UNSENT)
        self._store()
        try:
            if self._failure is not None:
                raise self._failure
            with self._opened() as file:
                if table := self._layout.table:
                    header = _CsvShape(table, self._layout.encoding).header()
                    file.write(self._layout.mark + self._encoded("".join(table.head[:-1]) + header))
                file.writelines(
                    row[0] for row in self._database.execute("SELECT text FROM results ORDER BY line, rowid")
                )
                if reads_rest:
                    with suppress(CommandInvalid):  # The run has already reported that the input cannot be read.
                        file.writelines(map(self._encoded, self._layout.unparsed))
        except (OSError, sqlite3.Error) as error:
            raise StorageError(
                f"--results {self.path} was not written: {getattr(error, 'strerror', None) or error}",
                next_step="make room, and run the same command again: operation ids make it safe",
            ) from error

    @contextmanager
    def _opened(self) -> Iterator[IO[bytes]]:
        if self._is_device:
            with self.path.open("wb") as file:
                yield file
            return
        unfinished = self.path.with_name(f".fencepost-results-{os.urandom(8).hex()}.tmp")
        try:
            with open(unfinished, "xb", opener=private) as file:
                with suppress(FileNotFoundError):
                    shutil.copymode(self.path, unfinished)
                yield file
                file.flush()
                fsync(file.fileno())
            unfinished.replace(self.path)
        finally:
            unfinished.unlink(missing_ok=True)


def _json_line(line: int, text: str, operation_id: str, status: Status) -> str:
    given, result = (json_or_text(each.encode(errors="replace")) for each in (text, status.result))
    outcome = {"id": operation_id or None, "state": status.state, "result": result, "error": status.error or None}
    return dumps({"line": line, **outcome, "input": given}) + "\n"


class _CsvShape:
    """Formats rows as the input does. Their own cells are not changed, so that the file can be submitted again."""

    def __init__(self, table: Table, encoding: str) -> None:
        self._table, self._encoding = table, encoding
        self._separator = table.delimiter + " " * table.is_padded
        self.ending = table.head[-1][len(table.head[-1].rstrip("\r\n")) :] or "\n"
        self._earlier_results = table.result_positions

    def header(self) -> str:
        return self.line(self._table.header if self._earlier_results else self._table.head[-1], *RESULT_COLUMNS)

    def line(self, row: str | list[str], *outcome: str) -> str:
        added = [each and (each if _is_plain(each) else self._inert(each)) for each in outcome]
        if row and isinstance(row, str):
            return self._separator.join((row.rstrip("\r\n"), *added)) + self.ending
        # Pad or cut the row to the header's width, so that the results land in their columns. A row of the wrong length
        # also gets extra fields after the results, so that it is refused again unless the user corrects it.
        width = len(self._table.header)
        own = [*row[:width], *[""] * (width - len(row))]
        own = [cell for at, cell in enumerate(own) if at not in self._earlier_results]
        beyond = [_MISSHAPEN] if 0 < len(row) < width else row[width:]
        return self._separator.join((*map(_quoted, own), *added, *map(_quoted, beyond))) + self.ending

    def _inert(self, text: str) -> str:
        """Escape the text so that no spreadsheet runs it as a formula, even one that assumes another delimiter."""
        if not text.isascii():
            text = text.encode(self._encoding, "backslashreplace").decode(self._encoding)
        if len(text) > CELL_CHARACTERS_MAX:
            text = text[:CELL_CHARACTERS_MAX] + "..."
        if not text.isprintable():
            text = _CONTROL.sub(" ", text)
        if _INNER_FORMULA.search(text):
            text = _INNER_FORMULA.sub(r"\g<0> ", text)
        return _quoted(f"'{text}" if _FORMULA.match(text) else text)


def _quoted(cell: str) -> str:
    return '"' + cell.replace('"', '""') + '"' if _NEEDS_QUOTES.search(cell) else cell
