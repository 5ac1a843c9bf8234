"""``fencepost submit``: one command, or a file of them."""

import asyncio
import time
from collections.abc import Callable
from typing import Any

import click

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
from ...payload import outer_space_warning, parse_json, time_option
from ...replays import Sender
from ...scheduled import not_due, schedule_text, scheduled_beyond
from ...unknown_names import require_defined
from ...waiting import explained
from ..completers import effect_names, resource_names
from .bulk_options import FILE_OPTIONS, cancel_command, file_options, is_given
lazy from ...bulk.single import foresee
lazy from ...bulk.submit import submit_bulk

_BULK_ONLY = (*FILE_OPTIONS, "window", "resume_file", "stop_on_error", "allow_missing_fields", "results")

HELP = """Submit a command for EFFECT of RESOURCE. The payload is JSON, "-" for stdin or "@FILE"; default {}.

The operation id is printed to stderr before anything is sent. Submitting again with the same id and payload is
always safe: it joins the running command or answers with the stored result (replayed).

A resource or effect that the leader does not define is refused, unless you pass --allow-undefined.

A command that is scheduled for after --timeout is not waited for. That is a success, unless you have given --wait done.

Files may be UTF-8, UTF-16 or UTF-32, and compressed with gzip. With --bulk the payload argument ("@FILE" or "-") holds
many commands: JSON lines, a JSON array of objects, or CSV or an Excel workbook with a header. A spreadsheet is read
whole first, and nothing is sent if a value or a row could mean two things. Lines of one lane are executed in the order
of the file, also over retries and failovers. Malformed lines are reported and counted as refused; the rest continue.
The run stops if none of its commands finishes for 30s, or, if --timeout is set, if one line takes longer than that. It
is safe to repeat. If someone cancels a selection of its rows, it stops, cancels the others that it has sent, and exits
with 8.

Exit codes: 0 done or scheduled; 2 malformed; 3 no endpoint; 4 no leader; 5 outcome unknown; 6 id reused; 8 the command
failed. Any other bulk run returns the first that applies: 5, 3 or 4, 6, 8, 2."""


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
    help="Run it under a new id if the id's command has ended so, certainly without effect. Repeatable.",
)  # fmt: skip
@click.option("--stop-on-error", is_flag=True, help="Bulk: stop at the first line that is refused or fails.")
@click.option("--allow-missing-fields", is_flag=True, help="Bulk: submit CSV whose header lacks a field of the effect.")
@click.option("--dry-run", is_flag=True, help="Have the leader check the command or every line, and submit nothing.")
@click.option("--check-names", is_flag=True, help="With --dry-run: fail if no leader answers.")
@click.option("--allow-undefined", is_flag=True, help="The resource or effect will be deployed: let commands wait.")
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
        options["cancel_command"] = cancel_command(resource, effect, payload, options)
        return submit_bulk(session, resource, effect, payload, wait, options)
    if options["replace"] and options["operation_id"] is None:
        raise UsageProblem("--replace needs the --id of the command that it replaces; nothing was sent")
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
    return run_async(lambda: _submit_one(session, command, wait, options))


async def _submit_one(session: Session, command: Command, wait: Wait, options: dict[str, Any]) -> None:
    render, deadline = session.render, session.deadline(CLIENT_TIMEOUT_S)

    def left_s() -> float:
        return max(deadline - time.monotonic(), 0.001)

    async with session.client() as client:
        if not (options["allow_undefined"] or options["dry_run"]):
            await require_defined(
                client, command.resource, command.effect, session.settings.timeout_s(CLIENT_TIMEOUT_S)
            )
        if options["replace"] or options["dry_run"]:
            command = await foresee(session, client, command, options)
            if options["dry_run"]:
                return
        identity, sender = command.operation_id, Sender(client, render.warning)
        render.notice(f"operation id {identity}", kind="OperationId", id=identity)
        try:
            if wait is Wait.DONE and (command.not_before_ns or options["operation_id"]):
                answer, not_before_ns = await _until_done_or_scheduled(client, sender, command, left_s)
            else:
                answer, not_before_ns = await sender.submit(command, wait=wait, timeout_s=left_s()), 0
        except OutcomeUnknown as error:
            raise await explained(client, identity, error, advises=True) from None
        except asyncio.CancelledError:
            render.warning(
                f"interrupted: whether {identity} was committed is unknown; {suggested('command show', identity)}"
            )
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


async def _until_done_or_scheduled(
    client: Client, sender: Sender, command: Command, left_s: Callable[[], float]
) -> tuple[Answer, int]:
    """The last answer, and the command's not-before time if that is after the timeout, or else 0."""
    committed = await sender.submit(command, wait=Wait.COMMITTED, timeout_s=left_s())
    if committed.state in TERMINAL:
        return committed, 0
    if not_before_ns := await scheduled_beyond(client, command, committed, left_s()):
        return committed, not_before_ns
    try:
        done = await sender.submit(command, wait=Wait.DONE, timeout_s=left_s())
    except FencepostError as error:
        # An error such as NO_LEADER describes only the second request, and would say that nothing was committed.
        why = error.message if isinstance(error, OutcomeUnknown) else f"waiting for it ended with {error.code}"
        raise Unfinished(
            f"operation {command.operation_id} was committed at index {committed.index}; {why}",
            tried=error.tried, next_step=suggested("command show", command.operation_id),
        ) from error  # fmt: skip
    return done._replace(replayed=committed.replayed or done._was_known_to_resource), 0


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
