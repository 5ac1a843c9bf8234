"""Drives the commands of one resource from "committed" to a committed outcome, during one term of leadership.

The dispatcher takes a batch from the queue, proposes a dispatch entry, calls the resource, and proposes an outcome
entry. When that entry is applied, commands that need another attempt return to the queue. Three rules must always hold:

- At a keyed or naked resource, the call starts only after its dispatch entry is committed. Otherwise the next leader
  would not know that the effect may have happened, and could repeat it or report it as not applied. A fenced resource
  recognises repeats and refuses old tokens, so most of its calls need not wait.
- A call without a definite answer is never recorded as "not applied". Clients would resubmit the command under a new
  id, and the effect could happen twice.
- While this node leads, every batch that was taken from the queue is released exactly once. Otherwise its lanes would
  stay busy forever, or a command would run twice.

Everything here runs on the node's loop, except the call itself, which runs on the effects loop or on the
resource's own thread.
"""

from collections.abc import Callable, Sequence
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from operator import attrgetter
from typing import Any

from ...base.errors import FenceError, ResourceUnavailable, StaleLeader
from ...base.logs import get_logger
from ...base.tracing import has_opentelemetry
from ..capabilities import Capabilities, capabilities
from ..resource import Attempt, AttemptOutcome, AttemptStatus, CallLost, Guarantee, Overrun
from ..state.cancelling import is_being_cancelled
from ..state.causes import Cause
from ..state.codec import Command, Dispatch, DispatchRow, Outcome, OutcomeRow
from ..state.command_state import CommandState
from ..state.phrases import PASSED
from ..state.record import TERMINAL, CommandRecord
from ..state.redone import redone_execution
from ..state.reuse import reuse_of
from ..state.transitions import AttemptVerdict
from ..state.uncertainty import Doubt, may_have_been_applied, predates_guarantee
from .authority import Authority
from .calls.batch import Batch, attempt_of, checked, in_parts, is_definite, storable, text_of
from .calls.blame import OUTAGES, diagnose
from .calls.spans import execute_with_spans
from .choosing.breaker import Breakers
from .choosing.queue import DispatchQueue
from .choosing.rate_limit import RateLimit
from .choosing.unknown_fields import lacks_field
from .context import EffectsContext, ManagedResource
from .gathering import Gathering
from .health import HealthTracker
from .late_successes import LateSuccess
from .ledger_check import LedgerCheck
from .policy import OnDead, began_ns, judge
from .proposing import propose
from .repeated_reports import RepeatedReports, judged
from .restored_lanes import RestoredLanes
from .shared_entries import SharedEntries

BUSY_NS = 50_000_000
"""A resource counts as busy for this long after a successful batch.

While it is busy, its log entries may wait for the next log write instead of causing their own.
"""
PACE_NS = 10_000_000
"""A busy fenced resource starts at most one batch per this interval, so that batches fill up.

A batch starts sooner if it is full, or if a client is waiting for an outcome.
"""

_LOG = get_logger("fencepost.effects")
_SUCCEEDED, _SUCCESS = AttemptStatus.SUCCEEDED, int(AttemptVerdict.SUCCEEDED)
_LANE, _TERM, _CANCEL_NS, _WAITS = map(attrgetter, ("lane", "term", "cancel_ns", "waits_for_its_dispatch"))
_ERROR = attrgetter("error")
_SKIPPED = AttemptOutcome(AttemptStatus.NOT_ATTEMPTED, b"", "", False)


class Dispatcher:
    """Takes commands in order, proposes their dispatch, executes them and proposes their outcomes.

    Starts suspended. ``on_trouble`` is called when the resource refuses the token or is unreachable.
    ``ledger`` is asked before each batch.
    """

    def __init__(
        self,
        context: EffectsContext,
        managed: ManagedResource,
        authority: Authority,
        on_trouble: Callable[[BaseException], None],
        on_success: Callable[[], None],
        ledger: LedgerCheck,
    ) -> None:
        self._context = context
        self._managed = managed
        self._resource = resource = managed.resource
        self._policy = managed.definition.retry
        self._dispatch_policy = dispatch_policy = managed.definition.dispatch
        self._proposer = context.node_loop
        self._cluster_time_ns = context.node_loop.cluster_time_ns
        self._authority = authority
        self._on_trouble = on_trouble
        self._on_success = on_success
        self._ledger = ledger
        self.queue = DispatchQueue(
            managed.definition.effects,
            dead_blocks=dispatch_policy.on_dead is OnDead.BLOCK,
            one_per_lane=capabilities(resource).one_per_lane,
        )
        self.restored: RestoredLanes | None = None
        self._reports = RepeatedReports(context, resource, authority.token)
        self._cancelling: set[str] = set()
        """The ids of commands that are being cancelled.

        Such a command is executed only after its dispatch entry is applied, so that an earlier cancel entry can stop
        it.
        """
        self._executing = 0
        """The number of ``execute`` calls that were started in this term and have not returned."""
        self._running = 0
        self._suspended = True
        self._batch_max = dispatch_policy.slow_start
        self._busy_until_ns = 0
        self._paced_until_ns = 0
        self.retry_horizon_ns = managed.definition.horizon_ns
        self.rate = RateLimit(dispatch_policy, self._cluster_time_ns())
        self.breakers = Breakers(self._policy)
        self.health = HealthTracker(resource.name, self._cluster_time_ns())
        self._batches: set[Batch] = set()
        """The batches that have started and whose outcomes are not yet applied."""
        self._unborn: dict[int, Batch] = {}
        """The batches that were dispatched ``early``, by the indexes of the submissions that are not yet applied."""
        self._early: list[Batch] = []
        """Such batches whose dispatch entry has been applied in this turn."""
        name, token = resource.name, authority.token
        self._gathering = gathering = Gathering(context.clock.monotonic_ns)
        self._dispatches = SharedEntries[DispatchRow](
            self._proposer, gathering, lambda rows: [Dispatch(name, token, rows)], self.dispatched, self._dispatch_lost
        )
        self._outcomes = SharedEntries[OutcomeRow](
            self._proposer,
            gathering,
            lambda rows: [Outcome(name, token, part) for part in in_parts(rows)],
            self.finished,
            self.late,
        )

    @property
    def in_flight(self) -> int:
        return sum(len(batch.commands) for batch in self._batches)

    def ids_in_flight(self) -> list[str]:
        return sorted(each.operation_id for batch in self._batches for each in batch.commands)

    @property
    def paused(self) -> bool:
        return self._resource.name in self._context.pauses()

    def suspend(self) -> None:
        """Start no more batches. Running batches continue, and the resource's fence rejects them if they are stale."""
        self._suspended = True

    def revoke(self) -> None:
        """Called when this node stops leading. Asks the resource to cancel the calls still running under its token."""
        self.suspend()
        self._outcomes.abandon()
        revoke = capabilities(self._resource).revoke
        if revoke is not None:
            self._context.runtime.run(partial(revoke, self._authority.token), self._revoked)

    def _revoked(self, _: None, error: BaseException | None) -> None:
        if error is not None and self._executing:
            _LOG.warning("effects_not_cancelled", resource=self._resource.name, error=error)

    def take_over(self, previous: Dispatcher) -> None:
        """After a reload, keep what the previous dispatcher has learned about the target, but not its queue."""
        self._cancelling, self.health = previous._cancelling, previous.health
        self.rate, self.breakers = previous.rate, previous.breakers
        self.rate.reconfigure(self._dispatch_policy)
        self.breakers.policy = self._policy
        self.breakers.probe_soon(end_deferrals=False)  # The reload may have fixed a failure, but not a ``Retry-After``.

    def resume(self) -> None:
        self._suspended = False
        self._batch_max = self._dispatch_policy.slow_start

    @property
    def idle(self) -> bool:
        return not self._running and not self._batches

    # -- dispatching ------------------------------------------------------------------------------

    def pump(self) -> int:
        """Start as many batches as the concurrency allows. Returns the cluster time at which more is due, or 0."""
        if self._early:
            self._begin_early()
        # A suspended dispatcher does not wait, because this node may be about to hand over its leadership.
        if not self._suspended and (wait_ns := self._gathering.left_ns()):
            return self._cluster_time_ns() + wait_ns
        # Propose collected outcomes first: the log must have a command's outcome before the next dispatch in its lane.
        self._outcomes.flush()
        queue = self.queue
        if queue.is_empty or self._is_stopped:
            return 0
        now, cluster_now = self._context.clock.monotonic_ns(), self._cluster_time_ns()
        queue.wake(cluster_now, self._context.gate.cleared_ns)
        queue.set_latest_time(self._proposer.latest_time_ns())
        if now < self._paced_until_ns and queue.may_collect > 0 and not self._context.outcomes_awaited():
            due_ns = cluster_now + self._paced_until_ns - now
            return min(due_ns, queue.next_wake_ns() or due_ns)
        due_ns, concurrency, started = 0, self._concurrency(), list[Batch]()
        while (queue.has_ready or queue.side_lines) and self._calls < concurrency:
            if not self._authority.valid() or not self._ledger.may_start():
                break
            limit = self.rate.allowance(self.batch_size, cluster_now)
            if not limit:
                due_ns = self.rate.ready_at_ns()
                break
            apart = self._context.running_apart is None
            commands = self.breakers.take(queue, limit, concurrency, cluster_now, apart=apart)
            if not commands:
                due_ns = self.breakers.due_ns(queue, concurrency, cluster_now, apart=apart)
                break
            if self.restored and not (commands := self.restored.admit(commands)):
                due_ns = cluster_now  # Many more lanes may have to be held, so continue in the next turn.
                break
            self.rate.started(len(commands), cluster_now)
            started.append(self._start(commands))
            self._paced_until_ns = now + PACE_NS if started[-1].deferred else 0
        self._dispatches.flush()
        for batch in started:
            if batch.before_commit:
                self._execute(batch)
        # A fenced resource starts its calls without a write. Under a rate limit, a wait would waste the allowance.
        if started and self._resource.guarantee is not Guarantee.FENCED and not self._dispatch_policy.interval_ns:
            self._gathering.started(started)
        wake_ns = queue.next_wake_ns()
        return min(due_ns, wake_ns) if due_ns and wake_ns else due_ns or wake_ns

    @property
    def _is_stopped(self) -> bool:
        return bool(self._suspended or self.paused or self._managed.outgoing or self._context.gate_closed)

    @property
    def _calls(self) -> int:
        """The calls that count towards the concurrency, with those that hang since an earlier term."""
        return self._running + self._managed.executing - self._executing

    @property
    def batch_size(self) -> int:
        return min(self._batch_max, self._resource.batch_limit)

    def _concurrency(self) -> int:
        most = self._dispatch_policy.concurrency
        return min(most, self._resource.concurrency) if most else self._resource.concurrency

    # -- dispatching in the submission's write (see ``early``) ---------------------------------------

    @property
    def free_calls(self) -> int:
        """How many calls may be dispatched early. It is 0 if anything at all could keep a new command waiting."""
        if self._resource.guarantee is not Guarantee.KEYED or not self.queue.is_open or self._is_stopped:
            return 0
        context = self._context
        is_slowed = self._dispatch_policy.interval_ns or self._gathering.is_waiting or self.breakers.any_open
        is_special = context.gate.withholds or context.machine.cancelling or context.machine.losses.by_number
        if is_slowed or is_special or self.restored or not (self._authority.valid() and self._ledger.is_clear):
            return 0
        return max(self._concurrency() - self._calls, 0)

    def would_start(self, command: Command) -> bool:
        context, name = self._context, command.operation_id
        is_cancelled = name in context.machine.unplaced.cancellations or context.gate.has_cancellation(name)
        return not (is_cancelled or command.not_before_ns or command.deadline_ns) and self.queue.has_way_for(command)

    def start_early(self, calls: list[tuple[int, ...]]) -> None:
        """Propose the first attempts of the submissions that are about to get these indexes."""
        self._outcomes.flush()
        batches = [Batch([], [], is_early=True) for _ in calls]
        for batch, indexes in zip(batches, calls, strict=True):
            self._unborn |= dict.fromkeys(indexes, batch)
            self._running += 1
            self._batches.add(batch)
            self._dispatches.add(batch, [DispatchRow(index, 1) for index in indexes], deferred=False)
        self._dispatches.flush()

    def adopt_early(self) -> None:
        """Move the commands that have been applied into their early batches, before the queue is offered them."""
        if self._unborn and (pending := self._context.machine.pending.get(self._resource.name)):
            for index in [each for each in self._unborn if each in pending]:
                batch, command = self._unborn.pop(index), pending[index]
                batch.commands.append(command)
                batch.attempts.append(attempt_of(command, 1, server=self._ledger.checked_server))
                self.queue.hand_out(command)

    def _begin_early(self) -> None:
        """This waits for the end of the turn, because a source asks for a cancellation once it sees its command."""
        batches, self._early = self._early, []
        self._gathering.started([each for each in batches if each.commands])
        for batch in batches:
            batch.is_early = False
            self._forget_unborn(batch)
            if not batch.commands:  # Its submissions were repeats, or were refused.
                self._end(batch)
            elif any(each.operation_id in self._cancelling for each in batch.commands):
                self._give_back(batch, "")
            else:
                self.dispatched(batch)

    def _forget_unborn(self, batch: Batch) -> None:
        self._unborn = {index: each for index, each in self._unborn.items() if each is not batch}

    # -- starting -----------------------------------------------------------------------------------

    def _awaits_cancel(self, commands: list[CommandRecord]) -> bool:
        """Whether an operator or a state machine has asked to cancel one of these commands, and that is pending."""
        machine = self._context.machine
        if machine.cancelling and any(is_being_cancelled(machine, each) for each in commands):
            return True
        if not (cancelled := machine.unplaced.cancellations):
            return False
        return any(each.operation_id in cancelled for each in commands)

    def _may_run_before_commit(self, commands: list[CommandRecord]) -> bool:
        if self._awaits_cancel(commands):
            return False
        if self._cancelling and any(each.operation_id in self._cancelling for each in commands):
            return False
        # A command that may kill this process must have its attempt on record, or it would never run out of attempts.
        return commands[0] not in self.queue.apart and not any(map(_WAITS, commands))

    def _may_defer(self, commands: list[CommandRecord]) -> bool:
        """Whether the batch's log entries may wait for the next log write. A crash is then more likely to lose them."""
        if self._cluster_time_ns() >= self._busy_until_ns:
            return False
        # If a dispatch entry is lost, its attempt is not counted. The count must be exact in two cases. At a resource
        # that deduplicates by lane position, it decides whether a redrive is safe. For a command from an earlier term,
        # it decides when to give up in case the command is crashing leaders.
        term = self._authority.token.term
        return not capabilities(self._resource).dedupes_by_position and set(map(_TERM, commands)) == {term}

    def _start(self, commands: list[CommandRecord]) -> Batch:
        machine, term = self._context.machine, self._authority.token.term
        batch, now_ns = Batch(commands, []), self._proposer.latest_time_ns()
        rows: list[Any] = []  # Plain tuples are encoded like named ones, and are faster to make.
        server, may_be_redone = self._ledger.checked_server, machine.losses.by_number and self._ledger.is_possible
        may_be_reused = machine.retention.reuse_after_ns and capabilities(self._resource)._has_ledger
        for each in commands:
            age_ns = 0
            # A command that was submitted in this term and never attempted is the common case, and leaves no doubt.
            is_new = not each.attempt and each.term == term and not each.maybe_applied
            if not is_new and (doubt := may_have_been_applied(machine, each, term)):
                batch.doubts[each.index], age_ns = doubt, self._age_ns(each)
            redoes = redone_execution(machine, each, is_retry=not is_new) if may_be_redone else ""
            reuse = reuse_of(machine, each, self._reports.start) if may_be_reused else None
            batch.attempts.append(attempt_of(each, each.attempt + 1, age_ns, now_ns, server, redoes, reuse))
            rows.append((each.index, each.attempt + 1))
        # A fenced resource checks the token and the id atomically with the effect. So the batch can safely be executed
        # before its dispatch entry commits.
        batch.before_commit = self._resource.guarantee is Guarantee.FENCED and self._may_run_before_commit(commands)
        batch.deferred = batch.before_commit and self._may_defer(commands)
        self._running += 1
        self._batches.add(batch)
        if commands[0] in self.queue.apart:
            self._context.running_apart = batch
        self._dispatches.add(batch, rows, deferred=batch.deferred)
        return batch

    def _execute(self, batch: Batch) -> None:
        if not self._authority.valid():
            # The leader's lease has lapsed. This node may regain it, so put the commands back in the queue.
            self._give_back(batch, "the leader had not heard a quorum when it was due")
            return
        given_up: list[AttemptOutcome | None] = [None] * len(batch.commands)
        if batch.doubts or self._reports.is_restored:
            given_up = [self._given_up(each, batch.doubts.get(each.index)) for each in batch.commands]
        # A command whose cancellation was requested is never executed. If it cannot have been applied, recording it as
        # not attempted completes the cancellation.
        if any(given_up) or any(map(_CANCEL_NS, batch.commands)) or self._has_missed_deadline(batch):
            self._executed(batch, [outcome or _SKIPPED for outcome in given_up], None)
            return
        authority, resource, traced = self._authority, self._resource, has_opentelemetry()
        successors = self._reports.successors(batch.commands)

        async def execute() -> list[AttemptOutcome]:
            try:
                dropped = await self._reports.overtaken(successors) if successors and not authority.revoked else {}
                # The look-up or another handler may have delayed this call, so check again that this node leads. Only
                # the revocation flag is checked, because the lease may be read only on the node's thread.
                if dropped or authority.revoked:
                    return [dropped.get(each.operation_id, _SKIPPED) for each in batch.attempts]
                if traced:
                    return await execute_with_spans(resource, authority.token, authority.holder, batch.attempts)
                answer = await resource.execute(authority.token, authority.holder, batch.attempts)
                return checked(resource.name, answer, len(batch.attempts))
            except FenceError, ResourceUnavailable, OSError:
                raise
            except Exception as error:
                outcome = await diagnose(resource, batch.attempts, error)
                if outcome is None:
                    raise
                _LOG.warning("effect batch failed", resource=resource.name, error=error, commands=1)
                return [outcome]

        def completed(outcomes: list[AttemptOutcome] | None, error: BaseException | None) -> None:
            self._managed.measures.ended(begun_ns)
            self._executing -= 1
            self._managed.executing -= 1
            self._executed(batch, outcomes, error, called=True)

        self._executing += 1
        self._managed.executing += 1
        begun_ns = self._managed.measures.begun(batch.attempts)
        # A span's exporter may block, and so may a wrapper that passes on the members of another resource.
        only_waits = isinstance(resource, Capabilities) and resource._has_own_thread and not traced
        self._context.runtime.run(execute, completed, only_waits=only_waits)

    def _has_missed_deadline(self, batch: Batch) -> bool:
        """Whether a deadline has passed while the batch waited for its dispatch entry."""
        if batch.before_commit:
            return False
        latest_ns = self._proposer.latest_time_ns()
        return any(0 < each.deadline_ns <= latest_ns for each in batch.commands)

    def _age_ns(self, command: CommandRecord) -> int:
        """An upper bound on the time since the command's first attempt, given that clocks may disagree. Never 0."""
        inherited = command.term != self._authority.token.term
        latest_ns = self._cluster_time_ns() + (self._context.node_loop.time_uncertainty_ns() if inherited else 0)
        return max(max(latest_ns, self._proposer.latest_time_ns()) - began_ns(command), 1)

    def _given_up(self, command: CommandRecord, doubt: Doubt | None) -> AttemptOutcome | None:
        """The outcome of a command that goes in doubt instead of being sent."""
        if self.restored and command.lane_position in self.restored.passed:
            return AttemptOutcome(AttemptStatus.DOUBT, b"", PASSED, False)._because(Cause.PASSED)
        why = ""
        if self._reports.is_restored and self._resource.guarantee is not Guarantee.FENCED:
            why = self._reports.why_not_sent(command, self.retry_horizon_ns)
        if not why and doubt is not None:
            why = self._why_not_repeated(command, doubt)
        return AttemptOutcome(AttemptStatus.DOUBT, b"", why, False) if why else None

    def _why_not_repeated(self, command: CommandRecord, doubt: Doubt) -> str:
        """Why a command that may have been applied must not be repeated. Empty if a repeat is safe."""
        guarantee = self._resource.guarantee
        if command.cancel_ns:
            return "asked to be cancelled, and an attempt may have been applied"
        if self._policy.of(command.effect).crashes_leaders(command):
            return "too many attempts were lost with their leader; it may have been applied"
        if guarantee is Guarantee.NAKED:
            return "an attempt may have been applied, and the resource would not recognise a repeat"
        merely_inherited = guarantee is Guarantee.FENCED and doubt is Doubt.EARLIER_LEADER
        if not merely_inherited and 0 < self._dispatch_policy.horizon_ns < self._age_ns(command):
            return "an attempt may have been applied, and its idempotency key may have expired"
        return ""

    def _executed(
        self, batch: Batch, outcomes: list[AttemptOutcome] | None, error: BaseException | None, *, called: bool = False
    ) -> None:
        """Handle a batch's outcomes on the node's loop. ``called`` is true if the resource was really called."""
        self._gathering.ended(batch)
        if self._suspended or not self._gathering.is_waiting:
            self._proposer.wake()
        if self._authority.is_deposed_by(error):
            # This leader is deposed. The commands have not failed, and its successor will take them over.
            if isinstance(error, StaleLeader):
                self._managed.measures.refused.append((self._authority.token, batch.attempts))
            self._end(batch)
            self._on_trouble(error)
            return
        if error is not None:
            outcomes = [self._outcome_of(batch, error)] * len(batch.attempts)
        assert outcomes is not None
        if any(each.status != _SUCCEEDED for each in outcomes):
            outcomes = list(map(judged, batch.commands, outcomes))
        batch.outcomes = outcomes
        succeeded, now = self._managed.measures.judged(outcomes), self._cluster_time_ns()
        if called:
            self._observe(batch, error, now)
            if succeeded < len(outcomes):
                self._context.unanswered.update(batch.unanswered())
                for attempt, outcome in zip(batch.attempts, outcomes, strict=True):
                    if isinstance(outcome, Overrun):
                        outcome.late_result.add_done_callback(partial(self._returned_late, attempt))
        if isinstance(error, (ResourceUnavailable, FenceError)):
            self._on_trouble(error)
        self._propose_outcomes(batch, succeeded, now)

    def _returned_late(self, attempt: Attempt, result: Future[bytes]) -> None:
        """Called on the thread of a call that has succeeded after its timeout. This term may be over by then."""
        success = LateSuccess(attempt, result.result())
        report = self._proposer.guarded(self._context.on_late)
        with suppress(RuntimeError):  # The node has stopped, and its loop is closed.
            self._context.loop.call_soon_threadsafe(report, self._resource.name, self._authority.token, [success])

    def _observe(self, batch: Batch, error: BaseException | None, now: int) -> None:
        outcomes = batch.outcomes
        if any(map(_ERROR, outcomes)):  # An unknown field says nothing about the target, and must delay no others.
            outcomes = [_SKIPPED if lacks_field(each) else each for each in outcomes]
        self.breakers.ended(batch.commands, outcomes, now, naked=self._resource.guarantee is Guarantee.NAKED)
        if shown := self.health.record(batch.commands, outcomes, now):
            remedy = getattr(error, "next_step", "") or shown._remedy
            if remedy := remedy or capabilities(self._resource).remedy(storable(shown.error)):
                self.health.advise(storable(str(remedy)))

    def _outcome_of(self, batch: Batch, error: BaseException) -> AttemptOutcome:
        """What an exception from ``execute`` means for each attempt of the batch."""
        guarantee, text = self._resource.guarantee, text_of(error)
        _LOG.warning("effect batch failed", resource=self._resource.name, error=error, commands=len(batch.attempts))
        outage = isinstance(error, OUTAGES)
        blamed = not isinstance(error, FenceError) and self.breakers.blames(batch.commands, outage=outage)
        if is_definite(error):
            status = AttemptStatus.RETRY if blamed else AttemptStatus.NOT_ATTEMPTED
        elif blamed or guarantee is Guarantee.NAKED or (guarantee is Guarantee.KEYED and outage):
            status = AttemptStatus.UNKNOWN
        else:
            # The resource recognises a repeat, so the unanswered attempt need not count against the retry limit.
            status, batch.no_response = AttemptStatus.NOT_ATTEMPTED, True
        batch.raised = True
        outcome = AttemptOutcome(status, b"", text, False)
        return outcome._because(error.cause) if isinstance(error, CallLost) else outcome

    def _give_back(self, batch: Batch, why: str) -> None:
        """Record the batch as not attempted."""
        outcome = AttemptOutcome(AttemptStatus.NOT_ATTEMPTED, b"", why, False)
        self._executed(batch, [outcome] * len(batch.attempts), None)

    def _propose_outcomes(self, batch: Batch, succeeded: int, now: int) -> None:
        if self._authority.revoked:
            # A deposed leader cannot propose. Keep the successes in case this node leads again.
            self._end(batch)
            self.late(batch)
            return
        if marks := self._reports.resubmitted(batch):
            self._dispatches.flush()  # A mark counts only for a command that is dispatched.
            propose(self._proposer, Outcome(self._resource.name, self._authority.token, marks))
        refusal_is_definite = capabilities(self._resource).refusal_is_definite and not batch.raised
        rows: list[Any] = [
            (command.index, attempt.number, _SUCCESS, outcome.result, "", 0)
            if outcome.status == _SUCCEEDED
            else judge(
                command,
                attempt.number,
                outcome,
                guarantee=self._resource.guarantee,
                policy=self._policy.of(command.effect),
                cluster_time_ns=now,
                randomness=self._context.randomness,
                suspended=self._suspended,
                no_response=batch.no_response,
                refusal_is_definite=refusal_is_definite and not predates_guarantee(self._context.machine, command),
                doubt=batch.doubts.get(command.index, Doubt.NONE),
                horizon_ns=self.retry_horizon_ns,
                run=self._context.machine.runs.get(command.index),
            )
            for command, attempt, outcome in zip(batch.commands, batch.attempts, batch.outcomes, strict=True)
        ]
        if succeeded:
            self._on_success()
            self._batch_max = min(2 * self._batch_max, self._resource.batch_limit)
        if succeeded == len(rows):
            # A success is valid however late it is applied. So collect these rows for ``pump`` to propose.
            self._outcomes.add(batch, rows, deferred=batch.deferred and not self._context.outcomes_awaited())
        else:
            self._outcomes.propose_now(batch, rows)
        self._running -= 1
        if succeeded == len(batch.outcomes):
            # The effects are durable at the resource, which recognises them if they are repeated after a crash. So the
            # next commands in their lanes can start before the outcomes commit.
            self._release_lanes(batch)
            self._busy_until_ns = now + BUSY_NS

    def late(self, batch: Batch) -> None:
        """Keep the successes of a batch whose outcomes could not be committed."""
        self._remove(batch)
        successes = [
            LateSuccess(attempt, outcome.result)
            for attempt, outcome in zip(batch.attempts, batch.outcomes, strict=True)
            if outcome.status == AttemptStatus.SUCCEEDED
        ]
        if successes:
            self._context.on_late(self._resource.name, self._authority.token, successes)

    def changed(self, command: CommandRecord) -> None:
        """Update the queue after an entry that this dispatcher did not propose finished a command or
        made it startable.
        """
        if command.state in TERMINAL:
            self._forget((command,))
        self.queue.changed(command)

    def prepare_to_cancel(self, operation_id: str) -> None:
        """From now on, the command is executed only after its dispatch entry has committed."""
        self._cancelling.add(operation_id)

    def between_attempts(self, command: CommandRecord, then: Callable[[], None]) -> None:
        """Prepare to cancel the command, and call ``then`` once none of its attempts lacks an applied outcome."""
        self.prepare_to_cancel(command.operation_id)
        for batch in self._batches:
            if command in batch.commands:
                batch.afterwards.append(partial(self.between_attempts, command, then))
                return
        then()

    def _end(self, batch: Batch) -> None:
        self._running -= 1
        self._remove(batch)

    def _remove(self, batch: Batch) -> None:
        self._batches.discard(batch)
        if self._context.running_apart is batch:
            self._context.running_apart = None

    def _release_lanes(self, batch: Batch) -> None:
        for lane in dict.fromkeys(filter(None, map(_LANE, batch.commands))):
            self.queue.release_lane(lane, [])
        batch.released = True

    # -- applied entries ---------------------------------------------------------------------------

    def dispatched(self, batch: Batch) -> None:
        """Called when the batch's dispatch entry is applied. Executes the batch if it was waiting for that entry."""
        if batch.is_early:
            self._early.append(batch)
            self._proposer.observe_turn()
        elif not batch.before_commit:
            live = all(
                command.state is CommandState.DISPATCHED
                and command.attempt == attempt.number
                and command.payload == attempt.payload  # An operator may have corrected a follow-up.
                and command.token == self._authority.token
                for command, attempt in zip(batch.commands, batch.attempts, strict=True)
            )
            gate = self._context.gate
            waits = (
                self.paused
                or self._context.gate_closed
                or self._awaits_cancel(batch.commands)
                or (gate.withholds and any(map(gate.why_withheld, batch.commands)))
            )
            if live and (waits or not self.rate.may_send(len(batch.commands), self._cluster_time_ns())):
                self._give_back(batch, "")
            elif live:
                self._execute(batch)
            else:
                self._give_back(batch, "its dispatch was overtaken")

    def finished(self, batch: Batch) -> None:
        """Called when the batch's outcome entry is applied. Queues the commands that need another attempt."""
        self._remove(batch)
        for callback in batch.afterwards:
            callback()
        if self._cancelling or self._context.unanswered:
            self._forget([command for command in batch.commands if command.state in TERMINAL])
        unknown, unparked = self.queue.unknown_fields, []
        if unknown or any(map(_ERROR, batch.outcomes)):
            unparked = unknown.attempted(
                batch.commands, batch.outcomes, needs_scout=capabilities(self._resource)._has_workers
            )
        self.queue.release(batch.commands, lanes_released=batch.released)
        self.queue.unpark(unparked)

    def _forget(self, ended: Sequence[CommandRecord]) -> None:
        for command in ended:
            self._cancelling.discard(command.operation_id)
            if command.state is CommandState.SUCCEEDED or not command.maybe_applied:
                self._context.unanswered.pop(command.index, None)

    def _dispatch_lost(self, batch: Batch) -> None:
        # A batch that did not wait for its dispatch entry is already executing, and ends when the resource answers.
        if not batch.before_commit:
            self._forget_unborn(batch)
            self._end(batch)
