"""Sends a snapshot to a follower that needs compacted entries (thesis section 5.3).

One chunk is in flight at a time. The follower reports its offset, so a loss, a duplicate or a leader change costs only
that chunk. The core requests reads and writes and never inspects the contents.
"""

from .append_entries import heard_from_leader
from .entry import Snapshot
from .events import (
    ChunkStored,
    ReadChunk,
    Role,
    SnapshotReceived,
    SnapshotUnusable,
    StoreChunk,
)
from .messages import InstallSnapshot, InstallSnapshotResponse, SnapshotWanted
from .pending import Incoming
from .progress import Progress
from .snapshot import ask_for_whole_snapshot, has_sent_last_chunk
from .state import RaftState

# -- the leader's side --------------------------------------------------------------------------------


def send_snapshot(state: RaftState, peer: str, progress: Progress) -> None:
    """Start sending a whole snapshot that covers all compacted entries."""
    snapshot = state.stored_snapshot
    if state.stored_snapshot_index < state.log.previous_index:
        raise AssertionError(f"entries up to {state.log.previous_index} are gone, the newest snapshot is {snapshot}")
    if whole := _begin_transfer(state, progress, state.snapshot_only_index):
        kept = max(state.options.catch_up_bytes, 2 * whole.size_bytes)
        progress.log_kept_until = state.log_growth + (kept if state.room_bytes is None else min(kept, state.room_bytes))
        send_chunk(state, peer, progress)
    elif progress.heard and state.now - progress.contact_at < state.options.election_timeout:
        ask_for_whole_snapshot(state)  # The follower's answer to a heartbeat leads here again.


def _begin_transfer(state: RaftState, progress: Progress, lowest_index: int) -> Snapshot | None:
    """Choose a whole snapshot of ``lowest_index`` or later, if there is one: the newest stored one, or a copy."""
    snapshot, offer = state.stored_snapshot, state.offer
    is_whole = state.snapshot_is_whole if state.snapshot_ahead is None else state.snapshot_ahead.whole
    if snapshot is not None and is_whole and snapshot.last_index >= lowest_index:
        progress.become_snapshot(snapshot, state.now)
        return snapshot
    if offer is not None and offer.snapshot.last_index >= lowest_index:
        state.offer = None
        progress.become_snapshot(offer.snapshot, state.now, is_copy=True)
        return offer.snapshot
    return None


def handle_snapshot_wanted(state: RaftState, source: str, message: SnapshotWanted) -> None:
    """Begin a transfer to a follower that has lost its state. The next tick sends the first chunk."""
    progress = state.progress.get(source)
    if progress is None or message.term != state.current_term:
        return
    progress.wants_state_until = state.now + state.options.election_timeout
    if progress.sending.snapshot is not None:
        return
    if _begin_transfer(state, repair := Progress(0, state.now), message.last_index):
        progress.repair = repair
    elif state.apply_reported >= message.last_index:
        ask_for_whole_snapshot(state)


def send_chunk(state: RaftState, peer: str, progress: Progress) -> None:
    """Ask the caller to read and send the next chunk, unless one is in flight and has not timed out."""
    snapshot = progress.snapshot
    assert snapshot is not None
    if progress.chunk_sent_at and state.now - progress.chunk_sent_at < state.options.chunk_timeout:
        return
    progress.chunk_sent_at = max(state.now, 1)
    progress.chunk_first_at = progress.chunk_first_at or progress.chunk_sent_at
    offset = progress.snapshot_offset
    state.out.chunks.append(
        ReadChunk(
            peer,
            InstallSnapshot(state.current_term, snapshot, offset, b"", progress.chunk_sent_at),
            min(state.options.chunk_bytes, snapshot.size_bytes - offset),
            state.sendable_after(),
        )
    )


def chunk_unavailable(state: RaftState, peer: str) -> None:
    """The snapshot being sent was deleted. Start again with the newest one after the follower's next response."""
    progress = state.progress.get(peer)
    if progress is None or (snapshot := progress.sending.snapshot) is None:
        return
    if has_sent_last_chunk(state, progress.sending) and progress.sending.snapshot_furthest < snapshot.size_bytes:
        # The follower may have all of it and be loading it. Go on with empty chunks, which need no file. A follower
        # that lacks something answers with its offset, which leads here a second time.
        progress.sending.snapshot_offset = progress.sending.snapshot_furthest = snapshot.size_bytes
    elif progress.repair is not None:
        progress.repair = None
    else:
        progress.become_probe()
        progress.probe_sent = True


def chunk_answered(state: RaftState, progress: Progress, message: InstallSnapshotResponse) -> bool:
    """Whether the response acknowledges the chunk in flight.

    A response to any transmission of that chunk counts. Otherwise a link whose round trip is longer than the timeout
    would never make progress.
    """
    snapshot, first_at = progress.snapshot, progress.chunk_first_at
    if snapshot is None or message.last_index != snapshot.last_index or not 0 < first_at <= message.sent_at:
        return False
    progress.snapshot_stored(min(max(message.offset, 0), snapshot.size_bytes), state.now)
    progress.chunk_sent_at = progress.chunk_first_at = 0
    return True


# -- the follower's side ------------------------------------------------------------------------------


def ask_for_state(state: RaftState) -> None:
    """Tell the leader, once for each heartbeat, that this follower has lost its state."""
    is_due = state.now - state.state_asked_at >= state.options.heartbeat_interval
    if is_due and state.role is Role.FOLLOWER and state.leader:
        state.state_asked_at = state.now
        state.send(state.leader, SnapshotWanted(state.current_term, _lowest_of_use(state)))


def _lowest_of_use(state: RaftState) -> int:
    return max(state.state_wanted_from, state.stored_snapshot_index)


def _is_needed(state: RaftState, snapshot: Snapshot) -> bool:
    if state.lacks_state:
        return snapshot.last_index >= _lowest_of_use(state)
    return snapshot.last_index > state.commit_index


def handle_install_snapshot(state: RaftState, source: str, message: InstallSnapshot) -> None:
    snapshot = message.snapshot
    if message.term < state.current_term:
        _answer(state, source, snapshot, 0, message.sent_at)  # Tell the old leader of the newer term.
        return
    if state.role is Role.LEADER and message.term == state.current_term:
        raise AssertionError(f"two leaders in term {message.term}: {state.node_id} and {source}")
    if message.term > state.current_term or state.role is not Role.FOLLOWER or state.leader != source:
        state.become_follower(message.term, source, "heard from the leader")
    heard_from_leader(state)
    if not _is_needed(state, snapshot):
        if state.incoming is not None and not _is_needed(state, state.incoming.snapshot):
            state.incoming = None  # The partly received snapshot is obsolete too.
        _answer_installed(state, source, snapshot, message.sent_at)
        return
    incoming = state.incoming
    if incoming is None or incoming.snapshot != snapshot:
        if message.offset:
            _answer(state, source, snapshot, 0, message.sent_at)
            return
        incoming = state.incoming = Incoming(snapshot, source)
    incoming.source, incoming.sent_at = source, message.sent_at
    if incoming.storing:
        return
    if message.offset != incoming.offset:
        _answer(state, source, snapshot, incoming.offset, message.sent_at)
        return
    incoming.storing = True
    last = message.offset + len(message.data) >= snapshot.size_bytes
    state.out.store_chunks.append(StoreChunk(snapshot, message.offset, message.data, last))


def chunk_stored(state: RaftState, event: ChunkStored) -> None:
    incoming = state.incoming
    if incoming is None or incoming.snapshot != event.snapshot:
        return  # This node is no longer receiving the snapshot that the event refers to.
    incoming.storing = False
    incoming.offset = event.offset
    if incoming.source == state.leader:
        _answer(state, incoming.source, incoming.snapshot, incoming.offset, incoming.sent_at)


def snapshot_unusable(state: RaftState, event: SnapshotUnusable) -> None:
    """Discard the incoming snapshot. When the leader resends its last chunk, this node tells it to start over."""
    if state.incoming is not None and state.incoming.snapshot == event.snapshot:
        state.incoming = None


def snapshot_received(state: RaftState, event: SnapshotReceived) -> None:
    """Install a snapshot that was received and is durable. Later log entries are kept if the log matches it."""
    snapshot = event.snapshot
    incoming = state.incoming
    if incoming is not None and incoming.snapshot == snapshot:
        state.incoming = None
    if snapshot.last_index < state.stored_snapshot_index:
        pass
    elif state.log.matches(snapshot.last_index, snapshot.last_term):
        # The log already contains the snapshot's last entry, so keep the log (figure 5.3, step 6).
        if 0 < state.state_wanted_from <= snapshot.last_index <= state.apply_reported:
            state.adopt_snapshot(snapshot, event.whole)
            state.out.restore, state.state_wanted_from = snapshot, 0
        else:
            # The machines go on through the log. Until they arrive, this snapshot must not allow the compaction of
            # entries that they need, and a machine that has to be rebuilt needs the older snapshot.
            state.snapshot_ahead = event
        if state.role is not Role.LEADER:  # A leader advances its commit index only by counting replicas.
            state.commit_index = max(state.commit_index, snapshot.last_index)
    elif state.role is not Role.LEADER:
        if state.role is not Role.FOLLOWER:
            # Give up the election and install the snapshot anyway. It is now the newest on disk, and if this node kept
            # the older one, it might later try to send a snapshot that was deleted.
            state.become_follower(state.current_term, "", "received a snapshot")
        state.reset_log(snapshot)
        state.adopt_snapshot(snapshot, event.whole)
        state.state_wanted_from = 0
        state.commit_index = state.apply_reported = snapshot.last_index
        state.applied_bytes = state.labelled_bytes = 0
        state.out.restore = snapshot
    if incoming is not None and incoming.snapshot == snapshot and incoming.source == state.leader:
        _answer_installed(state, incoming.source, snapshot, incoming.sent_at)


def snapshot_reached(state: RaftState) -> None:
    if (ahead := state.snapshot_ahead) is not None:
        state.adopt_snapshot(ahead.snapshot, ahead.whole)


def _answer(state: RaftState, to: str, snapshot: Snapshot, offset: int, sent_at: int) -> None:
    promise = state.options.election_timeout
    state.send(to, InstallSnapshotResponse(state.current_term, snapshot.last_index, offset, False, sent_at, promise))


def _answer_installed(state: RaftState, to: str, snapshot: Snapshot, sent_at: int) -> None:
    """Acknowledge the whole snapshot, once everything up to its last index is durable on this node."""
    after = 0 if state.durable_index >= snapshot.last_index else state.write_sequence
    state.send(
        to,
        InstallSnapshotResponse(
            state.current_term,
            snapshot.last_index,
            snapshot.size_bytes,
            True,
            sent_at,
            state.options.election_timeout,
        ),
        after,
    )
