"""The leader's handling of followers' responses."""

from .commitment import advance_commit_index
from .events import LostEntries, Role
from .install_snapshot import chunk_answered, send_chunk
from .leader_timers import send_prompt_notices
from .membership import configuration_committed, drop_removed_peers
from .messages import AppendEntriesResponse, InstallSnapshotResponse
from .progress import Progress
from .read_index import confirm_reads
from .replication import send_entries
from .state import RaftState
from .transfer import drive_transfer


def _answering(state: RaftState, source: str, term: int, sent_at: int, promise: int) -> Progress | None:
    """Record a response and return its sender's progress; None unless this node leads the response's term."""
    if term > state.current_term:
        state.become_follower(term, "", "higher term in an answer")
        return None
    progress = state.progress.get(source)
    if state.role is not Role.LEADER or term < state.current_term or progress is None:
        return None
    progress.heard = True
    progress.promise = promise
    if progress.contact_at < sent_at <= state.now:
        progress.contact_at = sent_at
        state.note_contact()
        if state.pending_reads:
            confirm_reads(state)
    return progress


def handle_append_entries_response(state: RaftState, source: str, message: AppendEntriesResponse) -> None:
    progress = _answering(state, source, message.term, message.sent_at, message.promise)
    if progress is None:
        return
    if message.success:
        _matches(state, source, progress, message.match_index)
        return
    if progress.detect_loss(message.match_index, message.sent_at):
        state.out.lost_entries.append(LostEntries(source, message.match_index, message.hint_index))
    if progress.lost_index:
        return
    may_match = state.log.last_index_with_term_at_most(message.hint_index, message.hint_term)
    if progress.refused(message.match_index, may_match) and not state.lost_quorum():
        # The rejected index is in this log, so there is an entry to probe with.
        send_entries(state, source, progress)


def handle_install_snapshot_response(state: RaftState, source: str, message: InstallSnapshotResponse) -> None:
    progress = _answering(state, source, message.term, message.sent_at, message.promise)
    if progress is None:
        return
    if message.installed:
        progress.repair, progress.wants_state_until = None, 0
        _matches(state, source, progress, message.last_index)
    elif chunk_answered(state, progress.sending, message) and not state.lost_quorum():
        send_chunk(state, source, progress.sending)


def _matches(state: RaftState, source: str, progress: Progress, match_index: int) -> None:
    """The follower's log matches up to ``match_index``, durably."""
    if match_index > state.log.last_index:
        return  # The index is beyond this leader's log, so the response is invalid.
    if progress.lost_index and progress.still_missing(match_index, state.log.previous_index):
        return
    if match_index > progress.match_index or match_index == state.log.last_index:
        progress.kept_up_at = state.now
    if progress.acknowledged(match_index):
        progress.matched_at = state.now
        if match_index >= state.commit_index:
            progress.log_kept_until = 0  # The follower has caught up, so its next silence is not a load.
        if advance_commit_index(state):
            committed_more(state)
    if state.role is not Role.LEADER or state.lost_quorum():
        return  # A leader without a quorum must not reset its followers' election timers.
    send_entries(state, source, progress)
    send_prompt_notices(state)
    if state.transfer is not None:
        drive_transfer(state)
    if state.departing:
        drop_removed_peers(state)


def committed_more(state: RaftState) -> None:
    """Do the work that was waiting for the leader's commit index to advance."""
    configuration_committed(state)
    if state.pending_reads:
        confirm_reads(state)
