"""HTTP routes for liveness, readiness and leadership. None of them waits for another node."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple, Protocol

from ...raft.api.status import Check
from .messages import HttpAnswer, json_answer, problem


class Standing(NamedTuple):
    node: str
    term: int
    leader: str
    """The leader's id as far as this node knows; empty for none."""
    leader_address: str
    """The leader's client address; empty if it is not known."""
    leads: bool
    """This node leads, and a quorum has followed it within its lease."""


class NodeView(Protocol):
    def standing(self) -> Standing: ...

    def checks(self) -> Mapping[str, Check]: ...


class Gateway:
    def __init__(self, view: NodeView) -> None:
        self._view = view

    def answer(self, path: str) -> HttpAnswer:
        standing = self._view.standing()
        if path == "/livez":
            # Answering shows that the loop runs. No quorum is required: a restart would not restore one.
            return json_answer({"live": True, "node": standing.node})
        if path == "/leader":
            return _leader(standing)
        if path == "/readyz":
            return self._ready("")
        if path.startswith("/readyz/"):
            return self._ready(path.removeprefix("/readyz/"))
        return problem(404, "NOT_FOUND", "try /, /openapi.json, /livez, /readyz[/CHECK], /leader or /metrics")

    def _ready(self, name: str) -> HttpAnswer:
        checks = self._view.checks()
        if name:
            if name not in checks:
                return problem(404, "NOT_FOUND", f"no check {name!r}; there are {', '.join(checks)}")
            checks = {name: checks[name]}
        told = {each: {"ok": check.ok, "detail": check.detail} for each, check in checks.items()}
        failed = [f"{each}: {check.detail}" for each, check in checks.items() if not check.ok]
        if failed:
            return problem(503, "CHECK_FAILED", "; ".join(failed), ready=False, checks=told)
        return json_answer({"ready": True, "checks": told})


def _leader(standing: Standing) -> HttpAnswer:
    if standing.leads:
        return json_answer({"leader": standing.leader, "term": standing.term, "address": standing.leader_address})
    if not standing.leader or standing.leader == standing.node:
        return problem(503, "NO_LEADER", "this node knows of no confirmed leader", term=standing.term)
    return problem(
        503,
        "NOT_LEADER",
        f"{standing.leader} leads",
        leader=standing.leader,
        term=standing.term,
        address=standing.leader_address,
    )
