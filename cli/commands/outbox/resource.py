"""``fencepost resource list|pause|resume|fences|claim|release``: the protected resources, and their fences."""

import asyncio
import time

import click

from ....api.method import to_wire
from ....api.resources import ClaimResource, GetFences, PauseResource, ReleaseResource, ResumeResource
from ....api.status import GetStatus
from ....base.errors import CheckFailed, FencepostError
from ....client.api import Client
from ....outbox.status import Paused, ResourceStatus
from ...app import Session, confirm, dry_run_option, subcommand, yes_option
from ...output import Column
from ..completers import resource_names
from ..health import health_notes
from ..health.status_notes import guarantee_warnings, pending_column, scheduled_lines

RELEASE_TIMEOUT_S = 300.0
"""The timeout of ``resource release``, which deletes another cluster's records from the ledger and can be slow."""
CLAIM_TIMEOUT_S = 10.0
_REFUSAL_WAIT_S = 2.0
_POLL_S = 0.1

_COLUMNS = ("resource=name", "kind", "guarantee", "token", "holder", "activation", "error")


@subcommand(
    examples=("fencepost resource fences", "fencepost resource fences -o json"),
    help="Read the fence stored in each resource: token (incarnation.term), holder and activation state.",
)
def fences(session: Session) -> None:
    rows = [{"name": name, **to_wire(each)} for name, each in session.ask(GetFences()).resources.items()]
    session.render.show("ResourceFenceList", {"items": rows}, _COLUMNS, rows="items")


def _dispatched(session: Session, released_title: str) -> str:
    """The column of running attempts. Scripts read the header of TSV, so there it keeps its released title."""
    return f"{released_title if session.render.format == 'tsv' else 'dispatched'}=in_flight"


@subcommand(
    "list",
    examples=("fencepost resource list", "fencepost resource list -o json"),
    help="List the leader's resources with their health, guarantee, activation state, and the number of commands "
    "that are pending, dispatched, dead or in doubt.",
)
def list_resources(session: Session) -> None:
    status = session.ask(GetStatus())
    rows = [{"name": name, **to_wire(each)} for name, each in sorted(status.resources.items())]
    render, readings = session.render, health_notes.of_resources(status)
    labels = {each.name: each.label for each in readings}
    columns: list[Column | str] = ["resource=name", "kind", "guarantee", "activation", "token", pending_column(render)]
    columns += [_dispatched(session, "under way"), "dead", "in doubt", "error=last_error"]
    # Scripts read TSV columns by position, so in TSV the health column, which was added later, comes last.
    columns.insert(len(columns) if render.format == "tsv" else 3, Column("health", lambda row: labels[row["name"]]))
    footer = [*health_notes.trouble_lines(readings, render), *scheduled_lines(status.resources, render)]
    render.show("ResourceList", {"items": rows}, columns, rows="items", footer=footer)
    for warning in guarantee_warnings(status):
        render.warning(warning)


_note = click.option("--note", default="", metavar="TEXT", help="The reason, recorded in the log.")


@subcommand(
    examples=("fencepost resource pause ledger", "fencepost resource pause ledger --note 'bank maintenance'"),
    help="Start no more attempts at a resource until it is resumed, also after a failover or restart. Submissions "
    "are still accepted. Attempts that have started run to their end; repeat the command to see whether any is left. "
    "Deadlines and retry horizons keep running, and a warning names the first of each.",
)
@click.argument("name", shell_complete=resource_names)
@_note
def pause(session: Session, name: str, note: str) -> None:
    _show_pause(session, session.ask(PauseResource(name, note)))


@subcommand(
    examples=("fencepost resource resume ledger", "fencepost resource resume ledger --note 'bank is back'"),
    help="End the pause of a resource. It starts with one call, and speeds up as calls succeed.",
)
@click.argument("name", shell_complete=resource_names)
@_note
def resume(session: Session, name: str, note: str) -> None:
    _show_pause(session, session.ask(ResumeResource(name, note)))


def _show_pause(session: Session, reply: Paused) -> None:
    running = _dispatched(session, "in flight")
    ids = Column(running.replace("=in_flight", " ids"), lambda row: " ".join(row.in_flight_ids))
    session.render.show("ResourcePause", reply, ("resource", "paused", "changed", "waiting", running, ids))
    for warning in reply.warnings:
        session.render.warning(warning)


@subcommand(
    examples=("fencepost resource claim ledger", "fencepost resource claim ledger --wait -o json"),
    help="Make the leader claim a resource's fence again. Use it after restoring the resource from a backup, which "
    "has an older token. Nothing is executed there until the claim succeeds, and the leader keeps trying. Exit "
    "code 8 if the resource refuses the claim within two seconds.",
)
@click.argument("name", shell_complete=resource_names)
@click.option("--wait", is_flag=True, help="Wait for the claim. Exit code 8 if it has not succeeded within --timeout.")
@click.option(
    "--new",
    is_flag=True,
    help="If its SQLite file, directory or S3 object is gone, go on with an empty one, without the earlier effects.",
)
async def claim(session: Session, name: str, wait: bool, new: bool) -> None:
    deadline = session.deadline(CLAIM_TIMEOUT_S)
    until = deadline if wait else min(deadline, time.monotonic() + _REFUSAL_WAIT_S)
    async with session.client(timeout_s=CLAIM_TIMEOUT_S) as client:
        claimed = await client.ask(ClaimResource(name, new))  # The leader replies as soon as it has begun the claim.
        try:
            found = await _status_once_claimed(client, name, until)
        except FencepostError:
            if wait:
                raise
            found = None
    is_claimed = found is not None and found.activation == "active"
    if not is_claimed and (wait or (found and found.claim_refused)):
        error = (found and found.last_error) or "the resource has not answered"
        raise CheckFailed(f"resource {name!r} is not claimed: {error}", next_step="fencepost status")
    claimed.token = (found and is_claimed and found.token) or claimed.token  # Another leader may have made the claim.
    footer = [] if is_claimed else ["the claim has begun; --wait tells whether it succeeds"]
    session.render.show("ResourceClaim", claimed, ("resource", "token"), footer=footer)


async def _status_once_claimed(client: Client, name: str, until: float) -> ResourceStatus | None:
    """Also returns once the claim is refused, or the time is over. Any other error may be that of an earlier claim."""
    while True:
        found = (await client.status(timeout_s=max(until - time.monotonic(), _REFUSAL_WAIT_S))).resources.get(name)
        is_answered = found and (found.activation == "active" or (found.claim_refused and found.last_error))
        if is_answered or time.monotonic() >= until:
            return found
        await asyncio.sleep(_POLL_S)


@subcommand(
    examples=("fencepost resource release ledger --dry-run", "fencepost resource release ledger --yes"),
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
