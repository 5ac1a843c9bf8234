"""Everything that the ``fencepost`` program prints goes through one renderer.

Results go to stdout in one of four formats; JSON is the stable contract (``apiVersion``), the table
is for people and may change. Notices, progress and errors go to stderr, as JSON lines when the
result is JSON, so that both streams can be read by a program.

Any text may come from a payload or from a target's error. So the renderer takes lines, and escapes whatever a terminal
would act on, line breaks included.
"""

import io
import json
import os
import sys
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from itertools import repeat
from typing import Any

import click
import msgspec
from msgspec import UNSET, Struct
lazy from rich.console import Console

from ..api.method import to_wire
from ..base.errors import (
    ChangeRefused,
    ClientError,
    CommandFailed,
    FencepostError,
    NoEndpoint,
    NoLeader,
    NotCaughtUp,
    NotFound,
    Outcome,
    OutcomeUnknown,
    TransferRefused,
    TransportError,
)
from ..base.replies import Token
from ..base.values import UNPRINTABLE, ExactNumber, dumps, plain, printable

API_VERSION = "fencepost/v1"
PARTLY_COMMITTED = "partly committed"
"""Added as a note to an error that occurred after some requests of a batch were already committed."""
_PLAIN = frozenset({str, int, bool, type(None)})
"""The types whose values are sent as they are."""
_encode_json = msgspec.json.Encoder(
    enc_hook=lambda other: msgspec.Raw(str(other)) if isinstance(other, ExactNumber) else plain(other)
).encode


@dataclass(frozen=True)
class Column:
    """A table column. ``read`` extracts the column's value from a row, which is a dict or a reply."""

    title: str
    read: Callable[[Any], Any]
    key: str = ""
    """If set, ``read`` gives this field of the row, after ``convert``. A table then needs no call for each cell."""
    convert: Callable[[Any], Any] | None = None

    def values(self, rows: Sequence[Any]) -> list[Any]:
        if not (self.key and rows):
            return list(map(self.read, rows))
        if isinstance(rows[0], Struct):
            values = list(map(getattr, rows, repeat(self.key), repeat(None)))
        else:
            values = [row.get(self.key) for row in rows]
        if not _PLAIN.issuperset(map(type, values)):
            values = _mapped(_plain, values)
        return _mapped(self.convert, values) if self.convert else values

    @classmethod
    def of(cls, title: str, key: str = "") -> Column:
        key = key or title.lower().replace(" ", "_")
        return cls(title, lambda row: _field(row, key), key)

    @classmethod
    def fixed(cls, title: str, value: Any) -> Column:
        return cls(title, lambda _: value)


Document = Mapping[str, Any] | Struct
Columns = Sequence[Column | str]
"""A column can be given as its title, or as ``title=key`` if its field has another name."""


class _Verbatim(str):
    """Text whose control characters are ours. Whatever is built from it is a plain string, and is escaped again."""


class Renderer:
    """Prints results and errors. After a broken pipe, output is dropped and ``closed`` is set."""

    def __init__(
        self, *, format: str = "table", color: str = "auto", time_style: str = "relative", quiet: bool = False
    ) -> None:
        self.format = format
        self.quiet = quiet
        self.closed = False
        self._color = color
        self._time_style = time_style
        self._has_header = False

    @property
    def machine(self) -> bool:
        """Whether the output format is JSON or JSON lines."""
        return self.format in ("json", "jsonl")

    # -- results ------------------------------------------------------------------------------------

    def show(self, kind: str, body: Document, columns: Columns, *, rows: str = "", footer: Sequence[str] = ()) -> None:
        """Print a result. ``rows`` names the field of ``body`` that holds the table's rows.

        Without ``rows``, the whole body is one row, shown vertically.
        """
        found = list(getattr(body, rows) if isinstance(body, Struct) else body[rows]) if rows else [body]
        if self.format == "json":
            self._out(*map(_json_escaped, dumps(_document(kind, body), indent=2).split("\n")))
        elif self.format != "table":
            self._has_header = False
            self.follow(kind.removesuffix("List") if rows else kind, found, columns)
        else:
            resolved = [self._column(column) for column in columns]
            if rows:
                self._table(resolved, found, {})
            else:
                width = max((len(column.title) for column in resolved), default=0)
                for column in resolved:
                    if (value := column.read(body)) not in (None, ""):
                        self._out(f"{column.title.lower():<{width}}  {_text(value)}")
            self._out(*footer)

    def show_text(self, kind: str, body: Document, lines: Sequence[str]) -> None:
        """Print ``lines`` if the format is table, and ``body`` in any other format."""
        self.show(kind, body, () if self.format == "table" else list(to_wire(body)), footer=lines)

    def stream(self, kind: str, row: Document) -> None:
        """Print one JSON line."""
        self._out(_json_line(_document(kind, row)))

    def follow(self, kind: str, rows: Sequence[Document], columns: Columns) -> None:
        """Print further rows of a stream. Both JSON formats get one document per line."""
        resolved = [self._column(column) for column in columns]
        if not self.machine and not self._has_header:
            self._has_header = True
            [header] = self._lines([[column.title.upper()] for column in resolved])
            self._out(_Verbatim(header.lower().replace(" ", "_")) if self.format == "tsv" else self.style(header, "1"))
        if self.machine:
            self._out(*_json_lines([_document(kind, row) for row in rows]))
        else:
            self._out(*self._lines([column.values(rows) for column in resolved]))

    @contextmanager
    def listing(
        self, kind: str, columns: Columns = (), *, end: Mapping[str, Any] | None = None
    ) -> Iterator[Callable[..., None]]:
        """Yields a function that prints further rows of a list, which may be too long to keep in memory.

        With the format ``json`` they form one document, as in :meth:`show`, whose last fields are read from ``end``
        after the rows. After an error it stays incomplete. If the function is given its own columns, a table's columns
        are as wide as the widest cell so far.
        """
        opening, begun = dumps(_document(kind, {"items": []})).removesuffix("]}"), False
        widths: dict[str, int] = {}

        def add(rows: Sequence[Document], own_columns: Columns = ()) -> None:
            nonlocal begun
            if self.format == "table" and own_columns:
                self._table([self._column(column) for column in own_columns], rows, widths)
            elif self.format != "json":
                self.follow(kind.removesuffix("List"), rows, own_columns or columns)
            elif rows:
                self._out(_Verbatim(("," if begun else opening) + "\n  " + ",\n  ".join(_json_lines(rows))), end="")
                begun = True

        yield add
        if self.format == "json":
            closing = _json_line({"items": [], **(end or {})}).partition("[")[2]
            self._out(*(("", closing) if begun else (opening + closing,)))

    def raw(self, lines: Sequence[bytes]) -> None:
        """Print each as a line, whatever the format. The bytes are unchanged, unless stdout is a terminal."""
        if sys.stdout.isatty():
            self._out(*(each.decode(errors="backslashreplace") for each in lines))
            return
        with self._flushed():
            sys.stdout.buffer.write(b"".join(each + b"\n" for each in lines))

    def _lines(self, columns: Sequence[list[Any]]) -> list[str]:
        if self.format == "tsv":
            fields = [_mapped(_tsv, each) for each in columns]
            fields = [_mapped(printable, each) for each in fields] if sys.stdout.isatty() else fields
            return list(map(_Verbatim, map("\t".join, zip(*fields, strict=True))))
        padded = [map(str.ljust, _mapped(_text, each), repeat(12)) for each in columns]
        return list(map(str.rstrip, map("  ".join, zip(*padded, strict=True))))

    def _column(self, column: Column | str) -> Column:
        if isinstance(column, Column):
            return column
        title, _, key = column.partition("=")
        if key.endswith("_ns"):
            return Column(title, lambda row: self.time(_field(row, key)), key, self.time)
        if title == "token":
            return Column(title, lambda row: token_text(_field(row, title)))
        return Column.of(title, key)

    def line(self, text: str) -> None:
        """Print a line on stdout, unless the format is JSON."""
        if not self.machine:
            self._out(text)

    def clear(self) -> None:
        """Clear the screen, if stdout is a terminal."""
        if self.format == "table" and sys.stdout.isatty():
            self._out(_Verbatim("\x1b[H\x1b[2J"), end="")

    def _table(self, columns: Sequence[Column], rows: Sequence[Document], widths: dict[str, int]) -> None:
        """``widths`` has the titles and widths of the rows above, and is updated. Other titles get a new header."""
        cells = {column.title: [column.title.upper(), *_mapped(_text, column.values(rows))] for column in columns}
        is_continued = widths.keys() == cells.keys()
        needed = {title: max(widths.get(title, 0), *map(len, each)) for title, each in cells.items()}
        widths.clear()
        widths.update(needed)
        *front, last = cells.items() or [("", [""])]
        padded = [map(str.ljust, each, repeat(widths[title])) for title, each in front]
        head, *lines = map(str.rstrip, map("  ".join, zip(*padded, last[1], strict=True)))
        self._out(*(lines if is_continued else [self.style(head, "1"), *lines]))

    def style(self, text: str, code: str, rest: str = "", *, stderr: bool = False) -> str:
        """A whole line: ``text`` in an ANSI style, if colour is on, and then ``rest``."""
        if not self.colored(stderr=stderr):
            return text + rest
        return _Verbatim(f"\x1b[{code}m{printable(text)}\x1b[0m{printable(rest)}")

    def console(self, *, stderr: bool = False) -> Console | None:
        """A console for a live display of our own figures and names, if the stream is a person's terminal."""
        if self.machine or not (sys.stderr if stderr else sys.stdout).isatty():
            return None
        return Console(stderr=stderr, no_color=not self.colored(stderr=stderr), markup=False, emoji=False)

    def colored(self, *, stderr: bool = False) -> bool:
        stream = sys.stderr if stderr else sys.stdout
        if self._color != "auto":
            return self._color == "always"
        return not os.environ.get("NO_COLOR") and stream.isatty() and os.environ.get("TERM") != "dumb"

    def time(self, ns: int | None) -> str:
        """Format nanoseconds since the epoch as an age, or as ISO 8601 in UTC (always in TSV)."""
        if not ns:
            return ""
        if self._time_style == "iso" or self.format == "tsv":
            return datetime.fromtimestamp(ns / 1e9, UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")
        age_ns = time.time_ns() - ns
        return f"in {_span(-age_ns)}" if age_ns < -1e9 else f"{_span(age_ns)} ago"

    # -- stderr -------------------------------------------------------------------------------------

    def notice(self, text: str, kind: str = "Notice", **fields: Any) -> None:
        """Print a notice, unless ``-q`` was given."""
        if not self.quiet:
            self._say(text, text, kind=kind, **fields)

    def warning(self, text: str) -> None:
        """Print a warning, even with ``-q``."""
        self._say(text, self.style("warning", "33", f": {text}", stderr=True), kind="Warning")

    def remark(self, text: str) -> None:
        """Print our own text of several lines, such as a help page, whatever the format."""
        self._err(*text.splitlines())

    def _say(self, text: str, shown: str, kind: str, **fields: Any) -> None:
        document = {"apiVersion": API_VERSION, "kind": kind, "message": text, **fields}
        self._err(json.dumps(document) if self.machine else shown)

    def error(self, error: FencepostError) -> None:
        """Print the code, whether anything was committed, what was tried, and the next step."""
        explain = f"fencepost explain {error.code}"
        if self.machine:
            body = {**error.as_dict(), "explain": explain, "committed": committed(error), "exit_code": error.exit_code}
            self._err(_json_line({"apiVersion": API_VERSION, "kind": "Error", "error": body}))
            return
        self._err(self.style(f"error {error.code}", "1;31", f": {error.message}", stderr=True))
        self._err(*(f"  {line}" for line in error.tried))
        if _about_a_command(error) and not _says_what_was_committed(error):
            self._err(f"  {_COMMITTED[committed(error)]}")
        if explain not in error.next_step:
            self._err(f"  see: {explain}")
        if error.next_step:  # Print the next step last, so that a suggested shell command is easy to copy.
            self._err(f"  {error.next_step}")

    # -- streams ------------------------------------------------------------------------------------

    def _out(self, *lines: str, end: str = "\n") -> None:
        if self.closed or not lines:
            return
        text = _shown(lines, end)
        with self._flushed():
            try:
                sys.stdout.write(text)
            except UnicodeEncodeError:  # the locale is not UTF-8, so write JSON escapes
                sys.stdout.write("".join(each if each.isascii() else json.dumps(each)[1:-1] for each in text))

    @contextmanager
    def _flushed(self) -> Iterator[None]:
        try:
            yield
            sys.stdout.flush()
        except BrokenPipeError:
            self.closed = True
            drop_stdout()

    def _err(self, *lines: str) -> None:
        with suppress(BrokenPipeError):
            sys.stderr.write(_shown(lines, "\n"))
            sys.stderr.flush()


def _shown(lines: Iterable[str], end: str) -> str:
    return end.join([*(each if type(each) is _Verbatim else printable(each) for each in lines), ""])


def ask(question: str) -> str:
    """Ask on stderr, and return the answer. Raises ``click.Abort`` if the input ends."""
    answer: str = click.prompt(printable(question), err=True, default="", show_default=False)
    return answer.strip()


def drop_stdout() -> None:
    """Discard further output after a broken pipe."""
    nowhere = open(os.devnull, "w", encoding="utf-8")  # noqa: SIM115 - lives as long as the process
    # The old stream flushes its buffer when it is finalised, and Python would print that failure.
    with suppress(OSError):
        os.dup2(nowhere.fileno(), sys.stdout.fileno())
    sys.stdout = nowhere


def buffer_stdout() -> None:
    """Undo ``PYTHONUNBUFFERED``. Unbuffered, a long write is silently cut short by a signal or a closing pipe."""
    if isinstance(getattr(sys.stdout, "buffer", None), io.FileIO):
        encoding, errors = sys.stdout.encoding, sys.stdout.errors
        # The new file must stay open as long as the process runs, so it cannot be opened in a ``with`` block.
        sys.stdout = open(sys.stdout.fileno(), "w", encoding=encoding, errors=errors, closefd=False)  # noqa: SIM115


class Unfinished(OutcomeUnknown):
    """The command is committed, but its outcome is unknown."""


class NotPromoted(NotCaughtUp):
    """The node was added as a learner, but not promoted."""


class NotReloaded(NoEndpoint):
    """Some nodes could not be reached. The others were reloaded."""


_COMMITTED = {
    "no": "nothing was committed",
    "yes": "the command was committed",
    "unknown": "whether anything was committed is unknown",
}


def committed(error: FencepostError) -> str:
    """Whether the failed request was committed to the log: ``yes``, ``no`` or ``unknown``."""
    if isinstance(error, (CommandFailed, NotPromoted, Unfinished)):
        return "yes"
    if error.outcome is Outcome.UNKNOWN:
        return "unknown"
    return "yes" if PARTLY_COMMITTED in getattr(error, "__notes__", ()) else "no"


def _says_what_was_committed(error: FencepostError) -> bool:
    """Whether the message is worded to say that itself."""
    is_partial = PARTLY_COMMITTED in getattr(error, "__notes__", ())
    return is_partial or isinstance(error, (CommandFailed, Unfinished, NoEndpoint, NoLeader))


def _about_a_command(error: FencepostError) -> bool:
    """Whether the error's report should say if anything was committed. That is irrelevant after a usage error."""
    if isinstance(error, (NotFound, ChangeRefused, NotCaughtUp, TransferRefused, NotReloaded)):
        return False
    return isinstance(error, (ClientError, TransportError)) or type(error) is FencepostError


def _field(row: Document, key: str) -> Any:
    return _plain(getattr(row, key, None) if isinstance(row, Struct) else row.get(key))


def _plain(value: Any) -> Any:
    return value if type(value) in _PLAIN else None if value is UNSET else to_wire(value)


def _mapped[T](convert: Callable[[Any], T], values: list[Any]) -> list[T]:
    """Convert the values of a column. Most columns of a long table have few distinct ones, each converted only once."""
    kinds = set(map(type, values)) - {type(None)}
    # Equal values of different types, such as 1 and True, are printed differently.
    if len(kinds) > 1 or not all(issubclass(kind, str | int) for kind in kinds):
        return list(map(convert, values))
    return list(map({each: convert(each) for each in set(values)}.__getitem__, values))


def _text(value: Any) -> str:
    if type(value) is str and value.isprintable():  # This is the fast path for most cells of a long table.
        return value or "-"
    if value is None or value == "":
        return "-"
    if isinstance(value, bool):
        return "yes" if value else "no"
    if isinstance(value, (dict, list)):
        value = dumps(value)
    return printable(str(value))  # The width of a column counts the escapes.


def _document(kind: str, body: Document) -> dict[str, Any]:
    return {"apiVersion": API_VERSION, "kind": kind, **to_wire(body)}


def _json_line(value: Any) -> str:
    return _json_escaped(dumps(value))


def _json_lines(rows: Sequence[Document]) -> list[str]:
    """:func:`_json_line` for each row, but several times as fast."""
    try:
        lines = [msgspec.json.format(_encode_json(row), indent=0).decode() for row in rows]
    except UnicodeEncodeError:  # A text has a lone surrogate.
        return [_json_line(to_wire(row)) for row in rows]
    return [line if line.isascii() and "\x7f" not in line else _json_escaped(line) for line in lines]


def _json_escaped(line: str) -> str:
    """Escape all control characters. JSON escapes only those in ASCII, but terminals act on others too."""
    return UNPRINTABLE.sub(lambda found: f"\\u{ord(found[0]):04x}", line)


def _tsv(value: Any) -> str:
    if value is None:
        return ""
    text = dumps(value) if isinstance(value, (dict, list, bool)) else str(value)
    return text.replace("\\", "\\\\").replace("\t", "\\t").replace("\n", "\\n").replace("\r", "\\r")


def _span(ns: int) -> str:
    seconds = max(0, ns) / 1e9
    for limit, unit, size in ((120, "s", 1), (7200, "m", 60), (172_800, "h", 3600)):
        if seconds < limit:
            return f"{seconds / size:.0f} {unit}" if seconds >= 10 or size > 1 else f"{seconds:.1f} s"
    return f"{seconds / 86_400:.0f} d"


def token_text(token: Token | Mapping[str, str] | None) -> str:
    """Format a fencing token, given as an object or as its JSON fields, like ``1.7``."""
    return "{incarnation}.{term}".format_map(to_wire(token)) if token else ""
