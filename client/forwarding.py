"""The client through which a node forwards requests to the leader, and asks other nodes.

It speaks the client protocol, but dials the peer port, since a firewall or a loopback address may close the client port
to other nodes. It has connections of its own, so Raft's messages never wait behind its requests.
"""

from collections.abc import Callable
from typing import Any

from ..transport.peers.network import PeerTransport
from .api import Client
from .routes import Routes


class PeerRoutes(Routes):
    """Finds nodes by their ids. Client addresses cannot tell nodes apart, as each machine may use ``127.0.0.1:7101``.

    ``own`` is the address of this node's client port, and ``leader`` returns the id of the leader that it knows.
    """

    def __init__(self, transport: PeerTransport, own: str, leader: Callable[[], str]) -> None:
        self._transport = transport
        self.own = own
        self._leader = leader

    def to_node(self, node_id: str, reported: str) -> str:
        if node_id == self._transport.node.node_id:
            return self.own
        return self._transport.forwarding_address(node_id) or reported

    def to_leader(self, reported: str) -> str:
        transport = self._transport
        nodes = {transport.node.node_id, *transport.identities.forwarding_ports}
        matching = [node for node in nodes if transport.client_address(node) == reported]
        # The reporting node may know of a newer leader than this node does. So trust the reported address if it belongs
        # to exactly one node.
        leader = matching[0] if len(matching) == 1 else self._leader()
        if not leader:
            return "" if matching else reported
        return self.to_node(leader, transport.client_address(leader) or reported)


class ForwardingClient(Client):
    """Begins at its own node, and follows ``routes`` from there. The ``options`` are those of :class:`Client`."""

    def __init__(self, routes: PeerRoutes, **options: Any) -> None:
        self._routes = routes
        super().__init__([routes.own], **options)
