"""Records as commands: which field is the id, the lane, the payload."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import AsyncGenerator, Iterator
from dataclasses import dataclass
from typing import Any

from ...raft.core.errors import CommandInvalid, FencepostError
from ...raft.outbox.codec import Command, check_command
from ...raft.values import encode, shown
from ..payload import parse_json
from .formats import Record

_READ_AHEAD = 1024
_MISSING = object()


@dataclass(frozen=True, slots=True)
class Row:
    """One line of the input that is a command."""

    line: int
    command: Command


@dataclass(frozen=True, slots=True)
class Refusal:
    """An invalid line of the input. Nothing is sent for it."""

    line: int
    operation_id: str
    error: FencepostError


@dataclass(frozen=True, slots=True)
class Fields:
    """Where to look in a line. Paths are dotted; a number is a place in a list."""

    operation_id: str
    lane: str = ""
    payload: str = ""
    """Empty: the whole line is the payload."""
    lane_required: bool = False


def parse_row(line: int, text: str | CommandInvalid, resource: str, effect: str, fields: Fields) -> Row | Refusal:
    """One line as a command of ``resource`` and ``effect``, or why not."""
    if isinstance(text, CommandInvalid):
        return Refusal(line, "", text)
    operation_id = ""
    try:
        try:
            text.encode()
        except UnicodeEncodeError as error:
            raise CommandInvalid(f"not UTF-8 at character {error.start + 1}; save the file as UTF-8") from error
        value = parse_json(text)
        operation_id = _name(value, fields.operation_id, "id")
        lane = _lane(value, fields)
        payload = value if not fields.payload else find(value, fields.payload)
        if payload is _MISSING:
            raise CommandInvalid(f"the line has no {fields.payload!r}, where --payload-field looks for the payload")
        command = Command(operation_id, resource, effect, lane, encode(payload))
        check_command(command)
    except CommandInvalid as error:
        return Refusal(line, operation_id, error)
    return Row(line, command)


def find(value: Any, path: str) -> Any:
    """The value at a dotted path, or ``_MISSING``. A key may contain dots itself; the nested reading comes first."""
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


def _name(value: Any, path: str, what: str) -> str:
    found = find(value, path)
    if found is _MISSING or found is None or found == "":
        raise CommandInvalid(f"the line has no {path!r}, where --{what}-field looks for the {what}")
    if isinstance(found, bool) or not isinstance(found, (str, int)):
        raise CommandInvalid(f"the {what} at {path} is {shown(found)}, not a string or an integer")
    return str(found)


def _lane(value: Any, fields: Fields) -> str:
    if not fields.lane:
        return ""
    if not fields.lane_required and find(value, fields.lane) in (_MISSING, None, ""):
        return ""
    return _name(value, fields.lane, "lane")


async def read_ahead(records: Iterator[Record]) -> AsyncGenerator[Record, None]:
    """Iterate without blocking the loop.

    A daemon thread reads, because a pipe may be silent for ever and must hold up neither the loop
    nor the end of the program. It reads ahead by a bounded number and size of records.
    """
    loop = asyncio.get_running_loop()
    queue: asyncio.Queue[Record | Exception | None] = asyncio.Queue()
    room = threading.Semaphore(_READ_AHEAD)

    def hand_over(item: Record | Exception | None) -> bool:
        try:
            loop.call_soon_threadsafe(queue.put_nowait, item)
        except RuntimeError:  # the loop has ended: nobody listens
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
        except Exception as error:  # Raised in the loop, unless the run has stopped and closed the stream.
            hand_over(error)
        hand_over(None)

    threading.Thread(target=read, name="bulk-input", daemon=True).start()
    while (item := await queue.get()) is not None:
        if isinstance(item, Exception):
            raise item
        room.release(weight(item))
        yield item
