"""When an entry is committed (thesis section 3.6.2).

A leader counts replicas only for entries of its own term. Earlier entries are committed indirectly, along with those
(figure 3.7). The leader's own copy counts once it is durable, and only while the leader is a voter (section 4.2.2).
"""

from .events import KnownCommitted
from .quorum import quorum_value
from .state import RaftState


def advance_commit_index(state: RaftState) -> bool:
    """On the leader, advance the commit index to the highest entry that a quorum holds, if it is of the
    current term.
    """
    match = {peer: progress.match_index for peer, progress in state.progress.items()}
    match[state.node_id] = state.durable_index
    index = quorum_value(state.configuration, match)
    if index <= state.commit_index or state.log.term_at(index) != state.current_term:
        return False
    state.commit_index = index
    uncommitted = state.uncommitted
    while uncommitted and uncommitted[0][0] <= index:
        state.uncommitted_bytes -= uncommitted.popleft()[1]
    return True


def known_committed(state: RaftState, event: KnownCommitted) -> None:
    """Restore the commit index from what this node applied before its restart.

    This must not need a quorum, because the other nodes may be waiting for a copy of this node's state.
    """
    if event.index > state.commit_index and state.log.matches(event.index, event.term):
        state.commit_index = event.index


def report_apply(state: RaftState) -> None:
    """Tell the caller to apply the entries that are both committed and durable on this node.

    Waiting for the local disk ensures that a node never applies an entry that it could lose in a crash.
    """
    index = min(state.commit_index, state.durable_index)
    if index > state.apply_reported:
        state.apply_reported = index
        state.out.apply_to = index
