"""Cluster membership, derived from the nodes' ``status`` answers."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

_PARTS = ("voters", "outgoing", "learners")


def best_informed(bodies: Sequence[Mapping[str, Any]]) -> Mapping[str, Any]:
    """The status of the leader of the highest term, else of its longest log. Empty if no node answered."""
    return max(
        bodies, key=lambda body: (body["term"], body["role"] == "leader", body.get("last_index") or 0), default={}
    )


def members_by(newest: Mapping[str, Any]) -> dict[str, Any]:
    """``{"voters", "outgoing", "learners", "joint"}`` according to one node's status."""
    return {**{part: list(newest.get(part) or ()) for part in _PARTS}, "joint": bool(newest.get("joint"))}


def part_of(body: Mapping[str, Any], members: Mapping[str, Any]) -> str:
    """The label shown instead of the role of a node that is not a voter; otherwise empty."""
    node = body["node_id"]
    if not any(body.get(part) for part in _PARTS):
        return "waiting"
    if not any(members[part] for part in _PARTS) or body["role"] == "leader":
        return ""
    if node in members["learners"]:
        return "learner"
    return "" if node in members["voters"] or node in members["outgoing"] else "no member"


def sent_snapshots(body: Mapping[str, Any]) -> list[str]:
    """The progress of each snapshot that this node is sending."""
    found = []
    for peer, link in (body.get("peers") or {}).items():
        snapshot = link.get("snapshot")
        if snapshot:
            share = snapshot["received_bytes"] * 100 // max(snapshot["size_bytes"], 1)
            found.append(f"{peer} is being sent a snapshot of {snapshot['size_bytes']:,} bytes: {share}%")
    return found


def member_lines(members: Mapping[str, Any]) -> list[str]:
    """Lines about learners and a membership change in progress."""
    lines = []
    if members["joint"]:
        came, gone = " ".join(members["voters"]), " ".join(members["outgoing"])
        lines.append(f"a membership change is in progress: from {gone} to {came}")
    if members["learners"]:
        lines.append(f"learners, which do not vote: {' '.join(members['learners'])}")
    return lines


def unlisted(bodies: Sequence[Mapping[str, Any]], members: Mapping[str, Any], endpoints: Sequence[str]) -> list[str]:
    """Warnings about members that did not answer and are not among the endpoints."""
    addresses: dict[str, str] = {}
    for body in bodies:
        for peer, link in (body.get("peers") or {}).items():
            addresses[peer] = link.get("client_address") or addresses.get(peer, "")
    answered = {body["node_id"] for body in bodies}
    asked = dict.fromkeys(node for part in _PARTS for node in members[part] if node not in answered)
    return [
        f"{node} is a member, and its address {address} is not among the endpoints; it did not answer"
        for node in asked
        if (address := addresses.get(node, "")) and address not in endpoints
    ]
