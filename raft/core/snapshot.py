"""When to take a snapshot and how far to compact the log (thesis section 5.1)."""

from .entry import Snapshot
from .events import SnapshotTaken
from .pending import Offer
from .progress import Progress
from .state import RaftState

ENTRY_BYTES = 32
"""Roughly the size of an entry in the log, without its payload."""
WHOLE_RETRY_TIMEOUTS = 30
"""After a whole snapshot has failed, the next one waits for this many election timeouts. Others need not wait."""
LOAD_TIMEOUTS_MAX = 300
"""For how many election timeouts a follower may be silent while it loads a snapshot, which can block its loop."""


def want_snapshot(state: RaftState, applied_before: int) -> None:
    """Request a snapshot if enough entries or bytes have been applied since the last one."""
    applied = state.apply_reported
    # Count only the entries in memory. The sizes of older entries, which are only on disk, were counted at startup.
    entries = state.log.slice(max(applied_before + 1, state.log.window_start), applied)
    size = state.sizes.add_entries(entries)
    state.applied_bytes += size
    state.log_growth += size + ENTRY_BYTES * len(entries)
    if state.out.take_snapshot is not None:
        _label(state)  # It was asked for earlier in this step, but the caller takes it after applying these entries.
    _ask_if_due(state)


def _ask_if_due(state: RaftState) -> None:
    options, applied, newest = state.options, state.apply_reported, state.stored_snapshot_index
    by_entries = options.snapshot_entries and applied - newest >= options.snapshot_entries
    by_bytes = options.snapshot_bytes and state.applied_bytes >= options.snapshot_bytes
    floor_entries, floor_bytes = state.snapshot_floor
    worthwhile = applied - newest >= floor_entries or state.applied_bytes >= floor_bytes
    if (by_entries or by_bytes) and worthwhile:
        ask_for_snapshot(state)


def ask_for_snapshot(state: RaftState, *, again: bool = False) -> None:
    if state.snapshot_wanted or state.lacks_state or state.now < state.snapshot_again_at:
        return
    applied, newest = state.apply_reported, state.stored_snapshot_index
    # A snapshot must record the configuration. A joining node does not know the initial one, so it cannot take a
    # snapshot until it has applied a configuration entry.
    known = bool(state.configuration_at(applied)[1].voters)
    if (applied > newest or (again and applied == newest)) and known and not is_sending_older_snapshot(state):
        state.snapshot_wanted = True
        _label(state)


def _label(state: RaftState) -> None:
    state.labelled_bytes = state.applied_bytes
    state.out.take_snapshot = label_at(state, state.apply_reported)
    state.out.take_whole = state.whole_wanted


def ask_for_whole_snapshot(state: RaftState) -> None:
    """Let the next snapshot be one that can be sent, and take it as soon as possible."""
    if state.now >= state.whole_again_at:
        state.whole_wanted = True
        ask_for_snapshot(state, again=True)


CHUNK_TIMEOUTS_MAX = 4
"""Once sending a snapshot has stalled for this many chunk timeouts, it no longer keeps a new one from being taken."""
VERIFIED_BYTES = 32 << 20
"""A snapshot is verified before its first chunk is sent. That may take a chunk timeout for each of this many bytes."""


def snapshots_in_transfer(state: RaftState) -> list[Snapshot]:
    """The stored snapshots that followers are receiving, without the transfers that have stalled."""
    return [
        each.snapshot
        for each in [progress.sending for progress in state.progress.values()]
        if each.snapshot is not None
        and not each.is_copy
        and state.now - each.snapshot_moved_at
        < (CHUNK_TIMEOUTS_MAX + each.snapshot.size_bytes // VERIFIED_BYTES) * state.options.chunk_timeout
    ]


def has_sent_last_chunk(state: RaftState, progress: Progress) -> bool:
    """Whether the follower may be loading the snapshot. It answers the last chunk only after that."""
    snapshot = progress.snapshot
    return snapshot is not None and progress.snapshot_offset + state.options.chunk_bytes >= snapshot.size_bytes


def is_sending_older_snapshot(state: RaftState) -> bool:
    """Whether a follower is still receiving a snapshot other than the newest, which delays taking another.

    Only two snapshots are kept, so a third would delete the one being sent. If snapshots were taken faster than they
    can be sent, the follower would never finish one.
    """
    return any(snapshot != state.stored_snapshot for snapshot in snapshots_in_transfer(state))


def label_at(state: RaftState, index: int) -> Snapshot:
    """The metadata for a snapshot of the state after ``index``.

    The entry at ``index`` must be in memory, or be the last entry before those that are.
    """
    log = state.log
    configuration_index, configuration = state.configuration_at(index)
    return Snapshot(index, log.term_at(index), log.time_at(index), configuration, configuration_index)


def snapshot_taken(state: RaftState, event: SnapshotTaken) -> None:
    snapshot = event.snapshot
    state.snapshot_wanted = False
    if event.room_bytes is not None:
        state.room_bytes = event.room_bytes
    if not event.stored:
        state.whole_wanted, state.offer = False, Offer(snapshot, state.now + state.options.election_timeout)
        # A follower that keeps failing asks for one copy after another. The log must be compacted all the same.
        _ask_if_due(state)
        return
    if state.snapshot is not None and snapshot.last_index < state.snapshot.last_index:
        return  # A newer snapshot was received in the meantime.
    state.adopt_snapshot(snapshot, event.whole)
    if event.whole and state.whole_wanted:
        # The transfer begins with the follower's next message. No other snapshot may replace this one before that.
        state.whole_wanted, state.snapshot_again_at = False, state.now + state.options.election_timeout
    state.applied_bytes -= state.labelled_bytes
    state.labelled_bytes = 0
    compact(state)


def snapshot_not_taken(state: RaftState) -> None:
    """Taking a snapshot failed. Retry only after a delay, since the cause is likely to persist."""
    state.snapshot_wanted = False
    state.snapshot_again_at = state.now + state.options.election_timeout
    if state.whole_wanted:
        state.whole_wanted = False
        state.whole_again_at = state.now + WHOLE_RETRY_TIMEOUTS * state.options.election_timeout


def _compaction_limit(state: RaftState, last_index: int) -> int:
    """The highest index that the retention limits allow to be compacted."""
    return max(last_index - state.options.retained_entries, state.sizes.cut(last_index))


def compact(state: RaftState) -> None:
    """Compact the log, keeping entries that are still needed."""
    assert state.snapshot is not None
    index = min(_compaction_limit(state, state.snapshot.last_index), state.apply_reported)
    for progress in state.progress.values():
        if progress.match_index >= index:
            progress.log_kept_until = 0  # The follower has caught up.
    index = _keep_for_followers(state, index)
    if index > state.log.previous_index:
        state.compact_log(index)


def _keep_for_followers(state: RaftState, index: int) -> int:
    """Lower ``index`` so that a follower that catches up from a snapshot finds the entries after that snapshot.

    Otherwise the follower would need another snapshot as soon as it had loaded this one, and might never catch up.
    """
    if state.offer is not None and state.now < state.offer.until:
        index = min(index, state.offer.snapshot.last_index)
    for progress in state.progress.values():
        snapshot = progress.snapshot
        # Snapshots go on while a copy is sent, and a short silence at any one of them would make it useless.
        may_be_silent = snapshot is None or progress.is_copy or has_sent_last_chunk(state, progress)
        timeouts = LOAD_TIMEOUTS_MAX if may_be_silent else 1
        alive = state.now - progress.contact_at < timeouts * state.options.election_timeout
        reached = progress.match_index if snapshot is None else snapshot.last_index
        if alive and state.log_growth < progress.log_kept_until and reached >= state.log.previous_index:
            index = min(index, reached)
    return index


def compact_on_request(state: RaftState, index: int) -> None:
    if index <= state.log.previous_index:
        state.repeat_compaction()
    elif state.snapshot is not None and index <= state.snapshot.last_index:
        alive_since = state.now - state.options.election_timeout
        if not any(each.match_index < index and each.contact_at > alive_since for each in state.progress.values()):
            state.compact_log(index)
