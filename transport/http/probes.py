"""HTTP routes for liveness, readiness and leadership. None of them waits for another node."""

from collections.abc import Mapping
from typing import NamedTuple, Protocol

from ...api.status import Check
from .messages import HttpAnswer, json_answer, problem


class LeaderInfo(NamedTuple):
    node: str
    term: int
    leader: str
    """The leader's id as far as this node knows; empty for none."""
    leader_address: str
    """The leader's client address; empty if it is not known."""
    leads: bool
    """Whether this node is the leader and has heard from a quorum within the leader's lease."""


class NodeView(Protocol):
    def leader_info(self) -> LeaderInfo: ...

    def checks(self) -> Mapping[str, Check]: ...


class Probes:
    def __init__(self, view: NodeView) -> None:
        self._view = view

    def answer(self, path: str) -> HttpAnswer:
        leader_info = self._view.leader_info()
        if path == "/livez":
            # A node that has stopped does not get here. Liveness ignores the quorum, since a restart would not
            # restore a quorum.
            return json_answer({"live": True, "node": leader_info.node})
        if path == "/leader":
            return _leader(leader_info)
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


def _leader(leader_info: LeaderInfo) -> HttpAnswer:
    if leader_info.leads:
        return json_answer(
            {"leader": leader_info.leader, "term": leader_info.term, "address": leader_info.leader_address}
        )
    if not leader_info.leader or leader_info.leader == leader_info.node:
        return problem(503, "NO_LEADER", "this node knows of no confirmed leader", term=leader_info.term)
    return problem(
        503,
        "NOT_LEADER",
        f"{leader_info.leader} leads",
        leader=leader_info.leader,
        term=leader_info.term,
        address=leader_info.leader_address,
    )
