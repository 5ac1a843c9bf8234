"""Elections: pre-vote, votes, and what a new leader does first (thesis sections 3.4, 3.6.1, 9.6)."""

from .entry import Entry, EntryKind
from .events import Role
from .messages import PreVote, PreVoteResponse, RequestVote, RequestVoteResponse, TimeoutNow
from .progress import Progress
from .quorum import VoteResult, vote_result
from .replication import broadcast_append
from .state import RaftState
from .turns import give_way


def start_election(state: RaftState, *, early: bool = False) -> None:
    """Start an election, beginning with a pre-vote.

    ``early`` means that the leader was reported down (see ``failover``), or that it is this node's turn (see
    ``turns``). The election timer is then not reset.
    """
    if not early:
        state.reset_election_deadline()
    if not state.may_be_needed or state.removed or state.excluded:
        return
    if not (state.may_found or state.log.last_index):
        return
    if state.disk_is_stalled():
        return  # This node could not persist its own vote, so let a node with a working disk campaign.
    if state.options.pre_vote:
        _start_pre_vote(state, "the leader is down" if early and state.leader_down else "election timeout")
    else:
        campaign(state, transfer=False)


def _start_pre_vote(state: RaftState, reason: str) -> None:
    state.role = Role.PRE_CANDIDATE
    state.leader = ""
    # The round is random, because a counter would reset on restart and could then match an old response.
    state.pre_vote_round = state.between(1, (1 << 62))
    state.votes = {state.node_id: True}
    state.report_role(reason)
    for peer in state.voting_peers:
        state.send(
            peer,
            PreVote(state.current_term + 1, state.log.last_index, state.log.last_term, state.pre_vote_round),
        )
    _count_pre_votes(state)


def _count_pre_votes(state: RaftState) -> None:
    result = vote_result(state.configuration, state.votes)
    if result is VoteResult.WON:
        # A majority of empty nodes may be a cluster that has lost its disks, while the absent voter has the data. Term
        # 1 begins only after every voter has shown an empty log, so from then on a majority is enough.
        if not state.is_founding or all(map(state.votes.get, state.voting_peers)):
            campaign(state, transfer=False)
    elif result is VoteResult.LOST:
        state.become_follower(state.current_term, "", "pre-vote lost")


def campaign(state: RaftState, *, transfer: bool) -> None:
    """Start a new term. The vote requests and our own vote wait until the hard state is durable."""
    state.current_term += 1
    state.voted_for = state.node_id
    state.save_hard_state()
    state.role = Role.CANDIDATE
    state.leader = ""
    state.votes = {}
    state.reset_election_deadline()
    state.report_role("campaign")
    for peer in state.voting_peers:
        state.send(peer, RequestVote(state.current_term, state.log.last_index, state.log.last_term, transfer))


def own_vote_durable(state: RaftState) -> None:
    """Count this node's vote for itself, once that vote is durable."""
    if state.role is Role.CANDIDATE and state.durable_sequence >= state.hard_state_sequence:
        state.votes[state.node_id] = True
        _count_votes(state)


def _count_votes(state: RaftState) -> None:
    result = vote_result(state.configuration, state.votes)
    if result is VoteResult.WON:
        _become_leader(state)
    elif result is VoteResult.LOST:
        state.become_follower(state.current_term, "", "election lost")


def _become_leader(state: RaftState) -> None:
    """Become leader and append a no-op. Committing it also commits all earlier entries."""
    state.role = Role.LEADER
    state.leader = state.node_id
    state.votes = {}
    state.progress = {peer: Progress(state.log.last_index + 1, state.now) for peer in state.peers}
    state.note_contact()
    state.heartbeat_deadline = state.now + state.options.heartbeat_interval
    inherited = state.log.slice(max(state.commit_index, state.log.previous_index) + 1, state.log.last_index)
    state.uncommitted.extend([(entry.index, len(entry.data)) for entry in inherited])
    state.uncommitted_bytes = sum([len(entry.data) for entry in inherited])
    index, term, time_ns = state.log.last_index + 1, state.current_term, state.log.last_time_ns
    # The level's entry comes before the no-op, so a leader that has applied its no-op is never below the floor.
    floor = state.floor_entry_data() if index > 1 else b""
    entries = [Entry(index, term, EntryKind.CLUSTER, time_ns, floor)] if floor else []
    state.term_start_index = index + len(entries)
    data = state.first_entry_data() if index == 1 else b""
    state.append_entries([*entries, Entry(state.term_start_index, term, EntryKind.NO_OP, time_ns, data)])
    state.report_role("elected")
    broadcast_append(state)


def _vote_refusal(state: RaftState, term: int, last_log_index: int, last_log_term: int) -> str:
    """The reason to refuse a vote in ``term``, or the empty string. The caller checks leader stickiness.

    Only term and log are compared. The candidate's configuration decides whose votes count.
    """
    if term < state.current_term:
        return "stale-term"
    if not state.log.is_up_to_date(last_log_index, last_log_term):
        return "log-behind"
    return ""


def _count_refusal(state: RaftState, source: str, reason: str) -> None:
    """Count a refused vote for the metrics, unless this voter has already responded."""
    if reason and source not in state.votes:
        state.votes_refused[reason] = state.votes_refused.get(reason, 0) + 1


def handle_pre_vote(state: RaftState, source: str, message: PreVote) -> None:
    """Answer a pre-vote. This changes neither the term nor the vote of this node."""
    configuration = state.committed_configuration()
    if source in configuration.retired and source not in configuration.members:
        reason = "removed"  # Removal is permanent, so the sender can stop campaigning.
    elif state.has_live_leader() and source != state.leader:
        reason = "leader-alive"
    elif message.term == state.current_term and state.voted_for not in ("", source):
        reason = "already-voted"
    else:
        reason = _vote_refusal(state, message.term, message.last_log_index, message.last_log_term)
    state.send(source, PreVoteResponse(state.current_term, not reason, message.round, reason))
    if not reason:
        give_way(state, source, message)


def handle_pre_vote_response(state: RaftState, source: str, message: PreVoteResponse) -> None:
    if state.role is not Role.PRE_CANDIDATE or message.round != state.pre_vote_round:
        return  # Ignore a stale response. Adopting its term could make this node stop following a live leader.
    _count_refusal(state, source, message.reason)
    if message.reason == "removed":
        state.removed = True
        state.become_follower(state.current_term, "", "removed from the cluster")
        return
    if message.term > state.current_term and not message.granted:
        state.become_follower(message.term, "", "higher term in a pre-vote answer")
        return
    state.votes.setdefault(source, message.granted)
    _count_pre_votes(state)


def handle_request_vote(state: RaftState, source: str, message: RequestVote) -> None:
    if state.has_live_leader() and source != state.leader and not message.transfer:
        # Do not adopt the term: a node that cannot hear the leader must not depose it.
        state.send(source, RequestVoteResponse(state.current_term, False, "leader-alive"))
        return
    if message.term > state.current_term:
        state.become_follower(message.term, "", "higher term in a vote request")
    reason = _vote_refusal(state, message.term, message.last_log_index, message.last_log_term)
    if not reason and state.voted_for not in ("", source):
        reason = "already-voted"
    if not reason:
        if state.voted_for != source:
            state.voted_for = source
            state.save_hard_state()
        if state.role is not Role.FOLLOWER:
            # Abandon our pre-vote, so that we do not campaign against the node we voted for.
            state.become_follower(state.current_term, "", "voted for another")
        state.reset_election_deadline()
    state.send(source, RequestVoteResponse(state.current_term, not reason, reason))


def handle_request_vote_response(state: RaftState, source: str, message: RequestVoteResponse) -> None:
    if state.role is Role.CANDIDATE and message.term >= state.current_term:
        _count_refusal(state, source, message.reason)
    if message.term > state.current_term:
        state.become_follower(message.term, "", "higher term in a vote answer")
        return
    if state.role is not Role.CANDIDATE or message.term != state.current_term:
        return
    # Only a voter's first response counts.
    state.votes.setdefault(source, message.granted)
    _count_votes(state)


def handle_timeout_now(state: RaftState, source: str, message: TimeoutNow) -> None:
    """Campaign immediately for a leadership transfer, skipping the pre-vote (thesis section 3.10)."""
    if message.term != state.current_term or source != state.leader or state.role is not Role.FOLLOWER:
        return  # The message is stale: the term, the leader or this node's role has changed.
    if state.is_voter and not state.removed and not state.disk_is_stalled():
        campaign(state, transfer=True)
