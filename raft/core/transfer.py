"""Handing leadership over (Raft thesis section 3.10).

The leader stops accepting proposals, waits for the target to catch up, and tells it to campaign immediately. The
target's vote requests bypass leader stickiness. If the transfer times out, the leader resumes normal work. A transfer
never outlives the term.
"""

from .events import Refused, Role, TransferBegun, TransferEnded, TransferLeadership
from .messages import TimeoutNow
from .pending import Transfer
from .state import RaftState


def handle_transfer(state: RaftState, event: TransferLeadership) -> None:
    if state.role is not Role.LEADER:
        state.out.transfer = Refused("NOT_LEADER", state.leader)
        return
    target = event.target or _best_target(state)
    under_way = state.transfer
    if under_way is not None and target == under_way.target:
        state.out.transfer = TransferBegun(target, under_way.deadline)
        return
    why_not = _why_not(state, target)
    if why_not:
        state.out.transfer = Refused("TRANSFER_REFUSED", state.leader, why_not)
        return
    state.transfer = Transfer(target, state.now + state.options.transfer_timeout)
    state.out.transfer = TransferBegun(target, state.transfer.deadline)
    drive_transfer(state)


def _heard_lately(state: RaftState, peer: str) -> bool:
    progress = state.progress.get(peer)
    return progress is not None and progress.heard and state.now - progress.contact_at < state.options.election_timeout


def _best_target(state: RaftState) -> str:
    """The most up-to-date responsive voter of the incoming configuration that needs no copy of the state."""
    voters = state.configuration.voters
    candidates = [peer for peer in voters if _heard_lately(state, peer) and not state.waits_for_copy(peer)]
    return max(candidates, key=lambda peer: (state.progress[peer].match_index, peer), default="")


def _why_not(state: RaftState, target: str) -> str:
    if not target and any(_heard_lately(state, peer) for peer in state.configuration.voters):
        return "the voters that respond wait for a copy of the state"
    if not target:
        return "no other voter has responded recently"
    if target == state.node_id:
        return f"{target} leads already"
    if state.transfer is not None:
        return f"leadership is being handed over to {state.transfer.target}"
    if not state.configuration.is_voter(target):
        return f"{target} is not a voter"
    if not _heard_lately(state, target):
        return f"{target} has not responded recently"
    return ""


def transfer_before_removal(state: RaftState) -> None:
    """Tell a voter to campaign before this leader is removed. If that fails, the election timeout applies."""
    target = _best_target(state) if state.transfer is None else state.transfer.target
    if target:
        state.send(target, TimeoutNow(state.current_term))


def drive_transfer(state: RaftState) -> None:
    """Send TimeoutNow once the target has its state and the whole log, or abandon the transfer at its deadline."""
    transfer = state.transfer
    assert transfer is not None
    # The target is still a voter, because membership changes are refused during a transfer.
    is_waiting = state.waits_for_copy(transfer.target)
    can_lead = state.progress[transfer.target].match_index == state.log.last_index and not is_waiting
    if state.now >= transfer.deadline:
        why = "still waits for a copy of the state" if is_waiting else "did not take over in time"
        state.out.transfer = TransferEnded(transfer.target, f"{transfer.target} {why}")
        state.transfer = None
    elif can_lead and (not transfer.told_at or state.now - transfer.told_at >= state.options.heartbeat_interval):
        # From now on the target may win votes at any time, regardless of the lease.
        state.lease_forfeited = True
        transfer.told_at = max(state.now, 1)
        state.send(transfer.target, TimeoutNow(state.current_term))
