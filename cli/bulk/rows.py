"""Converts input records to commands."""

from __future__ import annotations

import asyncio
import re
import threading
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterator
from dataclasses import dataclass, field
from typing import Any

from ...base.errors import CommandInvalid, FencepostError
from ...base.values import encode, shown
from ...outbox.state.codec import Command, check_command, with_metadata, with_trace
from ..payload import parse_json
from .formats import CsvRecord, Record
from .numbers import is_formatted_number
from .sums import Cells

_READ_AHEAD = 1024
_MISSING = object()
_ROUNDED = re.compile(r"\d(?:[.,]\d+)?[Ee]\+\d+")


@dataclass(frozen=True, slots=True)
class Row:
    """A valid line of the input."""

    line: int
    command: Command
    cells: Cells | None = None
    """If the line is a CSV row, its values by column."""


@dataclass(frozen=True, slots=True)
class Refusal:
    """An invalid line of the input. Nothing is sent for it."""

    line: int
    operation_id: str
    error: FencepostError
    stops_run: bool = False


@dataclass(frozen=True, slots=True)
class Fields:
    """Where a command's fields are found in an input record, as dotted paths. A number in a path indexes a list."""

    operation_id: str
    id_prefix: str = ""
    """Text that is put before every id."""
    lane: str = ""
    payload: str = ""
    """If this is empty, the whole line is the payload."""
    lane_required: bool = False
    metadata: tuple[str, ...] = ()
    shared_metadata: dict[str, str] = field(default_factory=dict)
    """Metadata that every command gets. Like ``trace``, this field holds literal values rather than paths."""
    trace: dict[str, str] = field(default_factory=dict)


def parse_row(line: int, text: str | CommandInvalid, resource: str, effect: str, fields: Fields) -> Row | Refusal:
    """Parse one record as a command for ``resource`` and ``effect``."""
    if isinstance(text, CommandInvalid):
        return Refusal(line, "", text)
    operation_id = ""
    try:
        try:
            text.encode()
        except UnicodeEncodeError as error:
            raise CommandInvalid(f"not UTF-8 at character {error.start + 1}; save the file as UTF-8") from error
        value = parse_json(text)
        operation_id = fields.id_prefix + _name(value, fields.operation_id, "id")
        has_lane = fields.lane and (fields.lane_required or find(value, fields.lane) not in (_MISSING, None, ""))
        lane = _name(value, fields.lane, "lane") if has_lane else ""
        payload = value if not fields.payload else find(value, fields.payload)
        if payload is _MISSING:
            raise CommandInvalid(f"the line has no {fields.payload!r}, where --payload-field looks for the payload")
        command = Command(operation_id, resource, effect, lane, encode(payload))
        if fields.metadata or fields.shared_metadata:
            command = with_metadata(command, fields.shared_metadata | _metadata(value, fields.metadata))
        check_command(command)
    except CommandInvalid as error:
        return Refusal(line, operation_id, error)
    return Row(line, with_trace(command, fields.trace), text.cells if isinstance(text, CsvRecord) else None)


def find(value: Any, path: str) -> Any:
    """The value at a dotted path, or ``_MISSING``.

    For ``a.b``, the key ``b`` inside ``a`` is tried first, and then a key that is literally ``a.b``.
    """
    parts = path.split(".")
    for count in range(1, len(parts) + 1):
        key = ".".join(parts[:count])
        if isinstance(value, dict) and key in value:
            found = value[key]
        elif isinstance(value, list) and key.isascii() and key.isdigit() and int(key) < len(value):
            found = value[int(key)]
        else:
            continue
        if count == len(parts) or (found := find(found, path[len(key) + 1 :])) is not _MISSING:
            return found
    return _MISSING


def has_field(value: Any, path: str) -> bool:
    return find(value, path) is not _MISSING


def _name(value: Any, path: str, what: str) -> str:
    found = find(value, path)
    if found is _MISSING or found is None or found == "":
        raise CommandInvalid(f"the line has no {path!r}, where --{what}-field looks for the {what}")
    if isinstance(found, bool) or not isinstance(found, (str, int)):
        raise CommandInvalid(f"the {what} at {path} is {shown(found)}, not a string or an integer")
    return str(found)


def _metadata(value: Any, paths: tuple[str, ...]) -> dict[str, str]:
    """The metadata at ``paths``: an object is merged in, and any other value is keyed by its path's last part."""
    found: dict[str, Any] = {}
    for path in paths:
        each = find(value, path)
        found |= each if isinstance(each, dict) else {path.rpartition(".")[2]: each}
    given = {key: each for key, each in found.items() if each not in (_MISSING, None, "")}
    return {key: str(each) if type(each) is int else each for key, each in given.items()}


async def with_warnings(
    rows: AsyncIterator[Row | Refusal], fields: Fields, warn: Callable[[str], None], formatted: list[str]
) -> AsyncIterator[Row | Refusal]:
    """Pass the rows on, and warn of input that is valid but hardly intended.

    The CSV columns that have formatted numbers are added to ``formatted``.
    """
    empty, rounded, id_prefix = True, False, fields.id_prefix
    async for row in rows:
        empty = False
        if not rounded and isinstance(row, Row) and _ROUNDED.fullmatch(row.command.operation_id, len(id_prefix)):
            rounded = True
            warn(
                f"line {row.line}: the id {row.command.operation_id} looks like a number that a spreadsheet has "
                "rounded, so different rows may share it; export that column as text"
            )
        if isinstance(row, Row) and row.cells is not None:
            for name, cell in row.cells.items():
                if name not in formatted and _holds_data(name, fields) and is_formatted_number(cell):
                    formatted.append(name)
                    warn(
                        f"line {row.line}: {shown(name)} is {shown(cell)}, which looks like a formatted number and is "
                        "sent as that text; if the effect needs a number, write it like 1234.50"
                    )
        yield row
    if empty:
        warn("the input has no commands")


def _holds_data(column: str, fields: Fields) -> bool:
    """Whether the column is a part of the payload, and does not just name the command or its lane."""
    return column == fields.payload if fields.payload else column not in (fields.operation_id, fields.lane)


async def read_ahead(records: Iterator[Record]) -> AsyncGenerator[Record, None]:
    """Iterate without blocking the loop.

    A daemon thread reads a bounded amount ahead, so that an idle pipe blocks neither the loop nor the exit.
    """
    loop = asyncio.get_running_loop()
    queue: asyncio.Queue[Record | Exception | None] = asyncio.Queue()
    room = threading.Semaphore(_READ_AHEAD)

    def hand_over(item: Record | Exception | None) -> bool:
        try:
            loop.call_soon_threadsafe(queue.put_nowait, item)
        except RuntimeError:  # The loop is closed.
            return False
        return True

    def weight(record: Record) -> int:
        return min(_READ_AHEAD, 1 + len(str(record[1])) // 65536)

    def read() -> None:
        try:
            for record in records:
                for _ in range(weight(record)):
                    room.acquire()
                if not hand_over(record):
                    return
        except Exception as error:  # re-raise it in the event loop, if the run is still reading
            hand_over(error)
        hand_over(None)

    threading.Thread(target=read, name="bulk-input", daemon=True).start()
    while (item := await queue.get()) is not None:
        if isinstance(item, Exception):
            raise item
        room.release(weight(item))
        yield item
