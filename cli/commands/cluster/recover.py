"""``fencepost cluster recover --unsafe``: continue from one node after losing the majority permanently."""

import os
import shlex
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import click

from ....api.members import Membership
from ....api.method import to_wire
from ....raft.core.configuration import Configuration
from ....storage.backup.forced_recovery import RecoveryPlan, force_recovery, preview_recovery, recovered_configuration
from ....storage.directory.formatting import IDENTITY
from ...app import PATH, Session, UsageProblem, confirm, dry_run_option, subcommand, yes_option
from ...offline import MEMBERS, members_text, surviving_outbox
from ...output import Column, Columns
from ...restore_warnings import restore_warnings, start_alone
from ..parameters import incarnation_option
from .holding import hold_option, until_release
from .init import parse_nodes

_LOST_WORK = (
    "The cluster cannot name the commands that this log lacks. Once it runs:",
    "  A source with keep_rows gives its rows back by itself. For others, fencepost check health counts them.",
    "  Find the other work in your application's tables and your clients' records, even if it was acknowledged.",
    "  If you chose or stored its id, submit it again under that id, but check a naked resource first.",
    "  A new id is not recognised as a repeat. So without the id, submit only work that has not taken effect,",
    "  and is not among the unfinished commands in fencepost command list.",
)


@subcommand(
    examples=(
        "fencepost cluster recover --unsafe --data-dir n1 --dry-run",
        "fencepost cluster recover --unsafe --data-dir n1 --yes",
    ),
    help="Rebuild the cluster from one stopped node after a majority of the data directories is permanently lost, "
    "or when status asks for a new incarnation. "
    "Its log may lack acknowledged commands, so wait instead if a lost node can come back. The cluster starts a "
    "new incarnation: old nodes are refused and must rejoin with empty directories. Choose the node with the "
    "highest last term, then the longest log, among those that kept their data; --dry-run shows both. "
    "The recovered cluster executes nothing until 'cluster release'. Asks for the cluster's id first. If "
    "interrupted, run it again.",
)
@click.option("--unsafe", is_flag=True, help="Required: acknowledged commands may be lost.")
@click.option("--data-dir", required=True, metavar="DIR", type=PATH, help="The surviving node's data.")
@click.option(
    "--nodes",
    metavar="ID=HOST:PORT,…",
    help="This node's address, and nodes to add as learners with empty directories. Default: this node alone.",
)
@incarnation_option
@hold_option
@dry_run_option
@yes_option
def recover(
    session: Session,
    unsafe: bool,
    data_dir: Path,
    nodes: str | None,
    incarnation: int | None,
    hold: bool,
    dry_run: bool,
    yes: bool,
) -> None:
    session.log_to_stderr("warning")
    again = f"fencepost cluster recover --unsafe --data-dir {shlex.quote(str(data_dir))}"
    if not unsafe:
        raise UsageProblem(
            "acknowledged commands may be lost, so --unsafe is required; nothing was changed",
            next_step=f"{again} --dry-run",
        )
    members = {} if nodes is None else parse_nodes(nodes)

    def configure(found: RecoveryPlan) -> Configuration:
        return recovered_configuration(found.identity.node_id, members, found.configuration.retired)

    plan = preview_recovery(data_dir, incarnation=incarnation or 0)
    configuration = configure(plan)
    outbox = surviving_outbox(data_dir, plan.last_index)
    inherited = restore_warnings(outbox)
    warnings = consequences(plan) + ([] if plan.resumed else inherited.lines)
    if not dry_run:
        # Only the directory's owner or root may recover. Root can give the new files to the owner, but files created by
        # any other user would keep the wrong owner.
        if os.geteuid() not in (0, owner := (data_dir / IDENTITY).stat().st_uid):
            raise UsageProblem(
                f"{data_dir} belongs to user {owner}, who could not use the files that you create; nothing was changed",
                next_step=f"sudo -u '#{owner}' {again}",
            )
        for warning in warnings:
            session.render.warning(warning)
        if not yes:
            confirm(f"Recover from {plan.identity.node_id} alone", cluster_id=plan.identity.cluster_id)
        plan = force_recovery(data_dir, configure, incarnation=incarnation or 0)
    body = {
        "directory": str(data_dir),
        "cluster_id": plan.identity.cluster_id,
        "node": plan.identity.node_id,
        "dry_run": dry_run,
        "previous_incarnation": plan.identity.incarnation,
        "incarnation": plan.incarnation,
        "origin": plan.identity.origin or None,
        "excluded": plan.identity.excluded or None,
        "hold": plan.hold,
        "resumed": plan.resumed,
        "term": plan.hard_state.term,
        "commit_index": plan.commit_index,
        "last_index": plan.last_index,
        "last_term": plan.last_term,
        "previous_configuration": to_wire(Membership.of(plan.configuration)),
        "configuration": to_wire(Membership.of(configuration)),
        "uncertain": inherited.uncertain,
        "warnings": warnings,
    }
    columns: Columns = [
        "directory",
        "cluster=cluster_id",
        "node",
        Column("dry run", lambda row: row["dry_run"] or None),
        Column("incarnation", _incarnation),
        "origin",
        "last term",
        "last index",
        Column("committed", lambda row: f"up to {row['commit_index']}, as far as it knew"),
        Column("members before", lambda row: members_text(row["previous_configuration"])),
        MEMBERS,
    ]
    footer = list(warnings) if dry_run else [*_LOST_WORK, *_next(plan, configuration, data_dir)]
    if plan.hold and not dry_run:
        footer += until_release()
    session.render.show("ClusterRecover", body, columns, footer=footer)


def consequences(plan: RecoveryPlan) -> list[str]:
    """The warnings shown before a recovery."""
    node, before = plan.identity.node_id, plan.configuration
    if plan.resumed:
        return [f"a recovery of {node} was interrupted; this one completes it"]
    others = [member for member in before.members if member != node]
    found = []
    if excluded := plan.identity.excluded:
        found.append(f"{node} may lack the cluster's commands, so prefer another node; it is excluded: {excluded}")
    if before.voters == (node,) and not before.outgoing:
        found.append(
            f"{node} is the only voter and needs nobody else: recover it only if it is an older copy, or if a "
            "restored copy has used its databases"
        )
    elif not before.is_voter(node):
        found.append(f"{node} was not a voter: prefer a node that was one, if any is left")
    lost = f"everything after index {plan.last_index} is lost, including acknowledged commands"
    found.append(f"{lost} held only by {', '.join(others)}" if others else f"{lost} of a newer copy")
    if plan.last_index > plan.commit_index and (others or before.retired):
        first, last = plan.commit_index + 1, plan.last_index
        which = f"entry {last} was" if first == last else f"entries {first} to {last} were"
        found.append(
            f"{which} not known to be committed on {node} and will be: others "
            "may have committed other entries in their place, which are lost, and clients may have been told that "
            "these commands were not executed; a cancellation or failure among them may be wrong"
        )
    old = plan.identity.incarnation
    refused = (
        f"nodes of incarnation {old} are refused permanently; "
        "stop them, move their data directories away, and add them again with empty ones"
        if others
        else "other copies of this data directory are refused permanently"
    )
    found.append(f"incarnation {plan.incarnation} begins: {refused}")
    return found


def _incarnation(row: Mapping[str, Any]) -> str:
    before = row["previous_incarnation"]
    return f"{row['incarnation']}" + (f", before {before}" if before < row["incarnation"] else "")


def _next(plan: RecoveryPlan, configuration: Configuration, data_dir: Path) -> list[str]:
    node = plan.identity.node_id
    if {*plan.configuration.members, *configuration.members} == {node}:
        return [start_alone(data_dir)]
    lines = [
        f"Start {node}, but no other node of the old cluster:",
        "  fencepost node start --config FILE",
        "With a state machine other than the file's [log], start your own program instead. Keep the machine's files "
        f"of {node}, and move those of the other nodes away.",
        "Then add the others, each with an empty data directory and a new configuration file:",
        f"  fencepost member config ID HOST:PORT --like {node}.toml --out ID.toml",
    ]
    lines += [f"  fencepost member promote {learner}" for learner in configuration.learners]
    return lines if configuration.learners else [*lines, "  fencepost member add ID HOST:PORT"]
