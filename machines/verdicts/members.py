"""What the members' programs can do, according to their latest handshakes, and sending to them."""

from collections.abc import Iterable

from ...raft.node.loop import RaftLoop
from ...transport.peers.interface import PeerNetwork
from ..applying.program import Abilities, decode_abilities
from .messages import Outcomes, Report, encoded


class Members:
    def __init__(self, loop: RaftLoop, network: PeerNetwork, own: Abilities) -> None:
        self._raft, self.network, self.own = loop.raft, network, own
        self._announced = network.identities.programs
        self.boot_of = network.identities.boot_of
        self._decoded: dict[str, tuple[bytes, Abilities | None]] = {}

    def voters(self) -> list[str]:
        configuration = self._raft.configuration
        return sorted({*configuration.voters, *configuration.outgoing})

    def others(self) -> set[str]:
        raft = self._raft  # A removed member counts until its removal is committed, since that can be undone.
        return {*raft.configuration.members, *raft.committed_configuration().members} - {raft.node_id}

    def disconnected(self) -> set[str]:
        return {node for node in self.others() if not self.network.is_connected(node)}

    def has_machine(self, node: str) -> bool:
        return node == self._raft.node_id or bool(self._announced.get(node))

    def abilities(self, node: str) -> Abilities | None:
        """None if the member has not connected, or has no machine."""
        if node == self._raft.node_id:
            return self.own
        data = self._announced.get(node, b"")
        if (known := self._decoded.get(node)) is None or known[0] is not data:
            known = self._decoded[node] = data, decode_abilities(data)
        return known[1]

    def known(self) -> dict[str, Abilities]:
        nodes = sorted({self._raft.node_id, *self.others()})
        return {node: abilities for node in nodes if (abilities := self.abilities(node))}

    def send(self, nodes: Iterable[str], message: Report | Outcomes) -> None:
        data = encoded(message)
        for node in nodes:
            self.network.send(node, data)

    def builds(self, nodes: Iterable[str]) -> set[str]:
        return {abilities.build for node in nodes if (abilities := self.abilities(node))}
