"""What the HTTP API and the reloader need of the node that owns them."""

from abc import ABC, abstractmethod

from ...base.principal import Certificate
from ...client.api import Client
from ...client.forwarding import PeerRoutes
from ...transport.tls.node import NodeTls
from ..assembly import WiredNode
from ..closing import stopped_error
from .settings import NodeConfiguration


class ConfiguredNode(WiredNode, ABC):
    """A node that was built from a configuration. ``Server`` implements it."""

    configuration: NodeConfiguration
    tls: NodeTls | None
    routes: PeerRoutes

    def require_running(self) -> None:
        """Raise :class:`TransportError`, with the cause and its remedy, if the node has stopped."""
        if self.loop.stopped:
            failed = self.loop.failed
            raise stopped_error(self.directory.node_id, failed.result() if failed.done() else None)

    @abstractmethod
    def client(self, *, token: str = "", on_behalf_of: Certificate | None = None) -> Client:
        """A client that acts as this node or on behalf of a caller. The client finds the leader through this node."""
