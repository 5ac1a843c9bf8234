"""A node's leadership and readiness, for the probes."""

from ...api.status import Check
from ...transport.http.probes import LeaderInfo
from ..assembly import WiredNode


class ProbeView:
    """Implements ``transport.http.probes.NodeView``."""

    def __init__(self, node: WiredNode) -> None:
        self._node = node

    def leader_info(self) -> LeaderInfo:
        raft = self._node.raft
        return LeaderInfo(
            raft.node_id,
            raft.current_term,
            raft.leader,
            self._node.transport.client_address(raft.leader) if raft.leader else "",
            self._node.loop.holds_lease(),
        )

    def checks(self) -> dict[str, Check]:
        return self._node.readiness(self._node.effects.activations())
