"""What the Raft code reports to callers. It is apart from that code so that clients can import it cheaply."""

from enum import StrEnum

from msgspec import Struct

from ..base.replies import Int64


class Consistency(StrEnum):
    """How recent the state that a read sees must be."""

    LINEARIZABLE = "linearizable"
    """Confirmed by a quorum after the read arrived."""
    LEASE = "lease"
    """Relies on the leader's lease if the node's options allow lease reads. Otherwise the same as LINEARIZABLE."""
    STALE = "stale"
    """The local state, without checking that it is current."""


class Read(Struct):
    """How a query was served. ``age_s`` is null if the node has never heard from a leader."""

    consistency: Consistency
    applied_index: Int64
    age_s: float | None


class Clocks(Struct):
    """How far the members' clocks disagree.

    `skew_s` is each member's clock minus the majority's time, and `skewed` lists the members whose skew exceeds the
    limit. `ahead_s` is how far cluster time is ahead of the majority's time.
    """

    skew_s: dict[str, float]
    skewed: list[str]
    ahead_s: float


class Pause(Struct, frozen=True):
    """Who paused a resource, when and why."""

    since_ns: Int64
    by: str
    note: str
