"""The state of a Raft node, and the basic updates that all rules share.

The rules are in the neighbouring modules, such as ``election``, ``append_entries`` (the follower's side),
``replication`` (the leader's side) and ``commitment``. ``step`` dispatches each event to one of them.
"""

from collections import deque
from collections.abc import Callable

from .configuration import Configuration, decode_configuration
from .entry import Entry, EntryKind, HardState, Snapshot
from .events import Actions, Persist, Role, RoleChange, Send, SnapshotReceived
from .log import OlderEntries, RaftLog
from .messages import AppendEntries, Message
from .options import Options
from .pending import ForwardedRead, Incoming, Offer, PendingRead, Transfer
from .progress import Progress
from .quorum import VoteResult, quorum_value, vote_result
from .sizes import LogSizes


class PendingWrite:
    """A write handed out and not yet durable.

    ``last_index`` is the last index that the write makes durable. A later truncation lowers it, so that the completion
    of this write does not mark the replacement entries as durable.
    """

    __slots__ = ("last_index", "sequence", "started_at")

    def __init__(self, sequence: int, last_index: int, started_at: int) -> None:
        self.sequence = sequence
        self.last_index = last_index
        self.started_at = started_at


class RaftState:
    """The state of one Raft node. Only ``step`` changes it."""

    def __init__(
        self,
        *,
        node_id: str,
        configuration: Configuration,
        hard_state: HardState,
        entries: list[Entry],
        commit_index: int,
        options: Options,
        between: Callable[[int, int], int],
        now: int,
        snapshot: Snapshot | None = None,
        snapshot_is_whole: bool = True,
        previous_index: int = 0,
        previous_term: int = 0,
        older: OlderEntries | None = None,
        excluded: bool = False,
        may_found: bool = True,
        first_entry_data: Callable[[], bytes] = bytes,
        floor_entry_data: Callable[[], bytes] = bytes,
    ) -> None:
        """``between(low, high)`` is the injected randomness. ``commit_index`` is a recovered lower bound.

        ``configuration`` is the cluster's initial one; a configuration in the snapshot or the log overrides it.
        ``snapshot`` is the newest durable snapshot. ``previous_index`` and ``previous_term`` identify the entry just
        before the log. ``older`` summarizes the entries before ``entries`` that are only on disk.

        Raises :class:`~.errors.UnknownEntry` for a configuration that this version cannot read.
        """
        self.node_id = node_id
        self.options = options
        self.between = between
        self.first_entry_data = first_entry_data
        """Returns the payload for the no-op at index 1. It is called if this node is elected with an empty log."""
        self.floor_entry_data = floor_entry_data
        """Returns the ``CLUSTER`` entry that a new leader appends before its no-op, or nothing if it needs none."""
        self.now = now
        self.out = Actions()
        self.snapshot = snapshot
        time_ns = 0 if snapshot is None else snapshot.last_time_ns
        self.log = RaftLog(entries, previous_index, previous_term, time_ns, older)
        superseded = snapshot is not None and not self.log.matches(snapshot.last_index, snapshot.last_term)
        if snapshot is not None and superseded:
            # The node crashed between publishing a received snapshot and resetting its log.
            if max(commit_index, previous_index) > snapshot.last_index:
                raise AssertionError(
                    f"the log starts after {previous_index} and is committed to {commit_index}: "
                    f"{snapshot} is older, the newest one must have been lost"
                )
            self.log.reset(snapshot.last_index, snapshot.last_term, snapshot.last_time_ns)
        # After corruption, the log may hold a later term than the saved one. The term must never go back.
        self.current_term = max(hard_state.term, self.log.last_term)
        self.voted_for = hard_state.voted_for if self.current_term == hard_state.term else ""
        if snapshot is not None:
            commit_index = max(commit_index, snapshot.last_index)
        if commit_index > self.log.last_index:
            raise AssertionError(f"recovered commit index {commit_index} is past the log's end {self.log.last_index}")
        if commit_index + 1 < self.log.window_start:
            raise AssertionError(f"entries left on disk before {self.log.window_start}, committed to {commit_index}")
        self.commit_index = commit_index
        self.told_commit_index = 0
        """The highest commit index received from a leader. It may be beyond the end of this log."""
        self.apply_reported = snapshot.last_index if snapshot is not None else 0
        if self.log.previous_index > self.apply_reported:
            raise AssertionError(f"entries up to {self.log.previous_index} are gone, a snapshot holds {snapshot}")
        self.role = Role.FOLLOWER
        self.leader = ""
        self.failed = False

        self.write_sequence = 0
        self.durable_sequence = 0
        self.durable_index = self.log.last_index
        self.hard_state_sequence = 0
        """The sequence number of the last write of the term or vote. No message is sent until that write is durable."""
        self.pending_writes: deque[PendingWrite] = deque()

        self.votes: dict[str, bool] = {}
        self.pre_vote_round = 0
        self.votes_refused: dict[str, int] = {}
        """Refused votes and pre-votes by reason, for metrics only."""
        self.removed = False
        """Whether a voter has reported that this node was removed from the cluster."""
        self.excluded = excluded
        """Whether this node's data belongs to another history than the cluster's. It then never campaigns."""
        self.may_found = may_found
        """Whether this node may campaign with an empty log, and so begin a history."""
        # Before a restart this node may have acknowledged a leader whose lease is still valid. So with lease reads, act
        # as if that leader had just been heard, and withhold votes for one election timeout.
        self.last_leader_contact = now if options.lease_reads else -(1 << 62)
        self.leader_down = False
        """Whether the leader has been reported down since its last message (see ``failover``)."""
        self.early_elections: list[int] = []
        """The times, in ascending order, at which to start a pre-vote early (see ``failover`` and ``turns``)."""
        self.turns_after = ""
        """The leader after whose silence this node takes a turn. It is empty once the election timer is reset."""
        self.link_broke_at: dict[str, int] = {}
        self.lease_contact = 0
        """Like ``quorum_contact``, but it leaves out followers whose connection has broken since they
        last responded.
        """
        self.election_deadline = 0
        self.heartbeat_deadline = 0
        self.progress: dict[str, Progress] = {}
        self.departing: dict[str, int] = {}
        """The removed peers that have not learned of their removal, each with the index of the entry
        that removed it.
        """
        self.quorum_contact = 0
        """See :meth:`note_contact`."""
        self.transfer: Transfer | None = None
        self.lease_forfeited = False
        """Whether this leader has sent TimeoutNow. Its lease is then void, because followers may vote
        for the target.
        """
        self.pending_reads: deque[PendingRead] = deque()
        self.read_round_at = 0
        """When heartbeats were last sent to confirm leadership for reads."""
        self.forwarded_reads: dict[int, ForwardedRead] = {}
        """The reads that this follower has forwarded to the leader, by batch number."""
        self.read_batch = 0
        self.term_start_index = 0
        """Index of this leader's no-op, while it leads."""
        self.uncommitted: deque[tuple[int, int]] = deque()
        self.uncommitted_bytes = 0

        self.incoming: Incoming | None = None
        """The snapshot that is being received."""
        self.snapshot_ahead: SnapshotReceived | None = None
        """A received snapshot that becomes ``snapshot`` once the state machines have reached it through the log."""
        self.snapshot_wanted = False
        """Whether a snapshot has been requested and is not finished yet."""
        self.snapshot_again_at = 0
        """The earliest time to retry a failed snapshot, monotonic nanoseconds."""
        self.snapshot_is_whole = snapshot_is_whole
        """Whether ``snapshot`` holds all state. Otherwise it relies on a machine's own files, and cannot be sent."""
        self.whole_wanted = False
        """Whether a follower waits for a whole snapshot."""
        self.offer: Offer | None = None
        self.room_bytes: int | None = None
        """How far the disk lets the log grow while it is kept for a follower that gets a whole snapshot, if known."""
        self.whole_again_at = 0
        """The earliest time to retry a failed whole snapshot, monotonic nanoseconds."""
        self.spare_peers = frozenset[str]()
        """See :class:`.events.Spare`."""
        self.state_wanted_from = 0
        """Above 0 while the application's state is lost or wrong: the lowest index of a snapshot that would help. The
        node then votes and stores entries as usual, but applies nothing until it has received a whole one.
        """
        self.state_asked_at = 0
        """When this follower last asked for that snapshot, monotonic nanoseconds."""
        self.log_growth = 0
        """Roughly the bytes of all entries that this process has applied."""
        self.snapshot_floor = (0, 0)
        """See :class:`.events.SnapshotFloor`. The node raises it while snapshots are expensive."""
        self.withheld_index = 0
        """See :class:`.events.SnapshotOnly`."""
        self.applied_bytes = 0
        """Payload bytes applied since the newest snapshot."""
        if older is not None:
            self.applied_bytes = older.bytes_after(self.apply_reported)
        self.labelled_bytes = 0
        """The part of ``applied_bytes`` that the requested snapshot covers."""
        self.sizes = LogSizes(options.retained_bytes)
        if not superseded:
            for last_index, size in older.sizes if older is not None else ():
                self.sizes.add(last_index, size)
            self.sizes.add_entries([entry for entry in entries if entry.index <= self.apply_reported])

        self.append_cache: tuple[int, int, AppendEntries, int] | None = None
        self._write_open = False
        self._write_hard_state = False
        self._write_truncate = 0
        self._write_reset: Snapshot | None = None
        self._write_compact_to = 0
        self._write_entries: list[Entry] = []

        base = (0, configuration) if snapshot is None else (snapshot.configuration_index, snapshot.configuration)
        self._configurations = [base]
        if older is not None:
            self._note_configurations(older.configurations)
        self._note_configurations(entries)
        self.configuration = self._configurations[-1][1]
        self.recovery_index = self._find_recovery([*(older.configurations if older is not None else ()), *entries])
        """The index of the configuration that the last forced recovery appended, if the log held it at the start.

        A joining node must receive everything up to this index as one snapshot. If it reuses the id of a lost node and
        received the entries, it would find itself a voter in the old configurations. Two such nodes could then elect a
        leader that lacks committed entries.
        """
        self.reset_election_deadline()
        if self.current_term != hard_state.term:
            self.save_hard_state()
        if snapshot is not None and superseded:
            self._open_write()
            self._write_reset = snapshot

    def _find_recovery(self, entries: list[Entry]) -> int:
        """A leader begins its term with a no-op, so only a forced recovery begins one with a configuration."""
        kind = int(EntryKind.CONFIGURATION)
        found = [each for each in entries if each.kind == kind and 0 < self.log.term_at(each.index - 1) < each.term]
        return found[-1].index if found else 0

    # -- reading ----------------------------------------------------------------------------------

    @property
    def stored_snapshot(self) -> Snapshot | None:
        """The newest snapshot on disk, from which a restart would begin. Only its file is sure to exist."""
        return self.snapshot if self.snapshot_ahead is None else self.snapshot_ahead.snapshot

    @property
    def stored_snapshot_index(self) -> int:
        return 0 if (stored := self.stored_snapshot) is None else stored.last_index

    @property
    def needs_recovery_snapshot(self) -> bool:
        """Whether no snapshot covers ``recovery_index`` yet."""
        return self.recovery_index > self.stored_snapshot_index

    @property
    def snapshot_only_index(self) -> int:
        """A follower can get the entries up to this index only as a snapshot."""
        return max(self.log.previous_index, self.recovery_index, self.withheld_index)

    @property
    def lacks_state(self) -> bool:
        return self.state_wanted_from > 0

    @property
    def is_voter(self) -> bool:
        return self.configuration.is_voter(self.node_id)

    @property
    def is_sole_voter(self) -> bool:
        """Whether no other node could lead. Stepping down would then only interrupt this node's work."""
        return self.is_voter and not self.voting_peers

    @property
    def is_founding(self) -> bool:
        """Whether this voter waits for a new cluster's first election, whose pre-vote needs every voter."""
        return not (self.current_term or self.log.last_index or self.excluded) and self.may_found and self.is_voter

    @property
    def may_be_needed(self) -> bool:
        """Whether this node is a voter in the newest committed configuration or in any later one.

        A node whose removal is not yet committed must still campaign. It may have the longest log, and then no other
        node can win (thesis section 4.2.2).
        """
        committed_at = self.configuration_at(self.commit_index)[0]
        return any(
            index >= committed_at and configuration.is_voter(self.node_id)
            for index, configuration in self._configurations
        )

    @property
    def voting_peers(self) -> list[str]:
        """The other voters, of both the old and the new configuration."""
        configuration = self.configuration
        voters = sorted({*configuration.voters, *configuration.outgoing})
        return [voter for voter in voters if voter != self.node_id]

    @property
    def peers(self) -> list[str]:
        """The other nodes that receive the log."""
        return [member for member in self.configuration.members if member != self.node_id]

    @property
    def configuration_index(self) -> int:
        """The log index of the current configuration; 0 for the initial one."""
        return self._configurations[-1][0]

    def configuration_at(self, index: int) -> tuple[int, Configuration]:
        """The newest configuration at or below ``index``, which must not be before the newest snapshot."""
        known = self._configurations
        place = len(known) - 1
        while place and known[place][0] > index:
            place -= 1
        return known[place]

    def committed_configuration(self) -> Configuration:
        """The newest configuration that is known to be committed."""
        return self.configuration_at(self.commit_index)[1]

    def is_behind_log(self, peer: str) -> bool:
        """Whether the follower must install a snapshot before this leader can send it any entries."""
        progress = self.progress.get(peer)
        return progress is not None and (
            progress.snapshot is not None or progress.next_index <= self.snapshot_only_index
        )

    def waits_for_copy(self, peer: str) -> bool:
        """Whether the follower can apply nothing until this leader has sent it the state.

        Such a follower has no outcomes to report, and could not serve as the leader.
        """
        progress = self.progress.get(peer)
        return progress is not None and (self.now < progress.wants_state_until or self.is_behind_log(peer))

    @property
    def commit_needs_copy(self) -> bool:
        """Whether this leader has a quorum only with followers that first need a copy of the state.

        In that case the copy must not wait for an entry to commit, or the cluster would deadlock.
        """
        if not self.whole_wanted:
            return False
        since = self.now - self.options.election_timeout
        behind = [peer for peer, each in self.progress.items() if each.contact_at > since and self.is_behind_log(peer)]
        current = [
            peer for peer, each in self.progress.items() if each.kept_up_at > since and not self.is_behind_log(peer)
        ]
        return self._is_quorum_with(current + behind) and not self._is_quorum_with(current)

    def _is_quorum_with(self, peers: list[str]) -> bool:
        return vote_result(self.configuration, dict.fromkeys([self.node_id, *peers], True)) is VoteResult.WON

    def lost_quorum(self) -> bool:
        """Check-quorum: nothing has come from a quorum for an election timeout (thesis section 6.2)."""
        return (
            self.options.check_quorum and self.now - min(self.quorum_contact, self.now) >= self.options.election_timeout
        )

    def has_live_leader(self) -> bool:
        """Leader stickiness (thesis section 4.2.3): a leader was heard within the smallest election timeout."""
        if not self.options.check_quorum:
            return False
        if self.role is Role.LEADER:
            return True
        if self.leader_down:
            return False
        # Use the time of contact, not ``self.leader``. A higher term in a late response clears that field, but the
        # leader's lease still relies on this node withholding its vote.
        return self.now - self.last_leader_contact < self.options.election_timeout

    def disk_is_stalled(self) -> bool:
        """Whether the oldest write has been pending for longer than ``Options.stall_bound``."""
        pending = self.pending_writes
        return bool(pending) and self.now - pending[0].started_at > self.options.stall_bound

    # -- writing ----------------------------------------------------------------------------------

    def _open_write(self) -> int:
        """The sequence number of this step's write, which is made at the end of the step."""
        if not self._write_open:
            self._write_open = True
            self.write_sequence += 1
        return self.write_sequence

    def save_hard_state(self) -> None:
        self.hard_state_sequence = self._open_write()
        self._write_hard_state = True

    def append_entries(self, entries: list[Entry]) -> None:
        self._open_write()
        self.log.append(entries)
        self._write_entries = self._write_entries + entries if self._write_entries else entries
        if self._note_configurations(entries):
            self._configuration_changed()

    def truncate_from(self, index: int) -> None:
        """Delete the entries from ``index`` on. ``index`` must be above the commit index."""
        if index <= self.commit_index:
            raise AssertionError(f"truncation at {index} would delete committed entries up to {self.commit_index}")
        self._open_write()
        self.log.truncate_from(index)
        self._write_truncate = index
        self.durable_index = min(self.durable_index, index - 1)
        for write in self.pending_writes:
            write.last_index = min(write.last_index, index - 1)
        if self._configurations[-1][0] >= index:
            # The configuration entry was truncated, so revert to the previous configuration.
            while self._configurations[-1][0] >= index:
                self._configurations.pop()
            self._configuration_changed()

    def reset_log(self, snapshot: Snapshot) -> None:
        """Replace the whole log with a durable snapshot whose last entry the log does not contain."""
        if snapshot.last_index <= self.commit_index:
            raise AssertionError(f"{snapshot} would take committed entries up to {self.commit_index} away")
        self._open_write()
        self.log.reset(snapshot.last_index, snapshot.last_term, snapshot.last_time_ns)
        self.sizes.forget(snapshot.last_index)
        self._write_reset = snapshot
        # The snapshot is already durable. If the node crashes before the log reset is durable, the next start repeats
        # the reset.
        self.durable_index = snapshot.last_index
        for write in self.pending_writes:
            write.last_index = 0
        self._configurations = [(snapshot.configuration_index, snapshot.configuration)]
        self._configuration_changed()

    def compact_log(self, index: int) -> None:
        """Compact the entries up to ``index``, which ``self.snapshot`` must cover."""
        assert self.snapshot is not None
        if index > self.snapshot.last_index:
            raise AssertionError(f"compaction to {index}, past the snapshot of {self.snapshot.last_index}")
        self._open_write()
        self.log.compact_to(index)
        self.sizes.forget(index)
        self._write_compact_to = index

    def repeat_compaction(self) -> None:
        """Repeat the last compaction, which prompts the log store to delete files that it no longer needs."""
        self._open_write()
        self._write_compact_to = self.log.previous_index

    def adopt_snapshot(self, snapshot: Snapshot, whole: bool) -> None:
        """Rely on a durable snapshot from now on. Its configuration replaces the ones that it covers."""
        self.snapshot, self.snapshot_is_whole = snapshot, whole
        if self.snapshot_ahead is not None and self.snapshot_ahead.snapshot.last_index <= snapshot.last_index:
            self.snapshot_ahead = None
        later = [known for known in self._configurations if known[0] > snapshot.last_index]
        before = self.configuration
        self._configurations = [(snapshot.configuration_index, snapshot.configuration), *later]
        if self._configurations[-1][1] != before:
            self._configuration_changed()

    def _note_configurations(self, entries: list[Entry]) -> bool:
        """A configuration is in force as soon as it is in the log (thesis section 4.1)."""
        kind = int(EntryKind.CONFIGURATION)
        found = [
            (entry.index, decode_configuration(entry.data))
            for entry in entries
            if entry.kind == kind and entry.index > self._configurations[-1][0]
        ]
        self._configurations += found
        return bool(found)

    def _configuration_changed(self) -> None:
        self.configuration = self._configurations[-1][1]
        self.out.configuration = self.configuration

    def close_write(self) -> None:
        """Emit everything that this step wrote as one :class:`Persist`."""
        if not self._write_open:
            return
        self.out.persist.append(
            Persist(
                self.write_sequence,
                HardState(self.current_term, self.voted_for) if self._write_hard_state else None,
                self._write_truncate,
                self._write_entries,
                self.commit_index,
                self._write_reset,
                self._write_compact_to,
            )
        )
        self.pending_writes.append(PendingWrite(self.write_sequence, self.log.last_index, self.now))
        self._write_open = False
        self._write_hard_state = False
        self._write_truncate = 0
        self._write_reset = None
        self._write_compact_to = 0
        self._write_entries = []

    # -- sending ----------------------------------------------------------------------------------

    def send(self, to: str, message: Message, after: int = 0) -> None:
        """Send the message once the write numbered ``after`` is durable, and the current term and vote are too."""
        self.out.sends.append(Send(to, message, self.sendable_after(after)))

    def sendable_after(self, after: int = 0) -> int:
        """The write that must be durable before sending: ``after`` or the last write of term and vote; 0 for none."""
        after = max(after, self.hard_state_sequence)
        return after if after > self.durable_sequence else 0

    def note_contact(self) -> None:
        """Update ``quorum_contact``: the latest time at which a quorum is known to have followed this leader.

        It is based on when the acknowledged messages were *sent* (thesis section 6.4.1). The leader always counts
        itself.
        """
        contacts = {peer: progress.contact_at for peer, progress in self.progress.items()}
        contacts[self.node_id] = 1 << 62
        self.quorum_contact = self.lease_contact = quorum_value(self.configuration, contacts)
        if self.link_broke_at and self.quorum_contact <= max(self.link_broke_at.values()):
            for peer, broke_at in self.link_broke_at.items():
                if contacts.get(peer, 0) <= broke_at:
                    contacts[peer] = -(1 << 62)
            self.lease_contact = quorum_value(self.configuration, contacts)

    def lease_bound(self) -> int:
        """The lease duration in nanoseconds: the shortest election timeout of this leader and its followers."""
        # Iterate over a copy, because ``Leadership.holds`` calls this from other threads while members may change.
        promises = [progress.promise for progress in self.progress.copy().values() if progress.promise]
        return min(self.options.election_timeout, *promises) if promises else self.options.election_timeout

    # -- timers and roles -------------------------------------------------------------------------

    def reset_election_deadline(self) -> None:
        timeout = self.options.election_timeout
        self.election_deadline = self.now + self.between(timeout, 2 * timeout)
        self.early_elections.clear()
        self.turns_after = ""

    def become_follower(self, term: int, leader: str, reason: str) -> None:
        """Follow in ``term``. Only a strictly higher term clears the vote."""
        if term > self.current_term:
            self.current_term = term
            self.voted_for = ""
            self.save_hard_state()
        changed = self.role is not Role.FOLLOWER or self.leader != leader
        if self.role is not Role.FOLLOWER:
            self.reset_election_deadline()
        self.role = Role.FOLLOWER
        self.leader = leader
        self.votes = {}
        self.progress = {}
        self.departing = {}
        self.whole_wanted, self.offer = False, None
        self.transfer = None
        self.lease_forfeited = False
        self.quorum_contact = self.lease_contact = 0
        self.link_broke_at = {}
        self.term_start_index = 0
        self.uncommitted.clear()
        self.uncommitted_bytes = 0
        if changed:
            self.report_role(reason)

    def report_role(self, reason: str) -> None:
        self.out.role_changes.append(RoleChange(self.role, self.current_term, self.leader, reason))
