"""The leader's side of membership changes (Raft thesis chapter 4).

A configuration takes effect when it is appended. To keep changes from overlapping, the leader accepts one only after
the previous change and an entry of its own term are committed (the thesis's 2015 correction). Any leader completes an
inherited joint configuration.
"""

from collections.abc import Sequence

from ...base.units import SECOND
from .configuration import (
    Change,
    Configuration,
    ConfigurationInvalid,
    change_simply,
    encode_configuration,
    enter_joint,
    leave_joint,
)
from .entry import Entry, EntryKind
from .events import Accepted, ChangeConfiguration, Refused, Role, Transition
from .progress import Progress
from .quorum import quorum_value
from .replication import broadcast_append, send_heartbeat
from .state import RaftState
from .transfer import transfer_before_removal


def handle_change_configuration(state: RaftState, event: ChangeConfiguration) -> None:
    """Append the configuration that results from the changes, or refuse without appending anything."""
    if state.role is not Role.LEADER:
        state.out.proposed = Refused("NOT_LEADER", state.leader)
        return
    if state.transfer is not None:
        state.out.proposed = Refused("BUSY", state.leader, "leadership is being handed over")
        return
    why_not = _why_not_now(state)
    if why_not:
        state.out.proposed = Refused("BUSY", state.leader, why_not)
        return
    try:
        made = _next_configuration(state.configuration, event.changes, event.transition)
        _refuse_retired(state.configuration, made)
    except ConfigurationInvalid as error:
        state.out.proposed = Refused("CHANGE_REFUSED", state.leader, str(error))
        return
    if not event.unchecked:
        behind = _not_caught_up(state, made)
        if behind:
            state.out.proposed = Refused("NOT_CAUGHT_UP", state.leader, behind)
            return
    _append_configuration(state, made)
    state.out.proposed = Accepted(state.log.last_index, state.current_term)


def _why_not_now(state: RaftState) -> str:
    if state.commit_index < state.term_start_index:
        return "the leader has not committed in its term yet"
    if state.configuration_index > state.commit_index:
        return f"the change at index {state.configuration_index} is not committed yet"
    return ""


def _next_configuration(
    configuration: Configuration, changes: Sequence[Change], transition: Transition
) -> Configuration:
    if not changes:
        return leave_joint(configuration)
    if transition is Transition.AUTO and len(changes) == 1:
        return change_simply(configuration, changes)
    return enter_joint(configuration, changes, auto_leave=transition is not Transition.EXPLICIT)


def _refuse_retired(before: Configuration, after: Configuration) -> None:
    for node_id in after.members:
        if node_id in before.retired and node_id not in before.members:
            raise ConfigurationInvalid(f"{node_id} was removed, and ids cannot be reused: give it a new one")


def _not_caught_up(state: RaftState, after: Configuration) -> str:
    """Why the new voters would endanger the quorum; empty if they would not (section 4.2.1)."""
    for node_id in after.voters:
        if state.configuration.is_voter(node_id):
            continue
        progress = state.progress.get(node_id)
        if progress is None:
            return f"{node_id} is not a learner: add it as one first"
        behind = state.log.last_index - progress.match_index
        silent = state.now - progress.contact_at
        if not progress.heard:
            # A leader knows nothing of the contacts before its term.
            snapshot_index = state.snapshot.last_index if state.snapshot else 0
            if node_id in state.configuration_at(max(state.term_start_index, snapshot_index))[1].members:
                return f"{node_id} has not answered since this leader was elected"
            return f"{node_id} is behind by {behind}, last seen never"
        if silent >= state.options.election_timeout:
            return f"{node_id} is behind by {behind}, last seen {silent / SECOND:.1f} s ago"
        if progress.match_index < state.snapshot_only_index or progress.repair is not None:
            # A node that needs a snapshot is not caught up even if it lacks few entries, since the snapshot may be
            # large.
            return f"{node_id} is behind by {behind}, and needs a snapshot"
        if behind > state.options.promotion_lag_max:
            return f"{node_id} is behind by {behind}, at most {state.options.promotion_lag_max} is allowed"
    contacts = {peer: progress.contact_at for peer, progress in state.progress.items() if progress.heard}
    contacts[state.node_id] = state.now
    if state.now - quorum_value(after, contacts) >= state.options.election_timeout:
        return "too few of the resulting voters have responded recently"
    return ""


def _append_configuration(state: RaftState, configuration: Configuration) -> None:
    index = state.log.last_index + 1
    data = encode_configuration(configuration)
    state.append_entries([Entry(index, state.current_term, EntryKind.CONFIGURATION, state.log.last_time_ns, data)])
    state.uncommitted.append((index, len(data)))
    state.uncommitted_bytes += len(data)
    _follow_members(state)
    # If the change skipped the check of its new voters, they may be unreachable, and the quorum lost.
    if not state.lost_quorum():
        broadcast_append(state)


def _follow_members(state: RaftState) -> None:
    """Start replicating to new members. Removed members keep receiving entries until they learn of their removal."""
    index = state.configuration_index
    for peer in state.peers:
        if peer not in state.progress:
            state.progress[peer] = Progress(index, state.now)
    members = state.configuration.members
    for peer in state.progress:
        if peer not in members:
            state.departing.setdefault(peer, index)
    state.note_contact()


def configuration_committed(state: RaftState) -> None:
    """Handle a committed configuration (sections 4.2.2 and 4.3).

    The leader moves on from a joint configuration, and steps down if it is no longer a voter.
    """
    configuration = state.configuration
    if state.role is not Role.LEADER or state.configuration_index > state.commit_index or state.lost_quorum():
        return
    if configuration.is_joint:
        if configuration.auto_leave and state.transfer is None and state.commit_index >= state.term_start_index:
            _append_configuration(state, leave_joint(configuration))
    elif state.options.step_down_on_removal and not state.is_voter:
        for peer, progress in state.progress.items():
            send_heartbeat(state, peer, progress)  # Announce the commit before stepping down.
        if state.options.hand_on_removal:
            transfer_before_removal(state)
        state.become_follower(state.current_term, "", "removed from the configuration")


def drop_removed_peers(state: RaftState) -> None:
    """Stop replicating to removed members that know of their removal or have long been unreachable."""
    for peer, index in list(state.departing.items()):
        progress = state.progress[peer]
        if state.commit_index < index:
            continue
        told = progress.match_index >= index and progress.commit_sent >= index
        away = state.now - progress.contact_at >= 2 * state.options.election_timeout
        if told or away:
            del state.departing[peer], state.progress[peer]
