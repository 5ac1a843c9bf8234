"""Activates a node's resources while it leads: holds one :class:`Tenure` per term of leadership."""

import asyncio
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from msgspec import UNSET

from ...base.logs import get_logger
from ...base.replies import Token
from ...base.token import FencingToken
from ...base.values import suggested
from ...raft.core.entry import Entry
from ...raft.core.events import Role, RoleChange, TransferBegun, TransferEnded
from ...raft.node.observers import LoopObserver
from ...raft.ports import Clock, Randomness
from ...raft.reports import Pause
from ..capabilities import capabilities
from ..resource import Resource
from ..state.backlog import Backlog
from ..state.backlog_limits import Limits
from ..state.cancelling import is_being_cancelled
from ..state.changes import Changes
from ..state.codec import Retention
from ..state.command_state import CommandState
from ..state.machine import OutboxMachine
from ..state.on_end import OnEndByEffect
from ..state.record import CommandRecord
from ..status import BlockedLanes, Paused, ResourceActivation, ResourceStatus
from .activation import ActivationState, StageClock
from .authority import Authority
from .calls.runtime import EffectsRuntime, GuardedRuntime
from .context import EffectsContext
from .definition import Definition
from .explanations import own_reason, pause_warnings, unread_reason
from .late_successes import LateSuccess
from .limits import backlog_status
from .modes import seen_mode
from .permits import Permits
from .proposing import NodeLoop
from .replacements import Replacements
from .resource_session import ResourceSession
from .sources import SourceGate
from .tenure import Tenure

_LOG = get_logger("fencepost.effects")

STEP_DOWN_DRAIN_NS = 35_000_000_000
"""How long a leader that cannot reach a resource waits for its running calls. It exceeds their default timeout."""


class EffectsCoordinator(LoopObserver):
    """Runs effects while the node leads."""

    def __init__(
        self,
        *,
        node_id: str,
        holder: str,
        incarnation: int,
        node_loop: NodeLoop,
        machine: OutboxMachine,
        runtime: EffectsRuntime,
        clock: Clock,
        randomness: Randomness,
        loop: asyncio.AbstractEventLoop,
        pauses: Callable[[], Mapping[str, Pause]],
        outcomes_awaited: Callable[[], bool],
        retention: Retention,
        foreign_on_end: OnEndByEffect,
        permits: Permits | None = None,
    ) -> None:
        """``holder`` identifies this process, also across restarts. The resources come from :meth:`redefine`."""
        self.holder = holder
        self.permits = permits or Permits()
        self._incarnation = incarnation
        self._node_loop = node_loop
        self._machine = machine
        self.runtime = GuardedRuntime(runtime, node_loop.guarded)
        self._clock = clock
        self._loop = loop
        self._stages = StageClock()
        self._following_since = clock.monotonic_ns()
        """When this node started, or last stopped leading."""
        self._stages.start(self._following_since)
        self._tenure: Tenure | None = None
        self._wake_timer: asyncio.TimerHandle | None = None
        self._wake_at_ns = 0
        self._drains = 0
        """The number of drains in progress."""
        self._when_idle: list[Callable[[], None]] = []
        self._handing_over = False
        self._step_down_at_ns = 0
        """The monotonic time at which the drain before a step-down ends; 0 if there is no such drain."""
        self._context = EffectsContext(
            node_id=node_id,
            node_loop=node_loop,
            machine=machine,
            pauses=pauses,
            outcomes_awaited=outcomes_awaited,
            retention=retention,
            runtime=self.runtime,
            clock=clock,
            randomness=randomness,
            loop=loop,
            on_late=self._keep_late,
            permits=self.permits,
        )
        self.managed = self._context.resources
        self.replacements = Replacements(self._context, foreign_on_end)
        self.measures = self.replacements.measures
        self.stale_refusals = self._context.stale_refusals
        """For each resource, how often it has refused this node's token since the node started."""

    def redefine(self, changes: Mapping[str, Definition | None]) -> None:
        """Add or replace resources, or remove those that are None, each once its running calls have ended.

        If this node leads, the new ``on_end`` definitions apply to every command that ends from now on.
        """
        self.replacements.request(changes)
        if self.acting is not None:
            self.acting.record_definitions()

    def set_gate(self, gate: SourceGate) -> None:
        self._context.gate = gate

    @property
    def reloads(self) -> int:
        """A number that rises whenever a resource is added, replaced or removed."""
        return self.replacements.count

    @property
    def resources(self) -> dict[str, Resource]:
        """The adapters that are in use. Readable from any thread."""
        return {name: managed.resource for name, managed in self.managed.copy().items()}

    @property
    def defined_effects(self) -> dict[str, frozenset[str]]:
        """The effects of each resource, including the unusable ones."""
        return {name: managed.definition.effects for name, managed in self.managed.items()}

    # -- LoopObserver -----------------------------------------------------------------------------

    def role_changed(self, change: RoleChange) -> None:
        now = self._clock.monotonic_ns()
        if change.role is Role.LEADER:
            self._stages.reached("elect", now)
            authority = Authority(
                FencingToken(self._incarnation, change.term), self.holder, self._node_loop.holds_lease
            )
            self._tenure = Tenure(self._context, authority, self._stages)
            if self._drains:
                self._tenure.drain()
            return
        if self._tenure is not None:
            self._revoke()
        if change.role in (Role.PRE_CANDIDATE, Role.CANDIDATE):
            # A failover is detected at the pre-vote, or at the candidacy if a leadership transfer skipped the pre-vote.
            if not self._stages.has("detect"):
                self._stages.start(max(self._node_loop.last_leader_contact_ns(), self._following_since))
                self._stages.reached("detect", now)
        elif change.leader:  # Another node leads, so discard the timings of this failover.
            self._stages = StageClock()

    def applied(self, entries: list[Entry], results: list[Any]) -> None:
        if self._tenure is not None:
            self._tenure.applied(entries, results)

    def before_turn_ends(self, now: int) -> None:
        tenure = self._tenure
        if self.replacements.waiting:
            for name, change in self.replacements.advance(tenure).items():
                _LOG.info("resource_reloaded", resource=name, change=change)
        if tenure is None:
            return
        if self._context.step_down_reasons or self._step_down_at_ns:
            self._drain_and_step_down(tenure, now)
        wake_ns = tenure.pump()
        if wake_ns:
            self._arm_wake(wake_ns, self._node_loop.cluster_time_ns())
        if self._when_idle and tenure.idle:
            self._notify_idle()

    def before_write(self, proposals: Sequence[tuple[int, bytes]], first_index: int) -> None:
        """See ``RaftLoop.join_writes``."""
        if self.acting is not None:
            self.acting.before_write(proposals, first_index)

    def delivered(self, operation_id: str, entry_index: int) -> None:
        """See :meth:`UnrecordedAttempts.delivered`."""
        if self._tenure is not None:
            self._tenure.delivered(operation_id, entry_index)

    def commands_changed(self, changes: Changes) -> None:
        pass  # The queues are updated in ``applied`` instead, which gets submissions and changes in log order.

    def transfer_begun(self, transfer: TransferBegun) -> None:
        """Stop starting effects during a leadership transfer, because the next leader's claim would interrupt them."""
        self._handing_over = True
        if self._tenure is not None:
            self._tenure.drain()

    def transfer_ended(self, transfer: TransferEnded) -> None:
        self._handing_over = False
        self._resume()

    def stopped(self) -> None:
        if self._tenure is not None:
            self._revoke()

    # -- drain ------------------------------------------------------------------------------------

    async def drain(self, timeout_s: float) -> bool:
        """Stop dispatching and wait for running effects to commit their outcomes. Returns False on timeout."""
        idle: asyncio.Future[None] = self._loop.create_future()
        self.begin_drain(lambda: None if idle.done() else idle.set_result(None))
        try:
            async with asyncio.timeout(timeout_s):
                await idle
        except TimeoutError:
            return False
        return True

    def begin_drain(self, when_idle: Callable[[], None]) -> None:
        """Stop dispatching until :meth:`end_drain`. Calls ``when_idle`` once no effect runs, or leadership is lost."""
        self._drains += 1
        self._when_idle.append(when_idle)
        if self._tenure is None:
            self._notify_idle()
            return
        self._tenure.drain()
        self._node_loop.wake()

    def end_drain(self) -> None:
        """Resume dispatch, unless another drain is in progress."""
        self._drains -= 1
        self._resume()
        self._node_loop.wake()

    def _drain_and_step_down(self, tenure: Tenure, now: int) -> None:
        """Without the drain, one resource's outage would put the running commands of the others in doubt."""
        reasons = self._context.step_down_reasons
        if not reasons:  # The resource has come back, or a reload has replaced it.
            self._step_down_at_ns = 0
            self._resume()
            return
        if not self._step_down_at_ns:
            self._step_down_at_ns = now + STEP_DOWN_DRAIN_NS
            tenure.drain()
        if tenure.idle or now >= self._step_down_at_ns:
            self._node_loop.step_down("; ".join(reasons.values()))

    def _resume(self) -> None:
        if self._tenure is not None and not (self._drains or self._handing_over or self._step_down_at_ns):
            self._tenure.resume()

    def _notify_idle(self) -> None:
        waiting, self._when_idle = self._when_idle, []
        for when_idle in waiting:
            when_idle()

    # -- reading ----------------------------------------------------------------------------------

    @property
    def token(self) -> FencingToken | None:
        """The token this node acts under, while it leads."""
        return self._tenure.authority.token if self._tenure is not None else None

    def sessions(self) -> list[ResourceSession]:
        """The session of each resource, while this node leads."""
        return list(filter(None, map(self._tenure.session, self.managed))) if self._tenure else []

    def status(self) -> dict[str, ResourceStatus]:
        return {name: self._status(name, resource) for name, resource in self.resources.items()}

    def activations(self) -> dict[str, ResourceActivation]:
        return {name: self._activation(name) for name in self.resources}

    def _activation(self, name: str) -> ResourceActivation:
        required = self.managed[name].definition.activation.required
        if session := self._tenure.session(name) if self._tenure else None:
            return ResourceActivation(session.state.value, session.reloading, required, session.redacted_error)
        return ResourceActivation(ActivationState.FOLLOWER.value, False, required, "")

    def _status(self, name: str, resource: Resource) -> ResourceStatus:
        counts, managed = self._machine.counts.get(name, {}), self.managed[name]
        session, token = self._tenure.session(name) if self._tenure else None, self.token
        missing = capabilities(resource).missing_effects if session else ()
        scheduled, next_due_ns = self._machine.backlogs.get(name, Backlog()).not_yet_due(self.shown_time_ns())
        return ResourceStatus(
            kind=resource.kind,
            guarantee=resource.guarantee.value,
            guarantee_reason=str(capabilities(resource).guarantee_reason or ""),
            effects=sorted(managed.definition.effects),
            missing_effects=sorted(missing) or UNSET,
            warning=(session and str(capabilities(resource).status_warning)) or UNSET,
            **self._activation(name)._replace(last_error=session.last_error if session else "")._asdict(),
            token=None if token is None else Token.of(token),
            pending=len(self._machine.pending.get(name, ())),
            scheduled=scheduled,
            next_due_ns=next_due_ns,
            backlog=backlog_status(self._machine, name, managed.definition.dispatch.limits),
            in_flight=session.dispatcher.in_flight if session else 0,
            blocked_lanes=session.dispatcher.queue.blocked_lanes() if session else BlockedLanes(0, []),
            dead=counts.get(CommandState.DEAD, 0),
            in_doubt=counts.get(CommandState.IN_DOUBT, 0),
            states={state.value: counts.get(state, 0) for state in CommandState},
            stale_refusals=self.stale_refusals[name],
            claim_refused=(session and session.claim_refused) or UNSET,
            fence_mode=seen_mode(resource),
            health=session.health(self.now_ns()) if session else None,
            pause=self._context.pauses().get(name),
        )

    def waiting_reason(self, command: CommandRecord) -> str:
        """Why the command waits, if the cause is its effect's definition, its not-before time or its resource.

        Returns the empty string for any other cause.
        """
        if not command.cancel_ns and is_being_cancelled(self._machine, command):
            return "it is being cancelled"
        managed = self.managed.get(command.resource)
        if managed is None:
            return f"this node has no resource {command.resource!r}"
        if command.effect not in managed.definition.effects:
            return f"this node's resource {command.resource!r} has no effect {command.effect!r}"
        name = command.resource
        if name in self._context.pauses():
            return f"resource {name!r} is paused, until  {suggested('resource resume', name)}"
        if self._tenure is None or (session := self._tenure.session(name)) is None:
            return ""
        if reason := self._context.gate.why_withheld(command):
            return reason
        if command.not_before_ns > self._node_loop.cluster_time_ns():
            return "its not-before time has not been reached"
        if command.state is CommandState.IN_DOUBT and not session.last_error:
            return ""  # It waits for an operator or a query, and not for the activation that follows every election.
        if session.state is not ActivationState.ACTIVE:
            return f"resource {name!r} is {session.state.value}: {session.redacted_error}".rstrip(": ")
        if reason := session.unusable.reasons.get(command.effect, ""):
            return f"its effect {command.effect!r} is unusable: {reason}"
        if session.dispatcher.queue.awaits_clearance(command):
            return unread_reason(self._context.gate.late_source)
        return ""

    def explanation(self, command: CommandRecord) -> str:
        """Why an unfinished command has not finished, and when it is tried next. Never empty."""
        session = self._tenure.session(command.resource) if self._tenure else None
        now_ns = self.now_ns()
        return (
            own_reason(command, now_ns)
            or self.waiting_reason(command)
            or (session.queued_reason(command, now_ns) if session else "only the leader knows what it waits for")
        )

    def earliest_try_ns(self, command: CommandRecord) -> int | None:
        session = self._tenure.session(command.resource) if self._tenure else None
        return session.earliest_try_ns(command, self.now_ns()) if session else None

    def now_ns(self) -> int:
        """The current cluster time. On a follower, this is the time of the last applied entry."""
        return self._node_loop.cluster_time_ns() if self._tenure else self._machine.cluster_time_ns

    def shown_time_ns(self) -> int:
        """The time against which commands are shown as due. A follower's cluster time stands still while it is idle."""
        return self.now_ns() if self._tenure else max(self.now_ns(), self._clock.time_ns())

    def limits(self, name: str) -> Limits | None:
        managed = self.managed.get(name)
        return None if managed is None else managed.definition.dispatch.limits

    def has_resource(self, name: str) -> bool:
        return name in self.managed

    def pause_report(self, name: str, changed: bool) -> Paused:
        """The reply to a pause or resume request that has just been applied: how it affects the resource's commands."""
        session = self._tenure.session(name) if self._tenure else None
        paused, pending = name in self._context.pauses(), self._machine.pending.get(name, {})
        running, warnings = session.dispatcher.ids_in_flight() if session else [], []
        if session and paused:
            now_ns = self._node_loop.cluster_time_ns()
            warnings = pause_warnings(pending.values(), session.dispatcher.retry_horizon_ns, now_ns)
        waiting = max(len(pending) - len(running), 0)
        return Paused(name, paused, changed, waiting, len(running), running[:100], warnings)

    @property
    def acting(self) -> Tenure | None:
        """The current :class:`Tenure`. None until this leader has applied everything that earlier leaders committed."""
        return self._tenure if self._tenure is not None and self._tenure.recovered else None

    # -- helpers -----------------------------------------------------------------------------------

    def authority(self) -> Authority | None:
        return None if self._tenure is None else self._tenure.authority

    def _keep_late(self, resource: str, token: FencingToken, successes: Sequence[LateSuccess]) -> None:
        self._context.late.keep(resource, token, successes)
        if self.acting is not None:
            self._context.late.propose()

    def _revoke(self) -> None:
        tenure, self._tenure = self._tenure, None
        if self._wake_timer is not None:
            # The timer was derived from cluster time, which may differ when this node next leads.
            self._wake_timer.cancel()
            self._wake_timer = None
        if tenure is not None:
            tenure.revoke()
            _LOG.info("authority_revoked", token=str(tenure.authority.token))
        self._stages, self._following_since = StageClock(), self._clock.monotonic_ns()
        self._stages.start(self._following_since)
        self._handing_over, self._step_down_at_ns = False, 0
        self._notify_idle()

    def _arm_wake(self, at_cluster_ns: int, now_cluster_ns: int) -> None:
        """Wake the node's loop when the next retry or deadline is due."""
        if self._wake_timer is not None and now_cluster_ns < self._wake_at_ns <= at_cluster_ns:
            return
        if self._wake_timer is not None:
            self._wake_timer.cancel()
        self._wake_at_ns = at_cluster_ns
        delay = max(at_cluster_ns - now_cluster_ns, 0) / 1e9
        self._wake_timer = self._loop.call_later(delay, self._wake)

    def _wake(self) -> None:
        self._wake_timer = None
        self._node_loop.wake()
