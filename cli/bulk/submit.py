"""``fencepost submit --bulk``: reads the input, submits its commands, and reports the results."""

from __future__ import annotations

import shlex
from collections.abc import AsyncIterator
from contextlib import ExitStack, nullcontext
from functools import partial
from typing import Any

from ...base.errors import FencepostError
from ...outbox.requests import Answer, Wait
from ...outbox.state.codec import Command, check_command
from ...transport.client.api import Client, restart_timeouts, use_strict_lanes, watch_unsure_replays
from ..app import CLIENT_TIMEOUT_S, Session, run_async
from ..input_files import open_source
from ..metadata import environment_trace, metadata_option
from ..payload import ReplayingRounded
from ..scheduled import not_due, scheduled_beyond
from ..unknown_names import warning_if_unknown
from .dry_run import DryRun
from .fields import FieldCheck, Fields
from .formats import records
from .journal import Journal
from .oddities import with_warnings
from .progress import count_records, progress_display
from .replays import OwnRepeats
from .rows import Refusal, Row, parse_row, read_ahead
from .run import BulkRun, Fate, Summary
from .target import Target, with_checked_header

PROBLEMS_SHOWN = 20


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
    )
    # Report an invalid name or prefix once, not for every line.
    check_command(Command(f"{fields.id_prefix}-", resource, effect, "", b""))
    with ExitStack() as stack:
        # Whatever may block is done before the event loop starts, because it would keep the loop from handling signals.
        stream = open_source(source, stack)
        total = None if session.render.quiet else count_records(stream, fields.operation_id)
        client = session.client(timeout_s=CLIENT_TIMEOUT_S)
        file = None if options["dry_run"] else options["resume_file"]
        journal = None if file is None else Journal(file, client, session.render.warning, stack)
        others = (fields.lane, fields.payload, *fields.metadata)
        found = records(stream, fields.operation_id, other_fields=others, allow_sums=options["allow_sums"])
        check = FieldCheck(fields, session.render.warning)
        rows = (parse_row(at, text, resource, effect, check) async for at, text in read_ahead(found))
        return run_async(lambda: _submit(session, client, resource, effect, check, rows, total, journal, wait, options))


async def _submit(
    session: Session,
    client: Client,
    resource: str,
    effect: str,
    check: FieldCheck,
    rows: AsyncIterator[Row | Refusal],
    total: int | None,
    journal: Journal | None,
    wait: Wait,
    options: dict[str, Any],
) -> int:
    render, dry_run, timeout_s = session.render, options["dry_run"], session.settings.timeout_s(CLIENT_TIMEOUT_S)
    shown = 0
    away: set[str] = set()

    def on_problem(line: int, identity: str, error: FencepostError, fate: Fate) -> None:
        nonlocal shown
        if fate is Fate.NOT_SUBMITTED:
            # All lines in flight get the same cluster error: show it once.
            if error.code in away:
                return
            away.add(error.code)
        shown += 1
        if shown <= PROBLEMS_SHOWN and not render.machine:
            name = f" {identity}" if identity else ""
            render.warning(f"line {line}{name}: {fate.value.replace('_', ' ')}: {error.code}: {error.message}")

    async def is_scheduled(command: Command, committed: Answer) -> bool:
        not_before_ns = await scheduled_beyond(client, command, committed, timeout_s)
        if not_before_ns and options["wait_is_chosen"]:
            raise not_due(command.operation_id, not_before_ns)
        return bool(not_before_ns)

    cancel = shlex.join(("fencepost", "command", "cancel", "--resource", resource, "--effect", effect))
    names = (
        nullcontext()
        if dry_run
        else warning_if_unknown(session, resource, effect, cancel, linger=wait is not Wait.DONE)
    )
    async with client, names:
        use_strict_lanes(client)
        check_names = options["check_names"]
        target = await Target.look_up(client, resource, effect, timeout_s, needed=check_names)
        if dry_run and target.unknown_name:
            render.warning(target.unknown_name)
        elif dry_run and target.failure:
            render.warning(f"the payloads are not compared with the effect: {target.failure}")
        if not dry_run and not options["allow_missing_fields"]:
            rows = with_checked_header(rows, target, client, render.warning)
        submitter = DryRun(target, check_names=check_names) if dry_run else _submitter(session, client, target)
        asks = is_scheduled if wait is Wait.DONE and target.may_have_scheduled else None
        # A slow target may need longer than the default timeout for a window of commands. A chosen timeout stands.
        on_progress = partial(restart_timeouts, client) if session.settings.timeout_ns is None else lambda: None
        run = BulkRun(
            submitter, wait, options["window"], options["stop_on_error"], journal, on_problem, asks, on_progress
        )
        try:
            async with nullcontext() if dry_run else progress_display(render, run.summary, total):
                await run.run(with_warnings(rows, check, render.warning, run.summary.formatted_numbers))
        finally:
            # An interrupted run also prints its summary.
            if shown > PROBLEMS_SHOWN and not render.machine:
                render.warning(f"{shown - PROBLEMS_SHOWN} more; -o json lists them")
            run.summary.reroutes = client.reroutes.count
            run.summary.longest_reroute_s = client.reroutes.longest_s
            (_show_check if dry_run else _show_summary)(session, run.summary)
    return run.summary.exit_code


def _submitter(session: Session, client: Client, target: Target) -> OwnRepeats:
    submitter = OwnRepeats(ReplayingRounded(client, session.render.warning), target.last_index)
    watch_unsure_replays(client, submitter.note_unsure)
    return submitter


def _show_check(session: Session, summary: Summary) -> None:
    found = summary.as_dict()
    counts = {"lines": found["lines"], "valid": found["done"], "repeated": found["replayed"]}
    counts |= {"refused": found["refused"], "conflicts": found["conflicts"]}
    body = counts | {key: found[key] for key in ("formatted_numbers", "stopped", "problems")}
    footer = [*_formatted_numbers(summary), *_stop(summary), "this was a dry run: nothing was submitted"]
    session.render.show("BulkCheck", body, list(counts), footer=footer)


def _formatted_numbers(summary: Summary) -> list[str]:
    names = ", ".join(map(repr, summary.formatted_numbers))
    return (
        [f"fields that look like a spreadsheet's errors or formatted numbers, and stay text: {names}"] if names else []
    )


def _stop(summary: Summary) -> list[str]:
    return [f"stopped {summary.stopped}; later lines were not read"] if summary.stopped else []


def _show_summary(session: Session, summary: Summary) -> None:
    body = summary.as_dict()
    counts = [key for key, value in body.items() if isinstance(value, int) and key not in ("reroutes", "scheduled")]
    columns = [key.replace("_", " ") for key in counts]
    footer = _formatted_numbers(summary)
    if summary.scheduled:
        footer.append(f"scheduled for later, and not run yet: {summary.scheduled} of the replayed commands")
    if summary.reroutes:
        times = "once" if summary.reroutes == 1 else f"{summary.reroutes} times"
        footer.append(f"the leader changed {times}; the longest pause was {summary.longest_reroute_s:.1f} s")
    footer += _stop(summary)
    if summary.fates[Fate.UNKNOWN] or summary.fates[Fate.NOT_SUBMITTED]:
        footer.append("run the same command again: operation ids make it safe")
    error = summary.first_error
    footer += [f"  {line}" for line in error.tried] if error is not None else []
    footer += [f"  {error.next_step}"] if error is not None and error.next_step else []
    footer += sorted({f"see: fencepost explain {problem['code']}" for problem in summary.problems})
    session.render.show("BulkSummary", body, columns, footer=footer)
