"""State of operations in progress: leadership transfers, reads and incoming snapshots."""

from dataclasses import dataclass, field

from .entry import Snapshot


@dataclass(slots=True)
class Transfer:
    """A leadership transfer to ``target`` (thesis section 3.10). A new term always ends the transfer."""

    target: str
    deadline: int
    """Monotonic nanoseconds."""
    told_at: int = 0
    """When TimeoutNow was last sent, in monotonic nanoseconds. Once it was sent, the leader appends no more entries."""


@dataclass(slots=True)
class PendingRead:
    """Reads that wait until a quorum confirms this node's leadership by answering a later message."""

    begun_at: int
    """Monotonic nanoseconds."""
    source: str
    """The follower that asked, or the empty string if the reads are this node's own."""
    batch: int
    """The follower's batch number."""
    request_ids: list[int] = field(default_factory=list)
    read_index: int = 0
    """The commit index when the reads arrived; 0 until this leader has committed in its term."""


@dataclass(slots=True)
class ForwardedRead:
    """Reads that a follower has asked its leader about."""

    asked_at: int
    """Monotonic nanoseconds."""
    leader: str
    request_ids: list[int]


@dataclass(slots=True)
class Offer:
    """A copy of the whole state that is not stored. The next follower that asks for one gets it."""

    snapshot: Snapshot
    until: int
    """The log is kept for it until this time, monotonic nanoseconds."""


@dataclass(slots=True)
class Incoming:
    """A snapshot on its way to this node."""

    snapshot: Snapshot
    source: str
    offset: int = 0
    """How many bytes of the snapshot have been stored."""
    storing: bool = False
    """Whether a chunk is being stored. Chunks that arrive meanwhile are dropped."""
    sent_at: int = 0
    """``sent_at`` of the newest chunk, which the response echoes."""
