"""The latest report of each member, for as long as it counts."""

from ..raft.node.loop import RaftLoop
from ..transport.peers.interface import PeerNetwork


class PeerReports[T]:
    """A report ends after ``life_ns``, or earlier if its sender is restarted or removed."""

    def __init__(self, loop: RaftLoop, network: PeerNetwork, life_ns: int) -> None:
        self._loop = loop
        self._boot_of = network.identities.boot_of
        self._life_ns = life_ns
        self._heard: dict[str, tuple[T, int, int]] = {}

    def put(self, peer: str, report: T) -> None:
        self._heard[peer] = report, self._loop.now() + self._life_ns, self._boot_of(peer)

    def current(self) -> dict[str, T]:
        now, members = self._loop.now(), self._loop.raft.configuration.members
        return {
            peer: report
            for peer, (report, expires_at, boot) in self._heard.items()
            if now < expires_at and boot == self._boot_of(peer) and peer in members
        }
