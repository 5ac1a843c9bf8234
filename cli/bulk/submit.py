"""``fencepost submit --bulk``: reads the input, submits its commands, and reports the results."""

import asyncio
import os
import shlex
from collections.abc import AsyncIterator, Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from itertools import starmap
from typing import IO, Any

from ...client.api import restart_timeouts, use_strict_lanes, watch_unsure_replays
from ...outbox.requests import Answer, Wait
from ...outbox.state.codec import Command, check_command
from ...outbox.state.command_state import CommandState
from ...outbox.state.record import AT_REST
from ..app import CLIENT_TIMEOUT_S, Session, UsageProblem, hangup_terminates, run_async
from ..input_files import open_source
from ..metadata import environment_trace, metadata_option
from ..scheduled import not_due, scheduled_beyond
from ..unknown_names import warning_if_unknown
from .fields import FieldCheck, Fields, mapping_option
from .forecasts import Forecaster, Rehearsal
from .formats import records
from .journal import Journal
from .layout import Layout
from .oddities import with_warnings
from .progress import count_records, is_regular_file, progress_display
from .replays import OwnRepeats, Sender
from .report import Report
from .results import Results
from .rows import Refusal, Row, parse_row, read_ahead
from .run import BulkRun
from .summary import Fate, LineOutcome, Status, Summary
from .target import ExtraFields, Target, with_checked_header


def submit_bulk(session: Session, resource: str, effect: str, source: str, wait: Wait, options: dict[str, Any]) -> int:
    fields = Fields(
        operation_id=options["id_field"],
        id_prefix=options["id_prefix"],
        lane=options["lane_field"],
        payload=options["payload_field"],
        lane_required=options["lane_missing"] == "error",
        lane_column_optional=options["lane_missing_is_chosen"],
        metadata=options["metadata_field"],
        shared_metadata=metadata_option(options["metadata"]),
        trace=environment_trace(),
    ).mapped(mapping_option(options["map"]))
    # Report an invalid name or prefix once, not for every line.
    check_command(Command(f"{fields.id_prefix}-", resource, effect, "", b""))
    with hangup_terminates(), ExitStack() as stack:
        # Whatever may block is done before the event loop starts, because it would keep the loop from handling signals.
        bulk = _Bulk(session, resource, effect, fields, open_source(source, stack), options, stack)
        try:
            run_async(bulk.rehearse if options["dry_run"] else partial(bulk.run, wait))
        finally:
            bulk.write_results()  # An interrupted run has results too.
        return bulk.summary.exit_code


class _Bulk:
    """Connects the reader, the cluster and the reports, for a dry run or a real one."""

    def __init__(
        self,
        session: Session,
        resource: str,
        effect: str,
        fields: Fields,
        stream: IO[bytes],
        options: dict[str, Any],
        stack: ExitStack,
    ) -> None:
        self._session, self._options, self._stack = session, options, stack
        self._resource, self._effect = resource, effect
        self._warn, self._timeout_s = session.render.warning, session.settings.timeout_s(CLIENT_TIMEOUT_S)
        self.summary = Summary(stop_on_error=options["stop_on_error"])
        self._has_begun, self._is_file = False, is_regular_file(stream)
        self._cancel = shlex.join(("fencepost", "command", "cancel", "--resource", resource, "--effect", effect))
        self._report = Report(session.render, self.summary, self._cancel, replaces=bool(options["replace"]))
        self._check = FieldCheck(fields, self._warn)
        id_column = fields.column(fields.operation_id)
        self._layout = layout = Layout(options["encoding"])
        self._total = None if session.render.quiet else count_records(stream, id_column, options["encoding"])
        self._client = session.client(timeout_s=CLIENT_TIMEOUT_S)
        self._results = None
        if options["results"] is not None:
            _check_distinct(options["results"], stream, options["resume_file"])
            self._results = Results(options["results"], layout, stack)
        file = None if options["dry_run"] else options["resume_file"]
        self._journal = file and Journal(file, self._client, self._warn, stack, keeps_results=bool(self._results))
        others = [*map(fields.column, (fields.lane, fields.payload, *fields.metadata)), *fields.columns.values()]
        found = records(stream, id_column, other_fields=others, allow_sums=options["allow_sums"], layout=layout)
        self._records = found if self._results is None else self._results.watch(found)

    async def run(self, wait: Wait) -> None:
        session, client, options = self._session, self._client, self._options

        async def is_scheduled(command: Command, committed: Answer) -> bool:
            not_before_ns = await scheduled_beyond(client, command, committed, self._timeout_s)
            if not_before_ns and options["wait_is_chosen"]:
                raise not_due(command.operation_id, not_before_ns)
            return bool(not_before_ns)

        names = warning_if_unknown(session, self._resource, self._effect, self._cancel, linger=wait is not Wait.DONE)
        async with client, names:
            use_strict_lanes(client)
            target = await self._target()
            rows = self._rows(Forecaster(client, options["replace"], self._report, self._stack), target)
            if not options["allow_missing_fields"]:
                rows = with_checked_header(rows, target, client, self._warn)
            submitter = OwnRepeats(Sender(client, self._warn), target.last_index)
            watch_unsure_replays(client, submitter.note_unsure)
            asks = is_scheduled if wait is Wait.DONE and target.may_have_scheduled else None
            # A slow target may need longer than the default timeout for a window of commands. A chosen timeout stands.
            on_progress = partial(restart_timeouts, client) if session.settings.timeout_ns is None else lambda: None
            run = BulkRun(
                submitter, self.summary, wait, options["window"], self._journal, self._ended, asks, on_progress
            )
            try:
                with self._counting():
                    async with progress_display(session.render, self.summary, self._total):
                        await run.run(with_warnings(rows, self._check, self._warn, self.summary, self._layout))
            finally:
                self.summary.reroutes, self.summary.longest_reroute_s = client.reroutes.count, client.reroutes.longest_s
                self._report.show_summary()

    async def rehearse(self) -> None:
        summary = self.summary
        async with self._client as client:
            target = await self._target()
            if target.unknown_name:
                self._warn(target.unknown_name)
            elif target.failure:
                self._warn(f"the payloads are not compared with the effect: {target.failure}")
            kinds, needs_leader = self._options["replace"], self._options["check_names"]
            rehearsal = Rehearsal(client, kinds, self._report, self._stack, target, needs_leader=needs_leader)
            try:
                with self._counting():
                    async for row in with_warnings(
                        self._rows(rehearsal, target), self._check, self._warn, summary, self._layout
                    ):
                        ending = self._foreseen(row, rehearsal.knows_ids) if isinstance(row, Row) else row.ending
                        self._ended(ending)
                        if summary.count(ending, stops=isinstance(row, Refusal) and row.stops_run):
                            break
            finally:
                if not rehearsal.may_submit:
                    self._warn(f"these credentials may not submit to {self._resource!r}, so a real run needs others")
                self._report.show_check(list(rehearsal.unchecked), knows_ids=rehearsal.knows_ids)

    def _foreseen(self, row: Row, knows_ids: bool) -> LineOutcome:
        forecast, summary = row.forecast, self.summary
        assert forecast is not None
        if row.is_repeat:
            summary.repeated += 1
        elif forecast.state is None:
            summary.replaced += bool(forecast.replaces)
        else:
            summary.known[forecast.state] += 1
            if forecast.state in AT_REST - {CommandState.SUCCEEDED}:
                summary.failed_earlier += forecast.state is not CommandState.IN_DOUBT
                self._report.warn(
                    row.line, forecast.id, f"would be replayed, and is {forecast.state}: {forecast.error}"
                )
        status = Status(forecast.state or ("valid" if knows_ids else "unchecked"), "", forecast.error)
        return LineOutcome(row.line, forecast.id, Fate.DONE, None, status)

    def write_results(self) -> None:
        if self._results is None or not self._has_begun:
            return
        fates, is_dry = self.summary.fates, self._options["dry_run"]
        has_outcomes = not is_dry and fates.total() > fates[Fate.REFUSED] + fates[Fate.NOT_SUBMITTED]
        if has_outcomes or not self._results.is_earlier:
            self._results.write(reads_rest=self._is_file)
        else:
            why = "this is a dry run" if is_dry else "this run has no outcome for any row"
            self._warn(f"--results {self._options['results']} is from an earlier run, and is kept because {why}")

    async def _target(self) -> Target:
        needed = self._options["check_names"]
        return await Target.look_up(self._client, self._resource, self._effect, self._timeout_s, needed=needed)

    async def _rows(self, forecaster: Forecaster, target: Target) -> AsyncIterator[Row | Refusal]:
        parse = partial(parse_row, self._resource, self._effect, self._check)
        extra_fields = ExtraFields(
            target,
            self._client,
            self._check.fields.named_in_payload(),
            replaces=bool(self._options["replace"]),
            checks_header=not self._options["allow_missing_fields"],
        )
        async for batch in read_ahead(self._records):
            rows: Iterable[Row | Refusal] = starmap(parse, batch)
            if target.may_wait:
                rows = await extra_fields.check(rows)
            is_results_file = self._layout.table is not None and self._layout.table.result_positions
            if is_results_file or self._options["dry_run"] or self._options["replace"]:
                rows = await forecaster.foresee(list(rows))
            for row in rows:
                yield row

    def _ended(self, ending: LineOutcome) -> None:
        if ending.error is not None or (ending.status and ending.status.error) or ending.fate is Fate.FAILED:
            self._report.problem(ending)
        if self._results is not None:
            self._results.add(ending)

    @contextmanager
    def _counting(self) -> Iterator[None]:
        """Complete the summary when the block ends, also if it is interrupted."""
        self._has_begun, interrupted = True, False
        try:
            yield
        except asyncio.CancelledError:
            interrupted = True
            raise
        finally:
            self.summary.close(self._total, interrupted=interrupted)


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
