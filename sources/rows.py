"""Converts a row of the outbox table to a command, or to a cancellation."""

import json
import re
from collections.abc import Iterable, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from decimal import Decimal
from typing import Any, NamedTuple

from ..base import values
from ..base.errors import CommandInvalid
from ..base.times import moment_ns
from ..outbox.state.causes import Cause, Causes
from ..outbox.state.codec import PAYLOAD_BYTES_MAX, TIME_NS_MAX, Command, check_command, check_note, with_metadata
from ..outbox.state.phrases import THROUGH_SOURCE
from .handler_rows import REDONE
from .table import CANCELLED, METADATA_CHARACTERS_MAX, Row

_UNDECODED = re.compile(r"[\udc80-\udcff]")
_UNIX_SECONDS = re.compile(r"\d{9,10}(\.\d+)?|\d+\.\d+")
"""Matches a Unix timestamp. An integer needs nine or ten digits, because eight digits are a date such as 20260131."""


def command_of(row: Row) -> Command:
    """Convert a row. Raises :class:`CommandInvalid`."""
    if row.payload is None:
        raise CommandInvalid(f"the payload is too large; the limit is {PAYLOAD_BYTES_MAX} bytes")
    try:
        payload = values.encode(values.parse(row.payload, unique_keys=True))
        command = Command(row.operation_id, row.resource, row.effect, row.lane, payload)
        if row.not_before or row.deadline or row.metadata:
            times = _time_ns("not_before", row.not_before), _time_ns("deadline", row.deadline)
            command = with_metadata(Command(*command[:5], *times), _metadata(row.metadata))
        check_command(command)
    except (values.InvalidValue, CommandInvalid) as error:
        if any(isinstance(cell, str) and _UNDECODED.search(cell) for cell in row):
            why = "its text cannot be converted to UTF-8; check the encoding that the writer uses"
            raise CommandInvalid(why) from None
        if isinstance(error, CommandInvalid):
            raise
        raise CommandInvalid(f"invalid payload: {error}") from None
    return command


class Reason(NamedTuple):
    """What a cancellation adds to its command's history."""

    note: str
    causes: Causes = ()

    @property
    def marked(self) -> str:
        """The error that makes a command's row its own cancellation. It is ASCII, which any database can hold.

        A source's own cancellation stores no note, and so is still known as that when it is read again.
        """
        return CANCELLED + ("" if self.causes else json.dumps(self.note))


def notes_of(source: str, cancellations: Iterable[Sequence[Any]]) -> dict[str, Reason]:
    """The notes for these (row id, operation id, error). An invalid id is left out, so that its row is refused."""
    notes = {}
    for _, operation_id, error in cancellations:
        with suppress(CommandInvalid):
            check_command(Command(operation_id, "-", "-", "", b""))
            notes[operation_id] = Reason(f"{THROUGH_SOURCE} {source!r}", ((Cause.BY_SOURCE, source),))
            with suppress(ValueError):
                check_note(note := str(json.loads((error or "").removeprefix(CANCELLED))))
                notes[operation_id] = Reason(note)
    return notes


def _time_ns(column: str, text: str | None) -> int:
    """Reads Unix seconds or ISO 8601. A time without a zone is in UTC, as SQLite's own functions return it."""
    if not (text := (text or "").strip()):
        return 0
    if _UNIX_SECONDS.fullmatch(text):
        time_ns = max(int(Decimal(text) * 10**9), 1)
    else:
        try:
            moment = datetime.fromisoformat(text.upper())
        except ValueError:
            raise CommandInvalid(f"{column} {text!r:.60} is not a time such as 2026-01-31T12:00:00Z") from None
        time_ns = moment_ns(moment if moment.tzinfo else moment.replace(tzinfo=UTC), 0)
    if time_ns >= TIME_NS_MAX:
        raise CommandInvalid(f"{column} {text!r:.60} is too far in the future")
    return time_ns


def _metadata(text: str | None) -> dict[str, str] | None:
    """Parse the metadata column.

    Null values are dropped, since SQL's JSON functions emit one for each NULL argument.
    """
    if not text or text.isspace():
        return None
    if len(text) > METADATA_CHARACTERS_MAX:
        raise CommandInvalid(f"the metadata is longer than {METADATA_CHARACTERS_MAX} characters")
    try:
        found = values.parse(text, unique_keys=True)
    except values.InvalidValue as error:
        raise CommandInvalid(f"invalid metadata: {error}") from None
    if found is not None and not isinstance(found, dict):
        raise CommandInvalid("the metadata is not a JSON object")
    return {key: value for key, value in (found or {}).items() if value is not None and key != REDONE} or None
