"""One direction between two nodes, as the one that sends sees it: a connection, or none.

The connection is made by the real handshake (:class:`PeerTransport` judges, on both sides), so a node
with a wiped disk is turned away as it is in a real cluster. Messages on it travel as objects.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from ...raft.core.messages import Message
from .loop import SimLoop

if TYPE_CHECKING:
    from .bytestream import ByteStream
    from .transport import SimTransport


@dataclass(slots=True, eq=False)
class Link:
    """The dialled connection from ``source`` to ``to``, over all processes that these nodes ever have."""

    source: str
    to: str
    loop: SimLoop
    """The receiving thread."""
    looks: list[Callable[[str, str, Message], None]]
    up: bool = False
    """The sender has a connection, and believes in it."""
    epoch: int = 0
    """Counts connections; what was sent on an earlier one never arrives."""
    attempt: int = 0
    """Counts attempts to connect; the answer to an earlier one is not listened to."""
    dialling: bool = False
    """An attempt is under way."""
    backoff_ns: int = 0
    blocked: bool = False
    """Nothing that is sent arrives, in this direction."""
    half_open: bool = False
    """Nothing that is sent arrives, and nobody ever finds out."""
    troubled: bool = False
    """Messages take the slow path that applies faults."""
    dialled_by: SimTransport | None = None
    """The process that sends; None while none runs."""
    reached: SimTransport | None = None
    """The process at the other end of the connection."""
    receive: Callable[[str, Message], None] = field(init=False)
    lender: Link | None = None
    """The incoming connection that this direction replies on, if it has none of its own."""
    arrived_at_ns: int = 0
    """When the last message sent on this connection arrives."""
    stream: ByteStream | None = None
    """Set when the connection carries bytes, because some of them were damaged."""
    dropped: int = 0
    cause: str = ""
    """Why there is no connection."""

    def deliver(self, epoch: int, message: Message) -> None:
        """A message reaches the process that it was sent to, on its thread."""
        if epoch != self.epoch or self.blocked or self.half_open:
            return
        for look in self.looks:
            look(self.source, self.to, message)
        self.receive(self.source, message)

    def __repr__(self) -> str:
        return f"{self.source}->{self.to}"
