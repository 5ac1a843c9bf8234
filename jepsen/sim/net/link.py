"""One direction between two nodes, as the sender sees it. Messages normally travel as objects."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from ....raft.core.messages import Message
from ....testing.virtual.loop import SimLoop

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
    """The number of the current connection. Messages that were sent on an earlier connection are dropped."""
    attempt: int = 0
    """The number of the current connection attempt. Answers to an earlier attempt are ignored."""
    dialling: bool = False
    backoff_ns: int = 0
    blocked: bool = False
    """If True, the link drops all messages, and the sender finds out when its pings time out."""
    half_open: bool = False
    """If True, the link drops all messages, and the sender never finds out."""
    dialled_by: SimTransport | None = None
    """The sending process, if it dials this peer."""
    reached: SimTransport | None = None
    """The receiving process."""
    receive: Callable[[str, Message], None] = field(init=False)
    lender: Link | None = None
    """Set if the sender has not dialled this peer, and replies on the connection that the peer dialled. It is the link
    in the opposite direction, which owns that connection.
    """
    arrived_at_ns: int = 0
    """When the last message sent on this connection arrives."""
    stream: ByteStream | None = None
    """Set once data on this connection has been damaged. Messages then travel as bytes instead of as objects."""
    dropped: int = 0
    cause: str = ""
    """Why there is no connection."""

    def deliver(self, epoch: int, message: Message) -> None:
        """Hand a message to the receiving process. Runs on that process's thread."""
        if epoch != self.epoch or self.blocked or self.half_open:
            return
        for hook in self.hooks:
            hook(self.source, self.to, message)
        self.receive(self.source, message)

    def __repr__(self) -> str:
        return f"{self.source}->{self.to}"
