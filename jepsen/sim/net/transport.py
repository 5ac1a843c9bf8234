"""A simulated ``ports.Transport``, which uses the real handshake checks (:class:`PeerIdentities`).

As in the real transport, a node sends on the connection that it dialled. If it does not dial a peer, it sends on the
connection that the peer dialled.
"""

from collections.abc import Collection, Mapping

from ....base.errors import AcknowledgedLost, FencepostError
from ....raft.core.messages import Message
from ....raft.node.loop import RaftLoop
from ....storage.directory.identity import DataDirectory
from ....transport.peers.identities import PeerIdentities
from ....transport.peers.link import LinkStatus
from ....transport.peers.network import Sighting
from ....transport.wire.codec import Hello, Welcome
from ....transport.wire.handshake import LocalNode, welcome_to_peer
from ..process import Process
from .link import Link
lazy from .network import Network


class SimTransport:
    """The transport of one process."""

    def __init__(
        self, network: Network, process: Process, directory: DataDirectory, local: LocalNode, handler: RaftLoop
    ) -> None:
        self.name = local.node_id
        self.process = process
        self.loop = process.loop
        self.handler = handler
        self._network = network
        self._carry = network.carry
        self._local = local
        self.identities = PeerIdentities(local, directory.known_instances(), directory.remember_instance, handler.fail)
        self._turned_away: dict[str, AcknowledgedLost] = {}
        self._links: dict[str, Link] = {}
        self._client_addresses = {self.name: local.client_address}

    def start(self) -> None:
        """Start listening; ``set_peers`` starts dialling."""
        self._network.dialling.joined(self)

    def sightings(self) -> dict[str, Sighting]:
        """Report no changes of address: simulated nodes are dialled by name, and never move."""
        return {}

    def set_peers(self, addresses: Mapping[str, str], *, retired: Collection[str], recorded: object = None) -> None:
        """Dial exactly the nodes in ``addresses``, by name, and reject connections from the nodes in ``retired``."""
        dialling = self._network.dialling
        identities = self.identities
        names = [name for name in addresses if name != self.name]
        gone = [name for name in self._links if name not in names]
        identities.peers = names
        identities.retired = frozenset(retired or ())
        for name in gone:
            dialling.hang_up(self._links.pop(name), self)
        for name in names:
            if name not in self._links:
                link = self._links[name] = self._network.link(self.name, name)
                dialling.begin(link, self)

    def send(self, to: str, message: Message) -> None:
        link = self._links.get(to)
        if link is None:
            link = self._network.links.get((self.name, to))
            if link is None or link.lender is None:
                return
        if link.up:
            self._carry(link, message)
        else:
            link.dropped += 1

    def links(self) -> dict[str, LinkStatus]:
        return {
            peer: LinkStatus(link.up, self.client_address(peer), 0, link.dropped, 0, link.cause)
            for peer, link in self._links.items()
        }

    def is_connected(self, peer: str) -> bool:
        return peer in self._links and self._links[peer].up

    def client_address(self, peer: str) -> str:
        return self._client_addresses.get(peer, "")

    # -- handshakes ---------------------------------------------------------------------------------

    def greeted(self, hello: Hello) -> Welcome:
        """Answer the hello of a peer that dialled this node. Raises an error if this node rejects the peer."""
        self.identities.check_hello(hello)
        error = self._turned_away.pop(hello.node_id, None)
        if error is not None:
            raise error
        self._client_addresses[hello.node_id] = hello.client_address
        return welcome_to_peer(self._local)

    def welcomed(self, peer: str, welcome: Welcome) -> None:
        """Check the welcome from a peer that this node dialled. Raises an error if this node rejects the peer."""
        self.identities.check_welcome(peer, welcome)
        self._client_addresses[peer] = welcome.client_address

    def told(self, peer: str, error: FencepostError) -> None:
        """Handle a rejection by the peer."""
        self.identities.history.refused_by(peer, error)
        if isinstance(error, AcknowledgedLost):
            self.handler.fail(error)

    def turn_away(self, peer: str, error: AcknowledgedLost) -> None:
        """Close the connections to a peer, and reject its next handshake with ``error``."""
        self._turned_away[peer] = error
        self.disconnect(error.message, peer)

    def disconnect(self, why: str, only: str = "") -> None:
        for peer in [only] if only else self._network.names:
            for ends in ((self.name, peer), (peer, self.name)):
                link = self._network.links.get(ends)
                if link is not None and link.up:
                    self._network.dialling.broke(link, why)
