"""``fencepost command cancel|retry|redrive|resolve|discard|dismiss``: an operator's requests about commands."""

import asyncio
from collections import Counter
from collections.abc import Callable, Sequence
from typing import Any

import click

from ....api.commands import (
    CancelCommand,
    CommandDetail,
    CommandRequest,
    Decision,
    DismissContradiction,
    GetCommand,
    RedriveCommand,
)
from ....api.many import CancelMany, DiscardMany, ManyRequest, RedriveMany, ResolveMany, RetryMany
from ....api.method import to_wire
from ....api.status import GetStatus, Status
from ....base import values
from ....base.errors import CommandInvalid, OutcomeUnknown, WrongState
from ....client.api import Client
from ....client.listing import Listing, Row
from ....outbox.state.causes import Cause
from ...app import Session, UsageProblem, confirm, dry_run_option, in_background, subcommand, yes_option
from ...output import PARTLY_COMMITTED, Renderer
from .bulk_options import FILE_OPTIONS, file_options, is_given
from .command import filter_options, list_columns, query_of
from .request_batch import RequestBatch
lazy from ...bulk.cancel import ids_of_file

_STATES = {
    "cancel": ("committed", "dispatched", "retry-wait"),
    "retry": ("committed", "retry-wait"),
    "redrive": ("dead", "failed"),
    "resolve": ("in-doubt", "dead", "retry-wait", "failed", "cancelled"),
    "discard": ("dead", "failed"),
}
"""The values that ``--state`` accepts, for each subcommand."""

PROGRESS_EVERY_S = 2.0

_COLUMNS = ("id", "answer=did", "definite", "state", "attempt", "error")

_SELECTION_HELP = (
    "\n\nGive an ID, or select commands with filters or --all. A selection asks for confirmation, and --timeout "
    "applies to each of its requests. Exit code 6 if a command is in the wrong state."
)

_note = click.option("--note", default="", metavar="TEXT", help="The reason, recorded in the command's history.")


def _selection(command: Callable[..., None]) -> Callable[..., None]:
    """Add the click arguments and options that select commands, which are passed on to :func:`_run`."""
    for add in (
        yes_option,
        dry_run_option,
        click.option("--all", "everything", is_flag=True, help="Every command that the request applies to."),
        filter_options(_STATES[command.__name__]),
        click.argument("operation_id", metavar="[ID]", required=False),
    ):
        command = add(command)
    return command


@subcommand(
    examples=(
        "fencepost command cancel order-1001 --note 'ordered twice'",
        "fencepost command cancel --resource ledger --lane alice --dry-run",
    ),
    help="Cancel a command. The answer is definite if no attempt can have taken effect. Otherwise it is 'requested': "
    "no further attempt starts, and the command is cancelled once it turns out not to have been applied. "
    "--bulk selects exactly the commands of a file, given the options with which it was submitted." + _SELECTION_HELP,
)
@_selection
@_note
@click.option("--bulk", metavar="-|@FILE", help="Only the commands of this file. Needs --resource and --effect.")
@file_options
def cancel(session: Session, note: str, bulk: str | None, **selection: Any) -> None:
    options = {name: selection.pop(name) for name in FILE_OPTIONS}
    resource, effect, among = selection["resource"], selection["effect"], None
    if bulk is not None:
        if not (resource and effect and (bulk == "-" or bulk.startswith("@"))) or selection["limit"]:
            raise click.UsageError("--bulk takes @FILE or -, needs --resource and --effect, and takes no --limit")
        options["lane_missing_is_chosen"] = is_given("lane_missing")
        among = ids_of_file(session, resource, effect, bulk, options)
    elif any(map(is_given, FILE_OPTIONS)):
        raise click.UsageError("the options for reading a file need --bulk")
    _run(session, "cancel", CancelMany([], note), among=among, **selection)


@subcommand(
    examples=(
        "fencepost command retry order-1001",
        "fencepost command retry --resource ledger --error 'HTTP 503' --yes",
    ),
    help="Try a waiting command now: skip its backoff, and make it the next probe of an open breaker. A pause, the "
    "rate limit, a not-before time and the order of its lane still apply. The answer is 'unchanged' if there was no "
    "backoff. Filters select commands in retry-wait unless --state is given. For a failed command or a dead letter, "
    "use redrive." + _SELECTION_HELP,
)
@_selection
@_note
def retry(session: Session, note: str, **selection: Any) -> None:
    states = (*_STATES["retry"], "dispatched", "succeeded") if selection["operation_id"] else ("retry-wait",)
    _run(session, "retry", RetryMany([], note), states, **selection)


@subcommand(
    examples=(
        "fencepost command redrive order-1001",
        "fencepost command redrive --state failed --error 'HTTP 404' --since 1h --dry-run",
    ),
    help="Retry a dead letter under the same id. It keeps its history, and runs before the commands that it has "
    "blocked. If its lane has gone on, it goes to the end. Dead letters of one lane keep the order in which they were "
    "submitted; if one is refused, those after it are skipped. If the resource reports that a command was applied, it "
    "succeeds and the answer is 'resolved'. A failed command can be redriven too, but filters select those only with "
    "--state failed. A command whose cancellation was requested is redriven only by its ID." + _SELECTION_HELP,
)
@_selection
@_note
@click.option("--not-applied", is_flag=True, help="You have checked that no earlier attempt took effect.")
def redrive(session: Session, note: str, not_applied: bool, **selection: Any) -> None:
    states = ("dead", "failed") if selection["operation_id"] else ("dead",)
    _run(session, "redrive", RedriveMany([], note, not_applied), states, **selection)


@subcommand(
    examples=(
        "fencepost command resolve order-1001 --as done --note 'seen in the bank statement'",
        "fencepost command resolve --resource ledger --as failed --note 'not in the bank statement' --dry-run",
    ),
    help="Record the outcome of a command in doubt, after you have checked the resource. Nothing is executed. done: "
    "it succeeded. failed: it was not applied, and becomes a dead letter. A dead letter that was applied after all "
    "can be resolved as done. A command that is being retried after an unknown outcome can be resolved too. "
    "After a restore, resolving a failed, dead or cancelled command as failed confirms that neither it nor a "
    "replacement took effect in the lost time, which submit --replace needs. "
    "If the follow-up fails on the result that you gave, resolve the command again with another. "
    "Filters select commands in doubt unless --state is given." + _SELECTION_HELP,
)
@_selection
@click.option("--as", "outcome", type=click.Choice(["done", "failed"]), required=True, help="The outcome.")
@click.option("--note", required=True, metavar="TEXT", help="Who checked, and where; recorded in the history.")
@click.option("--result", default="", metavar="JSON", help="The result to record with --as done.")
def resolve(session: Session, outcome: str, note: str, result: str, **selection: Any) -> None:
    try:
        text = values.encode(values.parse(result, unique_keys=True)).decode() if result else ""
    except values.InvalidValue as error:
        raise CommandInvalid(f"--result: {error}") from error
    if outcome == "done" and selection["state"] in ("failed", "cancelled"):
        raise UsageProblem(f"a {selection['state']} command cannot be resolved as done; nothing was sent")
    ended = ("dead",) if outcome == "done" else ("dead", "failed", "cancelled")
    states = ("in-doubt", *(ended if selection["operation_id"] else ()))
    _run(session, "resolve", ResolveMany([], note, finding=outcome, result=text), states, **selection)


@subcommand(
    examples=(
        "fencepost command discard order-1001 --note 'refunded by hand'",
        "fencepost command discard --all --dry-run",
    ),
    help="Discard a dead letter permanently: it counts as failed, and its lane continues. Discarding a failed "
    "follow-up dismisses its finding, and it can then no longer be redriven. Filters select those only with "
    "--state failed." + _SELECTION_HELP,
)
@_selection
@_note
def discard(session: Session, note: str, **selection: Any) -> None:
    _run(session, "discard", DiscardMany([], note), ("dead",), **selection)


@subcommand(
    examples=(
        "fencepost command dismiss order-1001 --note 'refunded the second charge'",
        "fencepost command dismiss order-1001 -o json",
    ),
    help="End the finding that a command has taken effect although it had ended as dead, failed or cancelled. First "
    "correct what was done because of that ending. The command's state does not change.",
)
@click.argument("operation_id", metavar="ID")
@_note
def dismiss(session: Session, operation_id: str, note: str) -> None:
    body = session.ask(DismissContradiction(operation_id, note))
    line = f"dismissed: {operation_id}" if body.dismissed else f"there is nothing to dismiss for {operation_id!r}"
    session.render.show_text("CommandDismiss", to_wire(body), [line])


def _run(
    session: Session,
    verb: str,
    request: ManyRequest,
    states: Sequence[str] = (),
    *,
    operation_id: str | None,
    state: str | None,
    everything: bool,
    dry_run: bool,
    yes: bool,
    among: set[str] | None = None,
    **filters: Any,
) -> None:
    filtered = everything or any(value is not None for value in (state, *filters.values()))
    if filtered == (operation_id is not None):
        raise click.UsageError("give either an ID, or filters or --all")
    # An empty filter is probably an unset shell variable. Ignoring it would select too many commands.
    if "" in filters.values():
        raise click.UsageError("a filter is empty")
    states = [state] if state else states or _STATES[verb]
    if operation_id is None:
        status = session.ask(GetStatus())
        limit = filters.pop("limit")
        query = query_of(states, brief=not dry_run, **filters)
        rows: list[Any] = session.run(lambda client: Listing(client, query, limit).all_rows())
        if query.after_index:  # The listing has moved it to the next page.
            session.render.notice(f"more may match: --after-index {query.after_index}")
        if among is not None:
            rows = [row for row in rows if row.id in among]
        if verb == "discard" and state == "failed":
            rows = [row for row in rows if row.discardable]
        if verb == "redrive" and (unwanted := [row for row in rows if row.cancel_asked_ns]):
            rows = [row for row in rows if not row.cancel_asked_ns]
            session.render.warning(
                f"left out {_describe(unwanted)} whose cancellation was requested, such as {unwanted[0].id!r}; "
                "discard each, or redrive it by its id"
            )
    elif dry_run:
        rows = [found := session.ask(GetCommand(operation_id))]
        retried = verb == "resolve" and found.may_have_been_applied and found.state in _STATES["cancel"]
        allowed = found.state in states or retried or (verb == "resolve" and _has_open_result(found))
        if found.state == "failed" and verb != "resolve":
            allowed = found.discardable if verb == "discard" else allowed and found.redrivable
        if not allowed:
            redrive = values.suggested("command redrive", operation_id) if verb == "retry" and found.redrivable else ""
            raise WrongState(f"cannot {verb} command {operation_id!r}: it is {found.state}", next_step=redrive)
    else:
        _send_one(session, request.single(operation_id))
        return
    if dry_run:
        body = {"action": verb, "dry_run": True, "matched": len(rows), "items": rows}
        footer = [f"would {verb} {_describe(rows)}; nothing was changed"]
        session.render.show("CommandList", body, list_columns(session.render, rows), rows="items", footer=footer)
        return
    if rows and not yes:
        confirm(f"{verb.capitalize()} {_describe(rows)}")
    _send_many(session, verb, RequestBatch(request, rows, status), status)


def _has_open_result(command: CommandDetail) -> bool:
    """Whether an operator has entered the command's result, and its follow-up is failing."""
    states = {each.state for each in command.follow_ups if each.ending == "succeeded"}
    return Cause.RESOLVED_DONE in command.history[-1].causes and bool(states & {"retry-wait", "dead", "failed"})


def _describe(rows: Sequence[Row]) -> str:
    counts = Counter(f"{row.state} on {row.resource}" for row in rows)
    return f"{len(rows):,} command{'' if len(rows) == 1 else 's'}" + (f" ({_tally(counts)})" if rows else "")


def _tally(counts: Counter[str]) -> str:
    return ", ".join(f"{count:,} {what}" for what, count in counts.most_common())


def _send_one(session: Session, request: CommandRequest) -> None:
    show = values.suggested("command show", request.id, "--history")
    if isinstance(request, RedriveCommand):
        request.unless_cancelled = False  # Naming the command overrides a request to cancel it.
    status = session.ask(GetStatus()) if isinstance(request, CancelCommand) else None
    try:
        body = session.ask(request)
    except WrongState as error:
        if not (status and (found := session.ask(GetCommand(request.id))).cancel_asked_ns):
            raise
        if not (status.is_held and found.state == "in-doubt"):
            error.message += "; only the request is committed"
            error.add_note(PARTLY_COMMITTED)
            raise
        # A restore leaves many commands in doubt. The request keeps this one from running, which is all that it can do.
        body = Decision(found.id, "requested", False, found.state, found.attempt, found.error)
    except OutcomeUnknown as error:
        error.next_step = show
        raise
    footer = [_requested(status), f"to see the outcome:  {show}"] if status and not body.definite else []
    session.render.show("CommandDecision", body, _columns(session, bool(status)), footer=footer)


def _columns(session: Session, are_cancelled: bool) -> Sequence[str]:
    """A cancelled command keeps the operator's note as its error, which a person would read as a failed request."""
    return _COLUMNS[:-1] if are_cancelled and session.render.format == "table" else _COLUMNS


def _requested(status: Status) -> str:
    doubt = "an attempt is running or may have been applied"
    if status.is_held:
        doubt = "the old cluster may have executed it, and the resource is asked about that only after the release"
    return f"the cancellation is recorded, and no attempt of a 'requested' command starts any more; {doubt}"


def _send_many(session: Session, verb: str, batch: RequestBatch, status: Status) -> None:
    async def run(client: Client) -> None:
        async with in_background(_show_progress(session.render, batch)):
            await batch.run(client)

    try:
        session.run(run)
    finally:  # Report the requests that were completed, even after an interrupt.
        items = list(batch.answers.values())
        counts = Counter(item["did"] for item in items)
        summary = f"{len(items):,} matched: {_tally(counts)}" if items else "no command matches"
        body = {"action": verb, "dry_run": False, "matched": len(items), "counts": dict(counts), "items": items}
        columns = _columns(session, verb == "cancel" and not batch.errors)
        footer = [summary, _requested(status)] if counts["requested"] and not batch.cluster_goes_on else [summary]
        session.render.show("CommandDecisionList", body, columns, rows="items", footer=footer)
        if batch.cluster_goes_on:
            session.render.warning("the cluster goes on to cancel the 'requested' commands, and starts none of them")
    if batch.errors:
        error = next((each for each in batch.errors if isinstance(each, OutcomeUnknown)), batch.errors[0])
        done = len(items) - counts["refused"] - counts["skipped"] - counts["unknown"]
        error.message = f"{done:,} of {len(items):,} requests are known to be committed; {error.message}"
        if done or (verb == "cancel" and not batch.stopped):  # The log has the selection, even if it came too late.
            error.add_note(PARTLY_COMMITTED)
        raise error


async def _show_progress(render: Renderer, batch: RequestBatch) -> None:
    while True:
        await asyncio.sleep(PROGRESS_EVERY_S)
        ended, total = batch.answered, len(batch.answers)
        render.notice(f"{ended:,} of {total:,} commands", kind="RequestProgress", ended=ended, total=total)
