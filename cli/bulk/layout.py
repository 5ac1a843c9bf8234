"""How the input is written, so that the results file can be written in the same way."""

import codecs
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import NamedTuple

from ...base.values import text_encoding

ID_COLUMN, STATE_COLUMN = "fencepost_id", "fencepost_state"
RESULT_COLUMNS = (ID_COLUMN, STATE_COLUMN, "fencepost_result", "fencepost_error")
"""The columns that a results file adds. They are left out when such a file is submitted."""

_MARKS = {
    codecs.BOM_UTF32_LE: "utf-32-le",  # This must come first, because it begins with the mark of UTF-16.
    codecs.BOM_UTF32_BE: "utf-32-be",
    codecs.BOM_UTF16_LE: "utf-16-le",
    codecs.BOM_UTF16_BE: "utf-16-be",
    codecs.BOM_UTF8: "utf-8",
}


class EarlierResult(dict[str, str]):
    """The cells of a row from a results file, without the ``RESULT_COLUMNS``."""

    operation_id = state = ""
    """What the added cells say of the earlier run."""


class Table(NamedTuple):
    """The shape of a CSV file."""

    head: list[str]
    """The lines up to and including the header, with their endings."""
    header: list[str]
    delimiter: str
    is_padded: bool
    """Whether a space follows each delimiter."""

    @property
    def result_positions(self) -> set[int]:
        """Where the columns of a results file are. A file that lacks any of them has columns of the user's own."""
        is_results_file = {*RESULT_COLUMNS} <= {*self.header}
        return {self.header.index(name) for name in RESULT_COLUMNS} if is_results_file else set()


@dataclass(slots=True)
class Layout:
    """The encoding and shape of the input. The reader fills in the fields as it reads."""

    encoding: str = ""
    """At first, the value of ``--encoding``. If the file's first bytes show an encoding, that one is used instead."""
    mark: bytes = b""
    """The byte order mark."""
    table: Table | None = None
    rows: dict[int, str | list[str]] | None = None
    """The CSV rows by line number; None unless a results file is written. A row is kept as its original text, or as a
    list of cells if it has the wrong length or comes from a results file."""
    gaps: dict[int, int] = field(default_factory=dict)
    """By line number, how many empty rows come directly before that row."""
    unparsed: Iterable[str] = ()
    """The rest of the input, starting with the first row that is not valid CSV."""

    def codec_for(self, head: bytes) -> str:
        """The codec that reads a file with these first bytes."""
        codec = text_encoding(head)
        if codec == "utf-8":
            codec = self.encoding or codec
        self.mark, self.encoding = next((each for each in _MARKS.items() if head.startswith(each[0])), (b"", codec))
        return codec
