"""``fencepost submit``: one command, or a file of them."""

from __future__ import annotations

import asyncio
import shlex
import time
from contextlib import ExitStack, aclosing
from typing import Any

import click

from ...raft.api.commands import GetCommand
from ...raft.core.errors import CommandFailed, FencepostError, OutcomeUnknown
from ...raft.outbox.codec import Command, check_command
from ...raft.ports import Answer, Wait
from ...raft.values import encode, json_or_text, suggested
from ...runtime.operation_ids import new_operation_id
from ...transport.client.api import Client
from ..app import PATH, Session, UsageProblem, run_async, subcommand
from ..bulk.formats import records
from ..bulk.journal import Journal
from ..bulk.progress import progress_display
from ..bulk.rows import Fields, parse_row, read_ahead
from ..bulk.run import BulkRun, Fate, Summary
from ..input_files import open_source, read_payload, stdin_has_input
from ..output import Unfinished
from ..payload import ReplayingRounded, parse_json, parse_time
from ..unknown_names import confirm_at_terminal, warning_if_unknown

PROBLEMS_SHOWN = 20
LOOKUP_TIMEOUT_S = 1.0
"""Extra time after --timeout to look up the state of an unanswered command."""

_BULK_ONLY = ("id_field", "lane_field", "payload_field", "lane_missing", "window", "resume_file", "stop_on_error")

HELP = """Submit a command for EFFECT of RESOURCE. The payload is JSON, "-" for stdin or "@FILE"; default {}.

The operation id is printed to stderr before anything is sent. Submitting again with the same id and payload is
always safe: it joins the running command or answers with the stored result (replayed).

Files may be UTF-8, UTF-16 or UTF-32, and compressed with gzip. With --bulk the payload argument ("@FILE" or "-") holds
many commands: JSON lines, a JSON array of objects, or CSV with a header (all values are strings). Lines of one lane are
executed in the order of the file, also over retries and failovers. Malformed lines are reported and counted as
refused; the rest continue. The run stops if the cluster is unavailable for --timeout, and is safe to repeat.

Exit codes: 0 done; 2 malformed; 3 no endpoint; 4 no leader; 5 outcome unknown; 6 id reused; 8 the command failed. A
bulk run returns the first that applies: 5, 3 or 4, 6, 8, 2."""


@subcommand(
    examples=(
        'fencepost submit ledger credit \'{"account": "alice", "cents": 250}\' --id order-1001 --lane alice',
        "fencepost submit deliveries store --bulk @webhooks.jsonl --id-field delivery "
        "--lane-field payload.repository.full_name",
    ),
    help=HELP,
)
@click.argument("resource")
@click.argument("effect")
@click.argument("payload", default="{}", metavar="[JSON|-|@FILE]")
@click.option("--id", "operation_id", metavar="ID", help="Operation id. Default: a new UUIDv7.")
@click.option("--lane", default="", help="Commands of one lane run one after another, in log order.")
@click.option("--not-before", metavar="TIME", help="Earliest execution time: +10m, or 2027-01-31T08:00Z.")
@click.option("--deadline", metavar="TIME", help="If not started by then, it becomes a dead letter.")
@click.option(
    "--wait", type=click.Choice(["accepted", "committed", "done"]), default="done", show_default=True,
    envvar="FENCEPOST_WAIT", help="How long to wait.",
)  # fmt: skip
@click.option("--bulk", is_flag=True, help="Many commands from JSON lines, a JSON array or CSV.")
@click.option("--id-field", metavar="PATH", default="id", show_default=True, help="Bulk: dotted path of the id.")
@click.option("--lane-field", metavar="PATH", default="", help="Bulk: dotted path of the lane. Default: no lane.")
@click.option("--payload-field", metavar="PATH", default="", help="Bulk: the payload. Default: the whole line.")
@click.option(
    "--lane-missing", type=click.Choice(["none", "error"]), default="none", show_default=True,
    help="Bulk: what a missing lane field means.",
)  # fmt: skip
@click.option(
    "--window", type=click.IntRange(1, 10_000), default=256, show_default=True, help="Bulk: commands in flight."
)
@click.option("--resume-file", type=PATH, metavar="FILE", help="Bulk: record and skip finished lines.")
@click.option("--stop-on-error", is_flag=True, help="Bulk: stop at the first line that is refused or fails.")
def submit(session: Session, resource: str, effect: str, payload: str, bulk: bool, **options: Any) -> int | None:
    ctx = click.get_current_context()
    wait = Wait[options["wait"].upper()]
    excluded = ("operation_id", "lane", "not_before", "deadline") if bulk else _BULK_ONLY
    given = [name for name in excluded if ctx.get_parameter_source(name) is click.core.ParameterSource.COMMANDLINE]
    if names := ", ".join(sorted(param.opts[0] for param in ctx.command.params if param.name in given)):
        raise UsageProblem(f"{names}: only {'without' if bulk else 'with'} --bulk; nothing was sent")
    if options["operation_id"] == "":
        # Probably an unset shell variable. With a generated id, a retry would execute twice.
        raise UsageProblem("--id is empty; nothing was sent", next_step="omit --id to generate one")
    if bulk:
        if payload != "-" and not payload.startswith("@"):
            raise UsageProblem("--bulk reads a file: give @FILE, or - for stdin; nothing was sent")
        confirm_at_terminal(session, resource, effect)
        return run_async(lambda: _submit_bulk(session, resource, effect, payload, wait, options))
    operation_id = new_operation_id() if options["operation_id"] is None else options["operation_id"]
    times = [_time_of(name, options[name]) for name in ("not_before", "deadline")]
    if ctx.get_parameter_source("payload") is click.core.ParameterSource.DEFAULT and stdin_has_input():
        # Left unread: it may belong to a shell loop around this command.
        session.render.warning(
            "standard input is ignored and the payload is {}; pass - to read it, or '{}' if intended"
        )
    data = encode(parse_json(read_payload(payload)))
    command = Command(operation_id, resource, effect, options["lane"], data, *times)
    check_command(command)
    confirm_at_terminal(session, resource, effect)
    return run_async(lambda: _submit_one(session, command, wait))


def _time_of(option: str, text: str | None) -> int:
    try:
        return 0 if text is None else parse_time(text, time.time_ns())
    except ValueError as error:
        raise UsageProblem(f"--{option.replace('_', '-')}: {error}; nothing was sent") from error


# -- one --------------------------------------------------------------------------------------------


async def _submit_one(session: Session, command: Command, wait: Wait) -> None:
    render = session.render
    identity = command.operation_id
    render.notice(f"operation id {identity}", kind="OperationId", id=identity)
    cancel = suggested("command cancel", identity)
    names = warning_if_unknown(session, command.resource, command.effect, cancel, linger=wait is not Wait.DONE)
    try:
        async with session.client() as client, names:
            submitter = ReplayingRounded(client, render.warning)
            try:
                answer = await submitter.submit(command, wait=wait)
            except OutcomeUnknown as error:
                raise await _with_state(client, command, error) from error
    except asyncio.CancelledError:
        ask = suggested("command show", identity)
        render.warning(f"interrupted: whether {identity} was committed is unknown; {ask}")
        raise
    body = describe(command, answer, wait)
    render.show("Submission", body, ["waited for=wait" if key == "wait" else key for key in body])
    if answer.code:
        raise CommandFailed(
            f"{identity} was committed and is {answer.state}: {answer.detail or 'no reason given'}",
            next_step=suggested("command show", identity, "--history"),
        )


async def _with_state(client: Client, command: Command, error: OutcomeUnknown) -> OutcomeUnknown:
    """``error``, refined with the command's state if the leader has it."""
    identity = command.operation_id
    try:
        found = await client.ask(GetCommand(identity), timeout_s=LOOKUP_TIMEOUT_S)
    except FencepostError:
        return error
    why = f"it waits: {found.waiting_reason}" if found.waiting_reason else f"it is {found.state}"
    return Unfinished(
        f"operation {identity} was committed at index {found.index} and was not answered in time; {why}",
        tried=error.tried, next_step=error.next_step,
    )  # fmt: skip


def describe(command: Command, answer: Answer, wait: Wait) -> dict[str, Any]:
    """The document of one submission."""
    return {
        "id": command.operation_id,
        "resource": command.resource,
        "effect": command.effect,
        "lane": command.lane or None,
        "wait": wait.name.lower(),
        "state": answer.state or wait.name.lower(),
        "replayed": answer.replayed,
        "index": answer.index,
        "term": answer.term,
        "result": json_or_text(answer.result),
        "error": {"code": answer.code, "message": answer.detail} if answer.code else None,
    }


# -- many -------------------------------------------------------------------------------------------


async def _submit_bulk(
    session: Session, resource: str, effect: str, source: str, wait: Wait, options: dict[str, Any]
) -> int:
    render = session.render
    fields = Fields(
        operation_id=options["id_field"],
        lane=options["lane_field"],
        payload=options["payload_field"],
        lane_required=options["lane_missing"] == "error",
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
                    aclosing(read_ahead(records(stream, fields.operation_id))) as lines,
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
