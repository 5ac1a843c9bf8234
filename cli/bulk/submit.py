"""``fencepost submit --bulk``: reads the input, submits its commands, and reports the results."""

import asyncio
import os
from collections.abc import AsyncGenerator, AsyncIterator, Iterator
from contextlib import ExitStack, aclosing, contextmanager, suppress
from functools import partial
from typing import IO, Any

from ...client.api import restart_timeouts, use_strict_lanes, watch_unsure_replays
from ...outbox.requests import Answer, Wait
from ...outbox.state.codec import Command
from ...outbox.state.command_state import CommandState
from ...outbox.state.record import AT_REST
from ..app import CLIENT_TIMEOUT_S, Session, UsageProblem, hangup_terminates, run_async
from ..input_files import open_source
from ..replays import OwnRepeats
from ..scheduled import not_due, scheduled_beyond
from ..unknown_names import require_defined
from ..waiting import explained
from .earlier import Earlier
from .forecasts import Forecaster, Rehearsal, Rows
from .journal import Journal
from .layout import Cells, Record, Skipped
from .progress import progress_display
from .reader import Reader
from .report import Report
from .results import Results
from .rows import Refusal, Row
from .run import BulkRun
from .source import is_regular_file
from .summary import Fate, LineOutcome, Status, Summary, repeat_text
from .sums import Sums
from .target import ExtraFields, Target, with_checked_header
from .watch import WatchingSender


def submit_bulk(session: Session, resource: str, effect: str, source: str, wait: Wait, options: dict[str, Any]) -> int:
    with hangup_terminates(), ExitStack() as stack:
        # Whatever may block is done before the event loop starts, because it would keep the loop from handling signals.
        bulk = _Bulk(session, resource, effect, open_source(source, stack), options, stack)
        try:
            run_async(bulk.rehearse if options["dry_run"] else partial(bulk.run, wait))
        finally:
            bulk.write_results()  # An interrupted run has results too.
        return bulk.summary.exit_code


class _Bulk:
    """Connects the reader, the cluster and the reports, for a dry run or a real one."""

    def __init__(
        self, session: Session, resource: str, effect: str, stream: IO[bytes], options: dict[str, Any], stack: ExitStack
    ) -> None:
        self._session, self._options = session, options
        self._resource, self._effect = resource, effect
        self._warn, self._timeout_s = session.render.warning, session.settings.timeout_s(CLIENT_TIMEOUT_S)
        self.summary = Summary(stop_on_error=options["stop_on_error"])
        cancel = options["cancel_command"]
        advice = f":  {cancel}" if is_regular_file(stream) else f", send it again into:  {cancel} --yes"
        self._report = Report(session.render, self.summary, advice, replaces=bool(options["replace"]))
        self._reader = Reader(resource, effect, stream, options, self._warn, stack)
        self._source = self._reader.source
        self._earlier = Earlier(stack)
        self._has_begun = False
        self._records: Iterator[Record] = iter(())
        self._sums: Sums | None = None
        self._open_cells: dict[int, Cells] = {}
        """By line, the cells of the rows that have not ended."""
        self._open_repeats: dict[int, int] = {}
        """For each such row that repeats an earlier line, that line."""
        self._client = session.client(timeout_s=CLIENT_TIMEOUT_S)
        self._sender = WatchingSender(self._client, self._warn, self.summary, stack)
        self._results = None
        if options["results"] is not None:
            _check_distinct(options["results"], stream, options["resume_file"])
            self._results = Results(options["results"], self._source.layout, stack)
        file = None if options["dry_run"] else options["resume_file"]
        self._journal = file and Journal(file, self._client, self._warn, stack, keeps_results=bool(self._results))

    async def run(self, wait: Wait) -> None:
        session, client, options = self._session, self._client, self._options

        async def is_scheduled(command: Command, committed: Answer) -> bool:
            not_before_ns = await scheduled_beyond(client, command, committed, self._timeout_s)
            if not_before_ns and options["wait_is_chosen"]:
                raise not_due(command.operation_id, not_before_ns)
            return bool(not_before_ns)

        async def prepare() -> None:
            if target.failure and not options["allow_undefined"]:  # No leader has confirmed the names yet.
                await require_defined(client, self._resource, self._effect, self._timeout_s)
            if self._journal:
                await self._journal.bind()

        async with client:
            use_strict_lanes(client)
            target = await self._target()
            rows = self._rows(Forecaster(client, options["replace"], self._report.warn, self._earlier), target)
            if not options["allow_missing_fields"]:
                rows = with_checked_header(rows, target, client, self._warn)
            submitter = OwnRepeats(self._sender, target.last_index)
            watch_unsure_replays(client, submitter.note_unsure)
            asks = is_scheduled if wait is Wait.DONE and target.may_have_scheduled else None
            # A slow target may need longer than the default timeout for a window of commands. A chosen timeout stands.
            on_progress = partial(restart_timeouts, client) if session.settings.timeout_ns is None else lambda: None
            run = BulkRun(
                submitter, self.summary, wait, options["window"], self._journal, self._ended, asks, on_progress,
                prepare=prepare, explain=partial(explained, client),
            )  # fmt: skip
            try:
                with self._counting():
                    if await self._is_clear(target):
                        progress = progress_display(session.render, self.summary, self.summary.total)
                        async with progress, self._sender.watching(self._resource, self._effect):
                            await run.run(rows)
            finally:
                self.summary.reroutes, self.summary.longest_reroute_s = client.reroutes.count, client.reroutes.longest_s
                self._report.show_summary()

    async def rehearse(self) -> None:
        summary = self.summary
        async with self._client as client:
            target = await self._target()
            if target.failure:
                self._warn(f"the payloads are not compared with the effect: {target.failure}")
            kinds, needs_leader = self._options["replace"], self._options["check_names"]
            rehearsal = Rehearsal(client, kinds, self._report.warn, self._earlier, target, needs_leader=needs_leader)
            try:
                with self._counting():
                    if not await self._is_clear(target):
                        return
                    async for row in self._rows(rehearsal, target):
                        ending = self._foreseen(row, rehearsal) if isinstance(row, Row) else row.ending
                        self._ended(ending)
                        summary.count(ending, stops=isinstance(row, Refusal) and row.stops_run)
                        if summary.stopped:
                            break
            finally:
                rehearsal.warn_of_rights(self._resource, self._warn)
                self._report.show_check(list(rehearsal.unchecked), knows_ids=rehearsal.knows_ids)

    def _foreseen(self, row: Row, rehearsal: Rehearsal) -> LineOutcome:
        forecast, summary = row.forecast, self.summary
        assert forecast is not None
        if forecast.state is None or row.repeats:
            summary.replaced += bool(forecast.replaces and not row.repeats)
        else:
            summary.known[forecast.state] += 1
            if forecast.state in AT_REST - {CommandState.SUCCEEDED}:
                summary.failed_earlier += forecast.state is not CommandState.IN_DOUBT
                self._report.warn(
                    row.line, forecast.id, f"would be replayed, and is {forecast.state}: {forecast.error}"
                )
        return LineOutcome(
            row.line, forecast.id, Fate.DONE, None, Status(rehearsal.state_of(forecast), "", forecast.error)
        )

    def write_results(self) -> None:
        if self._results is None or not (self._has_begun or self.summary.stopped):
            return
        fates, is_dry = self.summary.fates, self._options["dry_run"]
        has_outcomes = not is_dry and fates.total() > fates[Fate.REFUSED] + fates[Fate.NOT_SUBMITTED]
        if has_outcomes or (self._has_begun and not self._results.is_earlier):
            self._results.write(None if self._source.is_file else self._reader.last_line)
        elif self._results.is_earlier:
            why = "this is a dry run" if is_dry else "this run has no outcome for any row"
            self._warn(f"--results {self._options['results']} is from an earlier run, and is kept because {why}")

    async def _target(self) -> Target:
        return await Target.look_up(self._client, self._resource, self._effect, self._timeout_s, self._options)

    async def _is_clear(self, target: Target) -> bool:
        """Survey a file, and report its doubts."""
        doubts = await self._reader.doubts(target)
        self.summary.total = self._source.count
        for doubt in doubts:
            self.summary.count(doubt.ending, stops=True)
            self._report.problem(doubt.ending)
        if not doubts:
            records = self._source.records(target)
            self._records = records if self._results is None else self._results.watch(records)
            self._has_begun = True
        return not doubts

    async def _rows(self, forecaster: Forecaster, target: Target) -> AsyncIterator[Row | Refusal]:
        extra_fields = ExtraFields(
            target,
            self._client,
            self._reader.fields.named_in_payload(),
            replaces=bool(self._options["replace"]),
            checks_header=not self._options["allow_missing_fields"],
        )

        async def checked() -> AsyncIterator[Rows]:
            async for rows in self._reader.batches(self._records, self._skipped):
                self._open_cells |= {row.line: row.cells for row in rows if row.cells}
                yield await extra_fields.check(rows) if target.may_wait else rows

        async def marked() -> AsyncGenerator[Rows]:
            async for rows in checked():
                if self._source.layout.is_results_file or self._options["dry_run"] or self._options["replace"]:
                    yield await forecaster.foresee(rows)
                else:
                    self._earlier.mark_repeats(rows)
                    yield rows

        is_ahead = self._options["dry_run"] and self._source.is_file
        async with aclosing(forecaster.foresee_ahead(checked()) if is_ahead else marked()) as batches:
            async for rows in batches:
                self._open_repeats |= {row.line: row.repeats for row in rows if isinstance(row, Row) and row.repeats}
                for row in rows:
                    yield row

    def _skipped(self, line: int, row: Skipped) -> None:
        self.summary.skip(line, row)
        if self._results is not None:
            self._results.add_unsent(line)

    def _ended(self, ending: LineOutcome) -> None:
        if ending.error is not None or (ending.status and ending.status.error) or ending.fate is Fate.FAILED:
            self._report.problem(ending)
            if ending.status and ending.status.state == CommandState.CANCELLED and not ending.is_earlier:
                self._sender.note_cancelled(ending.operation_id)  # A new leader does not know of the request.
        cells, repeats = self._open_cells.pop(ending.line, None), self._open_repeats.pop(ending.line, 0)
        if repeats := 0 if ending.fate in (Fate.REFUSED, Fate.NOT_SUBMITTED) else repeats:
            self.summary.repeated += 1
            if cells:  # JSON often comes from a program that delivers some events twice.
                self._report.warn(ending.line, ending.operation_id, repeat_text(repeats))
        elif cells and self._source.table:
            self._sums = self._sums or Sums(self._source.table.amounts)
            self._sums.add(cells, is_accepted=ending.fate in (Fate.DONE, Fate.REPLAYED))
        if self._results is not None:
            self._results.add(ending, repeats)

    @contextmanager
    def _counting(self) -> Iterator[None]:
        """Complete the summary when the block ends, also if it is interrupted."""
        summary, interrupted = self.summary, False
        try:
            yield
        except asyncio.CancelledError:
            interrupted = True
            raise
        finally:
            summary.sums = self._sums.as_dict() if self._sums else {}
            if table := self._source.table:
                summary.formatted_numbers = table.formatted(dates=False)
                summary.ambiguous_dates = table.formatted(dates=True)
            summary.close(self._reader.count, interrupted=interrupted)


def _check_distinct(results: os.PathLike[str], stream: IO[bytes], resume_file: os.PathLike[str] | None) -> None:
    """Refuse a ``--results`` path that would overwrite the input or the resume file."""
    if os.fspath(results) == "-":
        raise UsageProblem("--results needs a file, because the summary goes to stdout; nothing was sent")
    what = "the resume file" if resume_file and os.path.realpath(resume_file) == os.path.realpath(results) else ""
    with suppress(OSError, ValueError):
        if is_regular_file(stream) and os.path.samestat(os.fstat(stream.fileno()), os.stat(results)):
            what = "the input"
    if what:
        raise UsageProblem(f"--results {results} is {what}; nothing was sent", next_step="give it another name")
