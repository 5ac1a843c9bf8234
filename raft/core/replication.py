"""The leader's side of log replication (thesis section 3.5; pipelining, section 10.2.1)."""

from .entry import Entry
from .events import Accepted, EntriesRead, Propose, ReadEntries, Refused, Role
from .install_snapshot import send_chunk, send_snapshot
from .log import ENTRIES_PER_MESSAGE_MAX
from .messages import AppendEntries
from .progress import Progress, ProgressState
from .state import RaftState


def handle_propose(state: RaftState, event: Propose) -> None:
    """Append the proposals if this node is the leader and is not busy. A refusal appends nothing."""
    refused = _refusal(state, event)
    if refused is not None:
        state.out.proposed = refused
        return
    time_ns = max(event.time_ns, state.log.last_time_ns)
    term = state.current_term
    first = state.log.last_index + 1
    state.append_entries(
        [Entry(at, term, kind, time_ns, data) for at, (kind, data) in enumerate(event.proposals, first)]
    )
    size = sum([len(data) for _, data in event.proposals])
    state.uncommitted.append((state.log.last_index, size))
    state.uncommitted_bytes += size
    state.out.proposed = Accepted(first, term)
    broadcast_append(state)


def _refusal(state: RaftState, event: Propose) -> Refused | None:
    if state.role is not Role.LEADER:
        return Refused("NOT_LEADER", state.leader)
    if not state.is_voter and state.configuration_index <= state.commit_index:
        return Refused("NOT_LEADER", "", "this leader is no longer a voter")
    if state.transfer is not None and (state.transfer.told_at or not event.internal):
        # The leader's own proposals are accepted until TimeoutNow is sent. After that the log must not grow, because
        # the target needs the whole log to win the election.
        return Refused("BUSY", state.leader, f"leadership is being handed over to {state.transfer.target}")
    if not event.internal and state.uncommitted_bytes >= state.options.uncommitted_bytes_max:
        return Refused("BUSY", state.leader)
    if event.proposals and max([len(data) for _, data in event.proposals]) > state.options.entry_bytes_max:
        return Refused("TOO_LARGE", state.leader, f"an entry holds at most {state.options.entry_bytes_max} bytes")
    return None


def broadcast_append(state: RaftState) -> None:
    for peer, progress in state.progress.items():
        send_entries(state, peer, progress)


def send_entries(state: RaftState, peer: str, progress: Progress) -> None:
    """Send the entries that the follower lacks, up to the limits on messages and bytes in flight."""
    log, options = state.log, state.options
    if progress.state is ProgressState.SNAPSHOT:
        send_chunk(state, peer, progress)
        return
    while progress.next_index <= log.last_index:
        if progress.state is ProgressState.PROBE and progress.probe_sent:
            return
        if progress.next_index <= state.snapshot_only_index:
            if not state.needs_recovery_snapshot:  # Otherwise the follower's answer to a heartbeat leads here again.
                send_snapshot(state, peer, progress)
            return
        if progress.in_flight and (
            len(progress.in_flight) >= options.in_flight_max or progress.in_flight_bytes >= options.in_flight_bytes_max
        ):
            return
        if progress.next_index < log.window_start:
            _read_entries(state, peer, progress)
            return
        message, size = _append_message(state, progress.next_index)
        if progress.state is ProgressState.PROBE:
            progress.probe_sent = True
            _send(state, peer, progress, message)
            return
        progress.sent(message.prev_log_index + len(message.entries), size)
        _send(state, peer, progress, message)


def _read_entries(state: RaftState, peer: str, progress: Progress) -> None:
    """Request a disk read of the entries that the follower needs next, unless one is already running."""
    start = progress.next_index
    if progress.state is ProgressState.PROBE:
        # First find out where the follower's log matches, so that the right entries are read from disk.
        send_heartbeat(state, peer, progress)
        progress.probe_sent = True
    elif not progress.reading:
        progress.reading = True
        end = min(state.log.window_start, start + ENTRIES_PER_MESSAGE_MAX) - 1
        state.out.read_entries.append(ReadEntries(peer, state.current_term, start, end, state.options.append_bytes_max))


def entries_read(state: RaftState, event: EntriesRead) -> None:
    """Send the entries that were read from disk, if the follower still needs them next."""
    progress = state.progress.get(event.to)
    if state.role is not Role.LEADER or event.term != state.current_term or progress is None:
        return  # The read was requested in an earlier term, or for a removed peer.
    progress.reading = False
    log, start, entries = state.log, event.start, event.entries
    if not entries and start > log.previous_index:
        return  # The store returned nothing. The read is retried when the follower answers a heartbeat.
    wanted = progress.state is ProgressState.REPLICATE and progress.next_index == start > log.previous_index
    if wanted:
        last = start + len(entries) - 1
        _check_read(state, entries, start, last)
        message = AppendEntries(
            state.current_term, start - 1, log.term_at(start - 1), state.commit_index, state.now, entries
        )
        progress.sent(last, sum([len(entry.data) for entry in entries]))
        _send(state, event.to, progress, message)
    send_entries(state, event.to, progress)


def _check_read(state: RaftState, entries: list[Entry], start: int, last: int) -> None:
    """Check that the disk returned the expected entries, because they will be sent as committed."""
    log, ends = state.log, (entries[0], entries[-1])
    if [(entry.index, entry.term) for entry in ends] != [(index, log.term_at(index)) for index in (start, last)]:
        raise AssertionError(
            f"read entries {ends[0].index}:{ends[0].term} to {ends[1].index}:{ends[1].term} for {start} to {last}, "
            f"of terms {log.term_at(start)} and {log.term_at(last)}"
        )


def _append_message(state: RaftState, next_index: int) -> tuple[AppendEntries, int]:
    """The message for a follower at ``next_index``, and the length of its payloads.

    Followers with the same ``next_index`` get the same object, so that the transport encodes it only once.
    """
    cached = state.append_cache
    if cached is not None and cached[0] == next_index and cached[1] == state.log.last_index:
        return cached[2], cached[3]
    entries, size = state.log.slice_bytes(next_index, state.options.append_bytes_max)
    message = AppendEntries(
        state.current_term,
        next_index - 1,
        state.log.term_at(next_index - 1),
        state.commit_index,
        state.now,
        entries,
    )
    state.append_cache = (next_index, state.log.last_index, message, size)
    return message, size


def _send(state: RaftState, peer: str, progress: Progress, message: AppendEntries) -> None:
    progress.sent_at = state.now
    progress.note_probe(message.prev_log_index, state.now)
    progress.commit_sent = min(message.leader_commit, message.prev_log_index + len(message.entries))
    # Send in parallel with the leader's own disk write (thesis section 10.2.1). This is safe because the leader counts
    # its copy only once it is durable.
    state.send(peer, message)


def send_heartbeat(state: RaftState, peer: str, progress: Progress) -> None:
    """Send an empty AppendEntries that follows the last entry sent to the follower.

    If messages in flight were lost, the follower rejects the heartbeat and the leader probes again.
    """
    index = progress.next_index - 1
    if progress.state is ProgressState.SNAPSHOT or index < state.log.previous_index:
        index = 0  # No common index is known; index 0 always matches.
    _send(
        state,
        peer,
        progress,
        AppendEntries(state.current_term, index, state.log.term_at(index), state.commit_index, state.now, []),
    )
