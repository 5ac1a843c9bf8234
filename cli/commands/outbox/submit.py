"""``fencepost submit``: one command, or a file of them."""

import asyncio
import time
from typing import Any

import click

from ....api.commands import GetCommand
from ....base.errors import CommandFailed, FencepostError, OutcomeUnknown
from ....base.operation_ids import new_operation_id
from ....base.values import encode, json_or_text, suggested
from ....client.api import Client
from ....outbox.requests import Answer, Wait
from ....outbox.state.codec import Command, check_command, with_metadata, with_trace
from ....outbox.state.record import TERMINAL
from ...app import CLIENT_TIMEOUT_S, PATH, Session, UsageProblem, run_async, subcommand
from ...input_files import read_payload, stdin_has_input
from ...metadata import environment_trace, metadata_option
from ...output import Unfinished
from ...payload import ReplayingRounded, parse_json, time_option
from ...scheduled import not_due, schedule_text, scheduled_beyond
from ...spaces import outer_space_warning
from ...unknown_names import confirm_at_terminal, warning_if_unknown
from ..completers import effect_names, resource_names
from .bulk_options import FILE_OPTIONS, cancel_command, file_options, is_given

LOOKUP_TIMEOUT_S = 1.0
"""How long to spend, after --timeout has expired, on looking up the state of a command that got no answer."""

_BULK_ONLY = (
    *FILE_OPTIONS,
    *("dry_run", "window", "resume_file", "stop_on_error", "allow_missing_fields", "results", "replace"),
)

HELP = """Submit a command for EFFECT of RESOURCE. The payload is JSON, "-" for stdin or "@FILE"; default {}.

The operation id is printed to stderr before anything is sent. Submitting again with the same id and payload is
always safe: it joins the running command or answers with the stored result (replayed).

A command that is scheduled for after --timeout is not waited for. That is a success, unless you have given --wait done.

Files may be UTF-8, UTF-16 or UTF-32, and compressed with gzip. With --bulk the payload argument ("@FILE" or "-") holds
many commands: JSON lines, a JSON array of objects, or CSV or an Excel workbook with a header. A spreadsheet is read
whole first, and nothing is sent if a value or a row could mean two things. Lines of one lane are executed in the order
of the file, also over retries and failovers. Malformed lines are reported and counted as refused; the rest continue.
The run stops if none of its commands finishes for 30s, or, if --timeout is set, if one line takes longer than that. It
is safe to repeat.

Exit codes: 0 done or scheduled; 2 malformed; 3 no endpoint; 4 no leader; 5 outcome unknown; 6 id reused; 8 the command
failed. A bulk run returns the first that applies: 5, 3 or 4, 6, 8, 2."""


@subcommand(
    examples=(
        'fencepost submit ledger credit \'{"account": "alice", "cents": 250}\' --id order-1001 --lane alice',
        "fencepost submit deliveries store --bulk @webhooks.jsonl --id-field delivery "
        "--lane-field payload.repository.full_name",
    ),
    help=HELP,
)
@click.argument("resource", shell_complete=resource_names)
@click.argument("effect", shell_complete=effect_names)
@click.argument("payload", default="{}", metavar="[JSON|-|@FILE]")
@click.option("--id", "operation_id", metavar="ID", help="Operation id. Default: a new UUIDv7.")
@click.option("--lane", default="", help="Commands of one lane run one after another, in log order.")
@click.option(
    "--not-before", metavar="TIME", help="Earliest execution time: +1h30m, 2027-01-31 (00:00 UTC) or 2027-01-31T08:00Z."
)
@click.option("--deadline", metavar="TIME", help="If not started by then, it becomes a dead letter.")
@click.option(
    "--metadata",
    metavar="KEY=VALUE",
    multiple=True,
    help="A string for the handler, not part of the identity. Repeatable.",
)
@click.option(
    "--wait", type=click.Choice(["accepted", "committed", "done"]), default="done", show_default=True,
    envvar="FENCEPOST_WAIT", help="How long to wait.",
)  # fmt: skip
@click.option("--bulk", is_flag=True, help="Many commands from JSON lines, a JSON array, CSV or .xlsx.")
@file_options
@click.option(
    "--window", type=click.IntRange(1, 10_000), default=256, show_default=True, help="Bulk: commands in flight."
)
@click.option("--resume-file", type=PATH, metavar="FILE", help="Bulk: record and skip finished lines.")
@click.option("--results", type=PATH, metavar="FILE", help="Bulk: write each row with its id, state, result and error.")
@click.option(
    "--replace", type=click.Choice(["failed", "cancelled"]), multiple=True,
    help="Bulk: run a row under a new id if its command has ended so, certainly without effect. Repeatable.",
)  # fmt: skip
@click.option("--stop-on-error", is_flag=True, help="Bulk: stop at the first line that is refused or fails.")
@click.option("--allow-missing-fields", is_flag=True, help="Bulk: submit CSV whose header lacks a field of the effect.")
@click.option("--dry-run", is_flag=True, help="Bulk: have the leader check every line, and submit nothing.")
@click.option("--check-names", is_flag=True, help="With --dry-run: fail if the resource or the effect is unknown.")
def submit(session: Session, resource: str, effect: str, payload: str, bulk: bool, **options: Any) -> int | None:
    ctx = click.get_current_context()
    wait = Wait[options["wait"].upper()]
    for name in ("wait", "lane_missing"):
        options[f"{name}_is_chosen"] = ctx.get_parameter_source(name) is not click.core.ParameterSource.DEFAULT
    excluded = ("operation_id", "lane", "not_before", "deadline") if bulk else _BULK_ONLY
    given = [name for name in excluded if is_given(name)]
    if names := ", ".join(sorted(param.opts[0] for param in ctx.command.params if param.name in given)):
        raise UsageProblem(f"{names}: only {'without' if bulk else 'with'} --bulk; nothing was sent")
    if options["check_names"] and not options["dry_run"]:
        raise UsageProblem("--check-names: only with --dry-run; nothing was sent")
    if options["operation_id"] == "":
        # An empty --id is probably an unset shell variable. If an id were generated instead, running the script again
        # would execute the command twice.
        raise UsageProblem("--id is empty; nothing was sent", next_step="omit --id to generate one")
    if bulk:
        if payload != "-" and not payload.startswith("@"):
            raise UsageProblem("--bulk reads a file: give @FILE, or - for stdin; nothing was sent")
        if not options["dry_run"]:
            confirm_at_terminal(session, resource, effect)
        from ...bulk.submit import submit_bulk  # Imported late, so that submitting a single command starts quickly.

        options["cancel_command"] = cancel_command(resource, effect, payload, options)
        return submit_bulk(session, resource, effect, payload, wait, options)
    operation_id = new_operation_id() if options["operation_id"] is None else options["operation_id"]
    times = time_option("--not-before", options["not_before"]) or 0, time_option("--deadline", options["deadline"]) or 0
    if ctx.get_parameter_source("payload") is click.core.ParameterSource.DEFAULT and stdin_has_input():
        # Do not read standard input, because it may be meant for a shell loop that calls this program.
        session.render.warning(
            "standard input is ignored and the payload is {}; pass - to read it, or '{}' if intended"
        )
    data = encode(parse_json(read_payload(payload)))
    command = Command(operation_id, resource, effect, options["lane"], data, *times)
    check_command(command)
    for warning in filter(None, (outer_space_warning("id", operation_id), outer_space_warning("lane", command.lane))):
        session.render.warning(warning)
    command = with_trace(with_metadata(command, metadata_option(options["metadata"])), environment_trace())
    confirm_at_terminal(session, resource, effect)
    return run_async(lambda: _submit_one(session, command, wait, options))


async def _submit_one(session: Session, command: Command, wait: Wait, options: dict[str, Any]) -> None:
    render = session.render
    identity = command.operation_id
    render.notice(f"operation id {identity}", kind="OperationId", id=identity)
    cancel = suggested("command cancel", identity)
    linger = wait is not Wait.DONE or bool(command.not_before_ns)
    names = warning_if_unknown(session, command.resource, command.effect, cancel, linger=linger)
    may_be_scheduled = bool(command.not_before_ns or options["operation_id"])
    try:
        async with session.client() as client, names:
            try:
                if wait is Wait.DONE and may_be_scheduled:
                    answer, not_before_ns = await _until_done_or_scheduled(session, client, command)
                else:
                    answer, not_before_ns = await ReplayingRounded(client, render.warning).submit(command, wait=wait), 0
            except OutcomeUnknown as error:
                raise await _with_state(client, command, error) from error
    except asyncio.CancelledError:
        ask = suggested("command show", identity)
        render.warning(f"interrupted: whether {identity} was committed is unknown; {ask}")
        raise
    if not_before_ns and options["wait_is_chosen"]:
        raise not_due(identity, not_before_ns)
    if options["operation_id"] is None:  # A generated id can be known only from this program's own earlier try.
        answer = answer._replace(replayed=False)
    body = describe(command, answer, Wait.COMMITTED if not_before_ns else wait)
    columns = ["waited for=wait" if key == "wait" else key for key in body]
    if not_before_ns:
        body |= {"scheduled": True, "not_before_ns": not_before_ns}
    footer = [schedule_text(identity, not_before_ns)] if not_before_ns else []
    render.show("Submission", body, columns, footer=footer)
    if answer.code:
        raise CommandFailed(
            f"{identity} was committed and is {answer.state}: {answer.detail or 'no reason given'}",
            next_step=suggested("command show", identity, "--history"),
        )


async def _until_done_or_scheduled(session: Session, client: Client, command: Command) -> tuple[Answer, int]:
    """The last answer, and the command's not-before time if that is after the timeout, or else 0."""
    submitter, deadline = ReplayingRounded(client, session.render.warning), session.deadline(CLIENT_TIMEOUT_S)

    def left_s() -> float:
        return max(deadline - time.monotonic(), 0.001)

    committed = await submitter.submit(command, wait=Wait.COMMITTED)
    if committed.state in TERMINAL:
        return committed, 0
    if not_before_ns := await scheduled_beyond(client, command, committed, left_s()):
        return committed, not_before_ns
    try:
        done = await submitter.submit(command, wait=Wait.DONE, timeout_s=left_s())
    except FencepostError as error:
        # An error such as NO_LEADER describes only the second request, and would say that nothing was committed.
        why = error.message if isinstance(error, OutcomeUnknown) else f"waiting for it ended with {error.code}"
        raise Unfinished(
            f"operation {command.operation_id} was committed at index {committed.index}; {why}",
            tried=error.tried, next_step=suggested("command show", command.operation_id),
        ) from error  # fmt: skip
    return done._replace(replayed=committed.replayed or done._was_known_to_resource), 0


async def _with_state(client: Client, command: Command, error: OutcomeUnknown) -> OutcomeUnknown:
    """Return ``error``, with the command's current state added if the leader knows the command."""
    identity = command.operation_id
    try:
        found = await client.ask(GetCommand(identity), timeout_s=LOOKUP_TIMEOUT_S)
    except FencepostError:
        return error
    state = f"it is {found.state}: {found.explanation}".removesuffix(": ")
    why = f"it waits: {found.waiting_reason}" if found.waiting_reason else state
    return Unfinished(
        f"operation {identity} was committed at index {found.index} and was not answered in time; {why}",
        tried=error.tried, next_step=error.next_step,
    )  # fmt: skip


def describe(command: Command, answer: Answer, wait: Wait) -> dict[str, Any]:
    """The result that is printed for one submission."""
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
