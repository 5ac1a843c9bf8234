"""The one definition of "ready", behind ``/readyz``, ``Node.status`` and the command line.

A node is ready if all of its checks pass, and a cluster is ready if its leader is.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from ..api.status import Check, resource_check
from ..core.events import Role
from .loop import RaftLoop


def readiness(
    loop: RaftLoop, resources: Mapping[str, Mapping[str, Any]], *, draining: bool, keeps_pace: bool, disk_low: bool
) -> dict[str, Check]:
    """The checks by name. ``keeps_pace`` says whether the node has applied what was committed about a second ago."""
    stopping = draining or loop.stopped
    checks = {
        "admitting": Check(not stopping, "stopping" if stopping else "accepting work"),
        "leader": _leader(loop),
        "applied": _applied(loop, keeps_pace),
        "disk": Check(True, "low on space, see storage.low_space" if disk_low else "enough space"),
    }
    leads = loop.raft.role is Role.LEADER
    for name, each in resources.items():  # A routine reload must not take the leader out of a load balancer.
        checks[f"resource.{name}"] = resource_check(
            each["activation"], each["last_error"], required=each["required"], leads=leads and not each["reloading"]
        )
    return checks


def _leader(loop: RaftLoop) -> Check:
    raft = loop.raft
    if raft.role is Role.LEADER:
        held = loop.holds_lease()
        return Check(held, "leads" if held else "leads, but its lease has expired")
    return Check(bool(raft.leader), f"follows {raft.leader}" if raft.leader else "knows no leader")


def _applied(loop: RaftLoop, keeps_pace: bool) -> Check:
    raft, applied = loop.raft, loop.applier.last_applied
    # A follower's own commit index never passes the end of its log, so it says nothing about how far behind it is.
    committed = max(raft.commit_index, raft.told_commit_index)
    # Until a leader has applied its no-op, it does not know everything that its predecessors finished. A busy follower
    # may never have applied everything, and a number of entries says little about how long they take.
    ok = applied >= raft.term_start_index if raft.role is Role.LEADER else keeps_pace or applied >= committed
    return Check(ok, f"{applied} of {committed} committed")
