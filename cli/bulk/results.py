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
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import lru_cache
from pathlib import Path
from typing import IO

from ...base.errors import StorageError
from ...base.fsync import fsync
from ...base.private_files import private
from ...base.values import dumps, json_or_text
from ..app import UsageProblem
from .escapes import SIGNS, escaped
from .layout import RESULT_COLUMNS, SKIPPED, Layout, Record, Skipped
from .scratch import scratch_database
from .summary import Fate, LineOutcome, Status, repeat_text

CELL_CHARACTERS_MAX = 30_000
"""A longer result or error is cut. Excel has a limit of 32,767, and would put the rest into rows of its own."""

_UNSENT = Status(
    Fate.NOT_SUBMITTED.words, "", "this run did not send the row, but an earlier one may have; run it again"
)
_MISSHAPEN = "the row had too few fields"
_STORED_AT_ONCE = 1 << 18
_INNER_FORMULA = re.compile(rf'[,;|](?="*[{SIGNS}])')
_CONTROL = re.compile(r"[\x00-\x1f\x7f\x85\u2028\u2029\ud800-\udfff]")
_NEEDS_QUOTES = re.compile(r'[,;|\t"\r\n]|^ ')


class Results:
    """Collects the results of a run.

    The constructor raises :class:`UsageProblem` if the file cannot be written, before any command is sent.
    """

    def __init__(self, path: Path, layout: Layout, stack: ExitStack) -> None:
        if path.suffix.lower() in (".xlsx", ".xls", ".ods"):
            raise UsageProblem(f"--results {path}: the results are CSV, so name them .csv; nothing was sent")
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
        self._skipped: dict[int, Skipped] = {}
        self._records: Iterator[Record] = iter(())
        self._reading = threading.Lock()
        self._database = scratch_database("CREATE TABLE results (line INTEGER, text BLOB)", stack)
        self._formatted: list[tuple[int, bytes]] = []
        self._formatted_bytes = 0
        self._failure: Exception | None = None
        self._shape = _CsvShape(layout)

    def watch(self, records: Iterator[Record]) -> Iterator[Record]:
        """Pass the records on. The iterator may be used on another thread."""
        self._records = records
        return iter(self._read_alone, None)

    def _read_alone(self) -> Record | None:
        with self._reading:
            return self._read()

    def _read(self) -> Record | None:
        if (record := next(self._records, None)) is not None:
            self._open.setdefault(record[0], record[1] if isinstance(record[1], str) else "")
            if isinstance(record[1], Skipped):
                self._skipped[record[0]] = record[1]
        return record

    def add(self, ending: LineOutcome, repeats: int = 0) -> None:
        """``repeats`` is the earlier line that has the same command, and so has its state."""
        line, operation_id, fate, error, status, _ = ending
        if repeats:
            status = Status("repeated", "", repeat_text(repeats))
        elif status is not None:
            status = status._replace(state="replaced") if status.error and ending.was_replaced else status
        elif fate is Fate.NOT_SUBMITTED:
            status = _UNSENT._replace(error=f"{_UNSENT.error} ({error.code})") if error else _UNSENT
        else:
            status = Status(fate.words, "", error.message if error else "the run ended before the answer; run it again")
        self._add(line, operation_id, status)

    def add_unsent(self, line: int) -> None:
        """Add a row that is skipped, or that the run has not got to."""
        if row := self._skipped.pop(line, None):
            self._add(line, "", Status(SKIPPED, "", f"the row is {row.what}"))
        else:
            self._add(line, "", _UNSENT)

    def _add(self, line: int, operation_id: str, status: Status) -> None:
        row, layout = self._open.pop(line, ""), self._layout
        if not layout.head:
            text = _json_line(line, str(row), operation_id, status)
        elif line < layout.head[-1][0]:
            return  # A line above the header stays where it is.
        else:
            # Empty rows are kept, so that each row has the same number in both files.
            text = layout.ending * layout.gaps.pop(line, 0) + self._shape.line(list(row), operation_id, status)
        self._formatted.append((line, data := self._encoded(text)))
        self._formatted_bytes += len(data)
        if self._formatted_bytes > _STORED_AT_ONCE:
            self._store()

    def _encoded(self, text: str) -> bytes:
        encoding = self._layout.encoding if self._layout.head else "utf-8"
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

    def write(self, last_line: int | None = None) -> None:
        """Write the file, with the rows up to ``last_line``, or else all. Raises :class:`StorageError`."""
        if last_line is None:
            with self._reading:
                while record := self._read():
                    self.add_unsent(record[0])
        for line in list(self._open):
            if last_line is None or line <= last_line:
                self.add_unsent(line)
        self._store()
        try:
            if self._failure is not None:
                raise self._failure
            with self._opened() as file:
                if self._layout.head:
                    file.write(self._layout.mark + self._encoded(self._shape.head()))
                file.writelines(
                    row[0] for row in self._database.execute("SELECT text FROM results ORDER BY line, rowid")
                )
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
    """Formats rows as the input does, and so that a spreadsheet neither runs nor changes a cell."""

    def __init__(self, layout: Layout) -> None:
        self._layout = layout
        self._cached_inert = lru_cache(maxsize=16)(self._inert)  # Most rows have the same result, and no error.

    def head(self) -> str:
        *above, (_, header) = self._layout.head
        rows = [*(cells for _, cells in above), [*header, *RESULT_COLUMNS]]
        return "".join(self._joined(map(escaped, cells)) for cells in rows)

    def line(self, row: list[str], operation_id: str, status: Status) -> str:
        # Pad or cut the row to the header's width, so that the results land in their columns. A row of the wrong length
        # also gets extra fields after the results, so that it is refused again unless the user corrects it.
        width, id_at = len(self._layout.head[-1][1]), self._layout.id_at
        own = [escaped(cell, is_name=at == id_at) for at, cell in enumerate(row)] + [""] * (width - len(row))
        beyond = [_MISSHAPEN] if 0 < len(row) < width else own[width:]
        added = (
            escaped(_CONTROL.sub(" ", operation_id), is_name=True),
            status.state,
            self._cached_inert(status.result),
            self._cached_inert(status.error),
        )
        return self._joined((*own[:width], *added, *beyond))

    def _joined(self, cells: Iterable[str]) -> str:
        return (self._layout.delimiter + " " * self._layout.is_padded).join(map(_quoted, cells)) + self._layout.ending

    def _inert(self, text: str) -> str:
        """A result or an error is never read back. A space in place of an inner apostrophe keeps its JSON valid."""
        if not text.isascii():
            text = text.encode(self._layout.encoding, "backslashreplace").decode(self._layout.encoding)
        if len(text) > CELL_CHARACTERS_MAX:
            text = text[:CELL_CHARACTERS_MAX] + "..."
        if not text.isprintable():
            text = _CONTROL.sub(" ", text)
        return text and escaped(_INNER_FORMULA.sub(r"\g<0> ", text))


def _quoted(cell: str) -> str:
    return '"' + cell.replace('"', '""') + '"' if _NEEDS_QUOTES.search(cell) else cell
