"""The properties of effects, checked on each resource's own record of calls."""

from collections import Counter
from operator import attrgetter

from ....outbox.dispatch.policy import OnDead
from ....outbox.resource import AttemptStatus, Guarantee
from ....outbox.state.causes import Cause
from ....outbox.state.codec import PLACE, Redo, Redrive, decode, digest
from ....outbox.state.command_state import CommandState
from ....outbox.state.on_end import is_follow_up_id
from ....outbox.state.record import TERMINAL, CommandRecord
from ....outbox.state.runs import has_expired
from ....raft.core.entry import EntryKind
from ...sim.resource import AttemptRecord, OutsideResource, ResourceCall, payload_digest
from ..ledger import Ledger, is_outbox
from ..property import Property
from .calls import effects_of, text


class EffectOnce(Property):
    """A command takes effect at most once. At a naked resource the rule is weaker: no attempt runs twice, and no
    attempt runs after a success.
    """

    name = "F2 effect once"
    spans_incarnations = True

    def __init__(self, ledger: Ledger) -> None:
        super().__init__(ledger)
        self._effects: dict[tuple[str, str], int] = {}
        """The number of the call that applied each command, by resource and operation id."""
        self._attempts: dict[tuple[str, str, int, int], int] = {}
        """The number of the call that executed each attempt at a naked resource. The key includes the incarnation,
        because a restored cluster reuses attempt numbers.
        """
        self._repeats: Counter[str] = Counter()

    def called(self, call: ResourceCall, resource: OutsideResource) -> None:
        in_this_call: set[str] = set()
        for name in (each.operation_id for each in call.attempts if resource.spec.guarantee is not Guarantee.FENCED):
            # A follow-up that a restored log has created again is new to that log, like a resubmitted command.
            if self._repeats[name] < (repeats := self.ledger.world.reports.repeats(name)):
                self._repeats[name] = repeats
                self._effects.pop((call.resource, name), None)
        for attempt in effects_of(call):
            if attempt.operation_id in in_this_call:
                raise self.broken(f"{attempt.operation_id!r} (index {attempt.index}) took effect twice in {text(call)}")
            in_this_call.add(attempt.operation_id)
            before = self._effects.setdefault((call.resource, attempt.operation_id), call.number)
            if before != call.number:
                raise self.broken(
                    f"{attempt.operation_id!r} (index {attempt.index}, attempt {attempt.number}) took effect in "
                    f"{text(call)}, and before in call {before}"
                )
        if resource.spec.guarantee is Guarantee.NAKED:
            for attempt in call.attempts:
                self._check_naked(call, attempt)

    def _check_naked(self, call: ResourceCall, attempt: AttemptRecord) -> None:
        outcome = attempt.outcome
        if outcome is None or outcome.status == AttemptStatus.NOT_ATTEMPTED:
            return
        name = (call.resource, attempt.operation_id, call.token.incarnation, attempt.number)
        before = self._attempts.setdefault(name, call.number)
        if before != call.number:
            raise self.broken(
                f"attempt {attempt.number} of {attempt.operation_id!r} (index {attempt.index}) was executed in "
                f"{text(call)}, and before in call {before}"
            )
        earlier = self._effects.get((call.resource, attempt.operation_id))
        if earlier is not None and earlier != call.number:
            raise self.broken(
                f"attempt {attempt.number} of {attempt.operation_id!r} (index {attempt.index}) reached a naked "
                f"resource in {text(call)}, and call {earlier} had applied it"
            )

    def resource_restored(self, resource: OutsideResource) -> None:
        """Forget the effects applied since the backup, because restoring the resource has undone them."""
        left = {done.operation_id: None for done in resource.store.operations if done.resource == resource.name}
        for name in [name for name in self._effects if name[0] == resource.name and name[1] not in left]:
            del self._effects[name]
        for operation_id in left:
            self._effects.setdefault((resource.name, operation_id), 0)


class EffectCommitted(Property):
    """Every effect matches the index and bytes of a committed command."""

    name = "F3 effect committed"

    def called(self, call: ResourceCall, resource: OutsideResource) -> None:
        for attempt in effects_of(call):
            self._check(call, attempt)

    def _check(self, call: ResourceCall, attempt: AttemptRecord) -> None:
        index = self._submitted_at(attempt.index)
        what = f"{attempt.operation_id!r} took effect in {text(call)} as the command at index {index}"
        entry = self.ledger.entry(index)
        was_queued = is_follow_up_id(attempt.operation_id) or (entry is not None and is_outbox(entry, PLACE))
        if index <= max(self.ledger.base, self.ledger.reference.start_index) or was_queued:
            self._check_older(what, call, attempt)
            return
        command = self.ledger.commands.get(index)
        if command is None:
            raise self.broken(f"{what}, and committed there is {entry}")
        if self.ledger.first_index[command.operation_id] != index:
            raise self.broken(f"{what}, which repeats the one at {self.ledger.first_index[command.operation_id]}")
        sent = (attempt.operation_id, call.resource, attempt.lane, attempt.digest, attempt.payload_digest)
        known = (
            command.operation_id, command.resource, command.lane, digest(command), payload_digest(command.payload),
        )  # fmt: skip
        if sent != known:
            raise self.broken(f"{what}, with {sent}; committed there is {known}")

    def _submitted_at(self, place: int) -> int:
        """The log index at which the command with lane position ``place`` was submitted. The two numbers differ if the
        command was redriven or redone.
        """
        entry = self.ledger.entry(place)
        made = decode(entry.data) if entry is not None and entry.kind == EntryKind.OUTBOX else None
        return self.ledger.first_index.get(made.operation_id, 0) if isinstance(made, Redrive | Redo) else place

    def _check_older(self, what: str, call: ResourceCall, attempt: AttemptRecord) -> None:
        """Check the effect of a command whose submission the checker has not seen: a follow-up, a state machine's
        command, or one from before this run. The attempt is compared with the record in the reference state machine.
        """
        operation = self.ledger.reference.at_end().machine.commands.get(attempt.operation_id)
        if (
            operation is None
            or operation.lane_position < attempt.index
            or (operation.resource, operation.lane) != (call.resource, attempt.lane)
            or (operation.digest, payload_digest(operation.payload)) != (attempt.digest, attempt.payload_digest)
        ):
            raise self.broken(f"{what}, and the state holds {operation}")


_ENDED = (*TERMINAL, CommandState.IN_DOUBT)
"""The states that count as a recorded outcome. "In doubt" counts too, because such a command may stay unchanged until
an operator resolves it.
"""


class OutcomeRecorded(Property):
    """By the end of the run, every command has taken effect once, or has a recorded outcome that its resource's
    guarantee allows.
    """

    name = "F4 outcome recorded"
    spans_incarnations = True

    def __init__(self, ledger: Ledger) -> None:
        super().__init__(ledger)
        self._effects: dict[tuple[str, str], int] = {}
        """How often each command took effect, including effects undone by a restore, by resource and operation id."""

    def called(self, call: ResourceCall, resource: OutsideResource) -> None:
        for attempt in effects_of(call):
            name = (call.resource, attempt.operation_id)
            self._effects[name] = self._effects.get(name, 0) + 1

    def resource_restored(self, resource: OutsideResource) -> None:
        if not resource.calls:  # Count the effects that predate this run.
            for name in resource.lost_effects.union(done.operation_id for done in resource.store.operations):
                self._effects.setdefault((resource.name, name), 1)

    def finished(self) -> None:
        resources = self.ledger.world.resources
        blocked_lanes: dict[tuple[str, str], None] = {}
        operations = sorted(self.ledger.reference.at_end().machine.commands.values(), key=attrgetter("lane_position"))
        for operation in operations:
            resource, lane = resources.get(operation.resource), (operation.resource, operation.lane)
            if resource is None or operation.effect not in resource.inner.effects:
                continue  # No node can execute this command. The cluster reports that in its ``waiting_reason``.
            blocks = resource.spec.dispatch.on_dead is OnDead.BLOCK and operation.state is CommandState.DEAD
            if operation.lane and (operation.state is CommandState.IN_DOUBT or (blocks and not has_expired(operation))):
                blocked_lanes[lane] = None
            if operation.state in _ENDED or lane not in blocked_lanes:
                self._check(operation, resource)

    def _check(self, operation: CommandRecord, resource: OutsideResource) -> None:
        count = self._effects.get((resource.name, operation.operation_id), 0)
        restored = resource.was_restored
        state, guarantee = operation.state, resource.spec.guarantee
        stopped = operation.deadline_ns or operation.cancel_ns
        at = f"at {guarantee.value} resource {resource.name}"
        what = (
            f"{operation.operation_id!r} (index {operation.index}, term {operation.term}) {at} is {state.value} after "
            f"{operation.attempt} attempts and took effect {count} times"
        )
        if state is CommandState.SUCCEEDED:
            earlier = self.ledger.world.reports.predecessors(operation.operation_id) if not count else ()
            is_inherited = any((resource.name, name) in self._effects for name in earlier)
            repeats = self.ledger.world.reports.repeats(operation.operation_id) * (guarantee is not Guarantee.FENCED)
            if not (count or is_inherited) or (count > 1 + repeats and not restored):
                raise self.broken(what)
        elif state not in _ENDED:
            raise self.broken(f"{what}: it never finished")
        elif not operation.error and not operation.history[-1].note:
            raise self.broken(f"{what}, and no reason is on record")
        elif state is CommandState.IN_DOUBT and guarantee is Guarantee.FENCED and not stopped:
            raise self.broken(f"{what}: a fenced resource leaves only expired or cancelled commands in doubt")
        elif Cause.SUPERSEDED in operation.causes and (not restored or operation.operation_id in self.ledger.redone):
            raise self.broken(f"{what}: its lane has passed it ({operation.error})")
        elif operation.operation_id in self.ledger.unknowable:
            return
        elif state is CommandState.DEAD and guarantee is Guarantee.FENCED and count and not restored:
            raise self.broken(f"{what}: a dead letter was certainly not applied")
        elif state is CommandState.CANCELLED and count and not restored:
            raise self.broken(f"{what}: it was cancelled for certain")
        elif state is CommandState.FAILED and count and not restored:
            raise self.broken(f"{what}: it was refused for certain ({operation.error})")


class LaneOrder(Property):
    """The effects of a lane follow log order, whatever the guarantee."""

    name = "F6 lane order"

    def __init__(self, ledger: Ledger) -> None:
        super().__init__(ledger)
        self._last: dict[tuple[str, str], tuple[int, str, int]] = {}
        """The index, id and call number of the last effect, by resource and lane."""

    def called(self, call: ResourceCall, resource: OutsideResource) -> None:
        for attempt in effects_of(call):
            if not attempt.lane:
                continue
            lane = (call.resource, attempt.lane)
            last = self._last.get(lane)
            if last is not None and attempt.index <= last[0]:
                raise self.broken(
                    f"{attempt.operation_id!r} of lane {attempt.lane!r}, index {attempt.index}, took effect in "
                    f"{text(call)} after {last[1]!r}, index {last[0]}, in call {last[2]}"
                )
            self._last[lane] = (attempt.index, attempt.operation_id, call.number)

    def resource_restored(self, resource: OutsideResource) -> None:
        for lane in [lane for lane in self._last if lane[0] == resource.name]:
            del self._last[lane]
        for done in resource.store.operations:
            # The indexes of another log say nothing about the order in this one.
            is_ours = done.token.incarnation == self.ledger.incarnation and not self.ledger.world.wrong_disks
            if done.resource == resource.name and done.lane and is_ours:
                self._last[resource.name, done.lane] = (done.log_index, done.operation_id, 0)


class FirstResult(Property):
    """A resource answers a repeated command with the result of the command's first execution.

    A resource treats a command as a repeat only if it has applied the command before.
    """

    name = "F7 first result"
    spans_incarnations = True

    def __init__(self, ledger: Ledger) -> None:
        super().__init__(ledger)
        self._results: dict[tuple[str, str], tuple[bytes, int]] = {}
        """Each command's first result and the call that returned it, by resource and operation id."""

    def called(self, call: ResourceCall, resource: OutsideResource) -> None:
        for attempt in call.attempts:
            outcome = attempt.outcome
            if outcome is None or outcome.status != AttemptStatus.SUCCEEDED:
                continue
            name = (call.resource, attempt.operation_id)
            if not outcome.replayed:
                self._results.setdefault(name, (outcome.result, call.number))
                continue
            first = self._results.get(name)
            if first is None:
                raise self.broken(
                    f"{attempt.operation_id!r} was never applied but is reported as a repeat in {text(call)}"
                )
            if first[0] != outcome.result:
                raise self.broken(
                    f"{attempt.operation_id!r} is answered with {outcome.result!r} in {text(call)}, and its first "
                    f"result was {first[0]!r}, in call {first[1]}"
                )

    def resource_restored(self, resource: OutsideResource) -> None:
        for name in [name for name in self._results if name[0] == resource.name]:
            del self._results[name]
        for done in resource.store.operations:
            if done.resource == resource.name:
                self._results.setdefault((resource.name, done.operation_id), (done.result, 0))
