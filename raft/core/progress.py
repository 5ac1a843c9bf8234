"""What a leader knows of one follower's log (thesis section 3.5, pipelining section 10.2.1)."""

from collections import deque
from dataclasses import dataclass, field
from enum import Enum

from .entry import Snapshot


class ProgressState(Enum):
    PROBE = "probe"
    """The match point is unknown, so one message is sent at a time."""
    REPLICATE = "replicate"
    """The logs match, so messages are pipelined and ``next_index`` runs ahead."""
    SNAPSHOT = "snapshot"
    """The follower needs compacted entries and is receiving a snapshot."""


@dataclass(slots=True, eq=False)
class Progress:
    next_index: int
    contact_at: int
    """When the newest message that this follower has answered was *sent*, nanoseconds."""
    match_index: int = 0
    matched_at: int = 0
    """When ``match_index`` last advanced, nanoseconds."""
    kept_up_at: int = 0
    """When the follower last acknowledged new entries or the whole log, nanoseconds. It starts as the time at which the
    follower was added."""
    wants_state_until: int = 0
    """The follower has asked for a copy of the state, and counts as having no state until this time, nanoseconds."""
    lost_index: int = 0
    """If the follower has lost entries that it had acknowledged, its ``match_index`` before the loss; otherwise 0."""
    loss_probe: tuple[int, int] = (0, 0)
    """(index, send time) of the newest message whose rejection would prove that acknowledged entries were lost."""
    state: ProgressState = ProgressState.PROBE
    probe_sent: bool = False
    in_flight: deque[tuple[int, int]] = field(default_factory=deque)
    """(last index, payload bytes) of every message with entries that is not yet answered."""
    in_flight_bytes: int = 0
    reading: bool = False
    """Whether entries for this follower are being read from disk. Only one read runs at a time."""
    heard: bool = False
    """Whether the follower has responded in this term."""
    promise: int = 0
    """The follower's election timeout, from its newest ``AppendEntriesResponse.promise``; 0 until it has responded."""
    sent_at: int = 0
    """When the last message was sent to the follower, nanoseconds."""
    commit_sent: int = 0
    """The highest commit index that was sent to the follower."""
    snapshot: Snapshot | None = None
    """The snapshot being sent, in the SNAPSHOT state."""
    is_copy: bool = False
    """Whether that snapshot is read from the live state, and not from a file."""
    snapshot_offset: int = 0
    """How many bytes of that snapshot the follower has stored."""
    snapshot_furthest: int = 0
    """The highest ``snapshot_offset`` so far. The offset itself returns to 0 if a corrupt transfer is restarted."""
    snapshot_moved_at: int = 0
    """When ``snapshot_furthest`` last advanced, nanoseconds."""
    chunk_sent_at: int = 0
    """When the unacknowledged chunk was last sent, nanoseconds; 0 if there is none."""
    chunk_first_at: int = 0
    """When the unacknowledged chunk was first sent."""
    log_kept_until: int = 0
    """While the follower catches up from a snapshot, the ``RaftState.log_growth`` up to which the log is kept."""
    repair: Progress | None = None
    """The transfer of a snapshot to a follower that has lost only its state. It runs beside the replication of entries,
    because the cluster may need this follower's acknowledgements meanwhile.
    """

    def __post_init__(self) -> None:
        self.kept_up_at = self.contact_at

    @property
    def sending(self) -> Progress:
        """The object that tracks the transfer of a snapshot to this follower."""
        return self.repair or self

    def become_probe(self) -> None:
        """Go back to probing after the last known match, because the messages in flight may have been lost."""
        self._leave()
        self.state = ProgressState.PROBE
        self.next_index = self.match_index + 1
        self.probe_sent = False

    def become_snapshot(self, snapshot: Snapshot, now: int, *, is_copy: bool = False) -> None:
        """Start sending this snapshot from its beginning. The entries after the snapshot are sent later."""
        self._leave()
        self.repair = None
        self.snapshot_moved_at = now
        self.state = ProgressState.SNAPSHOT
        self.snapshot, self.is_copy = snapshot, is_copy
        self.next_index = snapshot.last_index + 1

    def snapshot_stored(self, offset: int, now: int) -> None:
        """The follower has stored ``offset`` bytes of the snapshot."""
        self.snapshot_offset = offset
        if offset > self.snapshot_furthest:
            self.snapshot_furthest = offset
            self.snapshot_moved_at = now

    def _leave(self) -> None:
        self.in_flight.clear()
        self.in_flight_bytes = 0
        self.snapshot = None
        self.snapshot_offset = self.snapshot_furthest = 0
        self.chunk_sent_at = self.chunk_first_at = 0

    def sent(self, last_index: int, size: int) -> None:
        """Record that entries up to ``last_index`` were sent, in the REPLICATE state."""
        self.in_flight.append((last_index, size))
        self.in_flight_bytes += size
        self.next_index = last_index + 1

    def acknowledged(self, match_index: int) -> bool:
        """Record that the follower matches up to ``match_index``. Returns whether its match index advanced."""
        in_flight = self.in_flight
        while in_flight and in_flight[0][0] <= match_index:
            self.in_flight_bytes -= in_flight.popleft()[1]
        self.probe_sent = False
        news = match_index > self.match_index
        if news:
            self.match_index = match_index
        if self.snapshot is not None:
            if match_index < self.snapshot.last_index:
                return news  # The acknowledgement is for an earlier message, and the follower still needs the snapshot.
            self._leave()
        if self.next_index <= match_index:
            self.next_index = match_index + 1
        self.state = ProgressState.REPLICATE
        return news

    def note_probe(self, index: int, now: int) -> None:
        """Remember a sent message with ``prev_log_index == index``, if the follower has acknowledged exactly that
        index.

        If the follower rejects this message, it has lost acknowledged entries.
        """
        if index == (self.lost_index or self.match_index) and now > self.matched_at:
            self.loss_probe = (index, now)

    def detect_loss(self, rejected: int, sent_at: int) -> bool:
        """Whether a rejection proves that the follower lost entries it acknowledged in this term.

        Only a message sent after the acknowledgement arrived is proof; earlier ones may have been delayed or reordered.
        No other leader truncates logs in this term, and this one never truncates a matching prefix. The follower then
        stops counting towards commits until it has the entries again.
        """
        if not rejected or (rejected, sent_at) != self.loss_probe or rejected != (self.lost_index or self.match_index):
            return False
        self._leave()
        self.lost_index = rejected
        self.match_index = 0
        self.state = ProgressState.PROBE
        self.next_index = rejected + 1
        self.probe_sent = True
        return True

    def still_missing(self, match_index: int, previous_index: int) -> bool:
        """Whether the follower still lacks entries that it once acknowledged. Clears ``lost_index`` if not."""
        if match_index >= self.lost_index or self.lost_index < previous_index:
            self.lost_index = 0  # The follower has the entries again, or will get a snapshot that covers them.
        return self.lost_index > 0

    def refused(self, rejected: int, may_match: int) -> bool:
        """Handle a mismatch at ``rejected``. Returns False for a stale response, or during a snapshot transfer."""
        if rejected <= self.match_index or self.state is ProgressState.SNAPSHOT:
            # Ignoring these rejections also keeps the leader from endlessly probing a follower that lost its log.
            return False
        if self.state is ProgressState.REPLICATE:
            self.become_probe()
        elif self.next_index - 1 != rejected:
            return False
        self.next_index = max(min(rejected, may_match + 1), self.match_index + 1)
        self.probe_sent = False
        return True
