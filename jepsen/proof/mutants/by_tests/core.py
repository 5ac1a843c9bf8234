"""Well-known Raft bugs in elections, replication and commitment."""

from __future__ import annotations

from .....raft.core import append_entries, commitment, election, membership, replication
from .....raft.core import leader_timers as leading
from .....raft.core import responses as answers
from .....raft.core.log import RaftLog
from .....raft.core.progress import Progress
from .....raft.core.state import RaftState
from .....raft.core.step import Raft
from ..mutant import caught_by_tests

_mutant = caught_by_tests("protocol", "tests/raft/core")

MUTANTS = (
    # -- elections
    _mutant(
        "pre-vote answers matched by term",
        election.handle_pre_vote_response,
        "message.round != state.pre_vote_round",
        "message.term < state.current_term",
        "test_scenarios.py::test_pre_vote_grant_with_an_old_term_counts",
    ),
    _mutant(
        "a granted pre-vote raises the term",
        election.handle_pre_vote,
        "    state.send(source, PreVoteResponse",
        "    state.become_follower(message.term, '', '') or state.send(source, PreVoteResponse",
        "test_scenarios.py::test_granting_a_pre_vote_leaves_the_term_alone",
    ),
    _mutant(
        "votes counted by answers, not by voters",
        election.handle_request_vote_response,
        "state.votes.setdefault(source, message.granted)",
        "state.votes.setdefault(source if source not in state.votes else 'n5', message.granted)",
        "test_scenarios.py::test_vote_counts_only_once_per_voter_and_only_in_its_term_and_phase",
    ),
    _mutant(
        "the term of a vote is not compared",
        election.handle_request_vote_response,
        "or message.term != state.current_term",
        "",
        "test_scenarios.py::test_vote_counts_only_once_per_voter_and_only_in_its_term_and_phase",
    ),
    _mutant(
        "own vote counts before it is durable",
        election.campaign,
        "state.votes = {}",
        "state.votes = {state.node_id: True}",
        "test_election.py::test_own_vote_counts_only_once_it_is_durable",
    ),
    _mutant(
        "logs are compared by length before term",
        RaftLog.is_up_to_date,
        "(last_log_term, last_log_index) >= (self.last_term, self.last_index)",
        "(last_log_index, last_log_term) >= (self.last_index, self.last_term)",
        "test_log.py::test_up_to_date_compares_terms_before_indexes",
    ),
    _mutant(
        "a node votes although it has a live leader",
        RaftState.has_live_leader,
        "return self.now - self.last_leader_contact < self.options.election_timeout",
        "return False",
        "test_scenarios.py::test_high_term_vote_request_is_refused_while_the_leader_is_alive",
    ),
    _mutant(
        "a follower that forgot its leader's name votes at once",
        RaftState.has_live_leader,
        "return self.now",
        "return bool(self.leader) and self.now",
        "test_scenarios.py::test_follower_refuses_votes_while_the_leaders_lease_may_hold",
    ),
    _mutant(
        "the term at startup ignores the log's last term",
        RaftState.__init__,
        "max(hard_state.term, self.log.last_term)",
        "hard_state.term",
        "test_scenarios.py::test_start_raises_the_term_to_that_of_the_last_entry",
    ),
    # -- the follower
    _mutant(
        "the completion of an overwritten write counts",
        RaftState.truncate_from,
        "write.last_index = min(write.last_index, index - 1)",
        "pass",
        "test_scenarios_disks.py::test_completing_an_overwritten_write_does_not_make_its_replacement_durable",
    ),
    _mutant(
        "a truncation does not lower the durable index",
        RaftState.truncate_from,
        "    self.durable_index = min(self.durable_index, index - 1)\n",
        "",
        "test_scenarios.py::test_conflict_removes_the_entry_and_everything_after_it",
    ),
    _mutant(
        "entries from an earlier term are accepted",
        append_entries.handle_append_entries,
        "if message.term < state.current_term:",
        "if message.term < 0:",
        "test_append_entries.py::test_stale_term_append_is_rejected_and_resets_no_timer",
    ),
    # -- commitment
    _mutant(
        "old terms are committed by counting",
        commitment.advance_commit_index,
        " or state.log.term_at(index) != state.current_term",
        "",
        "test_scenarios.py::test_entry_of_an_earlier_term_is_not_committed_by_counting_replicas",
    ),
    _mutant(
        "the leader counts itself before its disk",
        commitment.advance_commit_index,
        "state.durable_index",
        "state.log.last_index",
        "test_scenarios_disks.py::test_leaders_own_copy_counts_only_when_durable",
    ),
    # -- the leader
    _mutant(
        "a full window is never freed",
        Progress.acknowledged,
        "self.in_flight_bytes -= in_flight.popleft()[1]",
        "break",
        "test_replication.py::test_pipelining_stops_at_the_in_flight_limit",
    ),
    _mutant(
        "a broken link starts every probe again at the beginning",
        Raft._unreachable,
        "if progress.state is ProgressState.REPLICATE:",
        "if True:",
        "test_replication.py::test_broken_link_while_probing_does_not_make_the_leader_resend_the_whole_log",
    ),
    _mutant(
        "no check of the quorum",
        RaftState.lost_quorum,
        "self.options.check_quorum",
        "False",
        "test_scenarios.py::test_leader_that_receives_no_responses_is_replaced",
    ),
    _mutant(
        "the lease starts at the response instead of the request",
        answers._answering,
        "progress.contact_at = sent_at",
        "progress.contact_at = state.now",
        "test_scenarios.py::test_lease_starts_when_the_request_was_sent",
    ),
    _mutant(
        "a lease by the leader's own timeout alone",
        RaftState.lease_bound,
        "if progress.promise",
        "if False",
        "test_authority.py::test_shortest_election_timeout_limits_the_lease",
    ),
    _mutant(
        "the lease begins with the election",
        Raft.holds_lease,
        "and self.commit_index >= self.term_start_index",
        "",
        "test_scenarios.py::test_no_lease_before_a_quorum_has_followed_in_this_term",
    ),
    _mutant(
        "a leader ignores its own disk",
        leading.leader_tick,
        "if state.disk_is_stalled():",
        "if False:",
        "test_scenarios_disks.py::test_leader_with_a_hung_disk_is_replaced",
    ),
    _mutant(
        "a failed disk is forgotten",
        Raft._storage_failed,
        "self.failed = True",
        "pass",
        "test_scenarios_disks.py::test_first_storage_failure_stops_the_node_for_good",
    ),
    _mutant(
        "entry timestamps go back with the wall clock",
        replication.handle_propose,
        "max(event.time_ns, state.log.last_time_ns)",
        "event.time_ns",
        "test_scenarios.py::test_entry_timestamps_follow_the_wall_clock_but_never_go_back",
    ),
    # -- membership
    _mutant(
        "a new leader changes the membership before its first commit",
        membership._why_not_now,
        "state.commit_index < state.term_start_index",
        "False",
        "scenarios/test_texts.py::test_scenario_output_matches_its_text[s23_two_changes_from_one_base]",
    ),
)
