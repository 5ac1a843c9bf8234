"""An early election after the leader's process has died, without waiting for the election timeout.

A follower whose connections with the leader are closed, and whose redial is refused, stops withholding its vote and
asks for pre-votes. It wins only if a majority has seen the same. A dead proxy in front of a live leader looks alike,
so a leader does not count a follower for its lease once their link has broken (``RaftState.lease_contact``).
"""

from __future__ import annotations

from .events import Role
from .state import RaftState


def peer_down(state: RaftState, peer: str) -> None:
    # With lease reads, always wait for the full election timeout. Those reads must stay correct even if the report that
    # the leader is down is wrong.
    if state.options.lease_reads or not state.options.pre_vote:
        return
    if state.role is not Role.FOLLOWER or peer != state.leader or state.leader_down:
        return
    state.leader_down = True
    # Each voter starts at a different time, which avoids a split vote. It tries twice more, in case other voters had
    # not yet noticed that the leader is down.
    heartbeat = state.options.heartbeat_interval
    rank = sum(voter < state.node_id for voter in state.voting_peers if voter != peer)
    first = state.now + heartbeat // 10 + rank * heartbeat // 3
    state.early_elections = [first, first + 3 * heartbeat // 2, first + 4 * heartbeat]
