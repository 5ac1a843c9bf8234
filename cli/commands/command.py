"""``fencepost command list|show|watch``: commands and their outcomes."""

from __future__ import annotations

import asyncio
import functools
from collections.abc import Callable, Collection
from typing import Any

import click

from ...raft.core.errors import CheckFailed, CommandFailed
from ...raft.outbox.operation import TERMINAL, OperationState
from ...raft.values import suggested
from ...transport.client.api import Client
from ..app import Session, subcommand
from ..output import Column

PAGE = 500
POLL_S = 0.1


_IDENTITY = ("id", "resource", "effect", "lane", "state", "index")
LIST_COLUMNS = (*_IDENTITY, "attempt", "token", "submitted=submitted_ns", "error")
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
    "waits for=waiting_reason",
    "payload",
)
_ATTEMPT = Column("attempt", lambda row: row.get("attempt") or None)
_HISTORY_COLUMNS = ("index", "time=time_ns", "state", _ATTEMPT, "token", "note")


def filter_options(states: Collection[str], *, limit: int | None = None) -> Callable[[Any], Any]:
    """The options that select commands: ``state``, and the keyword arguments of :func:`find_commands`."""
    options = (
        click.option("--state", type=click.Choice([str(state) for state in states]), help="Only this state."),
        click.option("--resource", help="Only this resource."),
        click.option("--effect", help="Only this effect."),
        click.option("--lane", help="Only this lane."),
        click.option(
            "-n", "--limit", type=click.IntRange(1), default=limit, show_default=True, help="At most this many."
        ),
        click.option("--after-index", type=click.IntRange(0), help="Only commands after this log index."),
    )
    return lambda command: functools.reduce(lambda inner, option: option(inner), reversed(options), command)


async def find_commands(
    client: Client, states: Collection[str], *, limit: int | None, after_index: int | None, **fields: str | None
) -> tuple[list[dict[str, Any]], int | None]:
    """The matching commands in log order, and the index to continue after if ``limit`` ended the search."""
    wanted = {key: value for key, value in fields.items() if value or (key == "lane" and value is not None)}
    filters = {**wanted, **({"state": min(states)} if len(states) == 1 else {"states": list(states)})}
    found: list[dict[str, Any]] = []
    following: int | None = after_index or 0
    while following is not None and len(found) != limit:
        size = PAGE if limit is None else min(PAGE, limit - len(found))
        page = await client.call("command.list", {**filters, "limit": size, "after_index": following}, leader=True)
        # Older nodes ignore "states" and "effect".
        found += [
            row
            for row in page["commands"]
            if (not states or row["state"] in states) and all((row[key] or "") == wanted[key] for key in wanted)
        ]
        following = page["next_after"] or None  # A short or empty page need not be the last.
    return found, following


@subcommand(
    "list",
    examples=("fencepost command list", "fencepost command list --state failed --resource ledger --limit 20"),
    help="List commands in log order.",
)
@filter_options(list(OperationState), limit=100)
def list_commands(session: Session, state: str | None, **filters: Any) -> None:
    found, following = session.run(lambda client: find_commands(client, [state] if state else [], **filters))
    render = session.render
    more = following is not None
    footer = [f"more: --after-index {following}"] if more else []
    body = {"items": found, "next_after_index": following}
    render.show("CommandList", body, LIST_COLUMNS, rows="items", footer=footer)
    if more and render.format in ("tsv", "jsonl"):
        # These formats have no footer.
        render.notice(footer[0])


@subcommand(
    examples=("fencepost command show order-1001", "fencepost command show order-1001 --history"),
    short_help="Show one command.",
    help="Show the state and result of one command. --history adds each step, with its attempt and token.",
)
@click.argument("operation_id", metavar="ID")
@click.option("--history", is_flag=True, help="Show each state change.")
def show(session: Session, operation_id: str, history: bool) -> None:
    found = session.ask_leader("command.get", id=operation_id)
    rows = found.get("history") or []
    if not history:
        found.pop("history", None)
    render = session.render
    if history and render.format == "tsv":
        render.show("CommandHistory", {"items": rows}, _HISTORY_COLUMNS, rows="items")
        return
    render.show("Command", found, _SHOW_COLUMNS)
    if history and render.format == "table":
        render.line("")
        render.show("CommandHistory", {"items": rows}, _HISTORY_COLUMNS, rows="items")


@subcommand(
    examples=("fencepost command watch order-1001", "fencepost command watch order-1001 --timeout 10s -o jsonl"),
    short_help="Follow one command to its end.",
    help="Print every step of one command until it has ended. Exit code 0 when it succeeded, 8 when it failed or "
    "did not end within --timeout (default: no limit).",
)
@click.argument("operation_id", metavar="ID")
async def watch(session: Session, operation_id: str) -> None:
    render = session.render
    seen: list[Any] = []
    last = "unknown"
    limit_ns = session.settings.timeout_ns
    try:
        async with asyncio.timeout(None if limit_ns is None else limit_ns / 1e9), session.client() as client:
            while not render.closed:
                found = await client.call("command.get", {"id": operation_id}, leader=True)
                rows = found.get("history") or []
                # A long history is trimmed, so positions do not identify rows.
                render.follow("CommandStep", [row for row in rows if row not in seen], _HISTORY_COLUMNS)
                seen = rows
                last = str(found["state"])
                if last in TERMINAL:
                    break
                await asyncio.sleep(POLL_S)
    except TimeoutError:
        raise CheckFailed(
            f"command {operation_id} is {last} and did not end in time",
            next_step=suggested("command show", operation_id, "--history"),
        ) from None
    if last in TERMINAL and last != OperationState.SUCCEEDED:
        raise CommandFailed(
            f"command {operation_id} was committed and is {last}: {found.get('error') or 'no reason given'}",
            next_step=suggested("command show", operation_id, "--history"),
        )
