"""One term of leadership: passes the no-op barrier, activates every resource, and feeds their queues."""

from collections.abc import Callable, Sequence
from typing import Any

from ...base.token import FIRST_INCARNATION
from ...raft.core.entry import Entry
from ..capabilities import capabilities
from ..resource import QueryResult
from ..state.changes import NewCommands, in_log_order
from ..state.codec import (
    ABANDON,
    CANCEL,
    ENQUEUE,
    INTERVENTIONS,
    PLACE,
    REDO,
    REDRIVE,
    RESOLVE,
    RETRY,
    Dispatch,
    DispatchRow,
    Election,
    Outcome,
    OutcomeRow,
)
from ..state.command_state import CommandState
from ..state.record import TERMINAL, CommandRecord
from ..state.runs import has_expired
from ..state.transitions import AttemptVerdict
from ..status import Cause
from .activation import ActivationState, StageClock
from .authority import Authority
from .barrier import NoOpBarrier
from .calls.timeouts import ASK_TIMEOUT_S
from .context import EffectsContext
from .deadlines import Deadlines
from .early import dispatch_early
from .follow_ups import FollowUps
from .ledger_check import LedgerCheck
from .proposing import propose
from .resource_session import ResourceSession
from .restored_lanes import was_passed
from .scans import Scan, Scans
from .sources import MOMENTARY
from .unrecorded import UnrecordedAttempts

_IN_DOUBT = CommandState.IN_DOUBT


class Tenure:
    """Created when this node is elected, and revoked for good when it is deposed."""

    def __init__(self, context: EffectsContext, authority: Authority, stages: StageClock) -> None:
        self.authority = authority
        self.token = authority.token
        self.recovered = False
        """Whether this node has applied everything that earlier leaders committed."""
        self.hold: Cause | None = None
        """Set while the cluster is held. Operators are answered, but nothing is claimed, executed or expired."""
        self._context = context
        context.unanswered.clear()
        context.gate_closed = None
        context.running_apart = None
        self._stages = stages
        self._barrier = NoOpBarrier(context.node_loop.term_start_index())
        self._draining = False
        self._nothing_waited = False
        """Whether no command was waiting when the resources became active.

        The failover's first-effect stage is then timed from the arrival of the first command.
        """
        self._scans = Scans()
        """The scans in progress. They advance only at the end of a turn, when :meth:`applied` has seen every entry."""
        self._recorded: list[str] = []
        self._deadlines = Deadlines(context.machine, self.token, context.node_loop)
        self._follow_ups = FollowUps(context, self.token, self._before_cancel)
        self._unrecorded: UnrecordedAttempts | None = None
        self._sessions = {name: self._new_session(name) for name in context.resources}

    def _new_session(self, name: str) -> ResourceSession:
        return ResourceSession(
            name,
            self._context,
            self.authority,
            on_claimed=self._claimed,
            on_activation_applied=lambda session: self._scans.add(self._activate(session)),
            on_success=self._executed,
        )

    def renew(self, name: str) -> None:
        """Update the sessions after a reload added, replaced or removed a resource. Its old session must be idle."""
        if not self._sessions:  # Time spent without any resource does not count towards the failover.
            self._stages.begun("fence", self._context.clock.monotonic_ns())
        if (previous := self._sessions.pop(name, None)) is not None:
            previous.retire()
        if name in self._context.resources:
            session = self._sessions[name] = self._new_session(name)
            if self.recovered:
                session.take_over(previous)
                self.record_definitions()
                session.claim()

    # -- applied entries ---------------------------------------------------------------------------

    def applied(self, entries: list[Entry], results: list[Any]) -> None:
        if self._unrecorded is None:
            # The leader is still catching up. It scans all commands afterwards, including those of these entries.
            for session in self._sessions.values():
                session.enter(ActivationState.RECOVERING)
            self._barrier.note_applied(entries[-1].index)
            self._recover()
        elif any(results):
            for session in self._sessions.values():
                session.dispatcher.adopt_early()
            for change in in_log_order(entries, results):
                if isinstance(change, NewCommands):
                    self._submitted(change.commands)
                else:
                    self._changed(change.entry_type, change.commands)

    def _recover(self) -> None:
        """Take over the commands of earlier leaders, if the time has come. Nothing is claimed or executed before."""
        if not self._barrier.is_passed:
            return
        if self.token.incarnation > FIRST_INCARNATION and not self._context.node_loop.knows_time():
            return  # Wait for cluster time, which is needed to tell which commands were due before the restore.
        if self.token.incarnation > FIRST_INCARNATION and self._follow_ups.has_inherited:
            self._follow_ups.enqueue()
            # The earlier incarnation may have executed the waiting follow-ups too. They can be marked as possibly
            # applied only once they have a log index, so wait for that.
            return
        self.hold = self._context.permits.hold
        self.record_definitions()
        self._unrecorded = UnrecordedAttempts(self._context, self.token, self._deadlines.watch, self._stopping)
        if self.token.incarnation == FIRST_INCARNATION:
            # The cluster was never restored, so no commands need to be marked as possibly applied first.
            self._begin_acting()
        else:
            self._context.late.propose()
        self._scans.add(self._scan_inherited(self._unrecorded))

    def _before_cancel(self, command: CommandRecord) -> None:
        """After a restore, a state machine's cancellation can come before the scan that marks the commands."""
        if self._unrecorded is not None:
            self._unrecorded.before_cancel(command)
        if self._unrecorded is None or self.hold:
            UnrecordedAttempts(self._context, self.token, lambda _: None, self._stopping).mark_if_inherited(command)

    def _scan_inherited(self, unrecorded: UnrecordedAttempts) -> Scan:
        if not self.hold:
            yield from unrecorded.scan_unfinished()
        yield from unrecorded.scan_dead()
        if not self.recovered:
            self.record_definitions()  # A reload may have finished during the scan.
            self._begin_acting()

    def _begin_acting(self) -> None:
        self.recovered = True
        self._stages.reached("catch-up", self._context.clock.monotonic_ns())
        # Propose the successes that this node could not record in an earlier term before any activation entry. The
        # activation would otherwise put their commands in doubt or repeat them.
        self._context.late.propose()
        self._follow_gate(first=True)

    def _follow_gate(self, *, first: bool = False) -> None:
        """Claim the resources, unless the gate is closed."""
        closed = self.hold or self._context.gate.why_closed(self.token)
        if first or closed != self._context.gate_closed:
            self._context.gate_closed = closed
            self._block_or_unblock()
            for session in self._sessions.values():
                session.claim()

    def check_ledgers(self) -> None:
        """Look for lost effects at each resource that has a ledger, before its next command starts."""
        for session in self._sessions.values():
            session.ledger_check.require()
        self._context.node_loop.wake()

    def is_checking_ledger(self, resource: str) -> bool:
        return resource in self._sessions and self._sessions[resource].ledger_check.is_due

    def is_unavailable(self, resource: str) -> bool:
        """Whether an error or a block keeps the resource from being activated."""
        return resource in self._sessions and bool(self._sessions[resource].last_error)

    def ledger_check(self, resource: str) -> LedgerCheck | None:
        return self._sessions[resource].ledger_check if resource in self._sessions else None

    def mark_unrecorded(self, commands: list[CommandRecord]) -> None:
        """Record that an earlier incarnation may have executed these commands, which were not in the backup."""
        assert self._unrecorded is not None
        self._unrecorded.mark_late(commands)

    def earlier_incarnation_reached(self, time_ns: int) -> None:
        """See :meth:`UnrecordedAttempts.reached`."""
        assert self._unrecorded is not None
        self._unrecorded.reached(time_ns)

    def _activate(self, session: ResourceSession) -> Scan:
        """Fill the resource's queue and activate the resource. Starts when its activation entry is applied."""
        if session.filling:
            return  # Another scan is filling this session's queue, and will activate the session.
        if not session.filled:  # After an outage, the queue is already filled.
            yield from session.fill()
        if session is not self._sessions.get(session.name):
            return  # A reload has replaced the session meanwhile.
        if session.activate(self._draining) and all(each.filled for each in self._sessions.values()):
            self._reconciled()

    def record_definitions(self) -> None:
        """Put this node's ``on_end`` definitions into the log."""
        self._follow_ups.record_definitions()
        self._block_or_unblock()

    def _block_or_unblock(self) -> None:
        closed = self._context.gate_closed
        for session in self._sessions.values():
            if closed and closed is not MOMENTARY:
                if session.blocked != closed:
                    session.block(closed)
            elif session.blocked:
                session.unblock()

    def delivered(self, operation_id: str, entry_index: int) -> None:
        if self._unrecorded is not None:
            self._unrecorded.delivered(operation_id, entry_index)

    def _submitted(self, commands: list[CommandRecord]) -> None:
        if self._unrecorded is not None:
            self._unrecorded.mark_new(commands)
        for command in commands:
            if command.deadline_ns:
                self._deadlines.watch((command,))
            session = self._sessions.get(command.resource)
            if session is not None and session.filled:
                if self._nothing_waited:
                    self._nothing_waited = False
                    self._stages.begun("first-effect", self._context.clock.monotonic_ns())
                session.dispatcher.queue.offer(command)

    def _changed(self, kind: int, commands: list[CommandRecord]) -> None:
        """Update the queue after an entry changed these commands, which all belong to one resource.

        Entries that the dispatcher proposed are handled by the dispatcher itself.
        """
        if kind == RESOLVE:
            # Watch the deadlines again: a deadline that passed while its command was in doubt is no longer watched.
            self._deadlines.watch(commands)
        session = self._sessions.get(commands[0].resource)
        if session is None:
            return
        has_queue = session.filled or session.filling
        affects_queue = kind in INTERVENTIONS or kind in (PLACE, ENQUEUE) or session.dispatcher.queue.has_blocked_lanes
        for command in commands if affects_queue else [each for each in commands if each.state is _IN_DOUBT]:
            if has_queue and kind in (REDRIVE, REDO):
                session.dispatcher.queue.redriven(command, offer=session.filled)
            elif kind == RETRY:
                session.retry_now(command)
            elif has_queue and affects_queue and (command.state in TERMINAL or kind in (RESOLVE, CANCEL, ABANDON)):
                session.dispatcher.changed(command)  # Any other change leaves the command at its place in the queue.
            if command.state is _IN_DOUBT:
                session.resolver.consider((command,))

    # -- operator requests ------------------------------------------------------------------------

    def prepare_to_cancel(self, command: CommandRecord) -> None:
        """Call this before proposing an entry that cancels or changes the command. See the dispatcher's method."""
        if self._unrecorded is not None:
            self._before_cancel(command)
        self._stopping(command)

    def _stopping(self, command: CommandRecord) -> None:
        session = self._sessions.get(command.resource)
        if session is not None:
            session.dispatcher.prepare_to_cancel(command.operation_id)

    def retry_now(self, command: CommandRecord) -> bool:
        """Make a due command the next probe of its effect. Returns whether the effect's breaker was holding it."""
        session = self._sessions.get(command.resource)
        now_ns = self._context.node_loop.cluster_time_ns()
        if session is None or not session.dispatcher.breakers.ready_at_ns(command, now_ns):
            return False
        session.retry_now(command)
        self._context.node_loop.wake()
        return True

    def withdraw(self, command: CommandRecord, then: Callable[[], None]) -> None:
        """Stop retrying a command and put it in doubt. If an attempt is running, wait for that attempt to end first.

        ``then`` is called afterwards. By the time an entry that ``then`` proposes is applied, the command is in doubt.
        """

        def put_in_doubt() -> None:
            # An outcome needs a dispatched command, so record an attempt that is never executed.
            name, attempt = command.resource, DispatchRow(command.index, command.attempt + 1)
            row = OutcomeRow(*attempt, AttemptVerdict.IN_DOUBT, b"", "not executed: withdrawn by an operator", 0)
            propose(self._context.node_loop, Dispatch(name, self.token, [attempt]), Outcome(name, self.token, [row]))
            then()

        if session := self._sessions.get(command.resource):
            session.dispatcher.between_attempts(command, put_in_doubt)
        else:
            put_in_doubt()

    def ask(self, command: CommandRecord, heard: Callable[[QueryResult | None], None]) -> None:
        """Ask the resource whether the command was applied. ``heard`` receives None if there is no quick answer."""
        session = self._sessions.get(command.resource)
        if session is not None and session.resolver.can_ask:
            session.resolver.ask(command, heard, ASK_TIMEOUT_S)
        else:
            heard(None)

    def can_soon_ask(self) -> bool:
        """Whether it is worth waiting a moment before :meth:`ask`, because a resource is about to become active."""
        return any(session.can_soon_ask for session in self._sessions.values())

    def session(self, name: str) -> ResourceSession | None:
        return self._sessions.get(name)

    def has(self, name: str) -> bool:
        return name in self._sessions

    def dedupes_by_position(self, name: str) -> bool:
        """Whether the resource recognises a repeated command only by its lane position."""
        return name in self._sessions and capabilities(self._sessions[name].resource).dedupes_by_position

    def keeps_its_place(self, command: CommandRecord) -> bool:
        """Whether a redrive should leave the command at its lane position, because its lane has waited for it."""
        session = self._sessions.get(command.resource)
        blocks = session is None or session.dispatcher.queue.dead_blocks
        has_waited = blocks and bool(command.lane) and not (was_passed(command) or has_expired(command))
        return has_waited and command.state is CommandState.DEAD

    def claim_again(self, name: str, *, anew: bool = False) -> None:
        """Claim a resource's fence again, as after its restore. With ``anew``, a target that is gone is created."""
        self._sessions[name].starts_anew = anew
        self._sessions[name].dispatcher.suspend()
        self._sessions[name].claim()

    # -- dispatch ----------------------------------------------------------------------------------

    def pump(self) -> int:
        """Start whatever is ready. Returns the cluster time at which more is due, or 0."""
        if self.hold and self.recovered and not self._context.permits.hold:
            # The cluster has just been released. The old cluster may have run until now, and executed commands that
            # came due during the hold. So the recovery of unfinished commands starts again.
            self.hold, self.recovered, self._unrecorded = None, False, None
            self._stages.begun("fence", self._context.clock.monotonic_ns())
        if self._unrecorded is None:
            self._recover()  # It may have been waiting for cluster time to become known.
        scanning = self._scans.advance()
        if self.recovered:
            self._follow_gate()
            if not self._follow_ups.is_current:
                self.record_definitions()
            self._follow_ups.enqueue()
        if self.recovered and self._sessions:  # A node without resources does not propose a retention.
            self._deadlines.settle(self._context.retention)
        now_ns, cleared_ns = self._context.node_loop.cluster_time_ns(), self._context.gate.cleared_ns
        expires = self.recovered and not self._context.gate_closed
        earliest = self._deadlines.pump(now_ns, cleared_ns) if expires else 0
        for session in self._sessions.values():
            wake_ns = session.pump(now_ns)
            if wake_ns and (not earliest or wake_ns < earliest):
                earliest = wake_ns
        for session in self._sessions.values():
            session.pruner.pump()
        if batch := self._context.running_apart:  # Every other resource is asked first for the next such call.
            name = batch.commands[0].resource
            self._sessions[name] = self._sessions.pop(name)
        return now_ns if scanning else earliest

    def before_write(self, proposals: Sequence[tuple[int, bytes]], first_index: int) -> None:
        if free := {name: each.dispatcher for name, each in self._sessions.items() if each.dispatcher.free_calls}:
            dispatch_early(free, proposals, first_index)

    def has_come_due(self, since_ns: int) -> bool:
        """Whether a command waits for the sources to be read, and its not-before time is after ``since_ns``."""
        queues = (each.dispatcher.queue.uncleared_ns for each in self._sessions.values())
        return max((self._deadlines.uncleared_ns, *queues)) > since_ns

    def _claimed(self) -> None:
        if all(each.state in (ActivationState.RECONCILING, ActivationState.ACTIVE) for each in self._sessions.values()):
            self._stages.reached("fence", self._context.clock.monotonic_ns())

    def _reconciled(self) -> None:
        if not self._stages.has("reconcile"):
            self._stages.reached("reconcile", self._context.clock.monotonic_ns())
            self._nothing_waited = not any(self._context.machine.pending.get(each) for each in self._sessions)
        self._record_election()

    def _executed(self) -> None:
        if not self._stages.has("first-effect"):
            self._stages.reached("first-effect", self._context.clock.monotonic_ns())
            self._record_election()

    def _record_election(self) -> None:
        """Record how long this failover's stages have taken so far."""
        stages = self._stages.seconds()
        names = [stage.stage for stage in stages]
        if names == self._recorded or "reconcile" not in names:
            return
        self._recorded = names
        entry = Election(self._context.node_id, self.authority.token, stages)
        propose(self._context.node_loop, entry)

    # -- drain and revocation ----------------------------------------------------------------------

    def drain(self) -> None:
        self._draining = True
        for session in self._sessions.values():
            session.dispatcher.suspend()
            if session.state is ActivationState.ACTIVE:
                session.enter(ActivationState.DRAINING)

    def resume(self) -> None:
        """Undo :meth:`drain`."""
        self._draining = False
        for session in self._sessions.values():
            if session.state is ActivationState.DRAINING:
                session.enter(ActivationState.ACTIVE)
                session.dispatcher.resume()

    @property
    def idle(self) -> bool:
        """Whether no effect is running and every outcome is applied."""
        return all(session.dispatcher.idle for session in self._sessions.values())

    def revoke(self) -> None:
        self.authority.revoke()
        for session in self._sessions.values():
            session.revoke()
