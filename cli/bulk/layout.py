"""How the input is written, so that the results file can be written in the same way."""

from __future__ import annotations

import codecs
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import NamedTuple

from ...base.values import text_encoding

ID_COLUMN, STATE_COLUMN = "fencepost_id", "fencepost_state"
RESULT_COLUMNS = (ID_COLUMN, STATE_COLUMN, "fencepost_result", "fencepost_error")
"""The columns that a results file adds. They are left out when such a file is submitted."""

_MARKS = {
    codecs.BOM_UTF32_LE: "utf-32-le",  # It begins like the mark of UTF-16, so it is tried first.
    codecs.BOM_UTF32_BE: "utf-32-be",
    codecs.BOM_UTF16_LE: "utf-16-le",
    codecs.BOM_UTF16_BE: "utf-16-be",
    codecs.BOM_UTF8: "utf-8",
}


class EarlierResult(dict[str, str]):
    """The cells of a row from a results file, without the ones that were added."""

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
    """The reader fills this in."""

    encoding: str = ""
    """At first the encoding that the user has named, if any. The file's own signs of an encoding prevail."""
    mark: bytes = b""
    """The byte order mark."""
    table: Table | None = None
    rows: dict[int, str | list[str]] | None = None
    """If the rows are wanted, each CSV row by its line: as it is written, or as cells if it cannot be copied so."""
    gaps: dict[int, int] = field(default_factory=dict)
    """For those of the ``rows`` that follow empty rows, the number of these."""
    unparsed: Iterable[str] = ()
    """The lines from a row on that is not valid CSV."""

    def codec_for(self, head: bytes) -> str:
        """The codec that reads a file with these first bytes."""
        codec = text_encoding(head)
        if codec == "utf-8":
            codec = self.encoding or codec
        self.mark, self.encoding = next((each for each in _MARKS.items() if head.startswith(each[0])), (b"", codec))
        return codec
