"""``fencepost status``: the state of every node, and whether a majority confirms the leader."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Sequence
from typing import Any

import click

from ....api.cluster import Election
from ....api.findings import best_informed, findings_of_all
from ....api.remedies import with_direct_remedies
from ....api.status import Outbox, Status, retention_text
from ....base.errors import FencepostError
from ....outbox.status import Finding
from ...app import Session, subcommand
from ...output import Column, Renderer
from ..cluster.upgrade import level_lines
from ..parameters import interval_option
from . import health_notes
from . import status_notes as notes
from .cluster_view import (
    STATUS_TIMEOUT_S,
    Answers,
    failure_text,
    leader_of,
    part_of,
    reached,
    require_leader,
    statuses,
    without_guesses,
)

_COLUMNS = (
    "endpoint",
    "node",
    Column("role", lambda row: (row["part"] or row["role"]) if row["reachable"] else "unreachable"),
    "term",
    "leader",
    "commit",
    "applied",
    Column("snapshot", lambda row: row["snapshot_index"] or None),
    Column("resources", lambda row: " ".join(f"{name}:{state}" for name, state in row["activation"].items())),
)


@subcommand(
    examples=("fencepost status", "fencepost status -o json"),
    short_help="Show the nodes, the leader and the health of resources.",
    help="Show the nodes, the leader, the health of resources and sources, blocked lanes and warnings. A leader is "
    "confirmed if it answers and either a majority of voters name it or it holds its lease. "
    "Exit code 3 if no node answers, 4 if there is no leader.",
)
@click.option("--watch", is_flag=True, help="Refresh until interrupted.")
@interval_option("1s")
async def status(session: Session, watch: bool, interval: int) -> None:
    async with session.client(timeout_s=STATUS_TIMEOUT_S) as client:
        while True:
            answers = without_guesses(await statuses(client), session.settings)
            if watch:
                session.render.clear()
            show(session.render, answers, [f"this client: {each}" for each in session.credentials().expiry_warnings()])
            if not watch:
                require_leader(answers)
                return
            if session.render.closed:
                return
            await asyncio.sleep(interval / 1e9)


def show(render: Renderer, answers: Answers, own_warnings: Sequence[str] = ()) -> None:
    answers = {at: with_direct_remedies(each) if isinstance(each, Status) else each for at, each in answers.items()}
    warnings = [*notes.warnings(answers), *own_warnings]
    body = summarise(answers) | {"warnings": warnings}
    columns = (*_COLUMNS, notes.pending_column(render), "note=error")
    render.show("Status", body, columns, rows="nodes", footer=list(_footer(answers, render)))
    for warning in warnings:
        render.warning(warning)


def summarise(answers: Answers) -> dict[str, Any]:
    """The result that ``status`` prints: a row per endpoint, the leader, and whether the leader is confirmed."""
    nodes = reached(answers)
    newest = best_informed(nodes) if nodes else None
    findings = findings_of_all(nodes) if nodes else []
    members = {part: getattr(newest, part, []) for part in ("voters", "outgoing", "learners")}
    return {
        "leader": leader_of(answers),
        "nodes": [_row(endpoint, answer, nodes, findings) for endpoint, answer in answers.items()],
        "members": {**members, "joint": newest.joint if newest else False},
        "last_election": _last_election(nodes),
        "outbox": _outbox(nodes),
        "blocked_lanes": notes.blocked_lanes(newest.resources if newest else {}),
        "feature_level": newest.feature_level if newest else 1,
        "supported_level": newest.supported_level if newest else 1,
        "machine": notes.machine_of(nodes),
        "resources": newest.resources if newest else {},
        "sources": newest.sources if newest else {},
        "findings": findings,
        "clock": newest.clock if newest else None,
    }


def _row(
    endpoint: str, answer: Status | FencepostError, nodes: Sequence[Status], findings: Sequence[Finding]
) -> dict[str, Any]:
    if isinstance(answer, FencepostError):
        return {
            "endpoint": endpoint, "reachable": False, "node": None, "role": None, "part": None, "term": None,
            "leader": None, "commit": None, "applied": None, "snapshot_index": None, "activation": {},
            "pending": None, "error": failure_text(endpoint, answer), "resources": {}, "peers": {}, "disk": {},
            "state_digest": None, "outbox": {}, "tls": {}, "scheduled": None, "history": {},
            "machine": None, "stalled": None,
        }  # fmt: skip
    return {
        "endpoint": endpoint,
        "reachable": True,
        "node": answer.node_id,
        "role": answer.role,
        "part": part_of(answer, best_informed(nodes)) or None,
        "term": answer.term,
        "leader": answer.leader or None,
        "commit": answer.commit_index,
        "applied": answer.applied_index,
        "snapshot_index": answer.snapshot_index,
        "first_index": answer.first_index,
        "last_index": answer.last_index,
        "activation": {name: each.activation for name, each in answer.resources.items()},
        "pending": sum(each.pending for each in answer.resources.values()) + sum(answer.undefined.values()),
        "scheduled": sum(each.scheduled for each in answer.resources.values()),
        "error": "; ".join(notes.node_notes(answer, findings)) or None,
        "resources": answer.resources,
        "peers": answer.peers,
        "disk": answer.disk,
        "state_digest": answer.state_digest,
        "outbox": answer.outbox,
        "tls": answer.tls,
        "history": answer.history,
        "machine": answer.machine,
        "stalled": answer.stalled or None,
        "uptime_s": answer.uptime_s,
        "pid": answer.pid,
        "version": answer.version,
    }


def _footer(answers: Answers, render: Renderer) -> Iterator[str]:
    if not (nodes := reached(answers)):
        yield "no leader known: no node gave its status"
        return
    newest = best_informed(nodes)
    if (leader := leader_of(answers)) is None:
        yield "no leader"
    elif leader.confirmed:
        yield f"leader {leader}; named by {leader.agree} of {leader.voters} voters"
    else:
        why = "but it does not answer" if leader.gone else "which is not a majority"
        named = f"named by {leader.agree} of {leader.voters} voters"
        yield f"leader {leader.node} in term {leader.term}, UNCONFIRMED: {named}, {why}"
    yield from notes.member_lines(newest)
    if last := _last_election(nodes):
        yield f"last election: {last.node} in term {last.token.term}: {notes.stages_text(last)}"
    if outbox := _outbox(nodes):
        retention = retention_text(outbox.retention_ns, outbox.retention_count)
        yield f"commands: {outbox.operations:,} remembered, {outbox.forgotten:,} forgotten; retention {retention}"
    yield from level_lines(newest) if leader else ()
    yield from notes.machine_lines(nodes)
    yield from notes.tls_lines(nodes, render)
    yield from health_notes.status_lines(newest, render)
    yield from notes.blocked_lane_lines(newest.resources)
    yield from notes.scheduled_lines(newest.resources, render)
    yield from notes.source_lines(newest.sources, render)


def _last_election(nodes: Sequence[Status]) -> Election | None:
    known = [each.last_election for each in nodes if each.last_election]
    return max(known, key=lambda each: int(each.token.term), default=None)


def _outbox(nodes: Sequence[Status]) -> Outbox | None:
    """The counts of remembered commands, from the node with the highest applied index."""
    return max(nodes, key=lambda each: each.applied_index).outbox if nodes else None
