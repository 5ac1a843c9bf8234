"""The followers of a silent leader make their first attempt in turn, just after one election timeout.

Random timeouts (thesis section 3.4) avoid split votes by waiting for up to another timeout. Followers of the same
leader can agree on an order instead. A voter that is down or behind only wastes its turn, and if all turns fail, the
random timeouts follow.

A turn is an ordinary pre-vote, so leases are as safe as with any other timing. It deposes no working leader either. It
succeeds only if a majority has not heard the leader for an election timeout, and then that leader steps down anyway.
"""

from .events import Role
from .messages import PreVote
from .state import RaftState


def turn_delay(state: RaftState, rank: int) -> int:
    """Nanoseconds until a voter's turn. Even the first waits a little, for the others to notice the failure too."""
    heartbeat = state.options.heartbeat_interval
    return heartbeat // 10 + rank * heartbeat // 3


def _order(state: RaftState, voter: str) -> tuple[bool, str]:
    """Ids form a ring that starts after the leader. With a fixed start, two failing nodes could alternate forever."""
    return voter <= state.turns_after, voter


def plan_turn(state: RaftState) -> None:
    """Plan this follower's turn in case the leader, which has just reset the election timer, is not heard again."""
    if not state.options.pre_vote:
        return  # A turn would raise the term, even if only this node had missed the leader.
    state.turns_after = state.leader
    peers, own = state.voting_peers, _order(state, state.node_id)
    rank = sum([_order(state, peer) < own for peer in peers])
    state.early_elections = [state.now + state.options.election_timeout + turn_delay(state, rank)]
    state.election_deadline += turn_delay(state, len(peers))  # No random attempt may fall among the turns.


def give_way(state: RaftState, source: str, granted: PreVote) -> None:
    """Give up this node's turn after granting a pre-vote.

    On a slow network or disk an election takes longer than a turn, and the next voter would split the vote every time.
    Random attempts never give way, so a node that keeps asking but cannot win holds nobody back.
    """
    if not state.turns_after:
        return
    if state.role is Role.FOLLOWER:
        state.reset_election_deadline()  # After a stall, this node's random attempt may be due as well.
    else:
        # The two requests have crossed. Both nodes let the better log go on, or else the earlier turn.
        same_log = (granted.last_log_index, granted.last_log_term) == (state.log.last_index, state.log.last_term)
        if not same_log or _order(state, source) < _order(state, state.node_id):
            state.become_follower(state.current_term, "", "gave way to another candidate")
