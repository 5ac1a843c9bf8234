"""Faults planted in what changes a cluster: members, transfers, reads, snapshots, authority."""

from __future__ import annotations

from functools import partial

import pytest

from fencepost.raft.core import (
    configuration,
    election,
    install_snapshot,
    membership,
    quorum,
    read_index,
    replication,
    snapshot,
    transfer,
)
from fencepost.raft.core import leader_timers as leading
from fencepost.raft.core import responses as answers
from fencepost.raft.core.log import RaftLog
from fencepost.raft.core.progress import Progress
from fencepost.raft.core.sizes import LogSizes
from fencepost.raft.core.state import RaftState
from fencepost.raft.core.step import Raft

from . import (
    test_authority,
    test_configuration,
    test_flow_control,
    test_install_snapshot,
    test_membership,
    test_read_index,
    test_scenarios_members,
    test_send_snapshot,
    test_snapshots,
    test_transfer,
)
from .planted_helpers import Fault
from .planting import planted

pytestmark = pytest.mark.endure

FAULTS = (
    # -- configurations and their quorums
    Fault(
        "a joint election is won in the new half alone",
        quorum.vote_result,
        "if other is not VoteResult.WON:",
        "if False:",
        test_membership.test_votes_are_counted_in_both_halves_of_a_joint_configuration,
    ),
    Fault(
        "what is joint is committed by the new half alone (S24)",
        quorum.quorum_value,
        "value = min(value, majority_value(configuration.outgoing, values))",
        "pass",
        test_scenarios_members.test_joint_entry_is_committed_by_both_majorities_only,
    ),
    Fault(
        "two voters change without a joint configuration",
        configuration.change_simply,
        "> 1:",
        "> 2:",
        test_configuration.test_two_voters_at_once_are_refused_without_a_joint_configuration,
    ),
    Fault(
        "who was to become a learner is forgotten",
        configuration.leave_joint,
        "{*configuration.learners, *configuration.learners_next}",
        "configuration.learners",
        test_configuration.test_a_voter_that_becomes_a_learner_votes_until_the_joint_configuration_is_left,
    ),
    Fault(
        "ids are used again",
        membership._refuse_retired,
        "if node_id in before.retired and",
        "if False and",
        test_membership.test_an_id_that_was_removed_never_comes_back,
    ),
    # -- when members change
    Fault(
        "a configuration stays in force though it is overwritten (S25)",
        RaftState.truncate_from,
        "if self._configurations[-1][0] >= index:",
        "if False:",
        test_scenarios_members.test_restart_keeps_an_uncommitted_configuration_until_it_is_overwritten,
    ),
    Fault(
        "a restart forgets what is not committed (S25)",
        RaftState.__init__,
        "self._note_configurations(entries)",
        "pass",
        test_scenarios_members.test_cluster_goes_on_after_a_restart_between_appending_and_committing,
    ),
    Fault(
        "nobody leaves a joint configuration (S24)",
        membership.configuration_committed,
        "configuration.auto_leave and",
        "False and",
        test_membership.test_joint_configuration_is_left_once_both_majorities_commit_it,
    ),
    Fault(
        "a joint configuration is left before it is committed (S24)",
        membership.configuration_committed,
        "state.configuration_index > state.commit_index or",
        "",
        test_membership.test_an_earlier_commit_does_not_end_a_joint_configuration,
    ),
    Fault(
        "a removed leader leads on",
        membership.configuration_committed,
        "and not state.is_voter:",
        "and False:",
        test_membership.test_removed_leader_leads_until_the_removal_commits_without_counting_itself,
    ),
    Fault(
        "a voter that was never heard of (S28)",
        membership._not_caught_up,
        "if not progress.heard:",
        "if False:",
        test_scenarios_members.test_node_that_never_starts_is_not_promoted,
    ),
    Fault(
        "a voter that lacks a snapshot (S28)",
        membership._not_caught_up,
        "if progress.match_index < state.log.previous_index:",
        "if False:",
        test_membership.test_learner_that_needs_a_snapshot_is_not_promoted,
    ),
    Fault(
        "a voter that lags (S28)",
        membership._not_caught_up,
        "if behind > state.options.promotion_lag_max:",
        "if False:",
        test_scenarios_members.test_learner_that_lags_is_promoted_once_it_has_caught_up,
    ),
    Fault(
        "the voters that answer go (S28)",
        membership._not_caught_up,
        "if state.now - quorum_value(after, contacts) >= state.options.election_timeout:",
        "if False:",
        test_scenarios_members.test_live_voter_is_not_removed_while_another_is_down,
    ),
    Fault(
        "a removed node with the longest log does not campaign",
        election.start_election,
        "state.may_be_needed",
        "state.is_voter",
        partial(
            test_scenarios_members.test_a_removed_leader_with_the_longest_log_is_elected_once_more,
            configuration.ChangeKind.REMOVE,
        ),
    ),
    Fault(
        "a node campaigns though a snapshot says that it is not a voter (S27)",
        RaftState.reset_log,
        "self._configurations = [(snapshot.configuration_index, snapshot.configuration)]",
        "pass",
        test_install_snapshot.test_snapshot_replaces_every_configuration_that_it_covers,
    ),
    Fault(
        "nobody tells a removed node (S02)",
        election.handle_pre_vote,
        'reason = "removed"',
        'reason = "log-behind"',
        partial(
            test_scenarios_members.test_node_demoted_or_removed_while_away_does_not_depose_the_leader,
            configuration.ChangeKind.REMOVE,
        ),
    ),
    Fault(
        "a removal is told before it is committed",
        election.handle_pre_vote,
        "configuration = state.committed_configuration()",
        "configuration = state.configuration",
        test_membership.test_uncommitted_removal_is_not_reported_to_the_node,
    ),
    Fault(
        "only those vote who know that they may (S26)",
        election.handle_request_vote,
        "    if not reason and state.voted_for not in",
        "    reason = reason or ('' if state.is_voter else 'no-voter')\n    if not reason and state.voted_for not in",
        test_scenarios_members.test_promoted_node_votes_before_learning_of_its_promotion,
    ),
    Fault(
        "a removed member is forgotten before it has heard of it",
        membership.drop_removed_peers,
        "if told or away:",
        "if True:",
        test_membership.test_removed_member_is_dropped_after_learning_of_its_removal,
    ),
    Fault(
        "a leader that is removed leaves the others to their timeouts",
        membership.configuration_committed,
        "transfer_before_removal(state)",
        "pass",
        test_membership.test_removed_leader_is_replaced_before_the_election_timeout,
    ),
    Fault(
        "a leader that is removed crosses a transfer",
        transfer.transfer_before_removal,
        "if state.transfer is None else state.transfer.target",
        "",
        test_membership.test_removed_leader_keeps_the_target_of_a_running_transfer,
    ),
    # -- transfers
    Fault(
        "proposals are taken after the target was told (S08)",
        replication._refusal,
        "(state.transfer.told_at or not event.internal)",
        "False",
        test_transfer.test_lagging_target_catches_up_while_proposals_are_refused,
    ),
    Fault(
        "the target is told before it has everything (S08)",
        transfer.drive_transfer,
        "match_index == state.log.last_index and",
        "",
        test_transfer.test_lagging_target_catches_up_while_proposals_are_refused,
    ),
    Fault(
        "the target asks first (S08)",
        election.handle_timeout_now,
        "campaign(state, transfer=True)",
        "start_election(state)",
        partial(test_transfer.test_transfer_under_steady_writes, 0),
    ),
    Fault(
        "the target does not say why it asks (S08)",
        election.handle_timeout_now,
        "campaign(state, transfer=True)",
        "campaign(state, transfer=False)",
        partial(test_transfer.test_transfer_under_steady_writes, 0),
    ),
    Fault(
        "a transfer outlives its term",
        RaftState.become_follower,
        "    self.transfer = None\n",
        "",
        test_transfer.test_transfer_ends_with_the_term,
    ),
    # -- reads
    Fault(
        "a read is confirmed by what was asked before it (S30)",
        read_index.confirm_reads,
        "while pending and pending[0].begun_at <= contact:",
        "while pending and contact:",
        test_read_index.test_read_waits_for_a_heartbeat_round_started_after_it,
    ),
    Fault(
        "a read does not wait for the term to begin (S29)",
        read_index._take,
        "if state.commit_index >= state.term_start_index else 0",
        "",
        test_read_index.test_read_waits_for_the_no_op_of_the_new_leaders_term,
    ),
    Fault(
        "learners confirm reads",
        RaftState.note_contact,
        "= self.lease_contact = quorum_value(self.configuration, contacts)",
        "= self.lease_contact = sorted(contacts.values())[-2:][0]",
        test_read_index.test_read_needs_both_majorities_and_ignores_learners,
    ),
    Fault(
        "whoever waits for a read is forgotten (S44)",
        read_index.drop_reads,
        "if state.role is not Role.LEADER:",
        "if False:",
        test_read_index.test_reads_are_refused_without_a_leader_or_after_a_step_down,
    ),
    Fault(
        "a round that was lost is not made up for",
        read_index.handle_read_index_response,
        "state.forwarded_reads.pop(message.batch, None)",
        "None",
        test_read_index.test_follower_gets_its_read_index_from_the_leader,
    ),
    Fault(
        "a lease before the term has begun (S29)",
        read_index.lease_allows_reads,
        "and state.commit_index >= state.term_start_index",
        "",
        test_read_index.test_no_lease_before_the_no_op_is_committed,
    ),
    Fault(
        "a lease twice as long",
        read_index.lease_allows_reads,
        "< state.options.shortened_for_drift(state.lease_bound())",
        "< 2 * state.options.shortened_for_drift(state.lease_bound())",
        test_read_index.test_lease_read_is_immediate_until_the_lease_expires,
    ),
    Fault(
        "a lease in spite of a transfer",
        transfer.drive_transfer,
        "state.lease_forfeited = True",
        "pass",
        test_read_index.test_no_lease_read_after_sending_timeout_now,
    ),
    Fault(
        "a start forgets the promise that a lease rests on",
        RaftState.__init__,
        "now if options.lease_reads else -(1 << 62)",
        "-(1 << 62)",
        test_read_index.test_with_lease_reads_a_starting_node_withholds_its_vote_for_one_timeout,
    ),
    Fault(
        "whoever is asked to campaign breaks its promise",
        Raft._handle,
        "promised = self.options.lease_reads and self.has_live_leader()",
        "promised = False",
        test_read_index.test_requested_campaign_does_not_break_a_lease,
    ),
    # -- snapshots
    Fault(
        "a snapshot keeps a log that conflicts with it (S15)",
        install_snapshot.snapshot_received,
        "elif state.log.matches(snapshot.last_index, snapshot.last_term):",
        "elif snapshot.last_index <= state.log.last_index:",
        test_install_snapshot.test_conflict_at_the_snapshot_index_discards_the_log,
    ),
    Fault(
        "a snapshot drops a log that agrees with it (S15)",
        install_snapshot.snapshot_received,
        "elif state.log.matches(snapshot.last_index, snapshot.last_term):",
        "elif False:",
        test_install_snapshot.test_log_that_has_the_snapshots_last_entry_keeps_what_follows,
    ),
    Fault(
        "writes from before a snapshot count for what follows it (S18)",
        RaftState.reset_log,
        "write.last_index = 0",
        "pass",
        test_install_snapshot.test_writes_from_before_a_snapshot_do_not_make_later_entries_durable,
    ),
    Fault(
        "the log is not told of a snapshot after a crash (S15)",
        RaftState.__init__,
        "superseded = snapshot is not None and not self.log.matches(snapshot.last_index, snapshot.last_term)",
        "superseded = False",
        partial(
            test_snapshots.test_start_resets_a_log_that_does_not_match_the_snapshot,
            (1,) * 4,
        ),
    ),
    Fault(
        "a label of more than was applied (S19)",
        snapshot.want_snapshot,
        "label_at(state, applied)",
        "label_at(state, state.log.last_index)",
        test_snapshots.test_snapshot_metadata_describes_the_applied_index,
    ),
    Fault(
        "a label with members of later (S19)",
        snapshot.label_at,
        "state.configuration_at(index)",
        "state._configurations[-1]",
        test_snapshots.test_snapshot_metadata_describes_the_applied_index,
    ),
    Fault(
        "a label with no members",
        snapshot.want_snapshot,
        "known = bool(state.configuration_at(applied)[1].voters)",
        "known = True",
        test_snapshots.test_joining_node_takes_no_snapshot_before_it_knows_the_members,
    ),
    Fault(
        "the log is cut off under a follower that gets a snapshot",
        snapshot.compact,
        "index = min(index, progress.snapshot.last_index)",
        "pass",
        test_snapshots.test_leader_keeps_the_entries_after_a_snapshot_being_sent,
    ),
    Fault(
        "new snapshots take the one that is being sent away (S15)",
        snapshot.ask_for_snapshot,
        "and not is_sending_older_snapshot(state)",
        "",
        test_install_snapshot.test_transfer_finishes_although_snapshots_are_taken_faster,
    ),
    Fault(
        "a follower that does not get on holds up snapshots (S11)",
        Progress.snapshot_stored,
        "if offset > self.snapshot_furthest:",
        "if True:",
        test_send_snapshot.test_stalled_transfer_does_not_block_new_snapshots,
    ),
    Fault(
        "a snapshot is said to be in place before it is",
        install_snapshot._answer_installed,
        "0 if state.durable_index >= snapshot.last_index else state.write_sequence",
        "0",
        test_install_snapshot.test_snapshot_of_committed_entries_is_acknowledged_once_they_are_durable,
    ),
    Fault(
        "a part is stored wherever it belongs",
        install_snapshot.handle_install_snapshot,
        "if message.offset != incoming.offset:",
        "if False:",
        test_install_snapshot.test_unexpected_chunk_is_answered_with_the_expected_offset,
    ),
    Fault(
        "a part that is lost is lost for good",
        install_snapshot.send_chunk,
        "and state.now - progress.chunk_sent_at < state.options.chunk_timeout",
        "",
        test_send_snapshot.test_unanswered_chunk_is_resent_after_its_timeout,
    ),
    Fault(
        "a snapshot that is damaged is waited for",
        install_snapshot.snapshot_unusable,
        "state.incoming = None",
        "pass",
        test_install_snapshot.test_damaged_snapshot_restarts_from_offset_zero,
    ),
    Fault(
        "answers that come twice send parts twice",
        install_snapshot.chunk_answered,
        "or not 0 < first_at <= message.sent_at",
        "",
        test_send_snapshot.test_next_chunk_is_sent_only_after_the_response_to_the_current_one,
    ),
    Fault(
        "a part that takes longer than its timeout is never answered",
        install_snapshot.send_chunk,
        "progress.chunk_first_at or progress.chunk_sent_at",
        "progress.chunk_sent_at",
        test_send_snapshot.test_response_after_the_chunk_timeout_still_counts,
    ),
    Fault(
        "no heartbeats during a snapshot (S36)",
        leading.leader_tick,
        "if state.now - progress.sent_at >= interval // 2:",
        "if state.now - progress.sent_at >= interval // 2 and progress.state is not ProgressState.SNAPSHOT:",
        test_install_snapshot.test_slow_snapshot_stops_no_heartbeats,
    ),
    Fault(
        "a refusal ends a snapshot",
        Progress.refused,
        "or self.state is ProgressState.SNAPSHOT",
        "",
        test_flow_control.test_rejection_during_a_snapshot_is_ignored,
    ),
    Fault(
        "large entries are kept by the thousand",
        snapshot._compaction_limit,
        "state.sizes.cut(last_index)",
        "0",
        partial(test_snapshots.test_smaller_of_the_entry_and_byte_retention_limits_applies, 4, 25, 19),
    ),
    Fault(
        "what is behind the snapshot counts as kept in front of it",
        LogSizes.cut,
        "total = size  #",
        "total += size  #",
        partial(test_snapshots.test_smaller_of_the_entry_and_byte_retention_limits_applies, 4, 40, 17),
    ),
    Fault(
        "what a start finds in the log counts as nothing",
        RaftState.__init__,
        "self.sizes.add(last_index, size)",
        "pass",
        partial(test_snapshots.test_entries_left_on_disk_at_start_are_retained_in_whole_groups, 45, 4),
    ),
    Fault(
        "cluster time begins anew behind a snapshot",
        RaftLog.__init__,
        "self._shed_time_ns = previous_time_ns",
        "self._shed_time_ns = 0",
        test_snapshots.test_cluster_time_continues_from_a_snapshot_with_an_empty_log,
    ),
    # -- authority
    Fault(
        "a leader without a quorum is looked at by its timer alone (S30)",
        Raft.step,
        "and type(event) is not Receive and self.lost_quorum()",
        "and type(event) is Tick and self.lost_quorum()",
        partial(
            test_authority.test_leader_without_quorum_steps_down_on_any_local_event,
            test_authority.EVENTS["proposal"],
        ),
    ),
    Fault(
        "timers come before messages",
        Raft.step,
        "and type(event) is not Receive and",
        "and",
        test_authority.test_queued_response_restores_quorum_contact_before_the_tick,
    ),
    Fault(
        "an answer renews a follower of a leader without a quorum (S30)",
        answers._matches,
        " or state.lost_quorum()",
        "",
        partial(
            test_authority.test_leader_without_quorum_sends_no_appends_and_steps_down_on_tick,
            test_authority.MESSAGES["old answer"],
        ),
    ),
    Fault(
        "a refusal renews a follower of a leader without a quorum (S30)",
        answers.handle_append_entries_response,
        " and not state.lost_quorum()",
        "",
        partial(
            test_authority.test_leader_without_quorum_sends_no_appends_and_steps_down_on_tick,
            test_authority.MESSAGES["refusal"],
        ),
    ),
    Fault(
        "a read renews followers of a leader without a quorum (S30)",
        read_index._ask,
        "if state.lost_quorum():",
        "if False:",
        partial(
            test_authority.test_leader_without_quorum_sends_no_appends_and_steps_down_on_tick,
            test_authority.MESSAGES["read of a follower"],
        ),
    ),
    Fault(
        "a snapshot goes on without a quorum (S30)",
        answers.handle_install_snapshot_response,
        " and not state.lost_quorum()",
        "",
        test_authority.test_leader_without_quorum_sends_no_snapshot_chunks,
    ),
    Fault(
        "a joint configuration is left without a quorum",
        membership.configuration_committed,
        " or state.lost_quorum()",
        "",
        test_authority.test_joint_configuration_is_not_left_without_a_quorum,
    ),
)


@pytest.mark.parametrize("fault", FAULTS, ids=[fault.name for fault in FAULTS])
def test_planted_fault_is_found(fault: Fault) -> None:
    with (
        planted(fault.function, fault.line, fault.fault),
        pytest.raises((AssertionError, IndexError, pytest.fail.Exception)),
    ):
        fault.found_by()


def test_without_a_fault_nothing_is_found() -> None:
    for search in {fault.found_by for fault in FAULTS}:
        search()
