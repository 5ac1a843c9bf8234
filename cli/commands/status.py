"""``fencepost status``: the state of every node, and whether the leader is confirmed."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping, Sequence
from typing import Any

import click

from ...raft.core.errors import Busy, FencepostError, NoEndpoint, NoLeader, TlsFailed
from ...resources.common.settings import format_duration
from ...transport.client.api import Client
from ..app import Session, subcommand
from ..output import Column, Renderer, retention_text
from .membership import best_informed, member_lines, members_by, part_of, sent_snapshots, unlisted
from .parameters import interval_option
from .status_notes import blocked_lane_lines, blocked_lanes, clock_warnings, guarantee_warnings, source_lines, tls_lines
from .upgrade import level_lines

STATUS_TIMEOUT_S = 2.0
"""The limit for one round of queries, so that a frozen node does not use up the whole timeout."""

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
    "pending",
    "note=error",
)


@subcommand(
    examples=("fencepost status", "fencepost status -o json"),
    help="Show the nodes, the leader, blocked lanes and warnings. A leader is confirmed if it answers and either a "
    "majority of voters name it or it holds its lease. Exit code 3 if no node answers, 4 if there is no leader.",
)
@click.option("--watch", is_flag=True, help="Refresh until interrupted.")
@interval_option("1s")
async def status(session: Session, watch: bool, interval: int) -> None:
    async with session.client(timeout_s=STATUS_TIMEOUT_S) as client:
        while True:
            answers = await statuses(client)
            body = summarise(answers)
            body["warnings"] += [f"this client: {each}" for each in session.credentials().expiry_warnings()]
            if watch:
                session.render.clear()
            show(session.render, body)
            if not watch:
                require_leader(answers)
                return
            if session.render.closed:
                return
            await asyncio.sleep(interval / 1e9)


async def statuses(client: Client, timeout_s: float | None = None) -> dict[str, Any]:
    """The status or error of each endpoint, by address; then that of each other member that answers."""
    return await client.call_all("status", {}, timeout_s=timeout_s, discover=True)


def show(render: Renderer, body: Mapping[str, Any]) -> None:
    footer = [_leader_line(body), *member_lines(body["members"])]
    if last := body["last_election"]:
        footer.append(f"last election: {last['node']} in term {last['token']['term']}: {stages_text(last)}")
    if outbox := body["outbox"]:
        kept = f"{outbox['operations']:,} remembered, {outbox['forgotten']:,} forgotten"
        retention = retention_text(outbox["retention_ns"], outbox["retention_count"])
        footer.append(f"commands: {kept}; retention {retention}")
    footer += level_lines(body)
    footer += tls_lines(body["nodes"], render)
    footer += blocked_lane_lines(body["blocked_lanes"])
    footer += source_lines(body["sources"])
    render.show("Status", body, _COLUMNS, rows="nodes", footer=footer)
    for warning in body["warnings"]:
        render.warning(warning)


def summarise(answers: Mapping[str, Any]) -> dict[str, Any]:
    """The document of ``status``: a row per endpoint, and the leader as far as it is confirmed."""
    bodies = [answer for answer in answers.values() if not isinstance(answer, FencepostError)]
    newest = best_informed(bodies)
    members = members_by(newest)
    return {
        "leader": _leader(bodies, answers),
        "nodes": [_row(endpoint, answer, members) for endpoint, answer in answers.items()],
        "members": members,
        "last_election": _last_election(bodies),
        "outbox": _outbox(bodies),
        "blocked_lanes": blocked_lanes(newest),
        "feature_level": newest.get("feature_level", 1),
        "supported_level": newest.get("supported_level", 1),
        "sources": newest.get("sources", {}),
        "clock": newest.get("clock"),
        "warnings": [
            *_warnings(bodies),
            *guarantee_warnings(newest),
            *clock_warnings(newest),
            *unlisted(bodies, members, list(answers)),
        ],
    }


def _row(endpoint: str, answer: Any, members: Mapping[str, Any]) -> dict[str, Any]:
    if isinstance(answer, FencepostError):
        return {
            "endpoint": endpoint, "reachable": False, "node": None, "role": None, "part": None, "term": None,
            "leader": None, "commit": None, "applied": None, "snapshot_index": None, "activation": {},
            "pending": None, "error": _failure(endpoint, answer), "resources": {}, "peers": {}, "disk": {},
            "state_digest": None, "outbox": {}, "tls": {},
        }  # fmt: skip
    resources = answer.get("resources") or {}
    errors = [f"{name}: {each['last_error']}" for name, each in resources.items() if each.get("last_error")]
    undefined = answer.get("undefined") or {}
    errors += [f"{name}: not defined here, and {count} waiting for it" for name, count in undefined.items()]
    if differences := (answer.get("state_digest") or {}).get("differences"):
        errors.append(f"its state differs from another node's ({differences} times): fencepost explain STATE_DIVERGED")
    errors += sent_snapshots(answer)
    if target := answer.get("transfer_to"):
        errors.append(f"transferring leadership to {target}")
    return {
        "endpoint": endpoint,
        "reachable": True,
        "node": answer["node_id"],
        "role": answer["role"],
        "part": part_of(answer, members) or None,
        "term": answer["term"],
        "leader": answer.get("leader") or None,
        "commit": answer["commit_index"],
        "applied": answer["applied_index"],
        "snapshot_index": answer.get("snapshot_index") or 0,
        "first_index": answer.get("first_index"),
        "last_index": answer.get("last_index"),
        "activation": {name: str(each.get("activation", "")) for name, each in resources.items()},
        "pending": sum(int(each.get("pending") or 0) for each in resources.values()) + sum(undefined.values()),
        "error": "; ".join(errors) or None,
        "resources": resources,
        "peers": answer.get("peers") or {},
        "disk": answer.get("disk") or {},
        "state_digest": answer.get("state_digest"),
        "outbox": answer.get("outbox") or {},
        "tls": answer.get("tls") or {},
        "uptime_s": answer.get("uptime_s"),
        "pid": answer.get("pid"),
        "version": answer.get("version"),
    }


def _failure(endpoint: str, error: FencepostError) -> str:
    """The error's message without the endpoint's address."""
    message = error.message.removeprefix(f"{endpoint} ").removeprefix("could not be reached: ")
    return message.replace("no endpoint answered status", "no answer")


def _leader(bodies: Sequence[Mapping[str, Any]], answers: Mapping[str, Any]) -> dict[str, Any] | None:
    """The leader of the highest term for which any node names one."""
    claims = [body for body in bodies if body.get("leader")]
    if not claims:
        return None
    newest = max(claims, key=lambda body: (body["term"], body["role"] == "leader"))
    term, node = newest["term"], newest["leader"]
    voters, outgoing = list(newest.get("voters") or ()), list(newest.get("outgoing") or ())
    agree = {body["node_id"] for body in bodies if (body["term"], body.get("leader")) == (term, node)}
    # A higher term on any node makes the claim stale.
    highest = max(body["term"] for body in bodies)
    own = [body for body in bodies if (body["node_id"], body["role"], body["term"]) == (node, "leader", term)]
    # Either a majority names it now, or it reports that it holds its lease.
    named = all(len(agree & set(part)) > len(part) // 2 for part in (voters, outgoing) if part)
    held = named or any(body.get("confirmed") for body in own)
    address = newest.get("leader_client_address") or None
    return {
        "node": node,
        "term": term,
        "confirmed": bool(own) and highest == term and held,
        "agree": len(agree & set(voters)),
        "voters": len(voters),
        "address": address,
        "gone": not own and (highest > term or isinstance(answers.get(str(address)), FencepostError)),
    }


def leader_text(leader: Mapping[str, Any]) -> str:
    return f"{leader['node']} in term {leader['term']}, {'confirmed' if leader['confirmed'] else 'unconfirmed'}"


def leader_resources(body: Mapping[str, Any]) -> dict[str, Any]:
    return next((row["resources"] for row in body["nodes"] if row["node"] == body["leader"]["node"]), {})


def is_ready(resource: Mapping[str, Any]) -> bool:
    return resource["activation"].upper() == "ACTIVE" or not resource.get("required", True)


def _leader_line(body: Mapping[str, Any]) -> str:
    leader = body["leader"]
    if leader is None:
        return (
            "no leader"
            if any(row["reachable"] for row in body["nodes"])
            else "no leader known: no node gave its status"
        )
    named = f"{leader['agree']} of {leader['voters']} voters"
    if leader["confirmed"]:
        return f"leader {leader['node']} in term {leader['term']}, confirmed; named by {named}"
    why = "but it does not answer" if leader["gone"] else "which is not a majority"
    return f"leader {leader['node']} in term {leader['term']}, UNCONFIRMED: named by {named}, {why}"


def _last_election(bodies: Sequence[Mapping[str, Any]]) -> dict[str, Any] | None:
    known = [body["last_election"] for body in bodies if body.get("last_election")]
    return max(known, key=lambda each: int(each["token"]["term"])) if known else None


def stages_text(election: Mapping[str, Any]) -> str:
    return ", ".join(f"{stage['stage']} {stage['seconds']:.3f} s" for stage in election["stages"])


def _outbox(bodies: Sequence[Mapping[str, Any]]) -> dict[str, Any] | None:
    """Retention counts from the node that has applied the most."""
    known = [body for body in bodies if body.get("outbox")]
    return dict(max(known, key=lambda body: int(body["applied_index"]))["outbox"]) if known else None


def _warnings(bodies: Sequence[Mapping[str, Any]]) -> list[str]:
    found: list[str] = []
    checks: tuple[tuple[str, str, Callable[[Any], str]], ...] = (
        ("cluster_id", "the endpoints belong to different clusters", str),
        ("incarnation", "the nodes are of different incarnations of the cluster, and refuse each other", str),
        ("definitions_digest", "the nodes' resource and effect definitions differ", str),
        # Each leader sets its own, so retention would change with the leader.
        (
            "retention_wanted",
            "the nodes' [outbox] retention differs, and the leader's applies",
            lambda wanted: retention_text(wanted["window_ns"], wanted["ended_max"]),
        ),
        # A leader trusts its lease for its own election timeout, while the others wait for theirs.
        (
            "timing",
            "the nodes' [raft] times differ, so a leader's lease may outlast the others' election timeout",
            _timing_text,
        ),
    )
    for key, what, text in checks:
        groups: dict[str, list[str]] = {}
        for body in bodies:
            if body.get(key) is not None:
                groups.setdefault(text(body[key]), []).append(str(body["node_id"]))
        if len(groups) > 1:
            found.append(f"{what}: " + "; ".join(f"{', '.join(nodes)} {value}" for value, nodes in groups.items()))
    for body in bodies:
        found += [f"{body['node_id']}: {warning}" for warning in body.get("tls", {}).get("warnings", ())]
        disk = body.get("disk") or {}
        if disk.get("low"):
            reserve = "" if disk.get("reserve_held") else ", and the reserve is used up"
            found.append(f"{body['node_id']} has {disk['free_bytes'] >> 20} MiB left on its disk{reserve}")
    return found


def _timing_text(timing: Mapping[str, int]) -> str:
    election, heartbeat = timing["election_timeout_ns"], timing["heartbeat_ns"]
    return f"{format_duration(election)} with heartbeats of {format_duration(heartbeat)}"


def _is_refusal(answer: Any) -> bool:
    """The node is running, but is full or rejects the client's credentials."""
    return isinstance(answer, Busy) or (isinstance(answer, FencepostError) and answer.exit_code == TlsFailed.exit_code)


def require_answer(answers: Mapping[str, Any]) -> None:
    """Raise a refusal or NoEndpoint if every answer is an error."""
    if all(isinstance(answer, FencepostError) for answer in answers.values()):
        raise next(filter(_is_refusal, answers.values()), None) or NoEndpoint(
            "no node could be reached; nothing was sent",
            tried=_tried(answers),
            next_step="check --endpoints, and that the nodes run",
        )


def require_leader(answers: Mapping[str, Any]) -> dict[str, Any]:
    """The summary of the answers. Raises NoEndpoint or NoLeader."""
    require_answer(answers)
    body = summarise(answers)
    if body["leader"] and _is_refusal(answers.get(address := body["leader"]["address"])):
        raise answers[address]
    if body["leader"] is None or body["leader"]["gone"]:
        raise NoLeader(
            "no leader, and nothing can be committed until there is one",
            tried=_tried(answers),
            next_step="a majority of the voters must be up; start those that are down",
        )
    return body


def _tried(answers: Mapping[str, Any]) -> list[str]:
    tried = []
    for endpoint, answer in answers.items():
        if isinstance(answer, FencepostError):
            tried.append(f"{endpoint}  {_failure(endpoint, answer)}")
        else:
            leader = f", last leader {answer['leader']}" if answer.get("leader") else ""
            tried.append(f"{endpoint}  up, {answer['role']} in term {answer['term']}{leader}")
    return tried
