"""How the input is written and how it is to be read, and the records that reading it gives."""

import codecs
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

from ...base.errors import CommandInvalid
from ...base.field_kinds import FieldKind
from ...base.values import text_encoding

ID_COLUMN, STATE_COLUMN = "fencepost_id", "fencepost_state"
RESULT_COLUMNS = (ID_COLUMN, STATE_COLUMN, "fencepost_result", "fencepost_error")
"""The columns that a results file adds. They are left out when such a file is submitted."""
SKIPPED = "skipped"
"""The state of a row that is no command."""

_MARKS = {
    codecs.BOM_UTF32_LE: "utf-32-le",  # This must come first, because it begins with the mark of UTF-16.
    codecs.BOM_UTF32_BE: "utf-32-be",
    codecs.BOM_UTF16_LE: "utf-16-le",
    codecs.BOM_UTF16_BE: "utf-16-be",
    codecs.BOM_UTF8: "utf-8",
}


class Doubt(CommandInvalid):
    """The input may not mean what would be sent, so the run stops."""

    def __init__(self, message: str, *, line: int = 0) -> None:
        super().__init__(message)
        self.line = line


class Skipped(NamedTuple):
    """A row that is no command."""

    what: str
    text: str


Cells = dict[str, str]
"""The values of a row by the name of their field."""
TextRow = tuple[int, list[str]]
Record = tuple[int, str | Cells | Skipped | CommandInvalid]
"""A line number (in multi-line JSON, the element's position), and what is there. A string is JSON text."""


class EarlierResult(Cells):
    """The cells of a row from a results file, without the ``RESULT_COLUMNS``."""

    operation_id = state = ""
    """What the added cells say of the earlier run."""


@dataclass(frozen=True, slots=True)
class Reading:
    """The options that say how to read a spreadsheet."""

    sheet: str = ""
    decimal_mark: str = ""
    date_order: str = ""
    kinds: Mapping[str, FieldKind] = field(default_factory=dict)
    skip_lines: frozenset[int] = frozenset()
    keep_lines: frozenset[int] = frozenset()
    allow_sums: bool = False
    trust_formulas: bool = False


@dataclass(slots=True)
class Layout:
    """The encoding and shape of the input, which the results file shares. The reader fills in the fields."""

    encoding: str = ""
    """At first, the value of ``--encoding``. If the file's first bytes show an encoding, that one is used instead."""
    mark: bytes = b""
    """The byte order mark."""
    delimiter: str = ","
    is_padded: bool = False
    """Whether a space follows each delimiter."""
    ending: str = "\r\n"
    head: list[TextRow] = field(default_factory=list)
    """The rows up to and including the header, without the ``RESULT_COLUMNS``. Empty for JSON."""
    id_at: int = 0
    is_workbook: bool = False
    hidden: dict[int, str] = field(default_factory=dict)
    """For each line that a workbook may hide or strike through, how it does, and the remedy."""
    is_results_file: bool = False
    rows: dict[int, str | list[str]] | None = None
    """By line number, the JSON text or the cells of the rows that have been read. None without a results file."""
    gaps: dict[int, int] = field(default_factory=dict)
    """By line number, how many empty rows come directly before that row."""

    def codec_for(self, head: bytes) -> str:
        """The codec that reads a file with these first bytes."""
        codec = text_encoding(head)
        if codec == "utf-8":
            codec = self.encoding or codec
        self.mark, self.encoding = next((each for each in _MARKS.items() if head.startswith(each[0])), (b"", codec))
        return codec
