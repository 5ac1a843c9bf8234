"""``fencepost cluster accept``: ends a disagreement between the log and a source or a fence."""

from __future__ import annotations

import click

from ....api.losses import AcceptLoss
from ....api.method import to_wire
from ...app import Session, subcommand


@subcommand(
    examples=(
        "fencepost cluster accept ledger --note 'the orders of Monday were entered again'",
        "fencepost cluster accept",
    ),
    short_help="Accept that the log or a database has lost data.",
    help="End the disagreements that status reports for the source or resource NAME, or all of them, and stop missing "
    "a source that is no longer defined. What was lost stays lost. A cluster that had halted executes its unfinished "
    "commands, including those that a newer copy has executed or cancelled, so cancel those first.",
)
@click.argument("name", default="", metavar="[NAME]")
@click.option("--note", default="", help="The reason, for the log and the audit.")
def accept(session: Session, name: str, note: str) -> None:
    body = session.ask(AcceptLoss(name, note))
    lines = [f"accepted: {each.message}" for each in body.accepted]
    lines += [f"accepted: source {each!r} is no longer defined" for each in body.forgotten]
    session.render.show_text("ClusterAccept", to_wire(body), lines or ["there is nothing to accept"])
