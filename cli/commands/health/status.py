"""``fencepost status``: the state of every node, and whether a majority confirms the leader."""

import asyncio
from collections.abc import Iterator, Sequence
from typing import Any

import click

from ....api.cluster import Election
from ....api.findings import best_informed
from ....api.status import Outbox, Status, retention_text
from ....outbox.status import Finding
from ...app import Session, subcommand
from ...output import Column, Columns, Renderer
from ..cluster.upgrade import level_lines
from ..parameters import interval_option
from . import health_notes, log_notes
from . import status_notes as notes
from .cluster_view import ClusterView, NodeView
from .leadership import leader_of, require_leader
from .survey import STATUS_TIMEOUT_S, survey

_COLUMNS = (
    "endpoint",
    "node",
    Column("role", lambda row: row["part"] or row["role"] or ("left over" if row["left_over"] else "unreachable")),
    "term",
    "leader",
    "commit",
    "applied",
    Column("snapshot", lambda row: row["snapshot_index"] or None),
    Column("resources", lambda row: " ".join(f"{name}:{state}" for name, state in row["activation"].items())),
)


@subcommand(
    examples=("fencepost status", "fencepost status -o json"),
    help="Show the members, the leader, the health of resources and sources, blocked lanes and warnings. With a "
    "Log, it also shows the offsets, the size of the records, and the lag of each cursor and delivery. An endpoint "
    "that belongs to no member is marked as left over. DATA is the size of a node's log, snapshots and archive, and of "
    "the files of its SqliteMachine. A leader is confirmed if it answers and either a majority of voters "
    "name it or it holds its lease. "
    "Exit code 3 if no node answers, 4 if there is no leader.",
)
@click.option("--watch", is_flag=True, help="Refresh until interrupted.")
@interval_option("1s")
async def status(session: Session, watch: bool, interval: int) -> None:
    async with session.client() as client:
        while True:
            view = await survey(client, session.settings, session.settings.timeout_s(STATUS_TIMEOUT_S))
            if watch:
                session.render.clear()
            show(session.render, view, [f"this client: {each}" for each in session.credentials().expiry_warnings()])
            if not watch:
                require_leader(view)
                return
            if session.render.closed:
                return
            await asyncio.sleep(interval / 1e9)


def show(render: Renderer, view: ClusterView, own_warnings: Sequence[str] = ()) -> None:
    warnings = [*notes.warnings(view), *own_warnings]
    body = summarise(view) | {"warnings": warnings}
    if render.format == "table":  # A note can be long, so it comes last.
        more: Columns = (
            "release=version",
            Column("data", lambda row: notes.size_text(row["data_bytes"])),
            "note=error",
        )
    else:  # Scripts count on the positions of the older columns.
        more = ("note=error", "release=version", "data bytes", *(log_notes.COLUMNS if "log" in body else ()))
    columns = (*_COLUMNS, notes.pending_column(render), *more)
    render.show("Status", body, columns, rows="nodes", footer=list(_footer(view, render)))
    for warning in warnings:
        render.warning(warning)


def summarise(view: ClusterView) -> dict[str, Any]:
    """The result that ``status`` prints: a row per member and left-over endpoint, and the leader."""
    nodes, findings = view.statuses, view.findings()
    newest = best_informed(nodes) if nodes else None
    members = {part: getattr(view.newest, part, []) for part in ("voters", "outgoing", "learners")}
    rows = [_row(each, findings) for each in view.nodes]
    if log := log_notes.log_of(nodes):
        for row, node in zip(rows, view.nodes, strict=True):
            row |= log_notes.figures(node.status.log if node.status else None)
    return {
        "leader": leader_of(view),
        "nodes": rows,
        "members": {**members, "joint": view.newest.joint if view.newest else False},
        "priorities": newest.priorities if newest else {},
        "last_election": _last_election(nodes),
        "outbox": _outbox(nodes),
        "blocked_lanes": notes.blocked_lanes(newest.resources if newest else {}),
        "feature_level": newest.feature_level if newest else 1,
        "supported_level": newest.supported_level if newest else 1,
        "machine": notes.machine_of(nodes),
        **({"log": log} if log else {}),
        "resources": newest.resources if newest else {},
        "sources": newest.sources if newest else {},
        "findings": findings,
        "clock": newest.clock if newest else None,
    }


def _row(node: NodeView, findings: Sequence[Finding]) -> dict[str, Any]:
    answer = node.status
    row = {"endpoint": node.address or None, "reachable": answer is not None, "node": node.node or None}
    standing = {"member": node.member, "left_over": node.left_over, "heard_by": node.heard_by or None}
    said = notes.node_notes(answer, findings) if answer and not node.left_over else ()
    note = "; ".join(filter(None, (node.failure, node.remark, *said))) or None
    if answer is None:
        return {
            **row, "role": None, "part": None, "term": None, "leader": None, "commit": None, "applied": None,
            "snapshot_index": None, "activation": {}, "pending": None, "error": note, "resources": {}, "peers": {},
            "disk": {}, "state_digest": None, "outbox": {}, "tls": {}, "scheduled": None, "history": {},
            "machine": None, "stalled": None, "version": None, "data_bytes": None, **standing,
        }  # fmt: skip
    return {
        **row,
        "role": answer.role,
        "part": node.part or None,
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
        "error": note,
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
        "data_bytes": answer.data_bytes,
        **standing,
    }


def _footer(view: ClusterView, render: Renderer) -> Iterator[str]:
    if view.newest is None:
        yield "no leader known: no node gave its status"
        return
    nodes, leader = view.statuses, leader_of(view)
    newest = best_informed(nodes)
    yield leader.evidence(view) if leader else "no leader"
    yield from notes.member_lines(view.newest)
    yield from _priority_lines(newest)
    yield from notes.endpoint_lines(view)
    if last := _last_election(nodes):
        yield f"last election: {last.node} in term {last.token.term}: {notes.stages_text(last)}"
    # A cluster without commands may not have its retention in the log yet, which would then look unlimited.
    if (outbox := _outbox(nodes)) and (outbox.operations or outbox.retention_ns or outbox.retention_count):
        retention = retention_text(outbox.retention_ns, outbox.retention_count, outbox.reuse_after_ns)
        yield f"commands: {outbox.operations:,} remembered, {outbox.forgotten:,} forgotten; retention {retention}"
    yield from level_lines(newest) if leader else ()
    yield from notes.machine_lines(nodes)
    yield from notes.tls_lines(nodes, render)
    if log := log_notes.log_of(nodes):
        yield from log_notes.lines(log)
    yield from health_notes.status_lines(newest, render)
    yield from notes.blocked_lane_lines(newest.resources)
    yield from notes.scheduled_lines(newest.resources, render)
    yield from notes.source_lines(newest.sources, render)


def _priority_lines(status: Status) -> Iterator[str]:
    if ranked := sorted(status.priorities.items(), key=lambda item: (-item[1].priority, item[0])):
        yield f"priorities: {', '.join(f'{node} {each.priority}' for node, each in ranked)}"
    yield from (f"  {node} does not lead yet: {each.waits_because}" for node, each in ranked if each.waits_because)


def _last_election(nodes: Sequence[Status]) -> Election | None:
    known = [each.last_election for each in nodes if each.last_election]
    return max(known, key=lambda each: int(each.token.term), default=None)


def _outbox(nodes: Sequence[Status]) -> Outbox | None:
    """The counts of remembered commands, from the node with the highest applied index."""
    return max(nodes, key=lambda each: each.applied_index).outbox if nodes else None
