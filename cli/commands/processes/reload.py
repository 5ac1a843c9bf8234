"""``fencepost node reload``."""

from collections.abc import Iterator, Sequence

import click

from ....api.method import to_wire
from ....api.reload import Reloaded
from ....base.errors import ConfigurationError, FencepostError, NotFound
from ...app import Session, dry_run_option, subcommand
from ...output import NotReloaded
from ..health.cluster_view import ClusterView
from ..health.survey import survey
lazy from ....client.api import Client

DISCOVERY_S = 5.0


@subcommand(
    examples=("fencepost node reload", "fencepost node reload n2 --dry-run"),
    help="Make the given nodes, or all members, read their files again and apply changes to resources, effects, "
    "sources, peers' addresses, the priority and the log level. All files are checked first: if one is invalid, no "
    "node changes. "
    "Fails if a node cannot be reached, after reloading the others.",
)
@click.argument("nodes", metavar="[NODE]...", nargs=-1)
@dry_run_option
async def reload(session: Session, nodes: tuple[str, ...], dry_run: bool) -> None:
    async with session.client(timeout_s=60) as client:
        addresses, missing = _find(await survey(client, session.settings, DISCOVERY_S), nodes)
        results = await _check(client, addresses)
        failure = None
        if not dry_run:
            results = []
            for node, address in addresses.items():
                try:
                    results.append(await client.reload(address))
                except FencepostError as error:
                    session.render.warning(f"{node}: {error.message}")
                    failure = failure or error
    body = {"items": to_wire(results), "unreachable": missing}
    session.render.show_text("NodeReload", body, [line for each in results for line in _lines(each)])
    for each in results:
        for warning in each.warnings:
            session.render.warning(f"{each.node_id}: {warning}")
    if len({each.definitions_digest for each in results}) > 1:
        session.render.warning("the nodes' resource and effect definitions differ")
    if failure is not None:
        raise failure
    if missing:
        raise NotReloaded(
            f"{', '.join(missing)} could not be reached, and {'was' if len(missing) == 1 else 'were'} not reloaded",
            next_step="a node that is down reads its file when it starts; if it still runs, repeat this later",
        )


def _find(view: ClusterView, wanted: Sequence[str]) -> tuple[dict[str, str], list[str]]:
    """The addresses of the wanted nodes that answer, and the names of the wanted nodes that do not."""
    if view.newest is None:
        raise next(each.answer for each in view.nodes if isinstance(each.answer, FencepostError))
    ours = [each for each in view.nodes if each.status and each.status.cluster_id == view.cluster_id]
    reached = {each.node: each.address for each in ours}
    known = {*view.members, *reached}
    if unknown := sorted(set(wanted) - known):
        raise NotFound(f"no node {', '.join(unknown)}; the nodes are {', '.join(sorted(known))}")
    nodes = sorted(set(wanted) or known - {each.node for each in ours if each.left_over})
    return {node: reached[node] for node in nodes if node in reached}, [node for node in nodes if node not in reached]


async def _check(client: Client, addresses: dict[str, str]) -> list[Reloaded]:
    """What a reload would change. Raises :class:`ConfigurationError` with the problems of all nodes."""
    results, problems = [], dict[str, list[str]]()
    for node, address in addresses.items():
        try:
            results.append(await client.reload(address, dry_run=True))
        except ConfigurationError as error:
            for line in error.tried:
                problems.setdefault(line, []).append(node)
        except FencepostError as error:
            error.tried = (*error.tried, f"(asked {node} to check its file; no node was changed)")
            raise
    if problems:
        raise ConfigurationError(
            "the configuration is invalid; no node was changed",
            tried=[f"{', '.join(nodes)}: {line}" for line, nodes in problems.items()],
            next_step="correct it, then:  fencepost node reload",
        )
    return results


def _lines(result: Reloaded) -> Iterator[str]:
    groups = {"added": result.added, "changed": result.changed, "removed": result.removed}
    changes = "; ".join(f"{verb} {', '.join(parts)}" for verb, parts in groups.items() if parts)
    yield f"{result.node_id}{' (dry run)' if result.dry_run else ''}: {changes or 'no change'}"
    if result.draining:
        yield f"  waiting for running calls to end: {', '.join(result.draining)}"
    if result.needs_restart:
        yield f"  needs a restart: {', '.join(result.needs_restart)}"
