"""When to take a snapshot and how far to compact the log (thesis section 5.1)."""

from __future__ import annotations

from .entry import Snapshot
from .events import Role, SnapshotTaken
from .progress import ProgressState
from .state import RaftState


def want_snapshot(state: RaftState, applied_before: int) -> None:
    """Request a snapshot if enough entries or bytes have been applied since the last one."""
    options = state.options
    applied = state.apply_reported
    if options.snapshot_bytes or options.retained_bytes:
        # Count only the entries in memory. The sizes of older entries, which are only on disk, were counted at startup.
        first = max(applied_before + 1, state.log.window_start)
        state.applied_bytes += state.sizes.add_entries(state.log.slice(first, applied))
    newest = 0 if state.snapshot is None else state.snapshot.last_index
    by_entries = options.snapshot_entries and applied - newest >= options.snapshot_entries
    by_bytes = options.snapshot_bytes and state.applied_bytes >= options.snapshot_bytes
    floor_entries, floor_bytes = state.snapshot_floor
    worthwhile = applied - newest >= floor_entries or state.applied_bytes >= floor_bytes
    if (by_entries or by_bytes) and worthwhile:
        ask_for_snapshot(state)


def ask_for_snapshot(state: RaftState) -> None:
    if state.snapshot_wanted or state.now < state.snapshot_again_at:
        return
    applied, newest = state.apply_reported, 0 if state.snapshot is None else state.snapshot.last_index
    # A snapshot must record the configuration. A joining node does not know the initial one, so it cannot take a
    # snapshot until it has applied a configuration entry.
    known = bool(state.configuration_at(applied)[1].voters)
    if applied > newest and known and not is_sending_older_snapshot(state):
        state.snapshot_wanted = True
        state.labelled_bytes = state.applied_bytes
        state.out.take_snapshot = label_at(state, applied)


CHUNK_TIMEOUTS_MAX = 4
"""Once sending a snapshot has stalled for this many chunk timeouts, it no longer keeps a new one from being taken."""


def is_sending_older_snapshot(state: RaftState) -> bool:
    """Whether a follower is still receiving a snapshot other than the newest, which delays taking another.

    Only two snapshots are kept, so a third would delete the one being sent. If snapshots were taken faster than they
    can be sent, the follower would never finish one.
    """
    patience = CHUNK_TIMEOUTS_MAX * state.options.chunk_timeout
    return any(
        progress.snapshot not in (None, state.snapshot) and state.now - progress.snapshot_moved_at < patience
        for progress in state.progress.values()
    )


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
    if state.snapshot is not None and snapshot.last_index <= state.snapshot.last_index:
        return  # A newer snapshot was received in the meantime.
    state.snapshot = snapshot
    state.rebase_configurations(snapshot)
    state.applied_bytes -= state.labelled_bytes
    state.labelled_bytes = 0
    compact(state)


def snapshot_not_taken(state: RaftState) -> None:
    """Taking a snapshot failed. Retry only after a delay, since the cause is likely to persist."""
    state.snapshot_wanted = False
    state.snapshot_again_at = state.now + state.options.election_timeout


def _compaction_limit(state: RaftState, last_index: int) -> int:
    """The highest index that the retention limits allow to be compacted."""
    return max(last_index - state.options.retained_entries, state.sizes.cut(last_index))


def compact(state: RaftState) -> None:
    """Compact the log, keeping entries that are still needed."""
    assert state.snapshot is not None
    index = min(_compaction_limit(state, state.snapshot.last_index), state.apply_reported)
    if state.role is Role.LEADER:
        for progress in state.progress.values():
            # Keep the entries after a snapshot that a follower is receiving. Otherwise the follower would need another
            # snapshot as soon as it had installed this one, and might never catch up.
            alive = state.now - progress.contact_at < state.options.election_timeout
            if progress.state is ProgressState.SNAPSHOT and progress.snapshot is not None and alive:
                index = min(index, progress.snapshot.last_index)
    if index > state.log.previous_index:
        state.compact_log(index)


def compact_on_request(state: RaftState, index: int) -> None:
    if index <= state.log.previous_index:
        state.repeat_compaction()
    elif state.snapshot is not None and index <= state.snapshot.last_index:
        alive_since = state.now - state.options.election_timeout
        if not any(each.match_index < index and each.contact_at > alive_since for each in state.progress.values()):
            state.compact_log(index)
