"""The messages between nodes, as in the Raft thesis, figures 3.1 and 5.3, sections 3.10, 6.4 and 9.6.

``sent_at`` times are the *sender's* monotonic nanoseconds. They are only ever echoed back to the
node that wrote them and compared with its own clock, never with another node's.
"""

from typing import Any, NamedTuple

from .entry import Entry, Snapshot


class PreVote(NamedTuple):
    """Asks whether the receiver would vote for the sender, before any term is incremented (thesis section 9.6)."""

    term: int
    """The term the sender would campaign in: its current term plus one."""
    last_log_index: int
    last_log_term: int
    round: int
    """Identifies this pre-vote round, so that stale responses are ignored."""


class PreVoteResponse(NamedTuple):
    term: int
    """The voter's current term, which a pre-vote does not change."""
    granted: bool
    round: int
    reason: str
    """The reason for a refusal, as a metric label; empty if granted."""


class RequestVote(NamedTuple):
    term: int
    last_log_index: int
    last_log_term: int
    transfer: bool
    """Whether the leader asked for this election. Voters then grant votes even if they have just heard from it."""


class RequestVoteResponse(NamedTuple):
    term: int
    granted: bool
    reason: str


class AppendEntries(NamedTuple):
    """Entries to append after ``prev_log_index``; a heartbeat when there are none."""

    term: int
    prev_log_index: int
    prev_log_term: int
    leader_commit: int
    sent_at: int
    """The leader's monotonic time of sending, in nanoseconds. The response echoes it, because the leader's lease
    must be measured from when the request was sent (section 6.4.1)."""
    entries: list[Entry]


class AppendEntriesResponse(NamedTuple):
    term: int
    success: bool
    match_index: int
    """On success: the last index known to be both equal to the leader's and durable here.
    On refusal: the ``prev_log_index`` that was refused, so that a late refusal is recognised."""
    hint_index: int
    """On refusal: the last index here that may match (thesis section 3.5.3, term-aware back-up)."""
    hint_term: int
    """On refusal: the term at ``hint_index``."""
    sent_at: int
    """``AppendEntries.sent_at``, echoed."""
    promise: int = 0
    """The sender's election timeout in nanoseconds, or 0 if unknown. After hearing from the leader, the sender neither
    votes nor campaigns for this long. The leader's lease must not be longer.
    """


class InstallSnapshot(NamedTuple):
    """A chunk of a snapshot, for a follower that needs entries the leader has compacted (thesis figure 5.3)."""

    term: int
    snapshot: Snapshot
    offset: int
    """The byte offset of ``data`` in the contents. Chunks are sent in order, one at a time."""
    data: bytes
    sent_at: int
    """As in :class:`AppendEntries`."""


class InstallSnapshotResponse(NamedTuple):
    term: int
    last_index: int
    """``Snapshot.last_index`` of the snapshot that is being transferred."""
    offset: int
    """How many bytes the follower has stored, and so the offset of the next chunk."""
    installed: bool
    """The whole snapshot is in place and durable: the logs match up to ``last_index``."""
    sent_at: int
    promise: int = 0
    """As in :class:`AppendEntriesResponse`."""


class SnapshotWanted(NamedTuple):
    """A follower has its log, but has lost its state. It asks for a snapshot of ``last_index`` or a later one."""

    term: int
    last_index: int


class TimeoutNow(NamedTuple):
    """Campaign at once: the leader of ``term`` hands its leadership over (thesis section 3.10)."""

    term: int


class ReadIndex(NamedTuple):
    """A follower requests a read index (section 6.4)."""

    term: int
    batch: int
    """Identifies the follower's batch of reads."""


class ReadIndexResponse(NamedTuple):
    term: int
    batch: int
    read_index: int
    """The reads may be answered once this index is applied. 0 is a refusal."""


class MachineDigest(NamedTuple):
    """A digest of one state machine."""

    kind: int
    """The entry kind that identifies the state machine."""
    digest: bytes
    """The first byte is a version. Only digests of the same version are compared."""


class StateDigest(NamedTuple):
    """Digests of the sender's state after ``index``. Nodes compare them, outside the core, to detect divergence."""

    index: int  # type: ignore[assignment]  # the thesis's word; tuple.index is not used
    machines: list[MachineDigest]

    @property
    def term(self) -> int:
        """This message does not belong to any term."""
        return 0


LAGS = "its state machine is over"
"""How a ``Stalled`` frame says that its sender only lags. Release 0.9.0 refuses a frame with a further field."""


class Stalled(NamedTuple):
    """The sender applies no entries, or lags. It repeats this while that lasts. Handled outside the core."""

    reason: str
    """Empty in the answer of a node that is not stalled and has applied ``failed_index``, and with the index 0 once the
    trouble has ended."""
    failed_index: int
    """The entry that its state machine failed on, or 0 if it waits for a state or lags."""
    replayed: bool
    """Whether an earlier process of the sender had that entry, and so may have applied it."""
    stopping: bool
    """Whether the sender stops, because the entry fails on every voter."""

    @property
    def only_lags(self) -> bool:
        """Whether the sender has a usable state. No text of the application can stand at the start of ``reason``."""
        return self.reason.startswith(LAGS)

    @property
    def term(self) -> int:
        return 0


class MachineMessage(NamedTuple):
    """About the outcomes of entries on the application's machine. Handled outside the core."""

    is_report: bool
    fields: tuple[Any, ...]

    @property
    def term(self) -> int:
        return 0


class NodeReport(NamedTuple):
    """What the sender knows of its own health, for the findings of its peers. Handled outside the core."""

    facts: bytes

    @property
    def term(self) -> int:
        return 0


class ClockQuery(NamedTuple):
    """Asks for the receiver's wall clock. Handled by ``raft.node.cluster_time``, never by the core."""

    sent_at: int

    @property
    def term(self) -> int:
        return 0


class ClockReading(NamedTuple):
    sent_at: int
    """``ClockQuery.sent_at``, echoed."""
    time_ns: int
    """Nanoseconds since the Unix epoch."""

    @property
    def term(self) -> int:
        return 0


Message = (
    PreVote
    | PreVoteResponse
    | RequestVote
    | RequestVoteResponse
    | AppendEntries
    | AppendEntriesResponse
    | InstallSnapshot
    | InstallSnapshotResponse
    | SnapshotWanted
    | TimeoutNow
    | ReadIndex
    | ReadIndexResponse
    | StateDigest
    | Stalled
    | MachineMessage
    | NodeReport
    | ClockQuery
    | ClockReading
)
