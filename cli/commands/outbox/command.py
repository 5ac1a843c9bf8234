"""``fencepost command list|show|watch``: commands and their outcomes."""

import asyncio
import functools
from collections.abc import Callable, Collection, Sequence
from typing import Any

import click

from ....api.commands import (
    LIST_LIMIT_MAX,
    CommandDetail,
    CommandSummary,
    FollowUpLink,
    GetCommand,
    ListCommands,
    Transition,
)
from ....api.method import to_wire
from ....api.sources import FindRows
from ....base.errors import CheckFailed, CommandFailed, FencepostError, NotFound
from ....base.values import encodable, suggested
from ....client.api import Client
from ....client.listing import Listing
from ....outbox.state.command_state import CommandState
from ....outbox.state.record import TERMINAL
from ...app import Session, subcommand
from ...output import Column, Renderer
from ...payload import past_time
from ..completers import effect_names, resource_names

POLL_S = 0.1


_IDENTITY = ("id", "resource", "effect", "lane", "state", "index")
_TIMES = (
    "submitted=submitted_ns",
    "due=not_before_ns",
    "deadline=deadline_ns",
    "unwanted=cancel_asked_ns",
    "finished=finished_ns",
)
_SHOW_COLUMNS = (
    *_IDENTITY,
    "term",
    "attempt",
    "token",
    *_TIMES,
    "result",
    "error",
    Column("waiting", lambda row: row.explanation or row.waiting_reason or None),
    "payload",
    Column("metadata", lambda row: row.metadata or None),
    "follows",
    Column("enqueued by", lambda row: row.enqueued_by and f"entry {row.enqueued_by}"),
    Column("follow-ups", lambda row: ", ".join(map(_follow_up_text, row.follow_ups)) or None),
    "next try=earliest_try_ns",
)
_ATTEMPT = Column("attempt", lambda row: row.attempt or None)
_HISTORY_COLUMNS = ("index", "time=time_ns", "state", _ATTEMPT, "token", "note")


def list_columns(render: Renderer, rows: Sequence[CommandSummary]) -> list[Column | str]:
    columns: list[Column | str] = [*_IDENTITY, "attempt", "token", "submitted=submitted_ns", "error"]
    if render.format == "tsv":  # Scripts read these columns by position.
        columns.append("due=not_before_ns")
        return columns
    columns[columns.index("state")] = Column("state", _state_text)
    if any(row.scheduled for row in rows):
        columns.insert(-1, "due=not_before_ns")
    if any(row.follows for row in rows):
        columns.insert(1, "follows")
    return columns


def _state_text(row: CommandSummary) -> str:
    is_unwanted = bool(row.cancel_asked_ns) and row.state is not CommandState.CANCELLED
    return row.state + " (scheduled)" * row.scheduled + " (cancel requested)" * is_unwanted


def _follow_up_text(link: FollowUpLink) -> str:
    return f"{link.id} (reports {link.ending} to {link.resource}.{link.effect}: {link.state})"


def filter_options(states: Collection[str], *, limit: int | None = None) -> Callable[[Any], Any]:
    """Add the options that filter commands.

    The decorated function receives ``state``, ``limit``, and the other options as arguments for :func:`query_of`.
    """
    options = (
        click.option("--state", type=click.Choice([str(state) for state in states]), help="Only this state."),
        click.option("--resource", help="Only this resource.", shell_complete=resource_names),
        click.option("--effect", help="Only this effect.", shell_complete=effect_names),
        click.option("--lane", help="Only this lane."),
        click.option("--scheduled/--due", default=None, help="Only those not due yet. --due selects the others."),
        click.option("--prefix", metavar="TEXT", help="Only ids that begin with this."),
        click.option("--search", metavar="TEXT", help="Only ids that contain this."),
        click.option("--error", metavar="TEXT", help="Only errors that contain this, in any letter case."),
        click.option(
            "--since", "since_ns", metavar="TIME", callback=past_time,
            help="Only commands submitted from then on: 2h (ago), 2027-01-31 (00:00 UTC) or 2027-01-31T08:00Z.",
        ),
        click.option("--until", "until_ns", metavar="TIME", callback=past_time, help="Only those submitted earlier."),
        click.option(
            "-n", "--limit", type=click.IntRange(1), default=limit, show_default=True, help="At most this many."
        ),
        click.option("--after-index", type=click.IntRange(0), help="Continue after the command at this log index."),
    )  # fmt: skip
    return lambda command: functools.reduce(lambda inner, option: option(inner), reversed(options), command)


def query_of(states: Collection[str], **fields: Any) -> ListCommands:
    given = {key: value for key, value in fields.items() if value is not None}
    if any(isinstance(value, str) and value != encodable(value) for value in given.values()):
        raise click.UsageError("a filter is not valid UTF-8")
    return ListCommands(states=tuple(map(CommandState, states)), **given)


@subcommand(
    "list",
    examples=("fencepost command list", "fencepost command list --newest --since 2h --state failed --error timeout"),
    help="List commands in log order, or newest first.",
)
@click.option("--newest", "order", flag_value="newest", default=None, help="Newest first.")
@filter_options(list(CommandState), limit=100)
async def list_commands(session: Session, state: str | None, limit: int, **filters: Any) -> None:
    render, query = session.render, query_of([state] if state else [], **filters)
    end: dict[str, Any] = {}
    printed = 0
    async with session.client(timeout_s=10) as client:
        listing = Listing(client, query, limit)
        try:
            with render.listing("CommandList", end=end) as add:
                while not render.closed and (rows := await _next_rows(listing, render)):
                    add(rows, list_columns(render, rows))
                    printed = rows[-1].index
                if not printed:
                    add([], list_columns(render, []))
                end["next_after_index"] = query.after_index or None  # The listing has moved it to the next page.
        except FencepostError:
            if printed:
                render.warning(f"the list is incomplete; for the rest, add --after-index {printed}")
            raise
    if query.after_index and render.format != "json" and not render.closed:
        # TSV and JSON lines have no footer, so they get the hint as a notice.
        (render.line if render.format == "table" else render.notice)(f"more: --after-index {query.after_index}")


async def _next_rows(listing: Listing, render: Renderer) -> list[CommandSummary]:
    """A table gets many rows at a time even if the pages are short, so that its columns line up."""
    if render.format != "table":
        return await listing.next_page()
    rows: list[CommandSummary] = []
    while len(rows) < LIST_LIMIT_MAX and (page := await listing.next_page()):
        for row in page:
            row.result = None  # The table has no such column, and a thousand results could be huge.
        rows += page
    return rows


@subcommand(
    examples=("fencepost command show order-1001", "fencepost command show order-1001 --history"),
    help="Show the state and result of one command. --history adds each step, with its attempt and token. "
    "If the command is still a row in a source, the error NOT_FOUND says why it waits there.",
)
@click.argument("operation_id", metavar="ID")
@click.option("--history", is_flag=True, help="Show each state change.")
def show(session: Session, operation_id: str, history: bool) -> None:
    found = session.run(lambda client: _get(client, operation_id))
    render = session.render
    if history and render.format == "tsv":
        render.show("CommandHistory", {"items": found.history}, _HISTORY_COLUMNS, rows="items")
        return
    body = {key: value for key, value in to_wire(found).items() if history or key != "history"}
    render.show("Command", body if render.machine else found, _SHOW_COLUMNS)
    if history and render.format == "table":
        render.line("")
        render.show("CommandHistory", {"items": found.history}, _HISTORY_COLUMNS, rows="items")


async def _get(client: Client, operation_id: str) -> CommandDetail:
    """Fetch a command from the cluster.

    If the cluster does not have it, search the outbox tables of the sources, so that the error can say where it waits.
    """
    try:
        return await client.ask(GetCommand(operation_id))
    except NotFound as missing:
        try:
            waiting = await client.ask(FindRows(operation_id))
        except FencepostError:  # The leader is too old to search sources, or the caller lacks the right.
            raise missing from None
    for row in waiting.rows[:1]:
        where = f"{operation_id!r} is not in the log yet; it is row {row.id} of source {row.source!r}"
        raise NotFound(f"{where}: {row.explanation}", next_step=row.remedy)
    try:
        # Ask again, because the row may have moved from its source into the log just before the search.
        return await client.ask(GetCommand(operation_id))
    except NotFound as missing:
        missing.tried = tuple(f"source {name!r} could not be searched: {why!r}" for name, why in waiting.errors.items())
        raise


@subcommand(
    examples=("fencepost command watch order-1001", "fencepost command watch order-1001 --timeout 10s -o jsonl"),
    help="Print every step of one command until it has ended. Exit code 0 when it succeeded, 8 when it failed or "
    "did not end within --timeout (default: no limit).",
)
@click.argument("operation_id", metavar="ID")
async def watch(session: Session, operation_id: str) -> None:
    render = session.render
    seen: list[Transition] = []
    last = "unknown"
    limit_ns = session.settings.timeout_ns
    try:
        async with asyncio.timeout(None if limit_ns is None else limit_ns / 1e9), session.client() as client:
            while not render.closed:
                found = await client.ask(GetCommand(operation_id))
                # Find new rows by comparing values. Positions are unreliable, because long histories are trimmed.
                render.follow("CommandStep", [row for row in found.history if row not in seen], _HISTORY_COLUMNS)
                seen, last = found.history, found.state
                if last in TERMINAL:
                    break
                await asyncio.sleep(POLL_S)
    except TimeoutError:
        raise CheckFailed(
            f"command {operation_id} is {last} and did not end in time",
            next_step=suggested("command show", operation_id, "--history"),
        ) from None
    if last in TERMINAL and last != CommandState.SUCCEEDED:
        raise CommandFailed(
            f"command {operation_id} was committed and is {last}: {found.error or 'no reason given'}",
            next_step=suggested("command show", operation_id, "--history"),
        )
