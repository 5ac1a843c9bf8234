"""One direction between two nodes, as the sender sees it. Messages normally travel as objects."""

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
    """The link's state, which outlives the processes at both ends."""

    source: str
    to: str
    loop: SimLoop
    """The receiving thread."""
    hooks: list[Callable[[str, str, Message], None]]
    up: bool = False
    """The sender believes it is connected."""
    epoch: int = 0
    """Counts connections; messages sent on an earlier one are dropped."""
    attempt: int = 0
    """Counts connection attempts; answers to an earlier one are ignored."""
    dialling: bool = False
    backoff_ns: int = 0
    blocked: bool = False
    """Drops all messages; pings detect it."""
    half_open: bool = False
    """Drops all messages, undetected."""
    dialled_by: SimTransport | None = None
    """The sending process, if it dials this peer."""
    reached: SimTransport | None = None
    """The receiving process."""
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
        """Runs on the receiving thread."""
        if epoch != self.epoch or self.blocked or self.half_open:
            return
        for hook in self.hooks:
            hook(self.source, self.to, message)
        self.receive(self.source, message)

    def __repr__(self) -> str:
        return f"{self.source}->{self.to}"
