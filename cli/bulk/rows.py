"""Converts input records to commands."""

import asyncio
import threading
from collections.abc import AsyncGenerator, Iterator
from dataclasses import dataclass
from typing import Any

from ...api.checks import Forecast
from ...base.errors import CommandInvalid, FencepostError
from ...base.values import encode, shown
from ...outbox.state.codec import Command, check_command, with_metadata, with_trace
from ..payload import parse_json
from .fields import FieldCheck, FieldMissing, lack
from .formats import CsvRecord, Record
from .paths import MISSING, find, has_field, similar_path
from .summary import Fate, LineOutcome, concerns_one_line
from .sums import Cells

_READ_AHEAD = 1024
_BATCH_MAX = 256


@dataclass(frozen=True, slots=True)
class Row:
    """A valid line of the input."""

    line: int
    command: Command
    cells: Cells | None = None
    """If the line is a CSV row, its values by column."""
    own_id: str = ""
    """The id in the input line; set only if the leader was asked for a forecast. If the line maps to a replacement,
    ``command`` has the replacement's id instead."""
    forecast: Forecast | None = None
    is_repeat: bool = False
    """Whether an earlier line is known to have the same command."""


@dataclass(frozen=True, slots=True)
class Refusal:
    """A line for which nothing is sent, because it is invalid or could not be looked up."""

    line: int
    operation_id: str
    error: FencepostError
    stops_run: bool = False

    @property
    def ending(self) -> LineOutcome:
        fate = Fate.REFUSED if concerns_one_line(self.error) else Fate.NOT_SUBMITTED
        return LineOutcome(self.line, self.operation_id, fate, self.error)


def parse_row(resource: str, effect: str, check: FieldCheck, line: int, text: str | CommandInvalid) -> Row | Refusal:
    """Parse one record as a command for ``resource`` and ``effect``."""
    if isinstance(text, CommandInvalid):
        return Refusal(line, "", text)
    operation_id, fields, is_csv = "", check.fields, isinstance(text, CsvRecord)
    try:
        try:
            text.encode()
        except UnicodeEncodeError as error:
            advice = "save the file as UTF-8, or name its encoding, as in --encoding cp1252"
            raise CommandInvalid(f"not UTF-8 at character {error.start + 1}; {advice}") from error
        value = parse_json(text)
        if fields.columns:
            value = fields.renamed(value, is_csv=is_csv)
        operation_id = fields.id_prefix + _name(value, fields.operation_id, "id")
        check.record(line, value, is_csv=is_csv)
        has_lane = fields.lane and (fields.lane_required or find(value, fields.lane) not in (MISSING, None, ""))
        lane = _name(value, fields.lane, "lane") if has_lane else ""
        payload = value if not fields.payload else find(value, fields.payload)
        if payload is MISSING:
            raise CommandInvalid(lack("the line", value, fields.payload, "payload"))
        command = Command(operation_id, resource, effect, lane, encode(payload))
        if fields.metadata or fields.shared_metadata:
            command = with_metadata(command, fields.shared_metadata | _metadata(value, fields.metadata, is_csv))
        check_command(command)
    except CommandInvalid as error:
        return Refusal(line, operation_id, error, stops_run=isinstance(error, FieldMissing))
    return Row(line, with_trace(command, fields.trace), text.cells if isinstance(text, CsvRecord) else None)


def _name(value: Any, path: str, what: str) -> str:
    found = find(value, path)
    if found is MISSING or found is None or found == "":
        raise CommandInvalid(lack("the line", value, path, what))
    if isinstance(found, bool) or not isinstance(found, (str, int)):
        raise CommandInvalid(f"the {what} at {path} is {shown(found)}, not a string or an integer")
    return str(found)


def _metadata(value: Any, paths: tuple[str, ...], is_csv: bool) -> dict[str, str]:
    """The metadata at ``paths``: an object is merged in, and any other value is keyed by its path's last part.

    A CSV column may be in another letter case. Metadata is no part of a command's identity, so no rerun is affected.
    """
    found: dict[str, Any] = {}
    for path in paths:
        each = find(value, similar_path(value, path) or path if is_csv and not has_field(value, path) else path)
        found |= each if isinstance(each, dict) else {path.rpartition(".")[2]: each}
    given = {key: each for key, each in found.items() if each not in (MISSING, None, "")}
    return {key: str(each) if type(each) is int else each for key, each in given.items()}


async def read_ahead(records: Iterator[Record]) -> AsyncGenerator[list[Record]]:
    """Iterate without blocking the loop, in batches of the records that have arrived.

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
    batch: list[Record] = []
    while isinstance(item := await queue.get(), tuple):
        batch.append(item)
        if queue.empty() or len(batch) == _BATCH_MAX:
            room.release(sum(map(weight, batch)))
            yield batch
            batch = []
    yield batch
    if item is not None:
        raise item
