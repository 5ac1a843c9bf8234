"""Cheap checks for Raft steps that change no state, such as heartbeats.

If a step leaves the state unchanged, the invariants in ``raft.core.invariants`` about that state still hold, and only
the step's messages need checking. This module checks routine messages itself, and passes every other step to all
properties.
"""

from collections.abc import Callable

from ...raft.core.events import Actions, Event, Receive, Role, Tick
from ...raft.core.messages import AppendEntries, AppendEntriesResponse, InstallSnapshotResponse
from .observed import ObservedNode
lazy from ..sim.node import SimRaft

FullCheck = Callable[[ObservedNode, Event, Actions], None]


def state_of(raft: SimRaft) -> tuple[object, ...]:
    """The part of the Raft core's state that the invariants read. Fields that :func:`watched` checks directly are left
    out.
    """
    entries = raft.log._entries
    return (
        raft.current_term,
        raft.commit_index,
        raft.role,
        raft.write_sequence,
        raft.durable_sequence,
        raft.durable_index,
        raft.apply_reported,
        raft.leader,
        raft.voted_for,
        len(entries),
        entries[-1] if entries else None,
        raft.configuration,
        raft.hard_state_sequence,
        raft.failed,
        raft.snapshot,
        raft.snapshot_ahead,
        raft.incoming,
        raft.transfer,
        raft.uncommitted_bytes,
        raft.term_start_index,
    )


def is_settled(raft: SimRaft) -> bool:
    """Whether steps that leave this state unchanged may skip the full check. That requires a working leader or follower
    whose term and vote are durable, and which has entries in memory.
    """
    return (
        not raft.failed
        and raft.hard_state_sequence <= raft.durable_sequence
        and raft.role in (Role.LEADER, Role.FOLLOWER)
        and bool(raft.log._entries)
    )


def watched(node: ObservedNode, full_check: FullCheck) -> Callable[[Event], Actions]:
    """Wrap ``node.raft.step`` so that every step is checked. Steps that change no state and send only routine messages
    get a cheap check. All other steps are passed to ``full_check``.
    """
    raft = node.raft
    step, log = raft.step, raft.log
    entries = log._entries
    leader = Role.LEADER

    def checked_step(event: Event) -> Actions:
        actions = step(event)
        kind = type(event)
        if (
            node.settled
            and entries
            and state_of(raft) == node.state
            and (kind is Receive or (kind is Tick and raft.deadline() > raft.now))
            and actions.proposed is None
            and actions.transfer is None
            and not (actions.reads or actions.chunks or raft.pending_reads or raft.departing)
        ):
            if raft.role is leader:
                if _leader_is_idle(raft, actions):
                    if kind is Receive:
                        note_contact(node, event)  # type: ignore[arg-type]  # kind is the event's type.
                        node.quorum_contact = raft.quorum_contact
                    return actions
            elif not raft.progress and not raft.uncommitted:
                for _, message, after in actions.sends:
                    if (
                        type(message) is not AppendEntriesResponse
                        or after
                        or message.match_index > raft.durable_index
                        or message.term != raft.current_term
                        or not message.success
                    ):
                        break
                else:
                    return actions
        full_check(node, event, actions)
        return actions

    return checked_step


def _leader_is_idle(raft: SimRaft, actions: Actions) -> bool:
    """Whether follower progress is valid and idle, and heartbeats match the leader's state."""
    log = raft.log
    last_index = log.last_index
    for progress in raft.progress.values():
        if (
            progress.in_flight
            or progress.in_flight_bytes
            or progress.snapshot is not None
            or not progress.match_index < progress.next_index <= last_index + 1
        ):
            return False
    sends = actions.sends
    if sends:
        if raft.now - raft.quorum_contact >= raft.options.election_timeout:
            return False
        term, last_term, commit_index = raft.current_term, log.last_term, raft.commit_index
        for _, message, after in sends:
            if (
                type(message) is not AppendEntries
                or after
                or message.prev_log_index != last_index
                or message.prev_log_term != last_term
                or message.leader_commit > commit_index
                or message.term != term
            ):
                return False
    return True


def note_contact(node: ObservedNode, event: Receive) -> None:
    """Record when the leader sent the newest message that this peer has answered. ``Authority`` uses these times."""
    _, source, message = event
    if type(message) in _ANSWERS and message.term == node.raft.current_term:
        contacts = node.contacts
        sent_at = message.sent_at  # type: ignore[union-attr]  # Every type in _ANSWERS has this field.
        if source not in contacts or contacts[source] < sent_at:
            contacts[source] = sent_at


_ANSWERS = (AppendEntriesResponse, InstallSnapshotResponse)
