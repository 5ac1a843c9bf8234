"""A node's leadership and readiness, for the probes."""

from __future__ import annotations

from ...raft.core.events import Role
from ...raft.effects.activation import ActivationState
from ...transport.gateway import Check, Standing
from ..assembly import AssembledNode

APPLYING_BEHIND_MAX = 10_000
"""A follower with more unapplied committed entries than this is not ready."""


class ComposedView:
    """Implements ``transport.gateway.NodeView``."""

    def __init__(self, node: AssembledNode) -> None:
        self._node = node

    def standing(self) -> Standing:
        raft = self._node.raft
        return Standing(
            raft.node_id,
            raft.current_term,
            raft.leader,
            self._node.transport.client_address(raft.leader) if raft.leader else "",
            self._node.loop.holds_lease(),
        )

    def checks(self) -> dict[str, Check]:
        """Readiness checks. A leader also needs every required resource to be active."""
        raft = self._node.raft
        status = self._node.effects.status()
        leads = raft.role is Role.LEADER
        draining, low = self._node.service.draining, self._node.log_store.status().low
        found = {
            "admitting": Check(not draining, "stopping" if draining else "accepting work"),
            "leader": self._leader_check(),
            "applied": self._applied_check(),
            "disk": Check(True, "low on space, see storage.low_space" if low else "enough space"),
        }
        for name, each in status.items():
            state = str(each["activation"])
            said = f"{state}: {each['last_error']}" if each["last_error"] else state
            waits = leads and each["required"] and state != ActivationState.ACTIVE.value
            found[f"resource.{name}"] = Check(not waits, said if each["required"] else f"{said} (not required)")
        return found

    def _leader_check(self) -> Check:
        raft = self._node.raft
        if raft.role is Role.LEADER:
            held = self._node.loop.holds_lease()
            return Check(held, "leads" if held else "leads, but its lease has expired")
        return Check(bool(raft.leader), f"follows {raft.leader}" if raft.leader else "knows no leader")

    def _applied_check(self) -> Check:
        """A leader whose no-op is not applied yet does not know everything that its predecessors finished."""
        raft, applied = self._node.raft, self._node.applier.last_applied
        leads = raft.role is Role.LEADER
        needed = raft.term_start_index if leads else raft.commit_index - APPLYING_BEHIND_MAX
        return Check(applied >= needed, f"{applied} of {raft.commit_index} committed")
