"""``fencepost cluster allow``: lets a drill use its resources and sources."""

import click

from ....api.drill import AllowUse
from ....api.method import to_wire
from ....base.drills import allow_command
from ...app import Session, subcommand

ALLOW_TIMEOUT_S = 30.0
_CHECKED = "no living cluster uses it"
_UNCHECKED = "could not check whether a living cluster uses it"


@subcommand(
    examples=("fencepost cluster allow ledger", "fencepost cluster allow ledger -o json"),
    help="Let a cluster that was restored with --drill use the resources and sources NAME. The leader first watches "
    "them for some seconds. If a living cluster uses one, nothing is allowed. The answer says which could not be "
    "checked. A permission ends when its name leads to another database or address.",
)
@click.argument("names", nargs=-1, required=True, metavar="NAME...")
def allow(session: Session, names: tuple[str, ...]) -> None:
    body = session.ask(AllowUse(names), timeout_s=ALLOW_TIMEOUT_S)
    lines = [
        f"allowed: {each.subject} {each.name}; {_CHECKED if each.checked else _UNCHECKED}" for each in body.allowed
    ]
    if body.waiting:
        lines.append(f"the drill still waits for:  {allow_command(body.waiting)}")
    session.render.show_text("ClusterAllow", to_wire(body), lines)
