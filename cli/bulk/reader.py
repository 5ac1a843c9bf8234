"""Reads the input of a bulk run as commands, and keeps the accounts that do not depend on what happens to them."""

from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import ExitStack, suppress
from functools import partial
from typing import IO, Any

from ...outbox.state.codec import Command, check_command
from ..metadata import environment_trace, metadata_option
from ..payload import outer_space_warning
from .fields import FieldCheck, Fields, mapping_option
from .layout import Doubt, Reading, Record, Skipped
from .rows import Refusal, Row, parse_row, read_ahead
from .source import Source
from .target import Target


class Reader:
    """The constructor blocks, and raises for a wrong option or an unreadable workbook."""

    def __init__(
        self,
        resource: str,
        effect: str,
        stream: IO[bytes],
        options: dict[str, Any],
        warn: Callable[[str], None],
        stack: ExitStack,
    ) -> None:
        self.fields = fields = _fields(options)
        # Report an invalid name or prefix once, not for every line.
        check_command(Command(f"{fields.id_prefix}-", resource, effect, "", b""))
        self.source = Source(stream, fields, _reading(options), options["encoding"], stack)
        self._check, self._warn = FieldCheck(fields, warn), warn
        self._parse = partial(parse_row, resource, effect, self._check)
        self._has_told_of: set[str] = set()
        self.count = 0
        """How many lines have been read, without the skipped ones."""
        self.last_line = 0

    async def doubts(self, target: Target) -> list[Refusal]:
        """Survey a file. Nothing may be sent if this finds anything."""
        found = [each async for batch in read_ahead(self.source.survey(target), is_file=True) for _, each in batch]
        return [Refusal(each.line or 1, "", each, stops_run=True) for each in found if isinstance(each, Doubt)]

    async def batches(
        self, records: Iterator[Record], on_skipped: Callable[[int, Skipped], None]
    ) -> AsyncIterator[list[Row | Refusal]]:
        async for batch in read_ahead(records, is_file=self.source.is_file):
            rows = []
            for line, record in batch:
                if isinstance(record, Skipped):
                    on_skipped(line, record)
                else:
                    rows.append(row := self._parse(line, record))
                    if isinstance(row, Row):
                        self._check_spaces(row)
                        if not row.command.payload.isascii():
                            self._check_encoding(row)
            self.count += len(rows)
            self.last_line = batch[-1][0] if batch else self.last_line
            yield rows
        self._check.end()
        if not self.count:
            self._warn("the input has no commands")

    def _check_spaces(self, row: Row) -> None:
        own_id, lane = row.command.operation_id.removeprefix(self.fields.id_prefix), row.command.lane
        if own_id == own_id.strip() and lane == lane.strip():
            return
        for what, name in (("id", own_id), ("lane", lane)):
            if what not in self._has_told_of and (text := outer_space_warning(what, name)):
                self._has_told_of.add(what)
                self._warn(f"line {row.line}: {text}; it is sent as it is, like any later {what} of this kind")

    def _check_encoding(self, row: Row) -> None:
        """Text in another encoding is hardly ever valid UTF-8, so ``--encoding`` is then most likely a mistake."""
        encoding = self.source.layout.encoding
        if encoding.startswith("utf") or "encoding" in self._has_told_of:
            return
        with suppress(UnicodeError):
            row.command.payload.decode().encode(encoding).decode()
            self._has_told_of.add("encoding")
            advice = f"--encoding {encoding} garbles its letters; leave that option out"
            self._warn(f"line {row.line}: the line looks like UTF-8, and {advice}")


def _fields(options: dict[str, Any]) -> Fields:
    return Fields(
        operation_id=options["id_field"],
        id_prefix=options["id_prefix"],
        lane=options["lane_field"],
        payload=options["payload_field"],
        lane_required=options["lane_missing"] == "error",
        lane_column_optional=options["lane_missing_is_chosen"],
        metadata=options["metadata_field"],
        shared_metadata=metadata_option(options.get("metadata", ())),
        trace=environment_trace(),
    ).mapped(mapping_option(options["map"]))


def _reading(options: dict[str, Any]) -> Reading:
    return Reading(
        sheet=options["sheet"] or "",
        decimal_mark=options["decimal_mark"] or "",
        date_order=options["date_order"] or "",
        kinds=dict(pair.rsplit("=", 1) for pair in options["column"]),
        skip_lines=frozenset(options["skip_line"]),
        keep_lines=frozenset(options["keep_line"]),
        allow_sums=options["allow_sums"],
        trust_formulas=options["trust_formulas"],
    )
