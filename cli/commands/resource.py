"""``fencepost resource list|fences|claim|release``: the protected resources, and their fences."""

from __future__ import annotations

import click

from ...raft.api.method import to_wire
from ...raft.api.resources import ClaimResource, GetFences, ReleaseResource
from ...raft.api.status import GetStatus
from ..app import Session, confirm, dry_run_option, subcommand, yes_option
from .completers import resource_names
from .status_notes import guarantee_warnings

RELEASE_TIMEOUT_S = 300.0
"""Deleting a large ledger is slow."""

_COLUMNS = ("resource=name", "kind", "guarantee", "token", "holder", "activation", "error")


@subcommand(
    examples=("fencepost resource fences", "fencepost resource fences -o json"),
    short_help="Show the fence of every resource.",
    help="Read the fence stored in each resource: token (incarnation.term), holder and activation state.",
)
def fences(session: Session) -> None:
    rows = [{"name": name, **to_wire(each)} for name, each in session.ask(GetFences()).resources.items()]
    session.render.show("ResourceFenceList", {"items": rows}, _COLUMNS, rows="items")


_LIST_COLUMNS = (
    "resource=name",
    "kind",
    "guarantee",
    "activation",
    "token",
    "pending",
    "under way=in_flight",
    "dead",
    "in doubt",
    "error=last_error",
)


@subcommand(
    "list",
    examples=("fencepost resource list", "fencepost resource list -o json"),
    short_help="List resources and their state.",
    help="List the leader's resources with their guarantee, activation state, and the number of commands that are "
    "pending, running, dead or in doubt.",
)
def list_resources(session: Session) -> None:
    status = session.ask(GetStatus())
    rows = [{"name": name, **to_wire(each)} for name, each in sorted(status.resources.items())]
    session.render.show("ResourceList", {"items": rows}, _LIST_COLUMNS, rows="items")
    for warning in guarantee_warnings(status):
        session.render.warning(warning)


@subcommand(
    examples=("fencepost resource claim ledger", "fencepost resource claim ledger -o json"),
    short_help="Claim a resource's fence again.",
    help="Make the leader claim a resource's fence again. Use it after restoring the resource from a backup, which "
    "has an older token. Nothing is executed there until the claim succeeds.",
)
@click.argument("name", shell_complete=resource_names)
def claim(session: Session, name: str) -> None:
    session.render.show("ResourceClaim", session.ask(ClaimResource(name)), ("resource", "token"))


@subcommand(
    examples=("fencepost resource release ledger --dry-run", "fencepost resource release ledger --yes"),
    short_help="Take over the ledger of a deleted cluster.",
    help="Free a resource that answers WRONG_CLUSTER because its ledger belongs to a cluster that no longer exists. "
    "Run it against the new cluster. It deletes the old cluster's deduplication records and lane positions, and keeps "
    "your data and the fence mode. Asks for the old cluster's id first.",
)
@click.argument("name", shell_complete=resource_names)
@dry_run_option
@yes_option
def release(session: Session, name: str, dry_run: bool, yes: bool) -> None:
    body = session.ask(ReleaseResource(name))
    owner = body.owner
    if owner is None:
        session.render.notice(
            f"nothing to release: no other cluster owns {name}. A cluster that was recreated with the same id "
            "cannot be told from the old one; give it a new id"
        )
    else:
        session.render.warning(
            f"{name} belongs to cluster {owner}. After a release that cluster is refused there, and its operation "
            "ids take effect again if they are resubmitted. Your data is kept"
        )
        if not dry_run:
            if not yes:
                confirm(f"Release {name}", cluster_id=owner)
            body = session.ask(ReleaseResource(name, owner), timeout_s=RELEASE_TIMEOUT_S)
    columns = ("resource", "owner", "token", "holder", "released")
    session.render.show("ResourceRelease", {**to_wire(body), "dry_run": dry_run}, columns)
