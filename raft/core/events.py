"""The core's inputs (events) and outputs (:class:`Actions`).

Every event carries ``now``, the node's monotonic clock in nanoseconds. Every outgoing message names the write it must
wait for, so durability does not depend on call order.
"""

from dataclasses import dataclass, field
from enum import StrEnum
from typing import NamedTuple

from .configuration import Change, Configuration
from .entry import Entry, HardState, Snapshot
from .messages import InstallSnapshot, Message


class Role(StrEnum):
    FOLLOWER = "follower"
    PRE_CANDIDATE = "pre-candidate"
    CANDIDATE = "candidate"
    LEADER = "leader"


class Transition(StrEnum):
    """Whether a membership change uses a joint configuration, and how that configuration is left."""

    AUTO = "auto"
    """A single change is made directly. Several changes are made as with IMPLICIT."""
    IMPLICIT = "implicit"
    """Through a joint configuration, which the leader leaves automatically."""
    EXPLICIT = "explicit"
    """Through a joint configuration, which stays until the caller asks to leave it."""


# -- events ---------------------------------------------------------------------------------------


class Tick(NamedTuple):
    """Time has passed. A tick is delivered after all messages that had already arrived (thesis section 6)."""

    now: int


class Receive(NamedTuple):
    now: int
    source: str
    message: Message


class Propose(NamedTuple):
    """Append entries if this node is the leader. ``proposals`` are (entry kind, data) pairs."""

    now: int
    time_ns: int
    """The proposer's wall clock, nanoseconds since the Unix epoch. Entries are stamped with the
    larger of this and the time of the entry before them."""
    proposals: list[tuple[int, bytes]]
    internal: bool = False
    """Whether this is the leader's own proposal, which completes work that is already in the log. Such proposals are
    exempt from the limit on uncommitted bytes.
    """


class Durable(NamedTuple):
    """The write with this sequence number, and every write before it, is on disk."""

    now: int
    sequence: int


class Unreachable(NamedTuple):
    """The link to a peer broke: what was in flight to it may be lost."""

    now: int
    peer: str


class PeerDown(NamedTuple):
    """All connections to a peer are closed, and its host refuses new ones."""

    now: int
    peer: str


class Campaign(NamedTuple):
    """Start an election now, without waiting for a timeout.

    With ``Options.lease_reads``, this is ignored while the current leader's lease may still be valid.
    """

    now: int


class StepDown(NamedTuple):
    """Give up leadership or candidacy now, in the same term."""

    now: int
    reason: str


class StorageFailed(NamedTuple):
    """A write or sync failed. The core never sends another message."""

    now: int


class ChangeConfiguration(NamedTuple):
    """Change the members of the cluster (thesis chapter 4). Answered in ``Actions.proposed``.

    An empty list of changes means: leave the joint configuration.
    """

    now: int
    changes: list[Change]
    transition: Transition = Transition.AUTO
    unchecked: bool = False
    """Skip the check that new voters are caught up and reachable. For bootstrapping only, since an absent voter can
    cost the quorum."""


class TransferLeadership(NamedTuple):
    """Transfer leadership to ``target``, or to the most up-to-date voter if ``target`` is empty (thesis section
    3.10). Answered in ``Actions.transfer``."""

    now: int
    target: str = ""


class Read(NamedTuple):
    """Ask for the index at which linearizable reads may be answered (thesis section 6.4).

    The caller chooses unique ``request_ids``. Each is answered at most once in ``Actions.reads``. An answer may never
    come, so the caller needs its own deadline.
    """

    now: int
    request_ids: list[int]
    lease: bool = False
    """Whether to answer from the leader's lease, if ``Options.lease_reads`` allows that (section 6.4.1)."""


class SnapshotTaken(NamedTuple):
    """The snapshot requested by ``Actions.take_snapshot`` is durable or, unless it is ``stored``, ready to be sent."""

    now: int
    snapshot: Snapshot
    whole: bool = True
    """See ``RaftState.snapshot_is_whole``."""
    stored: bool = True
    """Otherwise it is a copy, which is read from the live state for one follower, and replaces no entries."""
    room_bytes: int | None = None
    """See ``RaftState.room_bytes``."""


class SnapshotNotTaken(NamedTuple):
    """Taking the snapshot failed. The core retries later."""

    now: int


class TakeSnapshot(NamedTuple):
    """Request a snapshot even though no threshold is reached. Ignored if none can be taken now."""

    now: int
    again: bool = False
    """Whether to replace the newest snapshot even if nothing was applied since."""


class StateWanted(NamedTuple):
    """The application's machine needs a whole snapshot of ``last_index`` or later. 0 says that it needs none."""

    now: int
    last_index: int


class KnownCommitted(NamedTuple):
    """This node has executed the entry at ``index`` before it was restarted, so that entry is committed.

    The log stores the commit index only with its next write. A machine on disk can therefore be ahead of that record.
    """

    now: int
    index: int  # type: ignore[assignment]  # shadows tuple.index, which is not used
    term: int


class Spare(NamedTuple):
    """No result waits for these followers, so they need not hear of each commit at once."""

    now: int
    peers: frozenset[str]


class HistoryChanged(NamedTuple):
    """The node has learned more about its cluster. See ``RaftState.excluded`` and ``RaftState.may_found``."""

    now: int
    excluded: bool
    may_found: bool


class SnapshotFloor(NamedTuple):
    """No snapshot is due until this many entries or bytes were applied since the last one."""

    now: int
    entries: int
    size_bytes: int


class SnapshotOnly(NamedTuple):
    """The entries up to ``index`` may no longer give this state. A follower that lacks one of them gets a snapshot."""

    now: int
    index: int  # type: ignore[assignment]  # shadows tuple.index


class CompactLog(NamedTuple):
    """Compact the log up to ``index``, even if that leaves fewer entries than the options retain.

    The event is ignored if no snapshot covers the index, or if a live follower still needs the entries. Otherwise the
    step always emits a write to the log store.
    """

    now: int
    index: int  # type: ignore[assignment]  # shadows tuple.index


class ChunkUnavailable(NamedTuple):
    """A chunk from ``Actions.chunks`` could not be read. The transfer restarts with the newest snapshot."""

    now: int
    to: str


class EntriesRead(NamedTuple):
    """The result of ``Actions.read_entries``: entries from ``start`` on, or none if they were compacted."""

    now: int
    to: str
    term: int
    start: int
    entries: list[Entry]


class ChunkStored(NamedTuple):
    """The first ``offset`` bytes of the incoming snapshot are stored."""

    now: int
    snapshot: Snapshot
    offset: int


class SnapshotReceived(NamedTuple):
    """The incoming snapshot is complete, verified and durable."""

    now: int
    snapshot: Snapshot
    whole: bool = True
    """Otherwise the files of a machine on disk were stored apart from it, so it cannot be sent on."""


class SnapshotReached(NamedTuple):
    """The state machines have applied the log up to ``RaftState.snapshot_ahead``."""

    now: int


class SnapshotUnusable(NamedTuple):
    """The incoming snapshot was corrupt or could not be stored, and has been discarded."""

    now: int
    snapshot: Snapshot


Event = (
    Tick
    | Receive
    | Propose
    | Durable
    | Unreachable
    | PeerDown
    | Campaign
    | StepDown
    | StorageFailed
    | ChangeConfiguration
    | TransferLeadership
    | Read
    | SnapshotTaken
    | SnapshotNotTaken
    | TakeSnapshot
    | StateWanted
    | KnownCommitted
    | Spare
    | HistoryChanged
    | SnapshotFloor
    | SnapshotOnly
    | CompactLog
    | ChunkUnavailable
    | EntriesRead
    | ChunkStored
    | SnapshotReceived
    | SnapshotReached
    | SnapshotUnusable
)


# -- actions --------------------------------------------------------------------------------------


class Persist(NamedTuple):
    """One write to the log, in order: truncation first, then reset, hard state, entries.

    ``sequence`` counts writes from 1. ``hard_state`` is None when unchanged. ``truncate_from`` is
    the first index to delete, 0 for none. ``commit_index`` is what this node knew to be committed
    when it made the write: a durable lower bound that recovery checks the log against.
    """

    sequence: int
    hard_state: HardState | None
    truncate_from: int
    entries: list[Entry]
    commit_index: int
    reset: Snapshot | None = None
    """Delete all entries and continue after this durable snapshot (thesis chapter 5)."""
    compact_to: int = 0
    """A durable snapshot covers the entries up to this index, so the store may delete them; 0 for none."""


class Send(NamedTuple):
    """Send ``message`` to ``to``, but not before write ``after`` is durable (0: at once)."""

    to: str
    message: Message
    after: int


class ReadChunk(NamedTuple):
    """Read ``length`` bytes of ``message.snapshot`` from ``message.offset`` on, put them into
    ``message.data`` and send it to ``to``, under the same condition as :class:`Send`."""

    to: str
    message: InstallSnapshot
    length: int
    after: int


class ReadEntries(NamedTuple):
    """Read entries from ``start`` to at most ``end`` from disk, and answer with :class:`EntriesRead`.

    Read up to ``bytes_max`` of payload, but at least one entry. The entries are durable and committed, so they cannot
    change.
    """

    to: str
    """The follower that needs the entries."""
    term: int
    """The term of the leader that requests the entries."""
    start: int
    end: int
    bytes_max: int


class StoreChunk(NamedTuple):
    """Store a chunk of an incoming snapshot. A chunk at offset 0 starts over.

    Answered with :class:`ChunkStored`, and after the ``last`` one with :class:`SnapshotReceived`, or
    else with :class:`SnapshotUnusable`.
    """

    snapshot: Snapshot
    offset: int
    data: bytes
    last: bool


class ReadReady(NamedTuple):
    """This read may be answered from the state at ``read_index`` or later."""

    request_id: int
    read_index: int


class ReadRefused(NamedTuple):
    """The read was not served. ``code`` is ``NOT_LEADER``, and ``leader`` is the leader if one is known."""

    request_id: int
    code: str
    leader: str


class LostEntries(NamedTuple):
    """A follower lost entries that it had acknowledged, because its directory was rolled back or its disk lost synced
    data. The follower must stop, and no longer counts towards commits.
    """

    peer: str
    acknowledged: int
    """The last index that the follower had acknowledged."""
    may_match: int
    """The last index that the follower may still have."""


class TransferBegun(NamedTuple):
    """A transfer has begun, and client proposals are refused until it ends. ``deadline`` is in monotonic
    nanoseconds."""

    target: str
    deadline: int


class TransferEnded(NamedTuple):
    """The target did not take over by the deadline. A successful transfer produces a :class:`RoleChange` instead."""

    target: str
    reason: str


class Accepted(NamedTuple):
    """The entries of a :class:`Propose` or :class:`ChangeConfiguration` were appended, starting at ``first_index``."""

    first_index: int
    term: int


class Refused(NamedTuple):
    """The request definitely had no effect."""

    code: str
    """``NOT_LEADER``, ``BUSY`` or ``TOO_LARGE``. Transfers and membership changes can also get ``CHANGE_REFUSED``
    (permanent), ``NOT_CAUGHT_UP`` (temporary) or ``TRANSFER_REFUSED``."""
    leader: str
    """The leader this node follows, or the empty string."""
    detail: str = ""
    """An explanation, if the code alone is not enough."""


class RoleChange(NamedTuple):
    role: Role
    term: int
    leader: str
    """The leader of ``term`` as far as known, or the empty string."""
    reason: str


@dataclass(slots=True)
class Actions:
    """What one step asks its caller to do.

    The caller queues ``persist``, sends the messages, then applies entries up to ``apply_to``. Entries that are in
    memory stay there until the next step; older ones must be read from disk.
    """

    persist: list[Persist] = field(default_factory=list)
    sends: list[Send] = field(default_factory=list)
    apply_to: int = 0
    """Entries up to this index are committed and durable here; 0 when there is nothing new."""
    proposed: Accepted | Refused | None = None
    role_changes: list[RoleChange] = field(default_factory=list)
    restore: Snapshot | None = None
    """Replace the state machine's state by this snapshot's, before anything is applied."""
    take_snapshot: Snapshot | None = None
    """Take a snapshot after applying up to ``apply_to``. Report it with this metadata, plus size and checksum."""
    take_whole: bool = False
    """Whether that snapshot is for a follower, and so must include the state that a machine keeps in its own files."""
    chunks: list[ReadChunk] = field(default_factory=list)
    read_entries: list[ReadEntries] = field(default_factory=list)
    store_chunks: list[StoreChunk] = field(default_factory=list)
    reads: list[ReadReady | ReadRefused] = field(default_factory=list)
    lost_entries: list[LostEntries] = field(default_factory=list)
    transfer: TransferBegun | TransferEnded | Refused | None = None
    configuration: Configuration | None = None
    """The configuration that came into force in this step."""
