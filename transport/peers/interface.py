"""What a node needs of its connections to the other members. The simulation offers the same."""

from collections.abc import Collection, Mapping
from typing import Protocol

from ...raft.ports import Transport
from .identities import PeerIdentities
from .link import LinkStatus
from .network import Sighting


class PeerNetwork(Transport, Protocol):
    """What a node needs of :class:`~fencepost.transport.peers.network.PeerTransport`."""

    identities: PeerIdentities

    def set_peers(
        self, addresses: Mapping[str, str], *, retired: Collection[str], recorded: Mapping[str, str]
    ) -> None: ...

    def sightings(self) -> dict[str, Sighting]: ...

    def disconnect(self, why: str, only: str = "") -> None: ...

    def links(self) -> dict[str, LinkStatus]: ...

    def is_connected(self, peer: str) -> bool: ...

    def client_address(self, peer: str) -> str: ...
