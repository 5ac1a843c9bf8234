"""Connections that peers dialled.

A node normally sends on the connection that it dialled. A joining or lagging node does not know every address yet, so
it answers such peers on their own connection.

A node that forwards requests dials the same port. Once its hello shows that, the connection is handed over.
"""

from collections.abc import Callable
from typing import Any, Protocol

from ...base.errors import FrameInvalid
from ..server import AcceptedConnection, Port
from ..wire.codec import MESSAGE_TYPES, FrameType, Hello
from ..wire.handshake import check_is_peer, is_forwarding, welcome_to_peer
from .link import LinkOwner, PeerLimits
from .send_queues import SendQueues


class ArrivalOwner(LinkOwner, Protocol):
    forwarded: Callable[[], AcceptedConnection] | None
    """Makes the connection that serves a node's forwarded requests."""

    def greeted(self, hello: Hello) -> None:
        """Check a peer that dialled this node. Raises :class:`HandshakeRefused` or a storage error."""

    def arrived(self, connection: PeerConnection) -> None: ...

    def departed(self, connection: PeerConnection) -> None: ...


class PeerConnection(AcceptedConnection):
    """An incoming connection from a peer."""

    hello: Hello
    """Set once the peer is admitted."""

    def __init__(self, server: Port, owner: ArrivalOwner, limits: PeerLimits) -> None:
        super().__init__(server)
        self._owner = owner
        self._receive = owner.handler.receive
        self._limits = limits
        self._queues: SendQueues | None = None
        """The send queues, which are created when this node first sends on the connection."""
        self.peer = ""
        self.client_address = ""

    def received(self, frame_type: int, body: Any) -> None:
        if self.known and frame_type in MESSAGE_TYPES:
            self._receive(self.peer, body)
        elif self.known or self.closed or frame_type != FrameType.HELLO:
            raise FrameInvalid(f"unexpected {FrameType(frame_type).name} frame on the peer port")
        elif is_forwarding(body) and self._owner.forwarded is not None:
            self.hand_over(self._owner.forwarded(), body)
        else:
            self._greet(body)

    def _check(self, hello: Hello) -> None:
        # Check the certificate first, because the other checks reveal the cluster id in errors and store the peer's
        # instance id on disk.
        if (tls := self._server.tls) is not None and self.encrypted:
            # A client must not be advised to get a node's certificate, which has every right. One that has not proved
            # who it is learns only a port, because the address may name an internal host.
            is_known = self.certificate is not None and not tls.revoked(self.certificate)
            check_is_peer(self._owner.node, hello, names_host=is_known)
            tls.check_node(self.certificate, hello.node_id)
        else:
            self.require_own_user()
        self._owner.greeted(hello)

    def _greet(self, hello: Hello) -> None:
        self.handshake(hello, self._check, welcome_to_peer(self._owner.node))
        if not self.known:
            return
        self.hello = hello
        self.peer = hello.node_id
        self.client_address = hello.client_address
        self._owner.arrived(self)

    def send(self, frame: bytes, *, heartbeat: bool) -> None:
        """Send to the peer on the connection that it dialled."""
        if self._reply_queues().send(frame, heartbeat=heartbeat):
            self._owner.link_broke(self.peer)

    def send_bulk(self, frame: bytes) -> None:
        self._reply_queues().send_bulk(frame)

    def _reply_queues(self) -> SendQueues:
        if self._queues is None:
            self._queues = self._limits.queues(self)
            self.limit_writes(self._limits.write_buffer_bytes)
        return self._queues

    def ponged(self, number: int) -> None:
        super().ponged(number)
        if self._queues is not None:
            self._queues.ponged(number)

    def overflowed(self) -> None:
        if self._queues is None:
            self.abort("the peer does not read its pongs")

    def drained(self) -> None:
        if self._queues is not None:
            self._queues.drained()

    def ended(self) -> None:
        super().ended()
        if self._queues is not None:
            self._queues.clear()
            self._owner.link_broke(self.peer)
        self._owner.departed(self)
