"""A command that would succeed waits only seconds for the failures of others, and a due row for no scheduled one.

Faults may stop all work for any time, so a bound on plain waiting would hold only after healing. This property instead
adds up the time for which a command waits *without a reason*: the leader has nothing left to commit, the resource is
reachable, is not paused and could take another call, and the command is due and first in its lane.

A second property covers the commands that cannot go on: their resource must not be reported as healthy.
"""

from collections import Counter
from collections.abc import Collection, Iterator
from operator import attrgetter
from typing import cast

from ....base.units import MILLISECOND, SECOND
from ....outbox.dispatch.calls.batch import attempt_of
from ....outbox.dispatch.policy import OnDead
from ....outbox.resource import AttemptStatus
from ....outbox.state.backlog_limits import LIMITS_IN_ALL
from ....outbox.state.codec import Command
from ....outbox.state.command_state import CommandState
from ....outbox.state.loss_table import LossStatus, Lost
from ....outbox.state.record import AT_REST, CommandRecord
from ....outbox.state.runs import has_expired
from ....outbox.status import HealthState
from ...sim.resource import OutsideResource, ResourceCall, ResourceSpec
from ..ledger import Ledger
from ..property import Property
from .rows import reports_disagreement
lazy from ...sim.effects import ResourceClient
lazy from ...sim.node import SimNode

LOOK_NS = 250 * MILLISECOND
COMMAND_WAIT_NS = 5 * SECOND
ROW_WAIT_NS = 1500 * MILLISECOND
"""One second, and the relay's poll interval."""
REFILL_NS = 3 * SECOND
PROBE_NS = 500 * MILLISECOND
"""A target that may be down gets one request in this time."""
RETRY_PROBE_NS = 4 * SECOND
"""Among commands that have all failed before, probes are further apart, so that an outage spares their attempts."""
FAILING_COMMANDS = 5
"""After so many commands have failed, even a first attempt is likely to fail."""
HIDDEN_NS = 8 * SECOND
"""Health may overlook a hindrance for five seconds, and an idle leader reassesses it only at a heartbeat."""
_STARTABLE = (CommandState.COMMITTED, CommandState.RETRY_WAIT)


class BoundedWait(Property):
    name = "bounded wait"
    spans_incarnations = True

    def __init__(self, ledger: Ledger) -> None:
        super().__init__(ledger)
        self._term = (0, 0)
        self._rows: dict[str, int] = {}
        """How long each row has waited without a reason under this leader, by operation id."""
        self._full_ns: dict[str, int] = {}
        """When each resource was last seen to use half of its limit."""
        self._commands: dict[str, dict[str, int]] = {name: {} for name in ledger.world.resources}
        """The same for commands, by resource. An outage of the resource starts their count again."""
        self._tried: dict[str, set[str]] = {}
        """For each waiting command, the others of its effect that have been tried meanwhile."""
        ledger.world.later(LOOK_NS, self._look)

    def _look(self) -> None:
        world = self.ledger.world
        world.later(LOOK_NS, self._look)
        leader = world.leader()
        if leader is None or not is_idle(leader):
            return
        if leader.directory.identity.is_held:
            return  # Nothing may run before the release. `StallsAreReported` checks that health says so.
        if world.wrong_disks and world.incarnation == 1 and reports_disagreement(world):
            return  # On the wrong disks, work may wait for the operator.
        if self._term != (term := (world.incarnation, leader.raft.current_term)):
            self._term, self._rows, self._commands = term, {}, {name: {} for name in world.resources}
        for name, resource in world.resources.items():
            spec, waits = leader.host.definition(resource.spec), self._commands[name]
            if spec is None or not leader.machine.pending.get(name) or not resource.serves(leader.name):
                waits.clear()
            elif (commands := list(_startable(leader, spec))) and _could_call(leader, spec):
                hanging = hanging_calls(leader, name, world.now_ns)
                pending, calls = leader.machine.pending[name].values(), spec.dispatch.concurrency or spec.concurrency
                for command in commands:
                    if hanging and waits_for_probe(command, hanging, pending, calls):
                        continue
                    if command.not_before_ns and world.database and world.database.failing:
                        continue  # A scheduled command waits until the table has been read for cancellations.
                    if _waits_to_run_apart(leader, command) or _has_lost_its_row(leader, command):
                        continue
                    if resource.inner.would_apply(attempt_of(command, command.attempt + 1, 0)):
                        self._count(waits, command.operation_id, COMMAND_WAIT_NS, f"would succeed at {name}")
        if world.database is not None and not world.database.failing and world.submitted:
            for name in self._due_rows(leader):
                self._count(self._rows, name, ROW_WAIT_NS, "is a due row")

    def _count(self, waits: dict[str, int], name: str, bound_ns: int, what: str) -> None:
        waits[name] = waits.get(name, -LOOK_NS) + LOOK_NS
        if waits[name] > bound_ns:
            raise self.broken(f"{name!r} {what}, and has waited for more than {bound_ns / SECOND:g} s without a reason")

    def called(self, call: ResourceCall, resource: OutsideResource) -> None:
        """Allow for the time that other attempts cost: under a rate limit, and as probes of a target that may be down.

        Nobody can tell a healthy command from a failing one of the same effect without trying both. So for a first
        attempt, each other command excuses one probe, the first time that it goes ahead. A retry must not starve behind
        new commands. Its excuses are one probe of retries, and two more for each that had failed before it was due.
        """
        waits, leader = self._commands[call.resource], self.ledger.world.leader()
        for attempt in call.attempts:
            waits.pop(attempt.operation_id, None)
            self._tried.pop(attempt.operation_id, None)
        if not waits or leader is None or (spec := leader.host.definition(resource.spec)) is None:
            return
        commands = leader.machine.by_id
        for name in waits:
            waits[name] -= len(call.attempts) * spec.dispatch.interval_ns
            for attempt in call.attempts[:1]:
                own, other = commands.get(name), commands.get(attempt.operation_id)
                if own and other and own.effect == other.effect:
                    waits[name] -= self._excuse_ns(own, other)

    def _excuse_ns(self, own: CommandRecord, other: CommandRecord) -> int:
        tried = self._tried.setdefault(own.operation_id, set())
        is_first_time = other.operation_id not in tried
        if not own.error:
            tried.add(other.operation_id)
            return PROBE_NS * is_first_time
        if not other.error:
            return 0
        if is_first_time and _failed_ns(other) <= max(own.next_try_ns, _failed_ns(own)):
            tried.add(other.operation_id)
            return 2 * RETRY_PROBE_NS
        if own.operation_id in tried:
            return 0
        tried.add(own.operation_id)  # This stands for the one later retry that may go first.
        return RETRY_PROBE_NS

    def _due_rows(self, leader: SimNode) -> Iterator[str]:
        """The rows that the leader could run as soon as it has read them.

        A relay that has met a backlog limit reads on when half of the commands have finished, or after a delay.
        Scheduled commands take no room from due ones, and neither do the commands behind them.
        """
        world = self.ledger.world
        for name, resource in world.resources.items():
            if leader.machine.pending.get(name) and _is_half_full(leader, resource.spec):
                self._full_ns[name] = world.now_ns
        for row in rows_first_in_lane(self.ledger, leader):
            on_end = world.on_end.get((row.resource, row.effect))
            names = (row.resource, *([on_end.resource] if on_end and on_end.resource in world.resources else []))
            # The delay also holds for a row that has become the first of its lane only after the limit was met.
            if (left_ns := max(self._full_ns.get(name, -REFILL_NS) for name in names) + REFILL_NS - world.now_ns) > 0:
                self._rows[row.operation_id] = min(self._rows.get(row.operation_id, 0), -left_ns - LOOK_NS)
            yield row.operation_id


def rows_first_in_lane(ledger: Ledger, leader: SimNode) -> Iterator[Command]:
    """The rows of the table that are due, have nothing ahead of them in their lanes, and have a defined effect."""
    world = ledger.world
    if not (database := world.database) or not world.submitted or not (names := database.operation_ids()):
        return
    # A row that another log has refused keeps its error, and waits for an operator.
    refused = database.refused_elsewhere and database.refused_elsewhere.intersection(database.refused())
    lanes = {(each.resource, each.lane) for pending in leader.machine.pending.values() for each in pending.values()}
    for row in map(world.submitted.__getitem__, names):
        spec, lane = leader.host.definition(world.resources[row.resource].spec), (row.resource, row.lane)
        first = not row.lane or lane not in lanes
        lanes.add(lane)
        due = row.not_before_ns <= leader.loop.cluster_time_ns() and row.operation_id not in ledger.first_index
        if first and due and spec and row.effect in spec.effects and row.operation_id not in refused:
            yield row


def _is_half_full(leader: SimNode, resource: ResourceSpec) -> bool:
    """Whether the due commands use half of their limit, or leave less than that to the sum of all commands."""
    spec, pending = leader.host.definition(resource), leader.machine.pending.get(resource.name, {})
    limit, due, scheduled_lanes = spec.dispatch.limits.commands if spec else 0, 0, set[str]()
    if (managed := leader.effects.managed.get(resource.name)) and managed.outgoing and managed.executing:
        limit = managed.definition.dispatch.limits.commands  # A reload takes effect once the running calls have ended.
    for command in sorted(pending.values(), key=attrgetter("lane_position")):
        if command.not_before_ns > command.submitted_ns:
            scheduled_lanes.add(command.lane)
        else:
            due += not command.lane or command.lane not in scheduled_lanes
    return due >= limit // 2 or (due > 0 and len(pending) >= LIMITS_IN_ALL * limit - limit // 2)


class HonestHealth(Property):
    """No command is stalled, or stalls its lane, for ``HIDDEN_NS`` while one leader reports its resource as ``ok``."""

    name = "honest health"
    spans_incarnations = True

    def __init__(self, ledger: Ledger) -> None:
        super().__init__(ledger)
        self._waits: dict[str, Counter[tuple[object, ...]]] = {}
        """For each resource, how long each stall has lasted under one token and one unbroken report of ``ok``."""
        self._turned_away: set[str] = set()
        """The commands for which the resource was not ready at their last call. Such a call is no retry."""
        ledger.world.later(LOOK_NS, self._look)

    def called(self, call: ResourceCall, resource: OutsideResource) -> None:
        for attempt in call.attempts:
            self._turned_away.discard(attempt.operation_id)
            if attempt.outcome and attempt.outcome.status is AttemptStatus.NOT_ATTEMPTED and attempt.outcome.error:
                self._turned_away.add(attempt.operation_id)

    def _look(self) -> None:
        self.ledger.world.later(LOOK_NS, self._look)
        leader = self.ledger.world.leader()
        if leader is None or not any(leader.machine.pending.values()) or not is_idle(leader):
            return
        for name, status in leader.effects.status().items():
            before, waits = self._waits.get(name, Counter()), Counter[tuple[object, ...]]()
            if status.health and status.health.state is HealthState.OK:
                for stall in self._stalls(leader, name):
                    key = (stall, leader.effects.token, status.health.since_ns)
                    waits[key] = before[key] + LOOK_NS
                    if waits[key] > HIDDEN_NS:
                        raise self.broken(f"{stall} for more than {HIDDEN_NS / SECOND:g} s, but {name} is ok")
            self._waits[name] = waits

    def _stalls(self, leader: SimNode, name: str) -> Iterator[str]:
        """Describe what keeps due commands waiting, apart from a rate limit, running calls, a scheduled command ahead
        in the lane, and a command's own retries or doubt.
        """
        client, now_ns = cast("ResourceClient", leader.effects.resources[name]), leader.loop.cluster_time_ns()
        spec, lanes = client.spec, dict[str | int, list[CommandRecord]]()
        dead = _blocking(leader, spec)
        for each in sorted((*dead, *leader.machine.pending.get(name, {}).values()), key=attrgetter("lane_position")):
            if each.state is not CommandState.DEAD or each.lane not in lanes:
                lanes.setdefault(each.lane or each.index, []).append(each)
        queued = spec.dispatch.interval_ns or client.under_way >= (spec.dispatch.concurrency or spec.concurrency)
        for first, *behind in lanes.values():
            apart = _waits_to_run_apart(leader, first)
            if first.not_before_ns > now_ns or 0 < first.deadline_ns <= now_ns or first.cancel_ns:
                pass  # The command itself is not due, or is being withdrawn.
            elif first.operation_id in self._turned_away and first.state not in AT_REST:
                yield f"{first.operation_id!r} has been turned away"
            elif first.state in _STARTABLE and first.effect not in spec.effects:
                yield f"{first.operation_id!r} has waited for its effect"
            elif first.state in _STARTABLE and first.next_try_ns <= now_ns and not (queued or apart):
                yield f"{first.operation_id!r} has waited for attempt {first.attempt + 1}"
            blocks = first.state in (CommandState.DEAD, CommandState.IN_DOUBT) or first.next_try_ns > now_ns
            if blocks and behind and not queued and max(first.not_before_ns, behind[0].not_before_ns) <= now_ns:
                yield f"{behind[0].operation_id!r} has waited behind {first.operation_id!r}"


def _failed_ns(command: CommandRecord) -> int:
    return next(row.time_ns for row in reversed(command.history) if row.state != CommandState.DISPATCHED)


def _waits_to_run_apart(leader: SimNode, command: CommandRecord) -> bool:
    """Whether the command was interrupted twice, and another such command is running (docs/lifecycle.md)."""
    others = (each for pending in leader.machine.pending.values() for each in pending.values())
    return command.lost_attempts >= 2 and any(
        each.lost_attempts >= 2 and each.state is CommandState.DISPATCHED and each.token == leader.effects.token
        for each in others
    )


def hanging_calls(leader: SimNode, resource: str, now_ns: int) -> list[CommandRecord]:
    """The first command of each call for whose answer the leader has been waiting longer than a probe may take."""
    names = (name for sent_ns, name in leader.resources[resource].running if now_ns - sent_ns > PROBE_NS)
    return [command for name in names if (command := leader.machine.by_id.get(name))]


def waits_for_probe(
    command: CommandRecord, hanging: Collection[CommandRecord], pending: Collection[CommandRecord], concurrency: int
) -> bool:
    """Whether the command is likely to fail, and hanging calls of that sort use all that such calls may. One of them
    must be for the command's own effect (docs/reference/pacing.md).
    """
    failed = [each.effect for each in pending if each.error]

    def is_suspect(each: CommandRecord) -> bool:
        return bool(each.error) or (len(failed) >= FAILING_COMMANDS and each.effect in failed)

    probed = [each.effect for each in hanging if is_suspect(each)]
    return is_suspect(command) and command.effect in probed and len(probed) >= max(1, concurrency * 3 // 4)


def _has_lost_its_row(leader: SimNode, command: CommandRecord) -> bool:
    return leader.machine.losses.status(Lost.ROW, command.operation_id) is LossStatus.OPEN


def is_idle(leader: SimNode) -> bool:
    """Whether the leader may act, and waits for neither its log nor a thread of its own."""
    tenure = leader.effects.acting
    return (
        tenure is not None
        and leader.applier.last_applied == leader.raft.log.last_index
        and not (leader.process.loop.hindered or leader.effects_thread.hindered or leader.service.draining)
        and tenure.authority.valid()
    )


def _could_call(leader: SimNode, spec: ResourceSpec) -> bool:
    client = leader.resources.get(spec.name)
    return (
        client is not None
        and client.spec is spec
        and client.under_way < (spec.dispatch.concurrency or spec.concurrency)
        and spec.name not in leader.applier.cluster.pauses
        and spec.name not in leader.effects.replacements.waiting
        and leader.effects.status()[spec.name].activation == "active"
    )


def _blocking(leader: SimNode, spec: ResourceSpec) -> list[CommandRecord]:
    """The dead letters for which their lanes may wait."""
    dead = leader.machine.dead.get(spec.name, {}).values() if spec.dispatch.on_dead is OnDead.BLOCK else ()
    return [each for each in dead if not has_expired(each)]


def _startable(leader: SimNode, spec: ResourceSpec) -> Iterator[CommandRecord]:
    """The commands that are due, and first in their lanes."""
    now_ns, machine = leader.loop.cluster_time_ns(), leader.machine
    dead, lanes = _blocking(leader, spec), set()
    for command in sorted((*dead, *machine.pending[spec.name].values()), key=attrgetter("lane_position")):
        first = not command.lane or command.lane not in lanes
        lanes.add(command.lane)
        due = max(command.not_before_ns, command.next_try_ns) <= now_ns and not 0 < command.deadline_ns <= now_ns
        if first and due and command.state in _STARTABLE and command.effect in spec.effects and not command.cancel_ns:
            yield command
