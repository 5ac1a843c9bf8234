"""``fencepost cluster release``: lets a held cluster begin its work."""

from collections.abc import Iterator, Mapping
from itertools import combinations

import click

from ....api.hold import LISTED_MAX, RELEASE_TIMEOUT_S, DueCommand, ReleaseCluster, Released, SourceCheck
from ....api.method import to_wire
from ....api.status import GetStatus, LogStatus, Status
from ....base.errors import FencepostError, WrongState
from ....base.holds import release_without
from ....client.api import Client
from ...app import Session, dry_run_option, subcommand

STATUS_TIMEOUT_S = 2.0
_IN_USE = {
    True: "another cluster is at work on it",
    False: "no other cluster is at work on it",
    None: "whether another cluster is at work on it is not known",
}


@subcommand(
    examples=("fencepost cluster release --dry-run", "fencepost cluster release"),
    help="Let a restored or recovered cluster claim its resources and sources, and execute "
    "commands. The leader first watches the databases for some seconds, and refuses if another cluster is at work on "
    "one. --dry-run lists the commands that would start at once, and says whether each source has gone further than "
    "the backup. It is safe to repeat.",
)
@dry_run_option
@click.option(
    "--limit",
    type=click.IntRange(0, LISTED_MAX),
    default=1000,
    show_default=True,
    metavar="N",
    help="The most commands that --dry-run lists.",
)
@click.option(
    "--unchecked",
    multiple=True,
    metavar="NAME",
    help="Go on if this resource seems to be in use, or if this source cannot be checked. Do not wait for that "
    "source's cancellations while it fails. Repeatable.",
)
def release(session: Session, dry_run: bool, limit: int, unchecked: tuple[str, ...]) -> None:
    async def ask(client: Client) -> tuple[Released, LogStatus | None]:
        _refuse_several_clusters(await client.ask_all(GetStatus(), timeout_s=STATUS_TIMEOUT_S))
        released = await client.ask(ReleaseCluster(dry_run, limit, unchecked))
        return released, (await client.ask(GetStatus())).log if dry_run else None

    body, log = session.run(ask, timeout_s=RELEASE_TIMEOUT_S)
    lines = [line for each in body.sources for line in _source(each)]
    if not body.was_held:
        lines.append("the cluster was released before")
    elif not body.sources:
        lines.append("the cluster has no source, so an old cluster that is still at work may go unnoticed")
    if body.was_held:
        lines += _preview(body, log, unchecked) if dry_run else ["released"]
    session.render.show_text("ClusterRelease", {"dry_run": dry_run, **to_wire(body)}, lines)


def _refuse_several_clusters(answers: Mapping[str, Status | FencepostError]) -> None:
    """The release would reach one of them by chance, and clients would go on submitting to the others."""
    leaders = {at: each for at, each in answers.items() if isinstance(each, Status) and each.confirmed}
    for (here, one), (there, other) in combinations(leaders.items(), 2):
        # With a voter in common, the leader has only changed between the two answers.
        if one.incarnation == other.incarnation and not {*one.voters, *one.outgoing} & {*other.voters, *other.outgoing}:
            raise WrongState(
                f"nothing was released, because {here} and {there} lead separate clusters",
                next_step="stop the nodes, and restore each again into an empty directory, all with the same --nodes",
            )


def _source(check: SourceCheck) -> Iterator[str]:
    progress = "has not gone further than the backup"
    if check.gone_further is None:
        progress = "does not show how far it has gone"
    elif check.gone_further:
        fate = "which keep_rows gives back" if check.keep_rows else "which this cluster will lack"
        taken = f" (rows and cancellations taken since, {fate}: {check.rows_taken:,})" if check.rows_taken else ""
        progress = f"has gone further than the backup{taken}"
    yield f"source {check.name} {progress}; {_IN_USE[check.in_use]}"


def _preview(body: Released, log: LogStatus | None, unchecked: tuple[str, ...]) -> Iterator[str]:
    yield f"commands that would start at once: {body.due:,}"
    yield from map(_command, body.commands)
    if body.due > len(body.commands):
        yield f"  and {body.due - len(body.commands):,} more; see --limit"
    if body.settled:
        yield f"commands that would not, because a source has their ending or cancellation: {body.settled:,}"
    for name, delivery in log.deliveries.items() if log else ():
        if delivery.resource and not delivery.restored:
            yield f"delivery {name} is confirmed, and would go on with the records after offset {delivery.offset}"
    yield "a command that ends after the release also starts its follow-up"
    obstacles = body.obstacles()
    for each in obstacles:
        yield f"the release would be refused, because {each.obstacle}; {each.remedy}"
    if not obstacles:
        yield f"nothing was changed; cancel what must not run, and then run:  {release_without(unchecked)}"


def _command(command: DueCommand) -> str:
    row = f"  a row of source {command.source}" if command.source else ""
    follows = f"  the follow-up of {command.follows}" if command.follows else ""
    doubt = "  (goes in doubt instead)" if command.in_doubt else ""
    return f"  {command.id}  {command.resource} {command.effect}{row}{follows}{doubt}"
