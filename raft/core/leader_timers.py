"""The leader's timers (thesis sections 3.4 and 6.2)."""

from .events import Role
from .install_snapshot import send_chunk
from .membership import configuration_committed, drop_removed_peers
from .options import COMMIT_NOTICE_DELAY
from .progress import Progress, ProgressState
from .replication import send_heartbeat
from .snapshot import ask_for_snapshot
from .state import RaftState
from .transfer import drive_transfer


def leader_tick(state: RaftState) -> None:
    """Step down if the disk has stalled, otherwise send heartbeats. ``step`` has already checked the quorum."""
    if state.disk_is_stalled() and not state.is_sole_voter:
        state.become_follower(state.current_term, "", "own disk stalled")
        return
    interval = state.options.heartbeat_interval
    if state.now >= state.heartbeat_deadline:
        state.heartbeat_deadline = state.now + interval
        if state.configuration.is_joint:
            configuration_committed(state)
        if state.needs_recovery_snapshot and state.apply_reported >= state.recovery_index:
            ask_for_snapshot(state)
        if state.departing:
            drop_removed_peers(state)
        for peer, progress in state.progress.items():
            if state.now - progress.sent_at >= interval // 2:
                # Treat the heartbeat as this follower's probe, so that no entries are sent until the follower responds.
                progress.probe_sent = True
                send_heartbeat(state, peer, progress)
            if progress.sending.state is ProgressState.SNAPSHOT:
                send_chunk(state, peer, progress.sending)
    _send_commit_notices(state)
    if state.transfer is not None:
        drive_transfer(state)


def send_prompt_notices(state: RaftState) -> None:
    """Notices without a delay go out in the step that commits, and so before this node begins to apply."""
    if not state.options.commit_notice_delay and state.role is Role.LEADER:
        _send_commit_notices(state)


def _send_commit_notices(state: RaftState) -> None:
    for peer, progress in state.progress.items():
        if _owes_commit_notice(state, progress) and state.now >= _notice_at(state, peer, progress):
            send_heartbeat(state, peer, progress)


def _notice_at(state: RaftState, peer: str, progress: Progress) -> int:
    return progress.sent_at + (COMMIT_NOTICE_DELAY if peer in state.spare_peers else state.options.commit_notice_delay)


def _owes_commit_notice(state: RaftState, progress: Progress) -> bool:
    """Whether the follower is idle and has not been sent the newest commit index that it could apply."""
    return (
        progress.state is ProgressState.REPLICATE
        and not progress.in_flight
        and progress.next_index > state.log.previous_index  # Otherwise no heartbeat can tell it.
        and progress.commit_sent < min(state.commit_index, progress.match_index)
    )


def leader_deadline(state: RaftState) -> int:
    """When a leader next has something to do, monotonic nanoseconds."""
    deadline = state.heartbeat_deadline
    for peer, progress in state.progress.items():
        if _owes_commit_notice(state, progress):
            deadline = min(deadline, _notice_at(state, peer, progress))
    if state.pending_writes:
        stalled_at = state.pending_writes[0].started_at + state.options.stall_bound + 1
        if stalled_at < deadline and not state.is_sole_voter:
            deadline = stalled_at
    if state.options.check_quorum:
        deadline = min(deadline, state.quorum_contact + state.options.election_timeout)
    if state.transfer is not None:
        deadline = min(deadline, state.transfer.deadline)
    return deadline
