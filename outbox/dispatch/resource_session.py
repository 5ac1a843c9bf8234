"""One resource during one term of leadership: claims its fence, activates it, and claims again after an outage."""

import asyncio
from collections.abc import Callable, Collection
from functools import partial
from itertools import takewhile
from typing import Any

from ...base.backoff import backoff
from ...base.errors import DuplicateGeneration, FenceError, FencepostError, StaleLeader, WrongCluster
from ...base.logs import get_logger
from ...base.redaction import redacted
from ...base.token import FIRST_INCARNATION
from ..capabilities import Capabilities, Occupied, capabilities, open_resource
from ..first_use import first_use_of
from ..health.facts import DispatchFacts
from ..resource import Fence, is_queryable
from ..state.cancelling import is_being_cancelled
from ..state.codec import Activation, Outcome
from ..state.command_state import CommandState
from ..state.record import TERMINAL, CommandRecord
from ..status import Cause, Health
from .activation import ActivationState
from .authority import Authority
from .calls.batch import checked_fence, text_of
from .calls.timeouts import ANSWER_TIMEOUT_S, ASK_TIMEOUT_S, bounded
from .choosing.breaker import LATELY_NS
from .choosing.queue import due_of
from .context import EffectsContext
from .dispatcher import Dispatcher
from .explanations import in_words, oldest_due
from .in_doubt import InDoubtResolver
from .ledger_check import LedgerCheck
from .limits import BacklogWatch
from .policy import STEP_DOWNS_MAX, OnDead
from .proposing import propose
from .pruning import Pruner
from .restored_lanes import RestoredLanes
from .scans import Scan, in_slices
from .unusable import UnusableEffects

_LOG = get_logger("fencepost.effects")

CLAIM_RETRY_MIN_S = 0.1
CLAIM_RETRY_MAX_S = 2.0
ASSESS_NS = 500_000_000
"""How often the leader looks at health and backlogs."""


class ResourceSession:
    """Holds the resource's dispatcher, in-doubt resolver and pruner, and decides when they may act."""

    def __init__(
        self,
        name: str,
        context: EffectsContext,
        authority: Authority,
        *,
        on_claimed: Callable[[], None],
        on_activation_applied: Callable[[ResourceSession], None],
        on_success: Callable[[], None],
    ) -> None:
        self.name = name
        self._context = context
        self._managed = managed = context.resources[name]
        # The session gets its own ``Authority`` object, so that a reload can revoke this resource's permission to act
        # without affecting the other resources.
        self._authority = authority = Authority(authority.token, authority.holder, authority.valid)
        self._on_claimed = on_claimed
        self._on_activation_applied = on_activation_applied
        self._on_success = on_success
        self._log_fields: dict[str, Any] = {"resource": name, "token": str(authority.token)}
        self.resource = managed.resource
        self.ledger_check = check = LedgerCheck(context, self.resource, authority, self._trouble)
        self.ledger_check.require()
        self.dispatcher = Dispatcher(context, managed, authority, self._trouble, self._succeeded, check)
        self.unusable = UnusableEffects(context, managed.definition, self.dispatcher)
        self.resolver = InDoubtResolver(context, managed, authority, self._is_active, self._trouble, check)
        self.pruner = Pruner(context, managed, authority, self._is_active, self._trouble)
        self._inactive_since: int | None = None
        """The monotonic time since which the resource has been in states that start no commands."""
        self.enter(ActivationState.ELECTED)
        self.filling = False
        self.filled = False
        """Whether the queue has been filled from the replicated state. From then on, new commands are
        added one by one.
        """
        self.claiming = False
        self.starts_anew = False
        """Whether an operator has allowed the next claim to find an empty target."""
        self._before = managed.definition.activation.before
        """The ``before_activation`` hook, or None once it has succeeded."""
        self.claim_failures = 0
        """The number of failures since the last successful effect.

        A successful claim does not reset it, because a resource may accept claims and still fail every effect.
        """
        self.retry: asyncio.TimerHandle | None = None
        self.overdue: asyncio.TimerHandle | None = None
        self.claim_refused = False
        self.last_error = self.redacted_error = ""
        """The first is for the status, and the second for logs, findings and probes."""
        self.blocked: Cause | None = None
        """Why the resource must not be used. It is then not claimed."""
        self._reloaded = False
        """The session was created by a reload, and has neither become active nor failed yet."""
        self._backlog_watch = BacklogWatch(name, context.machine, managed.definition.dispatch.limits)
        self._was_paused = False
        self._check_at_ns = 0
        self._overtaken: Cause | None = None
        """Set while the fence has the token of a later incarnation, which no leader of this cluster can pass."""

    def enter(self, state: ActivationState) -> None:
        self.state = state
        if state is ActivationState.ACTIVE:
            self._inactive_since = None
        elif self._inactive_since is None:
            self._inactive_since = self._context.clock.monotonic_ns()
        self._managed.measures.entered(state)

    def fill(self) -> Scan:
        """Fill the queue from the replicated state. Commands that arrive meanwhile are added by further passes."""
        self.filling, machine = True, self._context.machine
        if (token := self._authority.token).incarnation > FIRST_INCARNATION and is_queryable(self.resource):
            queue = self.dispatcher.queue
            self.dispatcher.restored = RestoredLanes(self._context, self.name, token, queue, self.resolver)
        blocks = self._managed.definition.dispatch.on_dead is OnDead.BLOCK
        for part in in_slices(machine.dead.get(self.name, {}).values() if blocks else ()):
            for command in part:
                if command.state is CommandState.DEAD:
                    self.dispatcher.queue.died(command)
            yield len(part)
        unread: Collection[CommandRecord] = machine.pending.get(self.name, {}).values()
        while unread:
            last_place = machine.last_applied
            for part in in_slices(unread):
                for command in part:
                    if command.lane_position <= last_place and command.state not in TERMINAL:
                        self.dispatcher.queue.offer(command)
                yield len(part)
            unread = _placed_after(machine.pending[self.name], last_place)
        self.filling, self.filled = False, True

    def activate(self, draining: bool) -> bool:
        """Called when the activation entry is applied. Returns whether the resource became active."""
        if self.claiming or self.retry is not None or self.blocked:
            return False  # The resource failed again after this claim, so wait for the next claim.
        self._reloaded = False
        self.enter(ActivationState.DRAINING if draining else ActivationState.ACTIVE)
        if not draining:
            self.dispatcher.resume()
        self._managed.step_downs = 0
        self._cancel_timers()
        backlog = self._context.machine.backlogs.get(self.name)
        self.resolver.consider(backlog.in_state(CommandState.IN_DOUBT) if backlog else ())
        _LOG.info("resource active", **self._log_fields)
        return True

    def block(self, cause: Cause) -> None:
        reason, remedy = self.blocked = cause
        self.last_error = self.redacted_error = f"{reason}; {remedy}"
        self.dispatcher.health.note_error(reason, reason, remedy, self._context.node_loop.cluster_time_ns())
        self._reloaded = False
        self.enter(ActivationState.FENCING)
        self.dispatcher.suspend()
        self._cancel_timers()
        _LOG.warning("resource_blocked", resource=self.name, reason=self.last_error)

    def unblock(self) -> None:
        self.blocked, self.last_error, self.redacted_error = None, "", ""
        self.claim()

    def revoke(self) -> None:
        self.retire()
        self.dispatcher.revoke()

    def retire(self) -> None:
        """End this session. Its pending timers, queries and claims no longer have any effect."""
        self._authority.revoke()
        self.enter(ActivationState.REVOKED)
        self._cancel_timers()

    def take_over(self, previous: ResourceSession | None) -> None:
        """Continue from the session that a reload has replaced. ``previous`` is None if the reload added
        the resource.
        """
        self._reloaded = previous is None or previous._is_active() or previous._reloaded
        if previous is not None:
            self.dispatcher.take_over(previous.dispatcher)
            self.last_error, self._was_paused = previous.last_error, previous._was_paused
            self.redacted_error, self._inactive_since = previous.redacted_error, previous._inactive_since
            if self._before == previous._managed.definition.activation.before:
                self._before = previous._before

    @property
    def reloading(self) -> bool:
        """Whether a reload is the only reason that the resource is not active."""
        return self._reloaded or (self._managed.outgoing and self._is_active())

    def _cancel_timers(self) -> None:
        for timer in (self.retry, self.overdue):
            if timer is not None:
                timer.cancel()
        self.retry = self.overdue = None
        self._context.step_down_reasons.pop(self.name, None)

    def _is_active(self) -> bool:
        return self.state in (ActivationState.ACTIVE, ActivationState.DRAINING)

    @property
    def can_soon_ask(self) -> bool:
        """Whether the resource answers queries, and is being activated without any sign of trouble."""
        if self._inactive_since is None or self._is_active() or self._authority.revoked or self.last_error:
            return False
        is_recent = self._context.clock.monotonic_ns() - self._inactive_since < ANSWER_TIMEOUT_S * 1e9
        return is_recent and is_queryable(self.resource)

    def pump(self, now_ns: int) -> int:
        """Start whatever is ready. Returns the cluster time at which more is due, or 0."""
        if self._was_paused != self.dispatcher.paused:
            self._was_paused = self.dispatcher.paused
            if not self._was_paused:
                self.dispatcher.breakers.probe_soon()
                self.resolver.consider(())
        gate, queue = self._context.gate, self.dispatcher.queue
        queue.withholds = self._withholds if gate.withholds or self._context.machine.cancelling else None
        if now_ns >= self._check_at_ns:
            self._check_at_ns = now_ns if queue.reconsider() else now_ns + ASSESS_NS
            self._backlog_watch.check()
        if self._managed.outgoing and self.state is ActivationState.ACTIVE:
            self.enter(ActivationState.DRAINING)
        check_ns = self.ledger_check.pump(now_ns) if self.state is ActivationState.ACTIVE else 0
        if self.state is ActivationState.ACTIVE and not self._was_paused:
            check_ns = _earliest(check_ns, self.unusable.pump(now_ns))
        due_ns = self.dispatcher.pump()
        if self.dispatcher.restored and not self.dispatcher.paused:
            self.dispatcher.restored.pump()
        return _earliest(check_ns, due_ns)

    def _withholds(self, command: CommandRecord) -> bool:
        gate = self._context.gate
        return is_being_cancelled(self._context.machine, command) or bool(gate.withholds and gate.why_withheld(command))

    def _unless_cancelling(self, command: CommandRecord | None) -> CommandRecord | None:
        """The command, or None if it is about to be cancelled and so needs no attention from an operator."""
        return None if command is None or is_being_cancelled(self._context.machine, command) else command

    def check_effects(self) -> None:
        """Examine the unusable effects again now. A resource that is not active does that with its next claim."""
        if self.state is ActivationState.ACTIVE and not self._managed.outgoing:
            self.unusable.check()

    def facts(self, now_ns: int) -> DispatchFacts:
        context, queue, breakers = self._context, self.dispatcher.queue, self.dispatcher.breakers
        pending, backlog = context.machine.pending.get(self.name), context.machine.backlogs.get(self.name)
        return DispatchFacts(
            calls=self.dispatcher.health.facts(now_ns),
            due=len(pending) - backlog.behind - backlog.not_yet_due(now_ns)[0] if pending and backlog else 0,
            in_flight=self.dispatcher.in_flight,
            interval_ns=self._managed.definition.dispatch.interval_ns,
            activation=self.state.value,
            inactive_ns=0 if self._inactive_since is None else context.clock.monotonic_ns() - self._inactive_since,
            unreachable=(bool(self.last_error) and not self._is_active()) or self.ledger_check.is_failing,
            target_down=breakers.is_down(now_ns),
            breaker_holds=breakers.holds_back(queue),
            loop_blocked_s=context.runtime.blocked_s() if self.dispatcher.in_flight else 0,
            overdue_call=self.resource._overdue_call() if isinstance(self.resource, Capabilities) else "",
            unread_source=context.gate.late_source if queue.uncleared_ns else "",
            undefined_effect=queue.undefined_effect(now_ns),
            unusable_effects=self.unusable.facts(now_ns),
            unknown_fields=queue.unknown_fields.facts(),
            held=self.ledger_check.held,
            held_ns=now_ns - self.ledger_check.held_since_ns,
            restored_lane=self.dispatcher.restored.waiting_since(now_ns - LATELY_NS)
            if self.dispatcher.restored
            else "",
            withheld=self._unless_cancelling(queue.oldest_withheld(now_ns)),
            obstacle=self._unless_cancelling(queue.obstacle(now_ns - LATELY_NS, now_ns)),
            exposures=self.resource._exposures if isinstance(self.resource, Capabilities) else (),
        )

    def health(self, now_ns: int) -> Health:
        health = self.dispatcher.health.reading(now_ns)
        if oldest := oldest_due(self._context.machine, self.name, now_ns):
            health.oldest_id, health.oldest_ns = oldest.operation_id, max(oldest.submitted_ns, oldest.not_before_ns)
            if self.dispatcher.breakers.ready_at_ns(oldest, now_ns) and not self.dispatcher.paused:
                health.next_try_ns = self._ready_at_ns(oldest, now_ns)
        return health

    def retry_now(self, command: CommandRecord) -> None:
        if self.filled or self.filling:
            self.dispatcher.queue.retried(command)
        self.dispatcher.breakers.probe_soon(command)

    def _ready_at_ns(self, command: CommandRecord, now_ns: int) -> int:
        """The earliest time at which the breaker and the rate limit let the command start."""
        return max(self.dispatcher.breakers.ready_at_ns(command, now_ns), self.dispatcher.rate.ready_at_ns(), now_ns)

    def earliest_try_ns(self, command: CommandRecord, now_ns: int) -> int | None:
        """The earliest time of the command's next attempt, or None if it waits for something other than time."""
        queue = self.dispatcher.queue
        if self.state is not ActivationState.ACTIVE or self.dispatcher.paused:
            return None
        at_ns = max(due_of(command), self._ready_at_ns(command, now_ns))
        expired = 0 < command.deadline_ns <= at_ns
        return None if expired or not queue.startable(command) or queue.behind(command) else at_ns

    def queued_reason(self, command: CommandRecord, now_ns: int) -> str:
        """Why a command of this active resource is not running, and when it is tried next."""
        name, breakers = f"resource {self.name!r}", self.dispatcher.breakers
        ready_ns = self._ready_at_ns(command, now_ns)
        until = in_words(ready_ns - now_ns)
        if held := self.ledger_check.held:
            return f"{name} is held: {held.message}; {held.remedy}"
        if self.dispatcher.restored and self.dispatcher.restored.is_waiting(command.lane):
            return f"{name} is being asked how far lane {command.lane!r} had got before the restore"
        if ahead := self.dispatcher.queue.behind(command):
            return f"it is behind {ahead} in lane {command.lane!r}"
        if self.dispatcher.queue.unknown_fields.is_parked(command):
            return "it waits for a newer handler"
        if command.next_try_ns > ready_ns:
            return f"its last attempt did not succeed; the next is in {in_words(command.next_try_ns - now_ns)}"
        if breakers.is_deferred(command.effect, now_ns):
            return f"{name} has asked for a pause, which ends in {until}"
        if breakers.ready_at_ns(command, now_ns):
            return f"every call of {command.effect!r} fails, so it gets one command at a time; the next in {until}"
        if command in self.dispatcher.queue.apart:
            return "it was interrupted twice, and such commands run one at a time, in case one kills its process"
        if self._managed.definition.dispatch.interval_ns:
            return f"it is queued behind the rate limit of {name}"
        return f"it is queued, and starts as soon as {name} has a call free"

    def _succeeded(self) -> None:
        self.claim_failures = 0
        self.ledger_check.succeeded()
        self._on_success()

    def claim(self) -> None:
        if self.claiming or self.blocked or self._context.gate_closed or self._authority.revoked:
            return
        if self.retry is not None:
            self.retry.cancel()
            self.retry = None
        self.claiming, self.claim_refused = True, False
        self.enter(ActivationState.FENCING)
        policy = self._managed.definition.activation
        if policy.required and self.overdue is None and not self._overtaken:
            overdue = self._context.node_loop.guarded(self._overdue)
            self.overdue = self._context.loop.call_later(policy.timeout_ns / 1e9, overdue)
        token, holder, resource = self._authority.token, self._authority.holder, self.resource
        variables = self._variables() if self._before else {}
        look_up = None if self.filled or self.filling else self._context.gate.look_up_at_claim(resource, token)
        outcomes: list[Outcome] = []
        first_use = first_use_of(resource)
        first_use.is_current, first_use.starts_anew, self.starts_anew = True, self.starts_anew, False

        async def claim() -> Fence | None:
            await self._context.permits.admit(self.name, resource)
            if self._before:
                async with bounded(policy.timeout_ns / 1e9, "before_activation"):
                    await self._before(variables, self._authority.valid)
                self._before = None
                _LOG.info("before_activation_succeeded", **self._log_fields)
            async with bounded(ANSWER_TIMEOUT_S, f"resource {self.name!r} to the claim of {token}"):
                await open_resource(resource)
                # The ledger records each refused claim, so only the fence is read until that has changed.
                fence = checked_fence(self.name, await resource.fence()) if self._overtaken else None
                if self._overtaken and fence and fence.token.incarnation > token.incarnation:
                    raise FenceError(self._overtaken.message, next_step=self._overtaken.remedy)
                previous = checked_fence(self.name, await resource.claim(token, holder))
            if look_up:
                outcomes.extend(await look_up())
            return previous

        self._context.runtime.run(claim, partial(self._claimed, outcomes))

    def _variables(self) -> dict[str, str]:
        """The environment variables for the ``before_activation`` hook.

        The previous leader is taken from the resource's last activation, because later leaders never used the resource.
        """
        node, last = self._context.node_id, self._context.machine.tokens.get(self.name)
        previous = last.holder.partition("/")[0] if last else ""
        return {
            "FENCEPOST_RESOURCE": self.name,
            "FENCEPOST_LEADER": node,
            "FENCEPOST_PREVIOUS_LEADER": "" if previous == node else previous,
        }

    def _claimed(self, outcomes: list[Outcome], previous: Fence | None, error: BaseException | None) -> None:
        self.claiming, self.claim_refused = False, isinstance(error, FenceError)
        first_use = first_use_of(self.resource)
        was_anew, first_use.starts_anew = first_use.starts_anew, False
        if self._authority.revoked or self.blocked:
            return
        if isinstance(error, Occupied):  # It has waited for some seconds, so no backoff is needed.
            self.starts_anew |= was_anew
            self.claim()
            return
        if error is not None:
            if isinstance(error, StaleLeader):
                # The resource's fence is higher than the token of a newly elected leader. Either terms went backwards
                # through a restore without a new incarnation, or another cluster uses the resource.
                step = "fencepost explain STALE_LEADER"
                _LOG.error("generation_regression", **self._log_fields, error=error, next_step=step)
            if isinstance(error, StaleLeader | DuplicateGeneration):
                self._context.runtime.run(self._read_fence, partial(self._refused, error))
            else:
                self._trouble(error)
            return
        self.last_error, self.redacted_error, self._overtaken, self.starts_anew = "", "", None, False
        self.unusable.follow()
        self._context.gate.claim_accepted(self.name, capabilities(self.resource)._has_ledger)
        self.ledger_check.require()
        self.enter(ActivationState.RECONCILING)
        _LOG.info("fence_claimed", **self._log_fields, previous=str(previous.token) if previous is not None else "")
        self._on_claimed()
        entry = Activation(self.name, self._authority.token, self._authority.holder, self.resource.guarantee.value)
        propose(self._context.node_loop, *outcomes, entry, applied=partial(self._on_activation_applied, self))

    async def _read_fence(self) -> Fence | None:
        async with bounded(ASK_TIMEOUT_S, f"resource {self.name!r} when asked for its fence"):
            return checked_fence(self.name, await self.resource.fence())

    def _refused(self, refusal: FenceError, fence: Fence | None, _: BaseException | None) -> None:
        if fence is None and isinstance(refusal, StaleLeader) and refusal.fence_token:
            fence = Fence(refusal.fence_token, "")
        if self._authority.revoked:
            self._trouble(refusal)
        else:
            self._context.gate.claim_refused(self.name, fence, partial(self._trouble, refusal), self._wait_for_fence)

    def _wait_for_fence(self, cause: Cause) -> None:
        self._overtaken = cause
        self._cancel_timers()
        self._trouble(FenceError(cause.message, next_step=cause.remedy))

    def _trouble(self, error: BaseException) -> None:
        """Handle a resource that refused this node's token or could not be reached."""
        if isinstance(error, StaleLeader):
            self._context.stale_refusals[self.name] += 1
            _LOG.warning("stale token refused", **self._log_fields, error=error)
        if self._authority.revoked:
            return
        self.dispatcher.suspend()
        self.last_error, self.redacted_error, self._reloaded = text_of(error), redacted(error), False
        remedy = getattr(error, "next_step", "") or "check the resource and its settings"
        now_ns = self._context.node_loop.cluster_time_ns()
        self.dispatcher.health.note_error(self.last_error, self.redacted_error, remedy, now_ns)
        if isinstance(error, WrongCluster) and error.next_step:
            self.last_error += f"; {error.next_step}"
            self.redacted_error += f"; {error.next_step}"
        if isinstance(error, StaleLeader) and self._authority.is_deposed_by(error):
            self._context.node_loop.step_down(f"resource {self.name} has seen a higher token")
            return
        if isinstance(error, DuplicateGeneration):
            _LOG.critical("duplicate_generation", **self._log_fields, error=error)
            self._context.node_loop.step_down(f"resource {self.name} has another holder of this token")
            return
        # The resource is unreachable or misconfigured, so it must be claimed again. Other resources are not affected.
        self.enter(ActivationState.FENCING)
        if self.claiming or self.retry is not None:
            return  # Concurrent batches fail together, but the resource needs to be claimed again only once.
        self.claim_failures += 1
        delay = backoff(CLAIM_RETRY_MIN_S, CLAIM_RETRY_MAX_S, self.claim_failures - 1)
        code = error.code if isinstance(error, FencepostError) else type(error).__name__
        if self._context.permits.withholds(self.name):
            self._cancel_timers()  # Another leader would have to wait for the operator too.
        else:
            _LOG.warning(
                "resource not active",
                resource=self.name,
                code=code,
                error=error,
                retry_s=delay,
                next_step="fencepost status",
            )
        self.retry = self._context.loop.call_later(delay, self._context.node_loop.guarded(self.claim))

    def _overdue(self) -> None:
        """A required resource has been unreachable for too long. Step down, since another node may reach it."""
        if self._authority.revoked or self.name in self._context.step_down_reasons:
            return
        self.overdue = None
        step_down = self._managed.step_downs < STEP_DOWNS_MAX and not self._context.node_loop.is_sole_voter()
        _LOG.error("required_resource_unreachable", resource=self.name, error=self.redacted_error, hands_on=step_down)
        if step_down:
            self._managed.step_downs += 1
            reason = f"required resource {self.name} is not active: {self.redacted_error}"
            self._context.step_down_reasons[self.name] = reason
            self._context.node_loop.wake()


def _earliest(first_ns: int, second_ns: int) -> int:
    """The earlier of two times. A time of 0 means never."""
    return min(first_ns, second_ns) if first_ns and second_ns else first_ns or second_ns


def _placed_after(pending: dict[int, CommandRecord], place: int) -> list[CommandRecord]:
    return list(takewhile(lambda each: each.lane_position > place, reversed(pending.values())))[::-1]
