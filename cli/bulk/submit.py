"""``fencepost submit --bulk``: reads the input, submits its commands, and reports the results."""

from __future__ import annotations

import shlex
from contextlib import ExitStack, aclosing
from typing import Any

from ...raft.core.errors import FencepostError
from ...raft.outbox.codec import Command, check_command
from ...raft.ports import Wait
from ..app import Session
from ..input_files import open_source
from ..metadata import environment_trace, metadata_option
from ..payload import ReplayingRounded
from ..unknown_names import warning_if_unknown
from .formats import records
from .journal import Journal
from .progress import progress_display
from .rows import Fields, parse_row, read_ahead
from .run import BulkRun, Fate, Summary

PROBLEMS_SHOWN = 20


async def submit_bulk(
    session: Session, resource: str, effect: str, source: str, wait: Wait, options: dict[str, Any]
) -> int:
    render = session.render
    fields = Fields(
        operation_id=options["id_field"],
        lane=options["lane_field"],
        payload=options["payload_field"],
        lane_required=options["lane_missing"] == "error",
        metadata=options["metadata_field"],
        shared_metadata=metadata_option(options["metadata"]),
        trace=environment_trace(),
    )
    # Report an invalid name once, not for every line.
    check_command(Command("-", resource, effect, "", b""))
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

    with ExitStack() as stack:
        stream = open_source(source, stack)
        file = options["resume_file"]
        journal = Journal(file, render.warning, stack) if file is not None else None
        cancel = shlex.join(("fencepost", "command", "cancel", "--resource", resource, "--effect", effect))
        names = warning_if_unknown(session, resource, effect, cancel, linger=wait is not Wait.DONE)
        async with session.client() as client, names:
            run = BulkRun(
                ReplayingRounded(client, render.warning),
                wait,
                options["window"],
                options["stop_on_error"],
                journal,
                on_problem,
            )
            try:
                async with (
                    progress_display(render, run.summary, stream, fields.operation_id),
                    aclosing(
                        read_ahead(records(stream, fields.operation_id, allow_sums=options["allow_sums"]))
                    ) as lines,
                ):
                    await run.run(parse_row(at, text, resource, effect, fields) async for at, text in lines)
            finally:
                # An interrupted run also prints its summary.
                if shown > PROBLEMS_SHOWN and not render.machine:
                    render.warning(f"{shown - PROBLEMS_SHOWN} more; -o json lists them")
                run.summary.reroutes = client.reroutes.count
                run.summary.longest_reroute_s = client.reroutes.longest_s
                _show_summary(session, run.summary)
    if fields.lane and run.summary.submitted and not run.used_lanes and not run.summary.resumed:
        render.warning(f"--lane-field: no line has {fields.lane!r}, so the commands are not ordered")
    return run.summary.exit_code


def _show_summary(session: Session, summary: Summary) -> None:
    body = summary.as_dict()
    counts = [key for key, value in body.items() if isinstance(value, int) and key != "reroutes"]
    columns = [key.replace("_", " ") for key in counts]
    footer = []
    if summary.reroutes:
        times = "once" if summary.reroutes == 1 else f"{summary.reroutes} times"
        footer.append(f"the leader changed {times}; the longest pause was {summary.longest_reroute_s:.1f} s")
    if summary.stopped:
        footer.append(f"stopped {summary.stopped}; later lines were not read")
    if summary.fates[Fate.UNKNOWN] or summary.fates[Fate.NOT_SUBMITTED]:
        footer.append("run the same command again: operation ids make it safe")
    error = summary.first_error
    footer += [f"  {line}" for line in error.tried] if error is not None else []
    footer += [f"  {error.next_step}"] if error is not None and error.next_step else []
    footer += sorted({f"see: fencepost explain {problem['code']}" for problem in summary.problems})
    session.render.show("BulkSummary", body, columns, footer=footer)
