"""What the log holds: entries, and the durable pair of term and vote.

All are immutable, and encode directly as arrays. An entry is a struct, which is quicker to make and to read than a
named tuple, and which the garbage collector need not visit. Payloads are opaque bytes throughout.
"""

from enum import IntEnum
from typing import NamedTuple

import msgspec

from .configuration import Configuration

new_tuple = tuple.__new__
"""``new_tuple(cls, all_fields)`` makes a named tuple in half the time of ``cls(...)``. It is used on hot paths."""


class EntryKind(IntEnum):
    """Which state machine an entry is for. Several machines share one log.

    A kind that a node does not know stops that node before the entry is applied; it is never
    skipped.
    """

    NO_OP = 0
    """The entry a leader appends at the start of its term (Raft thesis section 3.6.2, 6.4). At index 1 it may carry
    the feature level of a new cluster."""
    CONFIGURATION = 1
    """A cluster configuration (Raft thesis section 4). In force as soon as it is in the log."""
    OUTBOX = 2
    """A submitted command, or an entry in which the leader records what happened to commands."""
    EMBEDDED = 3
    """A proposal for the embedding application's own state machine."""
    CLUSTER = 4
    """A change of the feature level or of access control. From feature level 2."""
    COORDINATION = 5
    """A change of a scope or its lease. From feature level 2."""


class Entry(msgspec.Struct, array_like=True, forbid_unknown_fields=True, frozen=True, gc=False):
    """One log entry.

    ``time_ns`` is cluster time in nanoseconds since the Unix epoch. The leader sets it, never lower than in the
    previous entry, so that applying an entry needs no clock. ``kind`` is an :class:`EntryKind` stored as a plain
    integer, so that an unknown kind can be decoded and is rejected only when it is applied.
    """

    index: int
    term: int
    kind: int
    time_ns: int
    data: bytes


class HardState(NamedTuple):
    """Term and vote, one durable record (Raft thesis figure 3.1).

    ``voted_for`` is a node id, or the empty string for no vote in ``term``.
    """

    term: int
    voted_for: str


class Snapshot(NamedTuple):
    """The *label* of a snapshot: the metadata of the state after ``last_index`` (thesis figure 5.3).

    Term, cluster time and configuration are all as of that index. Two snapshots with the same label and checksum hold
    the same bytes.
    """

    last_index: int
    last_term: int
    last_time_ns: int
    """Cluster time at ``last_index``, nanoseconds since the Unix epoch."""
    configuration: Configuration
    """The newest configuration at or below ``last_index``."""
    configuration_index: int
    """The log index of that configuration; 0 for the initial one."""
    size_bytes: int = 0
    checksum: int = 0
    """CRC-32C of the contents."""
