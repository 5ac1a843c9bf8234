"""``fencepost check``: one-shot health checks for scripts and probes. ``fencepost wait`` polls instead."""

import asyncio
from collections.abc import Sequence
from typing import Any

import click

from ....api.findings import stateless_in
from ....api.members import Member
from ....api.remedies import with_direct_remedies
from ....api.resources import GetFences
from ....api.status import GetStatus, Status
from ....base.errors import CheckFailed, NotFound
from ....client.api import Client
from ....outbox.health.nodes import LAG_ENTRIES_MAX
from ....outbox.status import HealthState
from ...app import Session, subcommand
from ...output import Column, token_text
from ..cluster.member import (
    SILENT_S,
    is_lag_known,
    is_responsive,
    last_heard,
    members_of,
    refusal_text,
    refused_among,
    stateless_lines,
)
from ..completers import member_names, resource_names
from . import health_notes
from .cluster_view import NodeView
from .leadership import require_answer, require_leader
from .survey import view_of

STARTING_S = 3.0
_POLL_S = 0.1

Row = dict[str, Any]


def _row(name: str, ok: bool, found: str, **more: Any) -> Row:
    return {"name": name, "ok": ok, "found": found, **more}


def _show(
    session: Session, check: str, rows: Sequence[Row], failed: str, next_step: str, *footer: str, **more: Any
) -> None:
    """Print the results of the checks. If any check failed, raise CheckFailed with the names of the failed checks."""
    bad = [row.get("node") or row["name"] for row in rows if not row["ok"]]
    body = {"check": check, "ok": not bad, "items": list(rows), **more}
    in_table = session.render.format == "table"
    passed = Column("ok", lambda row: "warning" if in_table and row["ok"] and row.get("warning") else row["ok"])
    session.render.show("Check", body, ("what=name", passed, "found"), rows="items", footer=footer)
    if bad:
        raise CheckFailed(f"{failed}: {', '.join(bad)}", next_step=next_step)


# -- live and ready ---------------------------------------------------------------------------------


@subcommand(
    examples=("fencepost check live", "fencepost check live -o json"),
    help="Check that every member answers. With a single endpoint, only that node is checked, as a liveness probe "
    "needs. A node without a quorum still passes, because restarting it would not help. An endpoint that belongs to no "
    "member is marked as left over, and passes. So does a member that is not among the endpoints and cannot be reached "
    "from here, while the others still hear from it. Exit code 8 if one does not answer, 3 if none does.",
)
def live(session: Session) -> None:
    view = view_of(session, probing=True)
    require_answer(view)
    alone = len(session.settings.endpoints) == 1
    rows = [_live_row(each) for each in view.nodes if each.listed or not alone]
    others = [each.node for each in view.nodes if alone and not each.listed]
    footer = [f"not checked, because there is only one endpoint: {' '.join(others)}"] if others else []
    _show(session, "live", rows, "no answer from", "fencepost status", *footer)


def _live_row(node: NodeView) -> Row:
    status = node.status
    state = f"{status.role} in term {status.term}" if status else node.failure
    found = "; ".join(filter(None, (f"{node.node}, {state}" if node.node else state, node.remark or node.part)))
    warning = node.left_over or node.part == "excluded" or bool(node.heard_by)
    more = {"node": node.node or None, "left_over": node.left_over, "warning": warning}
    return _row(node.address or node.node, node.is_up or node.left_over, found, **more)


@subcommand(
    examples=("fencepost check ready", "fencepost check ready --timeout 1s -o json"),
    help="Check that the leader is confirmed and every required resource is active. Optional resources are shown but "
    "cannot fail the check. Exit code 8 if not ready, 4 if there is no leader.",
)
def ready(session: Session) -> None:
    view = view_of(session)
    checks = require_leader(view).readiness(view)
    rows = [
        _row(name.replace(".", " ", 1), check.ok, check.detail)
        for name, check in sorted(checks.items())
        if not check.ok or name.startswith(("leader", "resource."))
    ]
    _show(session, "ready", rows, "not ready", "fencepost wait --for ready")


@subcommand(
    examples=("fencepost check health --strict", "fencepost check health ledger --allow degraded --allow paused"),
    help="Check the health of the named resources, sources, deliveries and cursors, or of everything. A delivery is "
    "checked together with its resource. Exit code 8 if one is not ok, 4 if "
    "there is no leader. Due work that has not advanced for outbox.stall_after counts as degraded, and so does a "
    "resource or source that has lost its definition. Without --strict, whatever waits for a person is shown, but "
    "fails the check only if it holds up work. Examples are a dead letter, a failed follow-up, a node that is down, "
    "and a cursor that has lost unread records.",
)
@click.argument("names", metavar="[NAME]...", nargs=-1, shell_complete=resource_names)
@click.option("--allow", multiple=True, type=click.Choice(["degraded", "paused"]), help="Let this state pass too.")
@click.option("--strict", is_flag=True, help="Also fail while anything waits for a person, such as a dead letter.")
def health(session: Session, names: Sequence[str], allow: Sequence[str], strict: bool) -> None:
    status = session.run(lambda client: _assessed_status(client, GetStatus(cursors=names)))
    assessed = health_notes.of_named(status, names) if names else health_notes.of_all(status)
    readings = [each.redacted() for each in assessed]
    if unknown := sorted(set(names) - {each.name for each in readings}):
        kinds = "resource, source, delivery or cursor" if status.log else "resource or source"
        raise NotFound(f"the leader has no {kinds} {unknown[0]!r}", next_step="fencepost status")
    rows = []
    for each in readings:
        waiting = each.open_decisions if strict else []
        ok = each.state in (HealthState.OK, *allow) and not waiting
        found = waiting if waiting and not each.cause else [each.summary(session.render), *waiting]
        rows.append(_row(f"{each.subject} {each.name}", ok, "; ".join(found), health=each.health, warning=each.warns))
    footer = health_notes.finding_lines(readings, remedies=True)
    findings = [finding for each in readings for finding in each.findings]
    _show(session, "health", rows, "not healthy", "fencepost status", *footer, findings=findings)


async def _assessed_status(client: Client, query: GetStatus) -> Status:
    """Give a new leader a moment to gather its facts. Otherwise a node that keeps restarting could look healthy."""
    status = await client.ask(query)
    for _ in range(round(STARTING_S / _POLL_S)):
        if not _is_starting(status):
            break
        await asyncio.sleep(_POLL_S)
        status = await client.ask(query)
    return with_direct_remedies(status)


def _is_starting(status: Status) -> bool:
    unknown = any(each.state == "unknown" for each in health_notes.of_all(status))
    starting = any(each.cause == "starting" for each in status.findings or ())
    return starting or unknown


# -- lag and quorum ----------------------------------------------------------------------------------


@subcommand(
    examples=("fencepost check lag", "fencepost check lag --entries 100 -o json"),
    help="Check replication lag as the leader sees it. Exit code 8 if a member is more than --entries behind, or has "
    f"not answered for {SILENT_S:g} s.",
)
@click.option(
    "--entries",
    type=click.IntRange(0),
    default=LAG_ENTRIES_MAX,
    show_default=True,
    help="The maximum lag in entries.",
)
def lag(session: Session, entries: int) -> None:
    members = session.run(members_of)[0].members
    refused = refused_among(session, members)
    rows = []
    for member in members:
        behind = 0 if member.leader else member.behind or 0
        ok = is_responsive(member) and behind <= entries
        found = (
            f"{_last_contact(member)}; lacks {behind} entries"
            if is_lag_known(member, refused)
            else _last_contact(member)
        )
        rows.append(_row(member.node, ok, found, behind=behind, part=member.part))
    _show(session, "lag", rows, "lagging or unresponsive", "fencepost member list", *map(refusal_text, refused))


def _last_contact(member: Member) -> str:
    if member.leader:
        return "leads"
    heard = last_heard(member)
    return "never heard from" if heard == "never" else f"heard {heard}"


@subcommand(
    examples=("fencepost check quorum-critical n3", "fencepost check quorum-critical n3 -o json"),
    help="Check that NODE can be stopped without losing the majority. A voter that has not answered the leader for "
    f"{SILENT_S:g} s does not count. Nor does one whose application's machine has no usable state, unless NODE has "
    "none either. A machine that only lags or is loading has a state. Exit code 8 if NODE is needed.",
)
@click.argument("node", shell_complete=member_names)
def quorum_critical(session: Session, node: str) -> None:
    body, leader = session.run(members_of)
    members = {member.node: member for member in body.members}
    if node not in members:
        raise NotFound(f"{node} is not a member of this cluster", next_step="fencepost member list")
    silent = [name for name, member in members.items() if not is_responsive(member)]
    stateless = stateless_in(leader)
    # If this node has no usable state, stopping it loses only its vote, and a restart may be what repairs it.
    if node in stateless:
        stateless = {}
    there = members.keys() - {node, *silent, *stateless}
    rows = []
    for name, voters in (("voters", body.configuration.voters), ("outgoing", body.configuration.outgoing)):
        if not voters:
            continue
        left = [voter for voter in voters if voter in there]
        needed = len(voters) // 2 + 1
        enough = node not in voters or len(left) >= needed
        role = "" if node in voters else f"; {node} has no vote there"
        rows.append(_row(name, enough, f"{len(left)} of {len(voters)} without it, {needed} needed{role}", left=left))
    if members[node].leader:
        rows.append(
            _row("leader", True, f"{node} leads: fencepost cluster transfer-leader first avoids an election timeout")
        )
    footer = [f"not counted, because they do not answer the leader: {' '.join(silent)}"] if silent else []
    footer += [*stateless_lines(stateless), *map(refusal_text, refused_among(session, body.members))]
    failed = f"without {node} there is no majority of"
    _show(session, "quorum-critical", rows, failed, "fencepost member list", *footer, stateless=stateless)


# -- the fences -------------------------------------------------------------------------------------


@subcommand(
    examples=("fencepost check fences", "fencepost check fences -o json"),
    help="Check that the token stored in each resource equals the leader's. A lower one admits a deposed leader; a "
    "higher one refuses this leader. Exit code 8 if one differs or cannot be read.",
)
def fences(session: Session) -> None:
    rows = []
    for name, fence in session.ask(GetFences()).resources.items():
        wanted, token = fence.leader_token, fence.token
        if fence.error:
            found = fence.error
        elif token is None:
            found = "never claimed"
        elif wanted is None or token == wanted:
            found = f"{token_text(token)}, held by {fence.holder}"
        else:
            found = f"is {token_text(token)}, but the leader's token is {token_text(wanted)}"
        ok = not fence.error and token is not None and token == wanted
        rows.append(_row(name, ok, found, guarantee=fence.guarantee, token=token, leader_token=wanted))
    _show(session, "fences", rows, "not the leader's fence", "fencepost resource fences")
