"""``fencepost record read|follow``: prints records page by page, so that memory does not grow."""

from collections.abc import Sequence
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from typing import Any

import click

from ....api.records import OFFSET_MAX, StoredRecord
from ....base.errors import CommandInvalid, RecordsTruncated
from ....base.values import dumps, suggested
from ....client.log.client import BYTES, LogClient
from ....client.log.reading import decoded
from ....client.log.sending import PASSING
from ...app import Session, UsageProblem, subcommand
from ...output import Column, Columns, Renderer, buffer_stdout
from ...payload import past_time
from .formats import format_option, from_record
from .manage import consistency_option, ends_of

_KEY_WIDTH = 24
_KEY = Column("key".ljust(_KEY_WIDTH), lambda row: row["key"].ljust(_KEY_WIDTH))
_TABLE_COLUMNS = ("offset", "time=time_ns", _KEY, "stream", "version", "format", "data")
_TSV_COLUMNS = ("offset", "time=time_ns", "format", "data", "key", "stream", "version")
"""Scripts pick these by their position, so new ones go at the end."""
_FIELDS = (
    "A record that does not fit --format is shown as base64, and its field `format` says so. No other record ever has "
    "its `key`, even after a restore."
)
_EPOCH = datetime.fromtimestamp(0, UTC)

_start_argument = click.argument("start", type=click.IntRange(1, OFFSET_MAX), required=False, metavar="[START]")
_stream_option = click.option("--stream", metavar="NAME", help="Only this stream's records. START is then a version.")
_last_option = click.option(
    "--last", type=click.IntRange(0, OFFSET_MAX), metavar="N", help="Begin with the last N records."
)
_raw_option = click.option(
    "--raw", is_flag=True, help="Print only each record's data and a newline. Only a terminal gets it escaped."
)


@subcommand(
    examples=("fencepost record read --last 10", "fencepost record read --stream account-7 --since 2h -o json"),
    help=f"Print the records from offset START, or from the first that is left, to the end of the log. START is the "
    f"lower end of the range, also with --backwards. {_FIELDS}\n\n"
    "To get the exact bytes of record 7:  fencepost record read 7 --limit 1 --format base64 --raw | base64 -d",
)
@_start_argument
@_stream_option
@click.option("--end", type=click.IntRange(0, OFFSET_MAX), metavar="N", help="The highest offset or version to print.")
@click.option(
    "--since",
    "since_ns",
    metavar="TIME",
    callback=past_time,
    help="Only records appended from then on: 2h (ago), 2027-01-31 (00:00 UTC) or 2027-01-31T08:00Z.",
)
@click.option("--backwards", is_flag=True, help="Print the newest record first.")
@click.option("--limit", type=click.IntRange(0, OFFSET_MAX), metavar="N", help="Print at most N records.")
@_last_option
@format_option
@_raw_option
@consistency_option
async def read(
    session: Session,
    start: int | None,
    stream: str | None,
    end: int | None,
    since_ns: int | None,
    backwards: bool,
    limit: int | None,
    last: int | None,
    format_: str,
    raw: bool,
    consistency: str,
) -> None:
    _at_most_one({"START": start, "--last": last})
    since = None if since_ns is None else _EPOCH + timedelta(microseconds=since_ns // 1000)
    render = session.render
    async with session.client(timeout_s=10) as client:
        log: LogClient[bytes] = client.log()
        if last is not None:
            start = await _start_of_last(log, last, consistency, stream, end)
            limit = last if limit is None else min(limit, last)
        pages = log._range(start, limit, consistency, None, stream, end, since, backwards)
        printer = _Printer(render, format_)
        if raw:
            while not render.closed and (page := await pages.next_page()):
                printer.raw(page)
            return
        with render.listing("RecordList", printer.columns) as add:
            while not render.closed and (page := await pages.next_page()):
                add(printer.rows(page))
            add([])  # This prints the header if there were no records.


@subcommand(
    examples=("fencepost record follow --last 10", "fencepost record follow --cursor billing --raw"),
    help="Print the records from offset START, or from the first that is left, and wait for new ones until "
    f"interrupted. It goes on through failovers and outages. {_FIELDS}\n\n"
    "With --cursor it begins after that cursor, and saves it whenever it has written some records. After an "
    "interruption, the last ones may be printed again. A record counts as handled once it is written, even if the "
    "program at the other end of a pipe never reads it. A cursor holds an offset, also with --stream, so give each "
    "stream its own. After a restore, it stops with LOG_REWOUND until the cursor is confirmed.",
)
@_start_argument
@_stream_option
@_last_option
@click.option("--cursor", metavar="NAME", help="Resume after this cursor, and save it. Needs the role submit too.")
@format_option
@_raw_option
async def follow(
    session: Session,
    start: int | None,
    stream: str | None,
    last: int | None,
    cursor: str | None,
    format_: str,
    raw: bool,
) -> None:
    _at_most_one({"START": start, "--last": last, "--cursor": cursor})
    render = session.render
    buffer_stdout()
    async with session.client(timeout_s=10) as client:
        log: LogClient[bytes] = client.log()
        if last is not None:
            start = await _start_of_last(log, last, "linearizable", stream, None)
        pages, printer = log._tail(start, cursor, 0, None, stream), _Printer(render, format_)
        while not render.closed:
            try:
                page = await pages.next_page()
            except RecordsTruncated as error:
                if cursor is not None:
                    first = error.first if stream is None else (await log.info()).first
                    move = f"{suggested('cursor set', cursor)} {first - 1}"
                    error.next_step = f"to go on without the deleted records:  {move}"
                raise
            if raw:
                printer.raw(page)
            else:
                render.follow("Record", printer.rows(page), printer.columns)
            if cursor is not None and not render.closed:
                await _save(log, cursor, page[-1])


def _at_most_one(beginnings: dict[str, object]) -> None:
    if len(given := [name for name, value in beginnings.items() if value is not None]) > 1:
        raise UsageProblem(f"{' and '.join(given)} each say where to begin, so give only one; nothing was sent")


async def _start_of_last(
    log: LogClient[bytes], count: int, consistency: str, stream: str | None, end: int | None
) -> int | None:
    """The offset, or the version of ``stream``, at which the last ``count`` records up to ``end`` begin.

    If that is the first record that is left, this returns None, because a truncation could make a fixed start invalid.
    """
    ends = await log.info(consistency=consistency) if stream is None else await ends_of(log, stream, consistency)
    start = (ends.last if end is None else min(ends.last, end)) + 1 - count
    return start if start > ends.first or not count else None


async def _save(log: LogClient[bytes], cursor: str, handled: StoredRecord) -> None:
    """Save the cursor. Like ``record follow`` itself, this keeps retrying during an outage."""
    while True:
        with suppress(*PASSING):
            await log.save_cursor(cursor, next(decoded([handled], BYTES)))
            return


class _Printer:
    """Shows records in one ``--format``."""

    def __init__(self, render: Renderer, format_: str) -> None:
        self._render, self._format = render, format_
        self._may_hint = format_ == "text"
        self.columns: Columns = _TSV_COLUMNS if render.format == "tsv" else _TABLE_COLUMNS

    def rows(self, page: list[StoredRecord]) -> list[dict[str, Any]]:
        rows = []
        for record in page:
            used, value = from_record(record.data, self._format)
            if used == "msgpack" and not self._render.machine:
                value = dumps(value)
            elif used == "base64" and self._may_hint:
                self._may_hint = False
                if from_record(record.data, "msgpack")[0] == "msgpack":
                    self._render.notice("the records look like msgpack; add --format msgpack to see them as JSON")
            rows.append(
                {
                    "offset": record.offset,
                    "time_ns": record.time_ns,
                    "key": record.key,
                    "stream": record.stream or None,
                    "version": record.version or None,
                    "format": used,
                    "data": value,
                }
            )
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
