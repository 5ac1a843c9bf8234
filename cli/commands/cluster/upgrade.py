"""``fencepost cluster upgrade``: raises the feature level."""

from collections.abc import Iterator

import click

from ....api.cluster import UpgradeCluster
from ....api.method import to_wire
from ....api.status import Status
from ....raft.core.level import UpgradeRefused
from ...app import Session, at_terminal, confirm, subcommand
from .member import refusal_text, refused_members


@subcommand(
    examples=("fencepost cluster upgrade --dry-run", "fencepost cluster upgrade --yes"),
    help="Enable the features of this version, once every member runs it. Afterwards, older versions can neither "
    "join the cluster nor open its data.",
)
@click.option("--dry-run", is_flag=True, help="Check the members and change nothing.")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation at a terminal.")
def upgrade(session: Session, dry_run: bool, yes: bool) -> None:
    try:
        body = session.ask(UpgradeCluster(dry_run=True))
    except UpgradeRefused as error:
        error.tried = (*error.tried, *map(refusal_text, refused_members(session)))
        raise
    before, level = body.previous_level, body.feature_level
    if before == level:
        line = f"the feature level is already {level}"
    elif dry_run:
        line = f"every member supports feature level {level}; nothing was changed"
    else:
        if at_terminal() and not yes:
            confirm(f"Raise the feature level from {before} to {level}, which cannot be undone")
        session.ask(UpgradeCluster())
        line = f"raised the feature level from {before} to {level}"
    session.render.show_text("ClusterUpgrade", {**to_wire(body), "dry_run": dry_run}, [line])


def level_lines(status: Status) -> Iterator[str]:
    """The lines that ``status`` prints if the leader supports a higher feature level than the cluster uses."""
    level, supported = status.feature_level, status.supported_level
    if level < supported:
        yield f"feature level {level} of {supported}; once every member is upgraded:  fencepost cluster upgrade"
