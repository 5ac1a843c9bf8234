"""``Raft.step(event) -> actions``: the whole core behind one function."""

from . import (
    append_entries,
    commitment,
    election,
    failover,
    install_snapshot,
    membership,
    read_index,
    replication,
    snapshot,
    transfer,
)
from . import leader_timers as leading
from . import responses as answers
from .events import (
    Actions,
    Campaign,
    ChangeConfiguration,
    ChunkStored,
    ChunkUnavailable,
    CompactLog,
    Durable,
    EntriesRead,
    Event,
    HistoryChanged,
    KnownCommitted,
    PeerDown,
    Propose,
    Read,
    ReadRefused,
    Receive,
    Refused,
    Role,
    SnapshotFloor,
    SnapshotNotTaken,
    SnapshotOnly,
    SnapshotReached,
    SnapshotReceived,
    SnapshotTaken,
    SnapshotUnusable,
    Spare,
    StateWanted,
    StepDown,
    StorageFailed,
    TakeSnapshot,
    Tick,
    TransferLeadership,
    Unreachable,
)
from .messages import (
    AppendEntries,
    AppendEntriesResponse,
    InstallSnapshot,
    InstallSnapshotResponse,
    Message,
    PreVote,
    PreVoteResponse,
    ReadIndex,
    ReadIndexResponse,
    RequestVote,
    RequestVoteResponse,
    SnapshotWanted,
    TimeoutNow,
)
from .progress import ProgressState
from .state import RaftState

NEVER = 1 << 62
"""A deadline in nanoseconds that is never reached."""


class Raft(RaftState):
    """A Raft node as a function of its events, with no clock, randomness or I/O of its own."""

    def step(self, event: Event) -> Actions:
        """Handle one event, and return what the caller has to do as a result.

        Raises AssertionError on a violated invariant, and :class:`~.errors.UnknownEntry` for a configuration that this
        version cannot read. In both cases the caller must stop the node.
        """
        self.out = Actions()
        if self.failed:
            self._refuse(event)
            return self.out
        # Never move time backwards: an event with an older timestamp is handled at the current time.
        if event.now > self.now:
            self.now = event.now
        self.append_cache = None
        applied = self.apply_reported
        if self.role is Role.LEADER and type(event) is not Receive and self.lost_quorum():
            # Step down before sending anything that would reset a follower's election timer. Incoming messages skip
            # this check, because one may restore contact with the quorum.
            self.become_follower(self.current_term, "", "no contact with a quorum")
        if type(event) is StorageFailed:
            self._storage_failed()
            return self.out
        self._handle(event)
        if self.pending_reads or self.forwarded_reads:
            read_index.drop_reads(self)
        self.close_write()
        commitment.report_apply(self)
        if self.out.apply_to:
            # Evict from memory only entries that earlier steps reported for applying. The caller has applied them, or
            # will read them from disk.
            self.log.shed(applied, self.options.window_entries, self.options.window_bytes)
            snapshot.want_snapshot(self, applied)
        return self.out

    def _refuse(self, event: Event) -> None:
        """Refuse a request after a storage failure, so that its caller still gets a response."""
        match event:
            case Propose() | ChangeConfiguration():
                self.out.proposed = Refused("NOT_LEADER", "")
            case TransferLeadership():
                self.out.transfer = Refused("NOT_LEADER", "")
            case Read():
                self.out.reads = [ReadRefused(request_id, "NOT_LEADER", "") for request_id in event.request_ids]

    def _handle(self, event: Event) -> None:
        match event:
            case Receive():
                self._receive(event.source, event.message)
            case Durable():
                self._durable(event.sequence)
            case Propose():
                replication.handle_propose(self, event)
            case Tick():
                self._tick()
            case Unreachable():
                self._unreachable(event.peer)
            case PeerDown():
                failover.peer_down(self, event.peer)
            case Campaign():
                # With lease reads, the leader relies on this node not campaigning until the election timeout has
                # passed.
                promised = self.options.lease_reads and self.has_live_leader()
                if self.role is not Role.LEADER and not promised:
                    election.start_election(self)
            case StepDown():
                if self.role is not Role.FOLLOWER or self.excluded:
                    self.become_follower(self.current_term, "", event.reason)
                    # Let the others campaign first. Their timers expire within about two timeouts.
                    self.election_deadline += 2 * self.options.election_timeout
            case Read():
                read_index.handle_read(self, event)
            case EntriesRead():
                replication.entries_read(self, event)
            case ChangeConfiguration():
                membership.handle_change_configuration(self, event)
            case TransferLeadership():
                transfer.handle_transfer(self, event)
            case KnownCommitted():
                commitment.known_committed(self, event)
            case Spare():
                self.spare_peers = event.peers
            case HistoryChanged():
                self.excluded, self.may_found = event.excluded, event.may_found
            case _:
                self._snapshot_event(event)

    def _snapshot_event(self, event: Event) -> None:
        match event:
            case SnapshotTaken():
                snapshot.snapshot_taken(self, event)
            case SnapshotNotTaken():
                snapshot.snapshot_not_taken(self)
            case TakeSnapshot():
                snapshot.ask_for_snapshot(self, again=event.again)
            case SnapshotFloor():
                self.snapshot_floor = event.entries, event.size_bytes
            case SnapshotOnly():
                self.withheld_index = max(self.withheld_index, event.index)
            case StateWanted():
                self.state_wanted_from = event.last_index
            case CompactLog():
                snapshot.compact_on_request(self, event.index)
            case ChunkUnavailable():
                install_snapshot.chunk_unavailable(self, event.to)
            case ChunkStored():
                install_snapshot.chunk_stored(self, event)
            case SnapshotReceived():
                install_snapshot.snapshot_received(self, event)
            case SnapshotReached():
                install_snapshot.snapshot_reached(self)
            case SnapshotUnusable():
                install_snapshot.snapshot_unusable(self, event)

    def deadline(self) -> int:
        """The monotonic time at which the next :class:`Tick` is wanted, nanoseconds."""
        if self.failed:
            return NEVER
        if self.role is Role.LEADER:
            return leading.leader_deadline(self)
        return min(self.election_deadline, self.early_elections[0]) if self.early_elections else self.election_deadline

    @property
    def is_busy(self) -> bool:
        """Whether client proposals would be refused as BUSY now."""
        return self.transfer is not None or self.uncommitted_bytes >= self.options.uncommitted_bytes_max

    def holds_lease(self, now: int) -> bool:
        """Whether this node is the leader and a quorum has acknowledged it within ``lease_bound()`` before ``now``.

        Followers withhold their votes for that long, unless they restart or leadership is transferred. The lease only
        makes it rare that a resource rejects a deposed leader. Safety comes from fencing (docs/lifecycle.md).
        """
        return (
            self.role is Role.LEADER
            and not self.failed
            and self.transfer is None
            # A vote is not a promise to refuse other candidates, so the lease starts only when this term's no-op is
            # committed.
            and self.commit_index >= self.term_start_index
            and now - min(self.lease_contact, now) < self.lease_bound()
        )

    def lease_left(self, now: int) -> int | None:
        """Nanoseconds until this leader steps down if no follower responds; negative if that is overdue.

        None if this node is not the leader, or has not committed in its term yet.
        """
        if self.role is not Role.LEADER or self.commit_index < self.term_start_index:
            return None
        return min(self.quorum_contact, now) + self.options.election_timeout - now

    def stale_age(self, now: int) -> int | None:
        """An upper bound on how stale this node's state is, in nanoseconds.

        A follower measures from its last contact with the leader, and a leader from its last contact with a quorum.
        None if there is no leader, or if committed entries are not yet applied.
        """
        if self.apply_reported < max(self.commit_index, self.told_commit_index):
            return None
        if self.role is Role.LEADER:
            return now - min(self.quorum_contact, now)
        return now - self.last_leader_contact if self.leader else None

    def _receive(self, source: str, message: Message) -> None:
        match message:
            case AppendEntries():
                append_entries.handle_append_entries(self, source, message)
                if self.state_wanted_from:
                    install_snapshot.ask_for_state(self)
            case AppendEntriesResponse():
                answers.handle_append_entries_response(self, source, message)
            case PreVote():
                election.handle_pre_vote(self, source, message)
            case PreVoteResponse():
                election.handle_pre_vote_response(self, source, message)
            case RequestVote():
                election.handle_request_vote(self, source, message)
            case RequestVoteResponse():
                election.handle_request_vote_response(self, source, message)
            case InstallSnapshot():
                install_snapshot.handle_install_snapshot(self, source, message)
            case InstallSnapshotResponse():
                answers.handle_install_snapshot_response(self, source, message)
            case SnapshotWanted():
                install_snapshot.handle_snapshot_wanted(self, source, message)
            case TimeoutNow():
                election.handle_timeout_now(self, source, message)
            case ReadIndex():
                read_index.handle_read_index(self, source, message)
            case ReadIndexResponse():
                read_index.handle_read_index_response(self, message)

    def _durable(self, sequence: int) -> None:
        pending = self.pending_writes
        while pending and pending[0].sequence <= sequence:
            write = pending.popleft()
            self.durable_sequence = write.sequence
            self.durable_index = max(self.durable_index, write.last_index)
        if self.role is not Role.LEADER:
            election.own_vote_durable(self)
        elif commitment.advance_commit_index(self):
            answers.committed_more(self)
            leading.send_prompt_notices(self)

    def _tick(self) -> None:
        if self.role is Role.LEADER:
            leading.leader_tick(self)
            return
        if self.forwarded_reads:
            read_index.drop_old_reads(self)
        if self.now >= self.election_deadline:
            election.start_election(self)
        elif self.early_elections and self.now >= self.early_elections[0]:
            self.early_elections = [at for at in self.early_elections if at > self.now]
            election.start_election(self, early=True)

    def _unreachable(self, peer: str) -> None:
        progress = self.progress.get(peer)
        if progress is None:
            return
        self.link_broke_at[peer] = self.now
        self.note_contact()
        # A follower in PROBE keeps its position. Its match index may still be 0, and going back there would send the
        # whole log again.
        if progress.state is ProgressState.REPLICATE:
            progress.become_probe()
        elif progress.state is ProgressState.SNAPSHOT:
            progress.chunk_sent_at = 0

    def _storage_failed(self) -> None:
        # Forget the leader too, so that forwarded reads are refused.
        self.become_follower(self.current_term, "", "storage failed")
        read_index.drop_reads(self)
        self.failed = True
        self.out.sends.clear()
