"""Faults in a running node: dispatch, answers to clients, transfers and snapshots."""

from __future__ import annotations

from .....raft.effects import policy
from .....raft.effects.authority import Authority
from .....raft.effects.coordinator import EffectsCoordinator
from .....raft.effects.dispatcher import Dispatcher
from .....raft.effects.queue import DispatchQueue
from .....raft.effects.resource_session import ResourceSession
from .....raft.effects.runtime import GuardedRuntime
from .....raft.effects.tenure import Tenure
from .....raft.node.admin.members import _MembershipChange
from .....raft.node.admin.transfer import TransferCalls
from .....raft.node.answers import ClientAnswers, _SubmissionSink
from .....raft.node.apply.machines import Applier
from .....raft.node.loop import RaftLoop
from .....raft.node.reads import LocalReads, _PendingRead
from .....raft.node.snapshots import SnapshotKeeper
from .....raft.node.step_executor import StepExecutor
from .....raft.node.waiters.proposals import Waiters
from .....raft.node.waiters.reads import Reads
from .....raft.node.waiters.transfers import Transfers
from .....raft.outbox import lifecycle
from ..mutant import caught_by_tests

_mutant = caught_by_tests("node", "tests/raft")

MUTANTS = (
    _mutant(
        "claims and dispatches before the barrier",
        Tenure.entries_applied,
        "if last_applied < self._term_start_index:",
        "if False:",
        "effects/test_activation.py::test_applying_older_entries_does_not_start_the_activation",
    ),
    _mutant(
        "claim skipped",
        ResourceSession.claim,
        "return checked_fence(self.name, await resource.claim(token, holder))",
        "return None",
        "effects/test_activation.py::test_no_effect_runs_before_the_no_op_is_applied_and_the_fence_claimed",
    ),
    _mutant(
        "dispatches without waiting for its activation",
        Dispatcher.pump,
        "if self._suspended:",
        "if False:",
        "effects/test_deactivation.py::test_drain_finishes_effects_before_leadership_ends",
    ),
    _mutant(
        "authority not revoked",
        Authority.revoke,
        "self._revoked = True",
        "pass",
        "node/test_stalls.py::test_leader_does_not_trust_its_lease_after_a_stall",
    ),
    _mutant(
        "the lease is not checked before a send",
        Authority.valid,
        "return not self._revoked and self._holds_lease()",
        "return not self._revoked",
        "node/test_stalls.py::test_leader_does_not_trust_its_lease_after_a_stall",
    ),
    _mutant(
        "authority is not checked when the effect starts",
        Dispatcher._execute,
        "if authority.revoked:",
        "if False:",
        "effects/test_dispatch.py::test_queued_effect_is_not_sent_after_step_down",
    ),
    _mutant(
        "stale refusal does not step down",
        ResourceSession._trouble,
        'self._context.node_loop.step_down(f"resource {self.name} has seen a higher token")',
        "pass",
        "effects/test_deactivation.py::test_stale_token_refusal_makes_the_leader_step_down",
    ),
    _mutant(
        "waiters not ended at step-down",
        Waiters.leadership_lost,
        "batch.expires_at = expires_at",
        "pass",
        "node/test_answers.py::test_entry_that_is_neither_committed_nor_overwritten_is_answered_as_unknown_in_bounded_time",
    ),
    _mutant(
        "a proposal overwritten on this node is reported as lost",
        Waiters.add,
        "self._overtaken.append(rest)",
        "overtaken.sink.lost(rest.keys)",
        "node/test_waiters.py::test_entry_overwritten_only_locally_may_still_commit",
    ),
    _mutant(
        "done-waiters leaked",
        ClientAnswers.role_changed,
        "elif self._done_waiters and not self._done_expire_at:",
        "elif False:",
        "node/test_answers.py::test_clients_waiting_at_a_deposed_leader_get_the_next_leaders_outcome_or_unknown",
    ),
    _mutant(
        "done-waiters of closed connections kept",
        ClientAnswers.closed,
        "self._closed.add(connection)",
        "pass",
        "node/test_answers.py::test_closed_connections_stop_waiting_for_unfinished_commands",
    ),
    _mutant(
        "accepted answered twice",
        _SubmissionSink.applied,
        "if key[_WAIT] != _UNTIL_ACCEPTED:",
        "if True:",
        "node/test_answers.py::test_client_waiting_only_for_acceptance_gets_one_answer_even_for_a_replay_or_reused_id",
    ),
    _mutant(
        "empty proposals make a batch",
        Waiters.add,
        "if not keys:",
        "if False:",
        "node/test_answers.py::test_empty_and_oversized_proposals_do_not_crash_the_node",
    ),
    _mutant(
        "a failed command moves to the end of its lane",
        DispatchQueue.release_lane,
        "self._lanes[name].extendleft(reversed(returned))",
        "self._lanes[name].extend(returned)",
        "effects/test_dispatch.py::test_lane_keeps_its_order_through_a_failover",
    ),
    _mutant(
        "a success after step-down is forgotten",
        Dispatcher._propose_outcomes,
        "self.late(batch)",
        "pass",
        "effects/test_late.py::test_late_success_is_recorded_when_the_node_leads_again",
    ),
    _mutant(
        "a lane stays blocked after its first command has finished",
        DispatchQueue.changed,
        "if waits and (name in self._blocked_lanes or self._lanes[name][0].state in TERMINAL):",
        "if False:",
        "effects/test_late.py::test_late_success_unblocks_its_lane",
    ),
    _mutant(
        "a command in doubt does not block its lane",
        DispatchQueue._enter_lane,
        "while lane and lane[0].state in TERMINAL:",
        "while lane and not self.startable(lane[0]):",
        "effects/test_dispatch.py::test_command_in_doubt_blocks_its_lane_and_no_other",
    ),
    _mutant(
        "retry resets the attempts",
        lifecycle._fail,
        "command.failures += trigger in _FAILURES",
        "command.failures = int(trigger in _FAILURES)",
        "effects/test_dispatch.py::test_failing_command_ends_dead_without_delaying_others",
    ),
    _mutant(
        "backoff reset by a failover",
        DispatchQueue._enter,
        "if due_ns:",
        "if False:",
        "effects/test_dispatch.py::test_attempts_and_backoff_survive_a_failover",
    ),
    _mutant(
        "retries by the wall clock",
        RaftLoop.cluster_time_ns,
        "return self.cluster_time.now_ns()",
        "return self._clock.time_ns()",
        "effects/test_dispatch.py::test_backoff_ignores_wall_clock_steps",
    ),
    _mutant(
        "entries stamped by another clock than deadlines",
        RaftLoop._propose,
        "Propose(self._clock.monotonic_ns(), self.cluster_time_ns(), proposals, internal)",
        "Propose(self._clock.monotonic_ns(), self._clock.time_ns(), proposals, internal)",
        "effects/test_dispatch.py::test_backoff_ignores_a_clock_that_was_ahead_at_election",
    ),
    _mutant(
        "retry not woken up",
        EffectsCoordinator._wake,
        "self._node_loop.wake()",
        "pass",
        "effects/test_dispatch.py::test_attempts_and_backoff_survive_a_failover",
    ),
    _mutant(
        "no pause for what was not attempted",
        policy.judge,
        "elif status == AttemptStatus.NOT_ATTEMPTED and error and not suspended:",
        "elif False:",
        "effects/test_dispatch_limits.py::test_handler_that_always_raises_causes_no_retry_storm",
    ),
    _mutant(
        "take-over skipped",
        lifecycle.apply_activation,
        "if after is None or command.token is None or command.token >= token:",
        "if True:",
        "effects/test_dispatch.py::test_next_leader_finishes_a_command_after_a_crash_just_before_or_after_its_effect",
    ),
    _mutant(
        "commands committed with a second activation not offered",
        Tenure.applied,
        "if session is not None and session.filled:",
        "if session is not None and session.state is ActivationState.ACTIVE:",
        "effects/test_activation.py::test_commands_committed_together_with_a_reactivation_of_their_resource_are_executed",
    ),
    _mutant(
        "an error between claim and activation is ignored",
        ResourceSession.activate,
        "if self.claiming or self.retry is not None or self.blocked:",
        "if False:",
        "effects/test_activation.py::test_outage_between_claim_and_activation_needs_another_claim",
    ),
    _mutant(
        "queue not filled from the state",
        ResourceSession.fill,
        "self.dispatcher.queue.offer(command)",
        "pass",
        "effects/test_dispatch.py::test_next_leader_finishes_a_command_after_a_crash_just_before_or_after_its_effect",
    ),
    _mutant(
        "batch dropped when the lease lapses for a moment",
        Dispatcher._execute,
        'self._give_back(batch, "the leader had not heard a quorum when it was due")',
        "self._end(batch)",
        "effects/test_activation.py::test_keyed_batch_is_not_lost_when_the_lease_lapses_for_a_moment",
    ),
    _mutant(
        "unfenced effect before its dispatch is committed",
        Dispatcher._start,
        "batch.before_commit = self._resource.guarantee is Guarantee.FENCED and self._may_run_before_commit(commands)",
        "batch.before_commit = True",
        "effects/test_dispatch.py::test_unfenced_effects_wait_for_the_commit_of_their_dispatch",
    ),
    _mutant(
        "concurrency not bounded",
        Dispatcher.pump,
        "while queue.has_ready and self._running + others < self._concurrency():",
        "while queue.has_ready:",
        "effects/test_dispatch_limits.py::test_concurrent_calls_reach_but_never_exceed_their_limit",
    ),
    _mutant(
        "concurrency counted by tenure",
        Dispatcher.pump,
        "others = self._managed.executing - self._executing",
        "others = 0",
        "effects/test_dispatch_limits.py::test_hanging_effect_from_earlier_term_counts_against_concurrency",
    ),
    _mutant(
        "full speed at once after an activation",
        Dispatcher.resume,
        "self._batch_max = self._dispatch_policy.slow_start",
        "pass",
        "effects/test_dispatch_limits.py::test_batch_size_starts_small_again_each_time_the_resource_is_activated",
    ),
    _mutant(
        "an exception in a completion callback is ignored",
        GuardedRuntime.run,
        "self._runtime.run(work, self._guarded(done))",
        "self._runtime.run(work, done)",
        "node/test_stalls.py::test_any_internal_exception_stops_the_node",
    ),
    _mutant(
        "an entry that raises is skipped",
        Applier._apply_all,
        "machine.apply_batch(list(run))",
        "[machine.apply(entry) if b'poison' not in entry.data else None for entry in run]",
        "node/test_stalls.py::test_apply_that_raises_stops_before_the_entry_on_every_node",
    ),
    _mutant(
        "a leader keeps leading after its loop stalled",
        RaftLoop._tick,
        "if late > self.raft.options.stall_bound:",
        "if False:",
        "node/test_stalls.py::test_long_stall_ends_leadership_even_if_the_lease_holds",
    ),
    _mutant(
        "drain does not wait",
        EffectsCoordinator.before_turn_ends,
        "if self._when_idle and tenure.idle:",
        "if self._when_idle:",
        "effects/test_deactivation.py::test_drain_finishes_effects_before_leadership_ends",
    ),
    _mutant(
        "a leader that is handing over puts what it finishes into the log",
        RaftLoop._proposals_wait,
        "handing_over = raft.transfer is not None and raft.transfer.told_at > 0",
        "handing_over = False",
        "node/test_handover.py::test_leader_keeps_serving_if_the_target_never_campaigns",
    ),
    _mutant(
        "dispatch goes on while leadership is handed over",
        EffectsCoordinator.transfer_begun,
        "self._tenure.drain()",
        "pass",
        "node/test_handover.py::test_leader_keeps_serving_if_the_target_never_campaigns",
    ),
    _mutant(
        "dispatch stands still after a transfer that failed",
        EffectsCoordinator.transfer_ended,
        "self._resume()",
        "pass",
        "node/test_handover.py::test_failed_transfer_reports_its_reason_and_dispatch_resumes",
    ),
    _mutant(
        "an operator's transfer does not wait for effects",
        TransferCalls.transfer_leader,
        "self.effects.begin_drain(lambda: transfer(True))",
        "self.effects.begin_drain(lambda: transfer(True)); transfer(False)",
        "node/test_handover.py::test_running_effects_are_recorded_before_the_transfer",
    ),
    _mutant(
        "a drain that is never given up",
        TransferCalls.transfer_leader,
        "self.effects.end_drain()",
        "pass",
        "node/test_handover.py::test_failed_transfer_reports_its_reason_and_dispatch_resumes",
    ),
    _mutant(
        "elected while draining, and dispatches",
        EffectsCoordinator.role_changed,
        "if self._drains:",
        "if False:",
        "node/test_handover.py::test_node_elected_while_it_drains_starts_no_effect",
    ),
    _mutant(
        "reads answered before the state is there",
        Reads.answered,
        "elif answer.read_index <= last_applied:",
        "elif True:",
        "node/test_reads.py::test_confirmed_read_waits_for_its_index_or_times_out",
    ),
    _mutant(
        "reads that wait for ever",
        Reads.expire,
        "read.sink.expired()",
        "pass",
        "node/test_reads.py::test_lost_read_index_request_times_out",
    ),
    _mutant(
        "refused reads dropped in silence",
        _PendingRead.refused,
        "self._done(None, not_leader(leader, self._leader_address))",
        "pass",
        "node/test_reads.py::test_a_leader_that_was_cut_off_with_a_minority_does_not_answer",
    ),
    _mutant(
        "transfer requests never time out",
        Transfers.expire,
        "sink.unknown()",
        "pass",
        "node/test_requests.py::test_each_transfer_waiter_has_its_own_deadline",
    ),
    _mutant(
        "waiters of a replaced state kept",
        StepExecutor._restore,
        "self.waiters.superseded(snapshot.last_index)",
        "pass",
        "node/test_snapshots.py::test_waiting_clients_are_answered_after_a_snapshot_install",
    ),
    _mutant(
        "done-waiters of a replaced state kept",
        ClientAnswers.restored,
        "self._answer_waiters([each for each in awaited if each.state in AT_REST])",
        "pass",
        "node/test_snapshots.py::test_waiting_clients_are_answered_after_a_snapshot_install",
    ),
    _mutant(
        "a snapshot captured when it is written and not when it is due",
        SnapshotKeeper.take,
        "contents = self._applier.capture()",
        "contents = (chunk for _ in (0,) for chunk in self._applier.capture())",
        "node/test_snapshots.py::test_snapshot_excludes_entries_applied_while_it_is_written",
    ),
    _mutant(
        "a snapshot's disk failure overlooked",
        SnapshotKeeper._failed,
        "self._loop.storage_failed(error)",
        "pass",
        "node/test_snapshots.py::test_disk_error_during_a_snapshot_stops_the_node",
    ),
    _mutant(
        "no room for a snapshot ends the node",
        SnapshotKeeper._taken,
        "if isinstance(error, StorageFull):",
        "if False:",
        "node/test_snapshots.py::test_node_keeps_serving_and_retries_if_snapshot_does_not_fit",
    ),
    _mutant(
        "of two snapshots that were received at once the older is forgotten",
        SnapshotKeeper._received,
        "self._prepared[snapshot] = result",
        "self._prepared = {snapshot: result}",
        "node/test_snapshots.py::test_two_received_snapshots_completed_in_one_loop_iteration_are_both_installed",
    ),
    _mutant(
        "a part of a snapshot is sent after the leadership",
        SnapshotKeeper._was_read,
        "elif self._loop.leads_in(chunk.message.term):",
        "else:",
        "node/test_snapshots.py::test_deposed_leader_sends_no_more_snapshot_parts",
    ),
    _mutant(
        "installing a snapshot moves the index but keeps the old state",
        StepExecutor._restore,
        "self._keeper().adopt(snapshot)",
        "self._applier.last_applied = snapshot.last_index",
        "node/test_snapshots.py::test_lagging_follower_gets_one_snapshot_without_missed_heartbeats",
    ),
    _mutant(
        "a learner that has not caught up is given up at once",
        _MembershipChange.refused,
        "if refusal.code in NOT_YET or",
        "if",
        "node/test_members.py::test_node_that_never_starts_stays_a_learner_and_does_not_affect_the_quorum",
    ),
    _mutant(
        "a membership change with an unknown outcome is reported as not started",
        _MembershipChange._overdue,
        "if self._committing:",
        "if False:",
        "node/test_members.py::test_change_continues_after_its_call_times_out",
    ),
    _mutant(
        "a stopping node drops pending reads and transfers",
        RaftLoop.stop,
        "waiting = (self.waiters, self.reads, self.transfers)",
        "waiting = (self.waiters,)",
        "node/test_requests.py::test_queued_requests_are_refused_when_the_node_stops",
    ),
    _mutant(
        "linearizable reads answered at once",
        LocalReads.read,
        "if consistency is Consistency.STALE:",
        "if True:",
        "node/test_reads.py::test_a_leader_that_was_cut_off_with_a_minority_does_not_answer",
    ),
    _mutant(
        "the applied index lags after a snapshot is installed",
        Applier.adopt,
        "self.last_applied = last_index",
        "self.last_applied = max(self.last_applied, last_index - 1)",
        "node/test_snapshots.py::test_node_restarts_from_its_snapshot_and_the_later_entries",
    ),
    _mutant(
        "one of two machines restored",
        Applier.adopt,
        "if isinstance(machine, PreparingMachine):",
        "if kind != 2:",
        "node/test_snapshots.py::test_interrupted_snapshot_transfer_resumes",
    ),
)
