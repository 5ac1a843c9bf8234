"""``fencepost cluster upgrade``: raises the feature level."""

from __future__ import annotations

from collections.abc import Iterator

import click

from ....api.cluster import UpgradeCluster
from ....api.method import R, Request, to_wire
from ....api.status import GetStatus, Status
from ....base.errors import NotFound
from ....base.levels import CLUSTER_ENTRIES_LEVEL
from ....raft.core.level import FIRST_VERSIONS, LevelTooLow, UpgradeRefused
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
        body = ask_upgraded_leader(session, UpgradeCluster(dry_run=True))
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
        ask_upgraded_leader(session, UpgradeCluster())
        line = f"raised the feature level from {before} to {level}"
    session.render.show_text("ClusterUpgrade", {**to_wire(body), "dry_run": dry_run}, [line])


def ask_upgraded_leader(session: Session, request: Request[R], level: int = CLUSTER_ENTRIES_LEVEL) -> R:
    """Send a request that came with the feature level ``level``. Raises LevelTooLow if the leader is older."""
    try:
        return session.ask(request)
    except NotFound as error:
        if not error.message.startswith("no method"):
            raise
        needed, leader = FIRST_VERSIONS[level], session.ask(GetStatus())
        raise LevelTooLow(
            f"the leader, {leader.node_id}, supports only level {leader.supported_level}",
            next_step=f"once every member runs {needed} or later:  fencepost cluster upgrade",
        ) from None


def level_lines(status: Status) -> Iterator[str]:
    """The lines that ``status`` prints if the leader supports a higher feature level than the cluster uses."""
    level, supported = status.feature_level, status.supported_level
    if level < supported:
        yield f"feature level {level} of {supported}; once every member is upgraded:  fencepost cluster upgrade"
