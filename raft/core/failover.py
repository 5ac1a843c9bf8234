"""Starts an election early if the leader's process has died, without waiting for the election timeout.

A follower assumes that the leader is dead if their connections close and reconnecting is refused. The follower then
grants votes to others and asks for pre-votes itself. An election succeeds only if a majority assumes the same.

The assumption can be wrong, for example if only a proxy in front of the leader has died. So once its link to a follower
breaks, a leader stops counting that follower towards its lease (``RaftState.lease_contact``).
"""

from .events import Role
from .state import RaftState
from .turns import turn_delay


def peer_down(state: RaftState, peer: str) -> None:
    # With lease reads, always wait for the full election timeout. Those reads must stay correct even if the report that
    # the leader is down is wrong.
    if state.options.lease_reads or not state.options.pre_vote:
        return
    if state.role is not Role.FOLLOWER or peer != state.leader or state.leader_down:
        return
    state.leader_down = True
    state.turns_after = ""
    # Each voter starts at a different time, which avoids a split vote. It tries twice more, in case other voters had
    # not yet noticed that the leader is down.
    heartbeat = state.options.heartbeat_interval
    rank = sum(voter < state.node_id for voter in state.voting_peers if voter != peer)
    first = state.now + turn_delay(state, rank)
    state.early_elections = [first, first + 3 * heartbeat // 2, first + 4 * heartbeat]
