"""``fencepost record read|follow``: prints records page by page, so that memory does not grow."""

from collections.abc import Sequence
from contextlib import suppress
from typing import Any

import click

from ....api.records import OFFSET_MAX, StoredRecord
from ....base.errors import CommandInvalid, RecordsTruncated
from ....base.values import dumps, suggested
from ....client.log.client import LogClient
from ....client.log.reading import Record
from ....client.log.sending import PASSING
from ...app import Session, UsageProblem, subcommand
from ...output import Renderer, buffer_stdout
from .formats import format_option, from_record
from .manage import consistency_option

_COLUMNS = ("offset", "time=time_ns", "format", "data")
_FIELDS = "A record that does not fit --format is shown as base64, and its field `format` says so."

_start_argument = click.argument("start", type=click.IntRange(1, OFFSET_MAX), required=False, metavar="[START]")
_last_option = click.option(
    "--last", type=click.IntRange(0, OFFSET_MAX), metavar="N", help="Begin with the last N records."
)
_raw_option = click.option(
    "--raw", is_flag=True, help="Print only each record's data and a newline. Only a terminal gets it escaped."
)


@subcommand(
    examples=("fencepost record read --last 10", "fencepost record read 2 --limit 100 -o json"),
    help=f"Print the records from offset START, or from the first that is left, to the end of the log. {_FIELDS}\n\n"
    "To get the exact bytes of record 7:  fencepost record read 7 --limit 1 --format base64 --raw | base64 -d",
)
@_start_argument
@click.option("--limit", type=click.IntRange(0, OFFSET_MAX), metavar="N", help="Print at most N records.")
@_last_option
@format_option
@_raw_option
@consistency_option
async def read(
    session: Session, start: int | None, limit: int | None, last: int | None, format_: str, raw: bool, consistency: str
) -> None:
    _at_most_one({"START": start, "--last": last})
    render = session.render
    async with session.client(timeout_s=10) as client:
        log: LogClient[bytes] = client.log()
        if last is not None:
            start = await _start_of_last(log, last, consistency)
            limit = last if limit is None else min(limit, last)
        pages, printer = log._range(start, limit, consistency, None), _Printer(render, format_)
        if raw:
            while not render.closed and (page := await pages.next_page()):
                printer.raw(page)
            return
        with render.listing("RecordList", _COLUMNS) as add:
            while not render.closed and (page := await pages.next_page()):
                add(printer.rows(page))
            add([])  # This prints the header if there were no records.


@subcommand(
    examples=("fencepost record follow --last 10", "fencepost record follow --cursor billing --raw"),
    help="Print the records from offset START, or from the first that is left, and wait for new ones until "
    f"interrupted. It goes on through failovers and outages. {_FIELDS}\n\n"
    "With --cursor it begins after that cursor, and saves it whenever it has written some records. After an "
    "interruption, the last ones may be printed again. A record counts as handled once it is written, even if the "
    "program at the other end of a pipe never reads it.",
)
@_start_argument
@_last_option
@click.option("--cursor", metavar="NAME", help="Resume after this cursor, and save it. Needs the role submit too.")
@format_option
@_raw_option
async def follow(
    session: Session, start: int | None, last: int | None, cursor: str | None, format_: str, raw: bool
) -> None:
    _at_most_one({"START": start, "--last": last, "--cursor": cursor})
    render = session.render
    buffer_stdout()
    async with session.client(timeout_s=10) as client:
        log: LogClient[bytes] = client.log()
        if last is not None:
            start = await _start_of_last(log, last, "linearizable")
        pages, printer = log._tail(start, cursor, 0, None), _Printer(render, format_)
        while not render.closed:
            try:
                page = await pages.next_page()
            except RecordsTruncated as error:
                if cursor is not None:
                    move = f"{suggested('cursor set', cursor)} {error.first - 1}"
                    error.next_step = f"to go on without the deleted records:  {move}"
                raise
            if raw:
                printer.raw(page)
            else:
                render.follow("Record", printer.rows(page), _COLUMNS)
            if cursor is not None and not render.closed:
                await _save(log, cursor, page[-1])


def _at_most_one(beginnings: dict[str, object]) -> None:
    if len(given := [name for name, value in beginnings.items() if value is not None]) > 1:
        raise UsageProblem(f"{' and '.join(given)} each say where to begin, so give only one; nothing was sent")


async def _start_of_last(log: LogClient[bytes], count: int, consistency: str) -> int | None:
    """The offset at which the last ``count`` records begin.

    If that is the log's first record, this returns None, because a truncation could make a fixed offset invalid.
    """
    info = await log.info(consistency=consistency)
    return start if (start := info.last + 1 - count) > info.first or not count else None


async def _save(log: LogClient[bytes], cursor: str, handled: StoredRecord) -> None:
    """Save the cursor. Like ``record follow`` itself, this keeps retrying during an outage."""
    while True:
        with suppress(*PASSING):
            await log.save_cursor(cursor, Record(handled.offset, handled.time_ns, handled.data))
            return


class _Printer:
    """Shows records in one ``--format``."""

    def __init__(self, render: Renderer, format_: str) -> None:
        self._render, self._format = render, format_
        self._may_hint = format_ == "text"

    def rows(self, page: Sequence[StoredRecord]) -> list[dict[str, Any]]:
        rows = []
        for record in page:
            used, value = from_record(record.data, self._format)
            if used == "msgpack" and not self._render.machine:
                value = dumps(value)
            elif used == "base64" and self._may_hint:
                self._may_hint = False
                if from_record(record.data, "msgpack")[0] == "msgpack":
                    self._render.notice("the records look like msgpack; add --format msgpack to see them as JSON")
            rows.append({"offset": record.offset, "time_ns": record.time_ns, "format": used, "data": value})
        return rows

    def raw(self, page: Sequence[StoredRecord]) -> None:
        lines: list[bytes] = []
        try:
            for record in page:
                lines.append(self._line(record))
        finally:
            self._render.raw(lines)

    def _line(self, record: StoredRecord) -> bytes:
        if self._format == "text":
            return record.data
        used, value = from_record(record.data, self._format)
        if used != self._format:  # With --raw, the output could not say that this record is base64.
            raise CommandInvalid(
                f"record {record.offset} is not msgpack that JSON can show", next_step="leave out --raw to see it"
            )
        return str(dumps(value) if used == "msgpack" else value).encode()
