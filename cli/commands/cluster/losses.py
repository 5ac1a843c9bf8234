"""``fencepost cluster losses|redo|accept``: what was lost when the log or a database went back in time."""

from collections.abc import Sequence
from contextlib import suppress
from typing import Literal

import click

from ....api.losses import LISTED_MAX, AcceptLoss, CheckLosses, ListLosses, LostCommand, RedoEffects
from ....api.method import TIMEOUT_S, to_wire
from ....base.errors import Busy, NotFound
from ....base.values import suggested
from ....client.api import Client
from ...app import Session, subcommand
from ...output import Column, Columns, Renderer
from ..completers import resource_names

TABLE_ROWS = 100
"""The default length of a table. The other formats are complete by default, because programs act on them."""
_DETAILS = ("payload", "result", "submitted_ns", "finished_ns")

_note_option = click.option("--note", default="", help="The reason, for the log and the audit.")


@subcommand(
    examples=("fencepost cluster losses --details", "fencepost cluster losses ledger --lost effect -o json"),
    help="List the commands whose rows, cancellations or effects the source or resource NAME has lost, or those of "
    "all. A held command does not start until you run 'cluster accept'. 'cluster redo' repairs lost effects. The "
    "leader reads the databases first, and answers BUSY if it cannot do so within --timeout.",
)
@click.argument("name", default="", metavar="[NAME]")
@click.option("--lost", type=click.Choice(["row", "cancellation", "effect"]), help="Only this kind of loss.")
@click.option("--accepted", is_flag=True, help="Also list the losses that were accepted or are being redone.")
@click.option("--details", is_flag=True, help="Also show each command's payload, result and time.")
@click.option("--recorded", is_flag=True, help="List what is recorded so far, without reading the databases.")
@click.option(
    "-n", "--limit", type=click.IntRange(1), help=f"At most this many. Default: {TABLE_ROWS} in a table, otherwise all."
)
@click.option("--after", type=click.IntRange(0), default=0, help="Continue where an earlier list ended.")
def losses(
    session: Session,
    name: str,
    lost: Literal["row", "cancellation", "effect"] | None,
    accepted: bool,
    details: bool,
    recorded: bool,
    limit: int | None,
    after: int,
) -> None:
    render = session.render
    query = ListLosses(name=name, lost=lost or "", accepted=accepted, after=after, details=details)
    if not (recorded or after):
        _check(session, name)
    limit = limit or (TABLE_ROWS if render.format == "table" else None)
    found, following = session.run(lambda client: _read_pages(client, query, limit))
    footer = [f"more: --after {following}"] if following else []
    body = {"items": found, "next_after": following}
    render.show("LossList", body, _columns(render, details), rows="items", footer=footer)
    if footer and render.format in ("tsv", "jsonl"):  # These formats have no footer.
        render.notice(footer[0])


def _check(session: Session, name: str) -> None:
    try:
        with suppress(NotFound):  # The list reports an unknown name too.
            session.ask(CheckLosses(name), timeout_s=TIMEOUT_S)
    except Busy as error:
        recorded = suggested("cluster losses", name, "--recorded") if name else "fencepost cluster losses --recorded"
        raise Busy(error.message, next_step=f"{error.next_step}; for a list that may be short:  {recorded}") from error


async def _read_pages(client: Client, query: ListLosses, limit: int | None) -> tuple[list[LostCommand], int | None]:
    """The losses, and the position to continue after if ``limit`` ended the list."""
    found: list[LostCommand] = []
    while limit is None or len(found) < limit:
        query.limit = LISTED_MAX if limit is None else min(limit - len(found), LISTED_MAX)
        page = await client.ask(query)
        found += page.commands
        if not page.next_after:
            return found, None
        query.after = page.next_after
    return found, query.after


def _columns(render: Renderer, details: bool) -> Columns:
    if render.format == "tsv":
        return [each for each in LostCommand.__struct_fields__ if details or each not in _DETAILS]
    more = ("submitted=submitted_ns", "payload", "result") if details else ()
    return ("id", "lost", "from=name", "resource", "effect", "lane", "state", Column("note", _note), *more)


def _note(row: LostCommand) -> str:
    notes = {
        "held": row.held,
        "may have been applied": row.may_have_been_applied,
        f"follow-up of {row.follows}": row.follows,
        "its row is lost too": row.row_lost and row.lost != "row",
        "asked to be cancelled": row.cancel_asked and row.lost == "effect",
        "accepted": row.accepted,
    }
    return ", ".join(note for note, applies in notes.items() if applies)


@subcommand(
    examples=("fencepost cluster redo ledger --note 'failover at 03:10'", "fencepost cluster redo ledger -o json"),
    help="Execute the commands again that had succeeded, and whose effects RESOURCE has lost. Each keeps its id and "
    "goes to the end of its lane. Unless you give its ID, a command is skipped if its row is lost too, if it was "
    "to be cancelled, or if it is a follow-up that a newer one replaces. If a redone handler enqueues a lost row "
    "again, the lost effects of that row's command are redone as well.",
)
@click.argument("resource", shell_complete=resource_names)
@click.argument("ids", nargs=-1, metavar="[ID]...")
@_note_option
def redo(session: Session, resource: str, ids: tuple[str, ...], note: str) -> None:
    body = session.ask(RedoEffects(resource, ids, note))
    lines = _id_lines("runs again", body.commands, body.redone)
    lines += [f"waits for a scheduled command of its lane: {each}" for each in body.behind_scheduled]
    if body.behind_scheduled:
        lines.append("to let it run now, cancel the scheduled command, and submit that again under a new id")
    if body.skipped:
        which = suggested("cluster losses", resource)
        lines.append(f"skipped: {body.skipped:,} with a lost row, a cancellation or a newer follow-up; see {which}")
    session.render.show_text("ClusterRedo", to_wire(body), lines or ["there is nothing to redo"])


@subcommand(
    examples=(
        "fencepost cluster accept ledger --cancel --take-new-rows --note 'the lost orders were refunded'",
        "fencepost cluster accept",
    ),
    help="End the disagreements that status reports for the source or resource NAME, or all of them, and stop missing "
    "a source that is no longer defined. What was lost stays lost, so run 'cluster losses' and 'cluster redo' first. "
    "Unfinished commands whose rows are lost now run, unless you give --cancel. A cluster that had halted executes its "
    "unfinished commands, including those that a newer copy has executed or cancelled, so cancel those first with "
    "'command cancel'.",
)
@click.argument("name", default="", metavar="[NAME]")
@click.option("--cancel", is_flag=True, help="Cancel the unfinished commands whose rows are lost, without follow-ups.")
@click.option(
    "--take-new-rows",
    is_flag=True,
    help="Run the rows that have the id of a lost row as new work, under that id and a suffix such as ~reused-2. A "
    "cancellation of the original id reaches them.",
)
@click.option("--apart", is_flag=True, help="Accept only that the resource NAME has left the database of its sources.")
@_note_option
def accept(session: Session, name: str, cancel: bool, take_new_rows: bool, apart: bool, note: str) -> None:
    if apart and (cancel or take_new_rows or not name):
        raise click.UsageError("--apart needs the NAME of a resource, and accepts no losses")
    request = AcceptLoss(name, note, cancel=cancel, take_new_rows=take_new_rows, apart=apart)
    body = session.ask(request, timeout_s=TIMEOUT_S)
    lines = [f"accepted: {each.message}" for each in body.accepted]
    lines += [f"accepted: source {each!r} is no longer defined" for each in body.forgotten]
    lines += [f"not tried again, but may have been applied: {each}" for each in body.too_late]
    others = [each for each in body.commands if each not in body.too_late]
    lines += _id_lines("cancelled" if cancel else "runs", others, body.unfinished - len(body.too_late))
    lines += [f"new rows of source {each!r} now run if they have the id of a lost row" for each in body.takes_new_rows]
    session.render.show_text("ClusterAccept", to_wire(body), lines or ["there is nothing to accept"])


def _id_lines(verb: str, ids: Sequence[str], total: int) -> list[str]:
    rest = [f"and {total - len(ids):,} more"] if total > len(ids) else []
    return [f"{verb}: {each}" for each in ids] + rest
