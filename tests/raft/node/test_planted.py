"""Faults planted in the running node, one at a time: the tests beside must see every one of them."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple

import pytest

from fencepost.raft.effects import policy
from fencepost.raft.effects.authority import Authority
from fencepost.raft.effects.coordinator import EffectsCoordinator
from fencepost.raft.effects.dispatcher import Dispatcher
from fencepost.raft.effects.queue import DispatchQueue
from fencepost.raft.effects.resource_session import ResourceSession
from fencepost.raft.effects.runtime import GuardedRuntime
from fencepost.raft.effects.tenure import Tenure
from fencepost.raft.node.admin.members import _MembershipChange
from fencepost.raft.node.admin.transfer import TransferCalls
from fencepost.raft.node.apply.machines import Applier
from fencepost.raft.node.loop import RaftLoop
from fencepost.raft.node.reads import LocalReads, _PendingRead
from fencepost.raft.node.service import ClientService, _SubmissionSink
from fencepost.raft.node.snapshots import SnapshotKeeper
from fencepost.raft.node.step_executor import StepExecutor
from fencepost.raft.node.waiters.proposals import Waiters
from fencepost.raft.node.waiters.reads import Reads
from fencepost.raft.node.waiters.transfers import Transfers
from fencepost.raft.outbox import lifecycle
from fencepost.raft.ports import Guarantee

from ..core.planting import planted
from ..effects import test_activation as activation
from ..effects import test_dispatch as dispatch
from ..effects import test_late as late
from . import test_answers as answers
from . import test_handover as handover
from . import test_members as members
from . import test_reads as reads
from . import test_requests as requests
from . import test_snapshots as snapshots
from . import test_stalls as stalls
from . import test_waiters as waiters


class Fault(NamedTuple):
    name: str
    function: Callable[..., Any]
    line: str
    fault: str
    sees: Callable[[], object]


FAULTS = [
    Fault(
        "claims and dispatches before the barrier (S54)",
        Tenure.entries_applied,
        "if last_applied < self._term_start_index:",
        "if False:",
        activation.test_applying_older_entries_does_not_pass_the_barrier,
    ),
    Fault(
        "claim skipped (S54)",
        ResourceSession.claim,
        "return checked_fence(self.name, await resource.claim(token, holder))",
        "return None",
        activation.test_no_effect_runs_before_barrier_and_claim,
    ),
    Fault(
        "dispatches without waiting for its activation (S54)",
        Dispatcher.pump,
        "if self._suspended:",
        "if False:",
        activation.test_drain_finishes_effects_before_leadership_ends,
    ),
    Fault(
        "authority not revoked (S07)",
        Authority.revoke,
        "self._revoked = True",
        "pass",
        lambda: stalls.test_lease_is_not_believed_after_a_stall(False),
    ),
    Fault(
        "lease not looked at before a send (S40)",
        Authority.valid,
        "return not self._revoked and self._holds_lease()",
        "return not self._revoked",
        lambda: stalls.test_lease_is_not_believed_after_a_stall(False),
    ),
    Fault(
        "authority not looked at where the effect starts (S40)",
        Dispatcher._execute,
        "if authority.revoked:",
        "if False:",
        dispatch.test_queued_effect_is_not_sent_after_step_down,
    ),
    Fault(
        "stale refusal does not step down (S47)",
        ResourceSession._trouble,
        'self._context.node_loop.step_down(f"resource {self.name} has seen a higher token")',
        "pass",
        activation.test_stale_token_refusal_makes_the_leader_step_down,
    ),
    Fault(
        "waiters not ended at step-down (S44)",
        Waiters.leadership_lost,
        "batch.expires_at = expires_at",
        "pass",
        answers.test_undecided_entry_is_answered_unknown_in_bounded_time,
    ),
    Fault(
        "overtaken waiters called lost (S31)",
        Waiters.add,
        "self._overtaken.append(rest)",
        "overtaken.sink.lost(rest.keys)",
        lambda: waiters.test_entry_overwritten_only_locally_may_still_commit(Waiters(), waiters.Sink()),
    ),
    Fault(
        "done-waiters leaked (S44)",
        ClientService.role_changed,
        "elif self._done_waiters and not self._done_expire_at:",
        "elif False:",
        answers.test_waiting_clients_get_successors_outcome_or_unknown,
    ),
    Fault(
        "done-waiters of closed connections kept",
        ClientService.closed,
        "self._closed.add(connection)",
        "pass",
        answers.test_done_waiters_of_closed_connections_are_forgotten,
    ),
    Fault(
        "accepted answered twice",
        _SubmissionSink.applied,
        "if key[_WAIT] != _UNTIL_ACCEPTED:",
        "if True:",
        answers.test_accepted_is_answered_once_even_for_a_replay_or_reused_id,
    ),
    Fault(
        "empty proposals make a batch",
        Waiters.add,
        "if not keys:",
        "if False:",
        answers.test_empty_and_oversized_proposals_do_not_crash_the_node,
    ),
    Fault(
        "a failed head goes behind its lane (S52)",
        DispatchQueue.release_lane,
        "self._lanes[name].extendleft(reversed(returned))",
        "self._lanes[name].extend(returned)",
        dispatch.test_lane_keeps_its_order_through_a_failover,
    ),
    Fault(
        "a success after the office is forgotten",
        Dispatcher._propose_outcomes,
        "self.late(batch)",
        "pass",
        late.test_late_success_is_recorded_when_the_node_leads_again,
    ),
    Fault(
        "a lane stands still for ever behind a head that has ended",
        DispatchQueue.changed,
        "if waits and (name in self._blocked_lanes or self._lanes[name][0].state in TERMINAL):",
        "if False:",
        late.test_late_success_unblocks_its_lane,
    ),
    Fault(
        "a head in doubt is passed by (S52)",
        DispatchQueue._enter_lane,
        "while lane and lane[0].state in TERMINAL:",
        "while lane and not self.startable(lane[0]):",
        dispatch.test_head_in_doubt_blocks_its_lane_and_no_other,
    ),
    Fault(
        "retry resets the attempts (S51)",
        lifecycle._fail,
        "command.failures += trigger in _FAILURES",
        "command.failures = int(trigger in _FAILURES)",
        dispatch.test_failing_command_ends_dead_without_delaying_others,
    ),
    Fault(
        "backoff reset by a failover (S53)",
        DispatchQueue._enter,
        "if due_ns:",
        "if False:",
        dispatch.test_attempts_and_backoff_survive_a_failover,
    ),
    Fault(
        "retries by the wall clock (S46)",
        RaftLoop.cluster_time_ns,
        "return self.cluster_time.now_ns()",
        "return self._clock.time_ns()",
        lambda: dispatch.test_backoff_ignores_wall_clock_steps(-1),
    ),
    Fault(
        "entries stamped by another clock than deadlines (S46)",
        RaftLoop._propose,
        "Propose(self._clock.monotonic_ns(), self.cluster_time_ns(), proposals, internal)",
        "Propose(self._clock.monotonic_ns(), self._clock.time_ns(), proposals, internal)",
        dispatch.test_backoff_ignores_a_clock_that_was_ahead_at_election,
    ),
    Fault(
        "retry not woken up",
        EffectsCoordinator._wake,
        "self._node_loop.wake()",
        "pass",
        dispatch.test_attempts_and_backoff_survive_a_failover,
    ),
    Fault(
        "no pause for what was not attempted (S53)",
        policy.judge,
        "elif status == AttemptStatus.NOT_ATTEMPTED and error and not suspended:",
        "elif False:",
        lambda: dispatch.test_handler_that_always_raises_causes_no_retry_storm(Guarantee.FENCED, ConnectionError()),
    ),
    Fault(
        "take-over skipped (S50)",
        lifecycle.apply_activation,
        "if after is None or command.token is None or command.token >= token:",
        "if True:",
        lambda: dispatch.test_successor_finishes_after_crash_around_the_call("before", Guarantee.FENCED),
    ),
    Fault(
        "commands committed with a second activation not offered",
        Tenure.applied,
        "if session is not None and session.filled:",
        "if session is not None and session.state is ActivationState.ACTIVE:",
        activation.test_commands_committed_with_a_second_activation_are_not_lost,
    ),
    Fault(
        "trouble after the claim overlooked",
        ResourceSession.activate,
        "if self.claiming or self.retry is not None or self.blocked:",
        "if False:",
        activation.test_outage_between_claim_and_activation_needs_another_claim,
    ),
    Fault(
        "queue not filled from the state (S50)",
        ResourceSession.fill,
        "self.dispatcher.queue.offer(command)",
        "pass",
        lambda: dispatch.test_successor_finishes_after_crash_around_the_call("before", Guarantee.FENCED),
    ),
    Fault(
        "batch dropped when the lease lapses for a moment",
        Dispatcher._execute,
        'self._give_back(batch, "the leader had not heard a quorum when it was due")',
        "self._end(batch)",
        activation.test_keyed_batch_is_not_lost_when_the_lease_lapses_for_a_moment,
    ),
    Fault(
        "unfenced effect before its dispatch is committed (S50)",
        Dispatcher._start,
        "batch.before_commit = self._resource.guarantee is Guarantee.FENCED and self._may_run_before_commit(commands)",
        "batch.before_commit = True",
        lambda: dispatch.test_unfenced_effects_wait_for_the_commit_of_their_dispatch(Guarantee.NAKED),
    ),
    Fault(
        "concurrency not bounded (S53)",
        Dispatcher.pump,
        "while queue.has_ready and self._running + others < self._concurrency():",
        "while queue.has_ready:",
        dispatch.test_concurrency_is_bounded_and_used,
    ),
    Fault(
        "concurrency counted by tenure (S53)",
        Dispatcher.pump,
        "others = self._managed.executing - self._executing",
        "others = 0",
        lambda: dispatch.test_hanging_effect_from_earlier_term_counts_against_concurrency(Guarantee.KEYED),
    ),
    Fault(
        "full speed at once after an activation (S53)",
        Dispatcher.resume,
        "self._batch_max = self._dispatch_policy.slow_start",
        "pass",
        dispatch.test_slow_start_after_every_activation,
    ),
    Fault(
        "completion raises unseen (S41)",
        GuardedRuntime.run,
        "self._runtime.run(work, self._guarded(done))",
        "self._runtime.run(work, done)",
        lambda: stalls.test_any_internal_exception_stops_the_node(stalls._execution),
    ),
    Fault(
        "an entry that raises is skipped (S59)",
        Applier._apply_all,
        "machine.apply_batch(list(run))",
        "[machine.apply(entry) if b'poison' not in entry.data else None for entry in run]",
        stalls.test_apply_that_raises_stops_before_the_entry_on_every_node,
    ),
    Fault(
        "stall of the loop costs nothing (S40)",
        RaftLoop._tick,
        "if late > self.raft.options.stall_bound:",
        "if False:",
        stalls.test_long_stall_ends_leadership_even_if_the_lease_holds,
    ),
    Fault(
        "drain does not wait (S49)",
        EffectsCoordinator.before_turn_ends,
        "if self._when_idle and tenure.idle:",
        "if self._when_idle:",
        activation.test_drain_finishes_effects_before_leadership_ends,
    ),
    Fault(
        "a leader that is handing over puts what it finishes into the log (S08)",
        RaftLoop._proposals_wait,
        "handing_over = raft.transfer is not None and raft.transfer.told_at > 0",
        "handing_over = False",
        lambda: handover.test_leader_keeps_serving_if_the_target_never_campaigns(Guarantee.FENCED),
    ),
    Fault(
        "dispatch goes on while leadership is handed over (S49)",
        EffectsCoordinator.transfer_begun,
        "self._tenure.drain()",
        "pass",
        lambda: handover.test_leader_keeps_serving_if_the_target_never_campaigns(Guarantee.FENCED),
    ),
    Fault(
        "dispatch stands still after a transfer that failed (S08)",
        EffectsCoordinator.transfer_ended,
        "self._resume()",
        "pass",
        handover.test_failed_transfer_reports_its_reason_and_dispatch_resumes,
    ),
    Fault(
        "an operator's transfer does not wait for effects (S49)",
        TransferCalls.transfer_leader,
        "self.effects.begin_drain(lambda: transfer(True))",
        "self.effects.begin_drain(lambda: transfer(True)); transfer(False)",
        handover.test_running_effects_are_recorded_before_the_transfer,
    ),
    Fault(
        "a drain that is never given up (S08)",
        TransferCalls.transfer_leader,
        "self.effects.end_drain()",
        "pass",
        handover.test_failed_transfer_reports_its_reason_and_dispatch_resumes,
    ),
    Fault(
        "elected while draining, and dispatches (S49)",
        EffectsCoordinator.role_changed,
        "if self._drains:",
        "if False:",
        handover.test_a_leader_that_is_elected_while_it_drains_starts_nothing,
    ),
    Fault(
        "reads answered before the state is there (S29)",
        Reads.answered,
        "elif answer.read_index <= last_applied:",
        "elif True:",
        reads.test_confirmed_read_waits_for_its_index_or_times_out,
    ),
    Fault(
        "reads that wait for ever (S29)",
        Reads.expire,
        "read.sink.expired()",
        "pass",
        reads.test_lost_read_index_request_times_out,
    ),
    Fault(
        "refused reads dropped in silence (S29)",
        _PendingRead.refused,
        "self._done(None, not_leader(leader, self._leader_address))",
        "pass",
        reads.test_a_leader_that_was_cut_off_with_a_minority_does_not_answer,
    ),
    Fault(
        "transfers that nobody ends (S44)",
        Transfers.expire,
        "sink.unknown()",
        "pass",
        requests.test_each_transfer_waiter_has_its_own_deadline,
    ),
    Fault(
        "waiters of a replaced state kept (S44)",
        StepExecutor._restore,
        "self.waiters.superseded(snapshot.last_index)",
        "pass",
        snapshots.test_waiting_clients_are_answered_after_a_snapshot_install,
    ),
    Fault(
        "done-waiters of a replaced state kept (S44)",
        ClientService.restored,
        "self._answer_waiters([each for each in awaited if each.state in AT_REST])",
        "pass",
        snapshots.test_waiting_clients_are_answered_after_a_snapshot_install,
    ),
    Fault(
        "a snapshot captured when it is written and not when it is due (S19)",
        SnapshotKeeper.take,
        "contents = self._applier.capture()",
        "contents = (chunk for _ in (0,) for chunk in self._applier.capture())",
        snapshots.test_snapshot_excludes_entries_applied_while_it_is_written,
    ),
    Fault(
        "a snapshot's disk failure overlooked (S12)",
        SnapshotKeeper._failed,
        "self._loop.storage_failed(error)",
        "pass",
        snapshots.test_disk_error_during_a_snapshot_stops_the_node,
    ),
    Fault(
        "no room for a snapshot ends the node (S11)",
        SnapshotKeeper._taken,
        "if isinstance(error, StorageFull):",
        "if False:",
        snapshots.test_node_keeps_serving_and_retries_if_snapshot_does_not_fit,
    ),
    Fault(
        "of two snapshots that were received at once the older is forgotten",
        SnapshotKeeper._received,
        "self._prepared[snapshot] = result",
        "self._prepared = {snapshot: result}",
        snapshots.test_two_snapshots_completed_in_one_turn_are_both_installed,
    ),
    Fault(
        "a part of a snapshot is sent after the leadership (S36)",
        SnapshotKeeper._was_read,
        "elif self._loop.leads_in(chunk.message.term):",
        "else:",
        snapshots.test_deposed_leader_sends_no_more_snapshot_parts,
    ),
    Fault(
        "the state stays, and its index moves (S20)",
        StepExecutor._restore,
        "self._keeper().adopt(snapshot)",
        "self._applier.last_applied = snapshot.last_index",
        snapshots.test_lagging_follower_gets_one_snapshot_without_missed_heartbeats,
    ),
    Fault(
        "a learner that has not caught up is given up at once (S28)",
        _MembershipChange.refused,
        "if refusal.code in NOT_YET or",
        "if",
        members.test_node_that_never_starts_stays_a_learner_and_spares_the_quorum,
    ),
    Fault(
        "an unknown end called not yet (S44)",
        _MembershipChange._overdue,
        "if self._committing:",
        "if False:",
        members.test_change_continues_after_its_call_times_out,
    ),
    Fault(
        "questions of a node that stops are dropped (S44)",
        RaftLoop.stop,
        "waiting = (self.waiters, self.reads, self.transfers)",
        "waiting = (self.waiters,)",
        requests.test_queued_requests_are_refused_when_the_node_stops,
    ),
    Fault(
        "linearizable reads answered at once (S29, S30)",
        LocalReads.read,
        "if consistency is Consistency.STALE:",
        "if True:",
        reads.test_a_leader_that_was_cut_off_with_a_minority_does_not_answer,
    ),
    Fault(
        "a restored state that still counts as the old one (S20)",
        Applier.adopt,
        "self.last_applied = last_index",
        "self.last_applied = max(self.last_applied, last_index - 1)",
        snapshots.test_node_restarts_from_its_snapshot_and_the_later_entries,
    ),
    Fault(
        "one of two machines restored (S33)",
        Applier.adopt,
        "if isinstance(machine, PreparingMachine):",
        "if kind != 2:",
        snapshots.test_interrupted_snapshot_transfer_resumes,
    ),
]


@pytest.mark.endure
@pytest.mark.parametrize("fault", FAULTS, ids=lambda fault: fault.name)
def test_a_planted_fault_is_seen(fault: Fault) -> None:
    with planted(fault.function, fault.line, fault.fault), pytest.raises(AssertionError):
        fault.sees()


def test_every_fault_still_matches_the_source() -> None:
    for fault in FAULTS:
        with planted(fault.function, fault.line, fault.fault):
            pass
