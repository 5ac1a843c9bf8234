"""Converts input records to commands."""

import asyncio
import threading
from collections.abc import AsyncGenerator, Iterator
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

import msgspec

from ...api.checks import Forecast
from ...base.errors import CommandInvalid, FencepostError
from ...base.values import encode, shown
from ...outbox.state.codec import Command, check_command, check_sizes, with_metadata, with_trace
from ..payload import parse_json
from .fields import NOT_UTF8, FieldCheck, Fields, lack
from .layout import Cells, Doubt, Record
from .paths import MISSING, find, has_field, similar_path
from .summary import Fate, LineOutcome, concerns_one_line

BATCH_MAX = 1000
_BATCH_CHARACTERS = 1 << 20
_encode_cells = msgspec.json.Encoder(order="sorted").encode
"""Gives the same bytes as ``encode``, faster."""


@dataclass(slots=True)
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
    repeats: int = 0
    """The earlier line that has the same command, if any."""


@dataclass(frozen=True, slots=True)
class Refusal:
    """A line for which nothing is sent, because it is invalid or could not be looked up."""

    line: int
    operation_id: str
    error: FencepostError
    stops_run: bool = False
    cells: Cells | None = None

    @property
    def ending(self) -> LineOutcome:
        fate = Fate.REFUSED if concerns_one_line(self.error) else Fate.NOT_SUBMITTED
        return LineOutcome(self.line, self.operation_id, fate, self.error)


def parse_row(
    resource: str, effect: str, check: FieldCheck, line: int, record: str | Cells | CommandInvalid
) -> Row | Refusal:
    """Parse one record as a command for ``resource`` and ``effect``."""
    if isinstance(record, CommandInvalid):
        return Refusal(line, "", record, stops_run=isinstance(record, Doubt))
    operation_id, fields, cells = "", check.fields, None if isinstance(record, str) else record
    is_csv = cells is not None
    try:
        value = _parsed(record, fields) if isinstance(record, str) else record
        operation_id = fields.id_prefix + _name(value, fields.operation_id, "id")
        check.record(line, value, is_csv=is_csv)
        has_lane = fields.lane and (fields.lane_required or find(value, fields.lane) not in (MISSING, None, ""))
        lane = _name(value, fields.lane, "lane") if has_lane else ""
        payload = value if not fields.payload else find(value, fields.payload)
        if payload is MISSING:
            raise CommandInvalid(lack("the line", value, fields.payload, "payload"))
        command = Command(operation_id, resource, effect, lane, _encode_cells(payload) if is_csv else encode(payload))
        if fields.metadata or fields.shared_metadata:
            command = with_metadata(command, fields.shared_metadata | _metadata(value, fields.metadata, is_csv))
        (check_sizes if is_csv and not command.metadata else check_command)(command)  # Cells are only strings.
    except CommandInvalid as error:
        return Refusal(line, operation_id, error, isinstance(error, Doubt), cells)
    return Row(line, with_trace(command, fields.trace), cells)


def _parsed(text: str, fields: Fields) -> Any:
    try:
        text.encode()
    except UnicodeEncodeError as error:
        raise CommandInvalid(f"character {error.start + 1} is {NOT_UTF8}") from error
    value = parse_json(text)
    return fields.renamed(value, is_csv=False) if fields.columns else value


def _name(value: Any, path: str, what: str) -> str:
    if type(found := find(value, path)) is str and found:
        return found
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


async def read_ahead(records: Iterator[Record], *, is_file: bool) -> AsyncGenerator[list[Record]]:
    """Iterate without blocking the loop, in batches. Those of a pipe have the records that have arrived.

    A daemon thread reads one batch ahead, so that an idle pipe blocks neither the loop nor the exit.
    """
    loop, has_batch = asyncio.get_running_loop(), asyncio.Event()
    changed = threading.Condition()
    batch: list[Record] = []
    size, is_over, failure = 0, False, list[Exception]()

    def wake() -> None:
        with suppress(RuntimeError):  # The loop is closed.
            loop.call_soon_threadsafe(has_batch.set)

    def read() -> None:
        nonlocal size, is_over
        try:
            for record in records:
                value = record[1]
                with changed:
                    batch.append(record)
                    size += sum(map(len, value.values())) if isinstance(value, dict) else len(str(value))
                    is_full = len(batch) == BATCH_MAX or size > _BATCH_CHARACTERS
                    if is_full or (len(batch) == 1 and not is_file):
                        wake()
                    if is_full:
                        changed.wait_for(lambda: not batch)
        except Exception as error:  # re-raise it in the event loop, if the run is still reading
            failure.append(error)
        is_over = True
        wake()

    threading.Thread(target=read, name="bulk-input", daemon=True).start()
    is_last = False
    while not is_last:
        await has_batch.wait()
        has_batch.clear()
        with changed:
            is_last, taken, size = is_over, batch[:], 0
            batch.clear()
            changed.notify()
        yield taken
    if failure:
        raise failure[0]
