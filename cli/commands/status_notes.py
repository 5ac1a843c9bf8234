"""What ``status`` reports under its table: blocked lanes, lowered guarantees and clock skew.

Older nodes do not send these fields.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from ...raft.values import suggested
from ..output import Renderer

_REASONS = {
    "in-doubt": "is in doubt",
    "dead": "is a dead letter",
    "unknown-effect": "has effect {effect!r}, which the leader does not define",
    "expired": "is past its deadline",
    "retrying": "is being retried after attempt {attempt}",
}
_ERROR_LENGTH_MAX = 200


def blocked_lanes(status: Mapping[str, Any]) -> dict[str, Any]:
    """The number of blocked lanes over all resources of a node, and those that it lists."""
    found = {name: each.get("blocked_lanes", {}) for name, each in status.get("resources", {}).items()}
    return {
        "count": sum(each.get("count", 0) for each in found.values()),
        "lanes": [{"resource": name, **lane} for name, each in found.items() for lane in each.get("lanes", ())],
    }


def blocked_lane_lines(blocked: Mapping[str, Any]) -> Iterator[str]:
    if blocked["count"]:
        yield f"blocked lanes: {blocked['count']:,}"
    for lane in blocked["lanes"]:
        reason = _REASONS.get(lane["reason"], "is {reason}").format(**lane)
        error = f": {lane['error'][:_ERROR_LENGTH_MAX]!r}" if lane["error"] else ""
        yield f"  {lane['resource']} lane {lane['lane']!r}, {lane['waiting']:,} waiting: {lane['id']} {reason}{error}"
        if step := _next_step(lane):
            yield f"    {step}"
    if (more := blocked["count"] - len(blocked["lanes"])) > 0:
        yield f"  and {more:,} more"


def _next_step(lane: Mapping[str, Any]) -> str:
    if lane["reason"] == "in-doubt":
        return f"check the resource, then resolve it:  {suggested('command show', lane['id'], '--history')}"
    if lane["reason"] == "dead":
        return f"discard it, or fix the cause and run:  {suggested('command redrive', lane['id'])}"
    if lane["reason"] == "unknown-effect":
        return f"define the effect, or run:  {suggested('command cancel', lane['id'])}"
    return ""


def tls_lines(rows: Sequence[Mapping[str, Any]], render: Renderer) -> Iterator[str]:
    reached = {row["node"]: row["tls"] for row in rows if row["reachable"]}
    owners = {"expires_s": "{}", "authority_expires_s": "an authority of {}"}
    expiries = [
        (tls[key], owner.format(node)) for key, owner in owners.items() for node, tls in reached.items() if key in tls
    ]
    if expiries:
        expires_s, first = min(expiries, key=lambda each: each[0])
        lax = ", ".join(node for node, tls in reached.items() if tls.get("mode") != "required")
        plain = sum(tls.get("plain_connections", 0) for tls in reached.values())
        mode = f"not required by {lax}; plain connections to nodes with TLS: {plain}" if lax else "required"
        yield f"TLS: {mode}; next certificate expiry: {first}, {render.time(expires_s * 10**9)}"


def source_lines(sources: Mapping[str, Any]) -> Iterator[str]:
    for name, each in sources.items():
        line = f"source {name}: {'no leader reports it' if each['state'] == 'follower' else each['state']}"
        if each["backlog"] is not None:
            line += f", backlog {each['backlog']:,}, oldest {_span(each['oldest_s'])}, refused {each['refused']:,}"
        yield f"{line}: {each['last_error']}".removesuffix(": ")
        for row in each["refused_rows"]:
            yield f"  row {row['id']}, lane {row['lane']!r}: {row['error'][:_ERROR_LENGTH_MAX]!r}"
        if each["refused"]:
            yield "  in fencepost_outbox, correct each row and set its error to NULL, or delete it"


def guarantee_warnings(status: Mapping[str, Any]) -> Iterator[str]:
    for name, each in status.get("resources", {}).items():
        if reason := each.get("guarantee_reason"):
            yield f"the guarantee of resource {name} is {each['guarantee']}: {reason}"


def clock_warnings(status: Mapping[str, Any]) -> Iterator[str]:
    clock = status.get("clock", {})
    for node in clock.get("skewed", ()):
        skew_s = clock["skew_s"][node]
        direction = "ahead of" if skew_s > 0 else "behind"
        yield f"clock skew: {node} is {_span(skew_s)} {direction} the majority; check its time synchronisation"
    if ahead_s := clock.get("ahead_s"):
        yield f"clock skew: cluster time is {_span(ahead_s)} ahead of the nodes' clocks, and never goes back"


def _span(seconds: float) -> str:
    size, unit = next((each for each in ((86_400, "days"), (3600, "h")) if abs(seconds) >= each[0]), (1, "s"))
    return f"{abs(seconds) / size:.1f} {unit}"
