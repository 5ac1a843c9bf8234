"""``fencepost resource mode``: how strictly a resource treats writes without a token."""

import click

from ....api.resources import ResourceMode, SetMode
from ....base.settings import PAUSE, format_duration
from ...app import Session, subcommand
from ...output import Column
from ..completers import resource_names
from ..parameters import SettingType


@subcommand(
    examples=("fencepost resource mode ledger", "fencepost resource mode ledger observe"),
    help="Show how a resource treats writes without a token, or advance its mode: from off to observe, which counts "
    "them, then to enforce, which refuses them. A mode cannot be reverted.",
)
@click.argument("name", metavar="NAME", shell_complete=resource_names)
@click.argument("wanted", metavar="[observe|enforce]", type=click.Choice(["observe", "enforce"]), required=False)
@click.option(
    "--after",
    type=SettingType(PAUSE),
    default="24h",
    show_default=True,
    metavar="DURATION",
    help="For enforce: how long there must have been no write without a token.",
)
def mode(session: Session, name: str, wanted: str | None, after: int) -> None:
    body = session.ask(SetMode(name, wanted or "", after))
    guarded = Column("guarded", lambda row: " ".join(row.guarded))
    columns = ("resource", "mode", "unfenced", "would reject", guarded, Column("said", _summary))
    session.render.show("ResourceMode", body, columns)
    if body.unguarded:
        session.render.warning(f"effects write to {', '.join(body.unguarded)}, which cannot be monitored")


def _summary(row: ResourceMode) -> str:
    """Say how long the resource has gone without a write that lacks a fencing token.

    An operator uses this to decide whether it is safe to start refusing such writes.
    """
    if row.mode == "off":
        return "writes without a token are not monitored"
    quiet_ns = row.now_ns - (row.last_unfenced_ns or row.observed_ns or row.now_ns)
    quiet = format_duration(max(quiet_ns // 1_000_000_000, 0) * 1_000_000_000)
    if row.last_unfenced_ns:
        found = f"no unfenced write for {quiet}"
    else:
        found = f"no unfenced write since monitoring began {quiet} ago"
    return found if row.mode == "observe" else f"writes without a token are refused; {found}"
