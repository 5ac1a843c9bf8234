"""``fencepost machine``: shows and ends what the log records about an application's state machine."""

import asyncio
from collections.abc import Iterator
from contextlib import suppress

import click
from msgspec.structs import replace

from ....api.machine import (
    DismissFindings,
    GetMachine,
    KeepState,
    MachineFindings,
    MachineStatus,
    MemberProgram,
    ShrinkMachine,
    UpgradeMachine,
)
from ....api.method import to_wire
from ....base.errors import CheckFailed, NoEndpoint, NoLeader
from ....client.api import Client
from ....outbox.health.machine import AFTER_CHANGED_RESULT, AFTER_FAILED_MIGRATION, after_overruled, after_split
from ...app import Session, at_terminal, confirm, dry_run_option, subcommand, yes_option
from .member import refusal_text, refused_members

MIGRATION_WAIT_S = 30.0
SHRINK_WAIT_S = 3600.0
_POLL_S = 0.1
_DISMISS = "fencepost machine dismiss"


@subcommand(
    examples=("fencepost machine status", "fencepost machine status -o json"),
    help="Show each member's program and the one that the cluster has admitted, what holds the version back, the "
    "abandoned proposals, a failed migration, whether the replicas differ, and whether a replay has changed results.",
)
def status(session: Session) -> None:
    body = session.ask(GetMachine())
    if session.render.format != "table":
        return session.render.show_text("MachineStatus", to_wire(body), ())
    columns = ("node", "connected", "version", "build", "sqlite")
    lines = ["", *_program_lines(body), *_comparison_lines(session, body), *_finding_lines(body.findings)]
    if not all(each.connected for each in body.members):
        lines += map(refusal_text, refused_members(session))
    return session.render.show("MachineStatus", body, columns, rows="members", footer=[*lines, *_remedies(body)])


def _program_lines(body: MachineStatus) -> Iterator[str]:
    if program := body.admitted:
        sqlite = f", SQLite {program.sqlite}" if program.sqlite else ""
        votes = "wait" if program.votes else "do not wait"
        yield f"admitted: version {program.version}{sqlite}, rules {program.rules}; results {votes} for votes"
        if program.apply_on == "leader":
            yield "apply runs on the leader only"
        if others := [each.node for each in body.members if each.apply_on not in ("", program.apply_on)]:
            yield f'the cluster still has apply_on="{program.apply_on}"; a switch is asked for by {", ".join(others)}'
    else:
        yield "admitted: no program yet"
    for node, reason in body.versions.held_back_by.items():
        yield f"version {body.versions.newest} is held back: {node} {reason}"
    for each in body.members:
        if each.difference:
            yield f"{each.node} has given way: {each.stalled or each.difference}"
        elif each.stalled:
            yield f"{each.node} is stalled: {each.stalled}"
        if each.rewrite and each.rewrite.state != "done":
            yield _rewrite_line(each)


def _comparison_lines(session: Session, body: MachineStatus) -> Iterator[str]:
    if (last := body.comparison) is None:
        yield "rows: not compared"
    else:
        ended = "a majority agrees" if last.confirmed else "no majority has confirmed them"
        began = session.render.time(last.began_ns)
        yield f"rows: the last comparison began {began}; {'it is under way' if last.running else ended}"


def _finding_lines(found: MachineFindings) -> Iterator[str]:
    if unlisted := found.abandoned_count - len(found.abandoned):
        yield f"abandoned: {unlisted:,} earlier, not listed"
    for each in found.abandoned:
        yield f"abandoned: entry {each.index}, {each.error}"
    if failed := found.failed_migration:
        yield f"failed migration to version {failed.version}: {failed.error}"
    if found.split:
        yield f"split: {found.split}"
    for node, changed in found.changed_results.items():
        yield f"replay on {node}: entry {changed.entry} {changed.change}"
    for overruled in found.overruled.values():
        yield f"overruled: {overruled.reason}"


def _remedies(body: MachineStatus) -> Iterator[str]:
    if body.findings.abandoned:
        yield f"correct the program, then:  {_DISMISS}"
    if body.findings.failed_migration:
        yield AFTER_FAILED_MIGRATION
    if body.findings.split:
        yield from body.differences
        yield after_split(on_leader=body.admitted is not None and body.admitted.apply_on == "leader")
    yield from dict.fromkeys(map(after_overruled, body.findings.overruled.values()))
    if body.findings.changed_results:
        yield AFTER_CHANGED_RESULT


@subcommand(
    examples=("fencepost machine dismiss", "fencepost machine dismiss -o json"),
    help="End the findings that 'machine status' shows. Abandoned proposals stay abandoned. A failed migration is "
    "tried again. A split ends if a majority has the same rows and matches what callers were told. Otherwise it "
    "stays, and the command says why. Nodes whose replay differs go on with the new results, unless a "
    "voter still has the first ones.",
)
def dismiss(session: Session) -> None:
    found = session.ask(DismissFindings())
    lines = [f"dismissed {line}" for line in _finding_lines(found)]
    if found.failed_migration:
        lines.append("the migration is tried again if every member has it; see:  fencepost machine status")
    if found.split:
        lines.append("the replicas are compared again; see:  fencepost machine status")
    elif lines and session.ask(GetMachine()).findings.split:
        lines.append("the split stays; run this again to learn why")
    session.render.show_text("MachineDismissal", to_wire(found), lines or ["there is nothing to dismiss"])


@subcommand(
    examples=("fencepost machine upgrade --dry-run", "fencepost machine upgrade --yes"),
    help="Let the version rise to the one that all members have, in a cluster of Node(hold_version=True), and wait for "
    "its migrations. This ends all rollback: afterwards, an older program refuses to start.",
)
@dry_run_option
@yes_option
def upgrade(session: Session, dry_run: bool, yes: bool) -> None:
    body = session.ask(UpgradeMachine(dry_run=True))
    before = reached = body.previous_version
    if before == body.version:
        line = f"the machine's version is already {before}"
    elif dry_run:
        line = f"every member has version {body.version}; nothing was changed"
    else:
        if at_terminal() and not yes:
            confirm(f"Raise the machine's version from {before} to {body.version}, which ends all rollback")
        earlier = session.ask(GetMachine())
        body = session.ask(UpgradeMachine())
        limit_s = session.settings.timeout_s(MIGRATION_WAIT_S)
        reached = session.run(lambda client: _migrated(client, earlier, body.version, limit_s))
        line = f"raised the machine's version from {before} to {reached}"
        if reached < body.version:
            line = f"allowed version {body.version}, whose migration has not ended yet (see fencepost machine status)"
        line += "; this ends all rollback to an older program"
    session.render.show_text("MachineUpgrade", {**to_wire(body), "reached": reached, "dry_run": dry_run}, [line])


async def _migrated(client: Client, earlier: MachineStatus, version: int, limit_s: float) -> int:
    """The version that the cluster reaches in time. Raises :class:`CheckFailed` if a migration fails."""
    now = earlier
    with suppress(TimeoutError, NoLeader, NoEndpoint):
        async with asyncio.timeout(limit_s):
            while now.versions.version < version:
                if (failed := now.findings.failed_migration) and failed != earlier.findings.failed_migration:
                    raise CheckFailed(
                        f"the migration to version {failed.version} failed, and changed nothing: {failed.error}",
                        next_step=AFTER_FAILED_MIGRATION,
                    )
                await asyncio.sleep(_POLL_S)
                now = await client.ask(GetMachine())
    return now.versions.version


@subcommand(
    examples=("fencepost machine keep n2 --dry-run", "fencepost machine keep n2 --yes"),
    help="Make every other member discard its state, and take a copy of NODE's. This is for replicas that are split, "
    "or of which one has given way. What only the others have is lost, so choose with --dry-run: it says which tables "
    "differ, and which node matches what callers were told. First release a program that is deterministic or has "
    'apply_on="leader", or the '
    "replicas will differ again. Writes can pause until the copies have arrived.",
)
@click.argument("node")
@dry_run_option
@yes_option
def keep(session: Session, node: str, dry_run: bool, yes: bool) -> None:
    body = session.ask(KeepState(node, dry_run=True))
    if not dry_run:
        if not yes:
            action = f"Discard the states of {', '.join(body.replaced)}, and copy that of {node}"
            action += f" ({body.loss})" if body.loss else ""
            confirm(action, cluster_id=session.ask(GetMachine()).cluster_id)
        body = session.ask(KeepState(node))
    line = f"kept the state of {node}; a copy of it replaces that of {', '.join(body.replaced)}"
    if dry_run:
        line = f"a copy of the state of {node} would replace that of {', '.join(body.replaced)}; nothing was changed"
    lines = [*(each for each in body.differences if each != body.loss), line, *filter(None, [body.loss])]
    session.render.show_text("MachineKeep", {**to_wire(body), "dry_run": dry_run}, lines)


@subcommand(
    examples=("fencepost machine shrink", "fencepost machine shrink --yes"),
    help="Make each member write its file anew, without free pages and without the remains of deleted rows, and wait "
    "for that. Rows and rowids stay as they are, and afterwards the file shrinks by itself. Proposals wait meanwhile. "
    "A member needs room for a second file; without that, it goes on with the old one.",
)
@yes_option
def shrink(session: Session, yes: bool) -> None:
    if at_terminal() and not yes:
        confirm("Rewrite the members' files, and let proposals wait meanwhile")
    earlier = session.ask(GetMachine())
    session.ask(ShrinkMachine())
    members = session.run(lambda client: _rewritten(client, earlier, session.settings.timeout_s(SHRINK_WAIT_S)))
    body = {"members": [{"node": each.node, "rewrite": each.rewrite and to_wire(each.rewrite)} for each in members]}
    session.render.show_text("MachineShrink", body, list(map(_rewrite_line, members)))
    if left := [each.node for each in members if not each.rewrite or each.rewrite.state != "done"]:
        raise CheckFailed(
            f"the old file is still in use on {', '.join(left)}",
            next_step="follow it with  fencepost machine status;  after a failure, remove its cause and run this again",
        )


async def _rewritten(client: Client, earlier: MachineStatus, limit_s: float) -> list[MemberProgram]:
    """The members, once all that can have ended their rewrites, or the time is up."""
    members = [replace(each, rewrite=None) for each in earlier.members]
    with suppress(TimeoutError):
        async with asyncio.timeout(limit_s):
            while True:
                with suppress(NoLeader, NoEndpoint):
                    if (now := await client.ask(GetMachine())).shrink_index > earlier.shrink_index:
                        members = now.members
                        if not any(map(_is_awaited, members)):
                            break
                await asyncio.sleep(_POLL_S)
    return members


def _is_awaited(member: MemberProgram) -> bool:
    if member.rewrite:
        return member.connected and member.rewrite.state in ("waiting", "running")
    return member.connected and member.version > 0 and not member.difference


def _rewrite_line(member: MemberProgram) -> str:
    node, rewrite = member.node, member.rewrite
    if rewrite is None:
        why = (member.stalled or "it has not got that far") if member.connected else "it is not connected"
        return f"{node} will rewrite its file later: {why}"
    before, after = (f"{size / (1 << 20):,.1f} MiB" for size in (rewrite.before_bytes, rewrite.after_bytes))
    return {
        "done": f"{node} has rewritten its file: {f'{before} -> ' if rewrite.before_bytes else ''}{after}",
        "running": f"{node} is rewriting its file of {before}",
        "failed": f"{node} goes on with its old file: {rewrite.reason}",
    }.get(rewrite.state, f"{node} will rewrite its file later: {rewrite.reason}")
