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
        activation.test_entries_before_the_no_op_alone_are_no_barrier,
    ),
    Fault(
        "claim skipped (S54)",
        ResourceSession.claim,
        "return checked_fence(self.name, await resource.claim(token, holder))",
        "return None",
        activation.test_no_call_before_the_no_op_is_applied_and_the_claim_stands,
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
        dispatch.test_an_effect_that_waited_for_its_loop_is_not_sent_after_the_authority_is_gone,
    ),
    Fault(
        "stale refusal does not step down (S47)",
        ResourceSession._trouble,
        'self._context.node_loop.step_down(f"resource {self.name} has seen a higher token")',
        "pass",
        activation.test_stale_refusal_makes_a_leader_that_knows_nothing_step_down,
    ),
    Fault(
        "waiters not ended at step-down (S44)",
        Waiters.leadership_lost,
        "batch.expires_at = expires_at",
        "pass",
        answers.test_unknown_within_the_bound_when_nothing_decides,
    ),
    Fault(
        "overtaken waiters called lost (S31)",
        Waiters.add,
        "self._overtaken.append(rest)",
        "overtaken.sink.lost(rest.keys)",
        lambda: waiters.test_overtaken_on_this_node_is_not_lost(Waiters(), waiters.Sink()),
    ),
    Fault(
        "done-waiters leaked (S44)",
        ClientService.role_changed,
        "elif self._done_waiters and not self._done_expire_at:",
        "elif False:",
        answers.test_done_waiters_end_at_step_down_or_hear_the_successors_outcome,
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
        answers.test_accepted_is_answered_once_also_when_it_turns_out_a_replay_or_a_reuse,
    ),
    Fault(
        "empty proposals make a batch",
        Waiters.add,
        "if not keys:",
        "if False:",
        answers.test_empty_and_oversize_proposals_end_no_node,
    ),
    Fault(
        "a failed head goes behind its lane (S52)",
        DispatchQueue.release_lane,
        "self._lanes[name].extendleft(reversed(returned))",
        "self._lanes[name].extend(returned)",
        dispatch.test_same_order_with_a_failover_between,
    ),
    Fault(
        "a success after the office is forgotten",
        Dispatcher._propose_outcomes,
        "self.late(batch)",
        "pass",
        late.test_a_naked_success_after_step_down_is_on_record_once_the_node_leads_again,
    ),
    Fault(
        "a lane stands still for ever behind a head that has ended",
        DispatchQueue.changed,
        "if waits and (name in self._blocked_lanes or self._lanes[name][0].state in TERMINAL):",
        "if False:",
        late.test_a_success_that_arrives_in_a_later_tenure_frees_the_lane_behind_it,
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
        dispatch.test_poison_is_retried_with_growing_pauses_and_then_dead_while_others_go_on,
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
        lambda: dispatch.test_retries_do_not_wait_for_a_wall_clock_that_was_set(-1),
    ),
    Fault(
        "entries stamped by another clock than deadlines (S46)",
        RaftLoop._propose,
        "Propose(self._clock.monotonic_ns(), self.cluster_time_ns(), proposals, internal)",
        "Propose(self._clock.monotonic_ns(), self._clock.time_ns(), proposals, internal)",
        dispatch.test_a_deadline_is_never_further_away_than_it_was_drawn,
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
        lambda: dispatch.test_a_handler_that_always_raises_makes_no_storm(Guarantee.FENCED, ConnectionError()),
    ),
    Fault(
        "take-over skipped (S50)",
        lifecycle.apply_activation,
        "if after is None or command.token is None or command.token >= token:",
        "if True:",
        lambda: dispatch.test_crash_around_the_call_and_the_successor_finishes("before", Guarantee.FENCED),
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
        activation.test_trouble_between_claim_and_activation_waits_for_the_next_claim,
    ),
    Fault(
        "queue not filled from the state (S50)",
        ResourceSession.fill,
        "self.dispatcher.queue.offer(command)",
        "pass",
        lambda: dispatch.test_crash_around_the_call_and_the_successor_finishes("before", Guarantee.FENCED),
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
        lambda: dispatch.test_an_effect_that_hangs_from_an_earlier_tenure_counts_against_the_bound(Guarantee.KEYED),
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
        lambda: stalls.test_whatever_raises_ends_the_node_loudly(stalls._execution),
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
        stalls.test_a_stall_beyond_its_bound_costs_the_leadership_although_the_lease_still_holds,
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
        lambda: handover.test_a_leader_whose_target_does_not_come_serves_on(Guarantee.FENCED),
    ),
    Fault(
        "dispatch goes on while leadership is handed over (S49)",
        EffectsCoordinator.transfer_begun,
        "self._tenure.drain()",
        "pass",
        lambda: handover.test_a_leader_whose_target_does_not_come_serves_on(Guarantee.FENCED),
    ),
    Fault(
        "dispatch stands still after a transfer that failed (S08)",
        EffectsCoordinator.transfer_ended,
        "self._resume()",
        "pass",
        handover.test_a_transfer_that_fails_is_told_with_the_reason_and_dispatch_goes_on,
    ),
    Fault(
        "an operator's transfer does not wait for effects (S49)",
        TransferCalls.transfer_leader,
        "self.effects.begin_drain(lambda: transfer(True))",
        "self.effects.begin_drain(lambda: transfer(True)); transfer(False)",
        handover.test_effects_under_way_are_on_record_before_the_successor_begins,
    ),
    Fault(
        "a drain that is never given up (S08)",
        TransferCalls.transfer_leader,
        "self.effects.end_drain()",
        "pass",
        handover.test_a_transfer_that_fails_is_told_with_the_reason_and_dispatch_goes_on,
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
        reads.test_a_confirmed_read_waits_until_its_index_is_applied_or_ends,
    ),
    Fault(
        "reads that wait for ever (S29)",
        Reads.expire,
        "read.sink.expired()",
        "pass",
        reads.test_a_question_that_is_lost_ends_by_its_deadline,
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
        requests.test_all_who_wait_for_a_transfer_hear_of_its_end_each_by_its_own_deadline,
    ),
    Fault(
        "waiters of a replaced state kept (S44)",
        StepExecutor._restore,
        "self.waiters.superseded(snapshot.last_index)",
        "pass",
        snapshots.test_those_who_wait_for_what_came_as_a_snapshot_hear_of_it,
    ),
    Fault(
        "done-waiters of a replaced state kept (S44)",
        ClientService.restored,
        "self._answer_waiters([each for each in awaited if each.state in AT_REST])",
        "pass",
        snapshots.test_those_who_wait_for_what_came_as_a_snapshot_hear_of_it,
    ),
    Fault(
        "a snapshot captured when it is written and not when it is due (S19)",
        SnapshotKeeper.take,
        "contents = self._applier.capture()",
        "contents = (chunk for _ in (0,) for chunk in self._applier.capture())",
        snapshots.test_what_is_applied_while_a_snapshot_is_written_is_not_in_it,
    ),
    Fault(
        "a snapshot's disk failure overlooked (S12)",
        SnapshotKeeper._failed,
        "self._loop.storage_failed(error)",
        "pass",
        snapshots.test_a_disk_that_fails_under_a_snapshot_ends_the_node,
    ),
    Fault(
        "no room for a snapshot ends the node (S11)",
        SnapshotKeeper._taken,
        "if isinstance(error, StorageFull):",
        "if False:",
        snapshots.test_without_room_for_a_snapshot_the_node_serves_on_and_tries_again,
    ),
    Fault(
        "of two snapshots that were received at once the older is forgotten",
        SnapshotKeeper._received,
        "self._prepared[snapshot] = result",
        "self._prepared = {snapshot: result}",
        snapshots.test_two_snapshots_that_are_complete_within_one_turn_are_both_taken_in,
    ),
    Fault(
        "a part of a snapshot is sent after the leadership (S36)",
        SnapshotKeeper._was_read,
        "elif self._loop.leads_in(chunk.message.term):",
        "else:",
        snapshots.test_whoever_leads_no_more_sends_no_part_that_was_still_being_read,
    ),
    Fault(
        "the state stays, and its index moves (S20)",
        StepExecutor._restore,
        "self._keeper().adopt(snapshot)",
        "self._applier.last_applied = snapshot.last_index",
        snapshots.test_a_follower_far_behind_gets_one_snapshot_and_nobody_misses_a_heartbeat,
    ),
    Fault(
        "a learner that has not caught up is given up at once (S28)",
        _MembershipChange.refused,
        "if refusal.code in NOT_YET or",
        "if",
        members.test_a_voter_that_never_starts_becomes_a_learner_and_costs_nobody_the_quorum,
    ),
    Fault(
        "an unknown end called not yet (S44)",
        _MembershipChange._overdue,
        "if self._committing:",
        "if False:",
        members.test_a_call_ends_by_its_own_deadline_and_what_it_began_goes_on,
    ),
    Fault(
        "questions of a node that stops are dropped (S44)",
        RaftLoop.stop,
        "waiting = (self.waiters, self.reads, self.transfers)",
        "waiting = (self.waiters,)",
        requests.test_questions_that_a_node_has_not_put_yet_when_it_stops_are_refused,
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
        snapshots.test_a_node_starts_from_its_snapshot_and_what_follows_it,
    ),
    Fault(
        "one of two machines restored (S33)",
        Applier.adopt,
        "if isinstance(machine, PreparingMachine):",
        "if kind != 2:",
        snapshots.test_a_snapshot_goes_on_where_a_cut_stopped_it,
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
