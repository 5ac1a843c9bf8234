"""Known Raft bugs, each with the test that must find it. Those found by random runs are in jepsen/proof/mutants."""

from __future__ import annotations

from functools import partial

import pytest

from fencepost.raft.core import append_entries, commitment, election, quorum, replication
from fencepost.raft.core import leader_timers as leading
from fencepost.raft.core import responses as answers
from fencepost.raft.core.log import RaftLog
from fencepost.raft.core.options import SECOND
from fencepost.raft.core.progress import Progress
from fencepost.raft.core.state import RaftState
from fencepost.raft.core.step import Raft

from . import test_append_entries, test_authority, test_election, test_log, test_replication, test_scenarios
from .planted_helpers import Fault
from .planting import planted

FAULTS = (
    # -- elections
    Fault(
        "pre-vote answers matched by term (S01)",
        election.handle_pre_vote_response,
        "message.round != state.pre_vote_round",
        "message.term < state.current_term",
        test_scenarios.test_pre_vote_grant_with_an_old_term_counts,
    ),
    Fault(
        "a granted pre-vote raises the term (S01, S02)",
        election.handle_pre_vote,
        "    state.send(source, PreVoteResponse",
        "    state.become_follower(message.term, '', '') or state.send(source, PreVoteResponse",
        test_scenarios.test_granting_a_pre_vote_leaves_the_term_alone,
    ),
    Fault(
        "votes counted by answers, not by voters (S06)",
        election.handle_request_vote_response,
        "state.votes.setdefault(source, message.granted)",
        "state.votes.setdefault(source if source not in state.votes else 'n5', message.granted)",
        test_scenarios.test_votes_are_counted_by_voter_term_and_phase,
    ),
    Fault(
        "the term of a vote is not compared (S06)",
        election.handle_request_vote_response,
        "or message.term != state.current_term",
        "",
        test_scenarios.test_votes_are_counted_by_voter_term_and_phase,
    ),
    Fault(
        "own vote counts before it is durable (S05)",
        election.campaign,
        "state.votes = {}",
        "state.votes = {state.node_id: True}",
        test_election.test_own_vote_counts_only_once_it_is_durable,
    ),
    Fault(
        "logs are compared by length before term",
        RaftLog.is_up_to_date,
        "(last_log_term, last_log_index) >= (self.last_term, self.last_index)",
        "(last_log_index, last_log_term) >= (self.last_index, self.last_term)",
        partial(test_log.test_up_to_date_compares_terms_before_indexes, (9, 1), False),
    ),
    Fault(
        "stickiness off (S02, S30)",
        RaftState.has_live_leader,
        "return self.now - self.last_leader_contact < self.options.election_timeout",
        "return False",
        test_scenarios.test_high_term_vote_request_is_refused_while_the_leader_is_alive,
    ),
    Fault(
        "stickiness forgets with the leader's name (S30)",
        RaftState.has_live_leader,
        "return self.now",
        "return bool(self.leader) and self.now",
        test_scenarios.test_follower_refuses_votes_while_the_leaders_lease_may_hold,
    ),
    Fault(
        "terms begin at the saved one whatever the log says (S03)",
        RaftState.__init__,
        "max(hard_state.term, self.log.last_term)",
        "hard_state.term",
        test_scenarios.test_start_raises_the_term_to_that_of_the_last_entry,
    ),
    # -- the follower
    Fault(
        "the completion of an overwritten write counts (S18)",
        RaftState.truncate_from,
        "write.last_index = min(write.last_index, index - 1)",
        "pass",
        test_scenarios.test_completing_an_overwritten_write_does_not_make_its_replacement_durable,
    ),
    Fault(
        "durable is not taken back by a truncation (S18)",
        RaftState.truncate_from,
        "    self.durable_index = min(self.durable_index, index - 1)\n",
        "",
        test_scenarios.test_conflict_removes_the_entry_and_everything_after_it,
    ),
    Fault(
        "an old leader is listened to",
        append_entries.handle_append_entries,
        "if message.term < state.current_term:",
        "if message.term < 0:",
        test_append_entries.test_stale_term_append_is_rejected_and_resets_no_timer,
    ),
    # -- commitment
    Fault(
        "old terms are committed by counting (S22)",
        commitment.advance_commit_index,
        " or state.log.term_at(index) != state.current_term",
        "",
        test_scenarios.test_entry_of_an_earlier_term_is_not_committed_by_counting,
    ),
    Fault(
        "the leader counts itself before its disk (S13)",
        commitment.advance_commit_index,
        "state.durable_index",
        "state.log.last_index",
        test_scenarios.test_leaders_own_copy_counts_only_when_durable,
    ),
    # -- the leader
    Fault(
        "a full window is never freed",
        Progress.acknowledged,
        "self.in_flight_bytes -= in_flight.popleft()[1]",
        "break",
        test_replication.test_pipeline_runs_ahead_to_its_window_and_no_further,
    ),
    Fault(
        "a broken link starts every probe again at the beginning",
        Raft._unreachable,
        "if progress.state is ProgressState.REPLICATE:",
        "if True:",
        test_replication.test_broken_link_while_probing_does_not_go_back_to_the_beginning,
    ),
    Fault(
        "no check of the quorum (S30)",
        RaftState.lost_quorum,
        "self.options.check_quorum",
        "False",
        test_scenarios.test_leader_that_receives_no_responses_is_replaced,
    ),
    Fault(
        "the lease counts from the answer (S30)",
        answers._answering,
        "progress.contact_at = sent_at",
        "progress.contact_at = state.now",
        test_scenarios.test_lease_starts_when_the_request_was_sent,
    ),
    Fault(
        "a lease by the leader's own timeout alone (S49)",
        RaftState.lease_bound,
        "if progress.promise",
        "if False",
        partial(
            test_authority.test_shortest_election_timeout_limits_the_lease,
            3 * SECOND,
            SECOND,
        ),
    ),
    Fault(
        "the lease begins with the election (S30)",
        Raft.holds_lease,
        "and self.commit_index >= self.term_start_index",
        "",
        test_scenarios.test_no_lease_before_a_quorum_has_followed_in_this_term,
    ),
    Fault(
        "a leader ignores its own disk (S07)",
        leading.leader_tick,
        "if state.disk_is_stalled():",
        "if False:",
        test_scenarios.test_leader_with_a_hung_disk_is_replaced,
    ),
    Fault(
        "a failed disk is forgotten (S12)",
        Raft._storage_failed,
        "self.failed = True",
        "pass",
        test_scenarios.test_first_storage_failure_is_final,
    ),
    Fault(
        "stamps follow the wall clock back (S46)",
        replication.handle_propose,
        "max(event.time_ns, state.log.last_time_ns)",
        "event.time_ns",
        test_scenarios.test_wall_clock_only_stamps_entries_and_never_goes_back,
    ),
)


@pytest.mark.parametrize("fault", FAULTS, ids=[fault.name for fault in FAULTS])
def test_planted_fault_is_found(fault: Fault) -> None:
    with (
        planted(fault.function, fault.line, fault.fault),
        pytest.raises((AssertionError, IndexError)),
    ):
        fault.found_by()


def test_without_a_fault_nothing_is_found() -> None:
    """The other half: every search above passes on the core as it is."""
    for search in {fault.found_by for fault in FAULTS}:
        search()


def test_planting_is_undone_and_refuses_a_line_that_is_not_there() -> None:
    before = quorum.majority_value.__code__
    with planted(quorum.majority_value, "len(voters) // 2", "len(voters) // 3"):
        assert quorum.majority_value.__code__ is not before
    assert quorum.majority_value.__code__ is before
    with pytest.raises(AssertionError, match="0 times"), planted(quorum.majority_value, "no such line", ""):
        pass
