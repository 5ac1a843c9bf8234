"""What a state machine enqueues, and the endings that it gets (docs/machine-effects.md).

The expectations come from the application's own list of the changes that it has applied. That list is in its state,
so a restore takes it back together with the outbox. Other properties compare each node's list with the committed log.
"""

import json
from typing import Any

from msgspec.structs import replace

from ....base.units import MILLISECOND
from ....outbox.state.codec import PLACE, Enqueued
from ....outbox.state.command_state import CommandState
from ....outbox.state.on_end import MACHINE
from ....outbox.state.record import TERMINAL, CommandRecord
from ....outbox.state.state import OutboxState
from ....raft.core.entry import Entry, EntryKind
from ...sim.enqueuing import Change, Step, change_in, endings_in
from ...sim.resource import OutsideResource, ResourceCall
from ..ledger import Ledger, is_outbox
from ..observed import ObservedNode
from ..property import Replaying
from ..reference import Replay
from .calls import effects_of, text


class _OfEnqueuing(Replaying):
    def _is_needed(self) -> bool:
        return self.ledger.world.enqueues


class ExactCommands(_OfEnqueuing):
    """Each applied change has exactly its commands and cancellations, on every node.

    A default id repeats only if a command ends in the same state again, and the machine enqueues something for that, or
    if a restore has lost the same change. A chosen id gets a suffix only after the machine has cancelled it.
    The commands get their lane positions in the order of enqueuing. ``LaneOrder`` checks that effects follow those.
    """

    name = "exactly its commands"
    spans_incarnations = True

    def __init__(self, ledger: Ledger) -> None:
        super().__init__(ledger)
        self._owed: list[tuple[int, Step, Change]] = []
        """The steps that have to be in the queue, each between the index of its change and that change."""
        self._queues: dict[tuple[int, int], list[Enqueued]] = {}
        """The checked queue, by incarnation and log index."""
        self._default_ids: dict[str, tuple[Enqueued, Change, int]] = {}
        self._placed: dict[str, tuple[int, int]] = {}
        """The incarnation and log index at which each id first became a command."""
        self._first = ledger

    def _begin(self, replay: Replay) -> None:
        self._owed = [
            (index, step, change)
            for index, command in replay.commands
            if (change := change_in(command))
            for number, step in enumerate(change.steps)
            if (index, number) > replay.machine.placed
        ]
        self._check_queue(replay)

    def _apply(self, replay: Replay, entry: Entry) -> None:
        machine, waiting = replay.machine, _queue(replay.machine)
        known = machine.commands.get(waiting[0].id) if waiting else None
        if change := _apply_change(replay, entry):
            self._owed += [(entry.index, step, change) for step in change.steps]
        elif is_outbox(entry, PLACE):
            made = machine.by_index.get(entry.index)
            if _queue(machine) != waiting:
                del self._owed[0]
                name, here = waiting[0].id, (self.ledger.incarnation, entry.index)
                is_old = made and self._placed.setdefault(name, here) < here and machine.forgotten_ids.get(name)
                state = self._first_state(made)
                if not _is_carried_out(waiting[0], known, made, state, is_forgotten=bool(is_old)):
                    raise self.broken(f"entry {entry.index} makes {made} of {waiting[0]}; its id belonged to {known}")
            elif made:
                raise self.broken(f"entry {entry.index} makes {made}, and takes nothing from the queue")
        self._check_queue(replay)

    def _first_state(self, made: CommandRecord | None) -> CommandState:
        """A new command may begin ended only if the lost log had that ending, or another command under its id."""
        if made is None or made.state not in TERMINAL or self.ledger is self._first:
            return CommandState.COMMITTED
        logs = (each.reference.at_end().machine for each in (self._first, self._first.right_log) if each)
        if (lost := next(filter(None, (each.commands.get(made.operation_id) for each in logs)), None)) is None:
            return CommandState.COMMITTED
        if _content(lost) != _content(made):
            return CommandState.DEAD
        return made.state if any(row.state == made.state for row in lost.rows) else CommandState.COMMITTED

    def _check_queue(self, replay: Replay) -> None:
        queue, at = _queue(replay.machine), replay.applier.last_applied
        if len(queue) != len(self._owed):
            raise self.broken(f"at index {at} the queue has {queue}, and the changes call for {self._owed}")
        for each, (index, step, change) in zip(queue, self._owed, strict=True):
            is_renamed = each.id.startswith(f"{step.id}~again-") and _was_cancelled(replay, step.id, each)
            if (each.index, _step_of(each)) != (index, replace(step, id=each.id if is_renamed else step.id or each.id)):
                raise self.broken(f"the queue has {each} where entry {index} has enqueued {step}")
            if not step.id:
                incarnation = self.ledger.incarnation
                first, earlier, first_in = self._default_ids.setdefault(each.id, (each, change, incarnation))
                is_retry = each.id.startswith("proposal-") and earlier == change and first_in < incarnation
                if first != each and not (
                    first.number == each.number and (is_retry or _is_same_ending(earlier, change))
                ):
                    raise self.broken(f"{each} has the default id of {first}")
        self._queues[self.ledger.incarnation, at] = queue

    def applied(self, node: ObservedNode, entries: list[Entry], results: list[Any]) -> None:
        wanted = self._queues.get((self.ledger.incarnation, entries[-1].index))
        if wanted is not None and (held := _queue(node.node.machine)) != wanted:
            raise self.broken(f"at index {entries[-1].index} the queue of {node} has {held}, and not {wanted}")

    def finished(self) -> None:
        if self._owed:
            raise self.broken(f"these never left the queue: {self._owed}")


class EndingOnce(_OfEnqueuing):
    """The machine applies each follow-up that is addressed to it once, or never if an operator has cancelled it.

    ``OneFollowUp`` checks that each ending has one follow-up.
    """

    name = "ending applied once"

    def __init__(self, ledger: Ledger) -> None:
        super().__init__(ledger)
        self._applied: set[str] = set()

    def _begin(self, replay: Replay) -> None:
        self._applied = set(endings_in(replay.commands))

    def _apply(self, replay: Replay, entry: Entry) -> None:
        pending = {each.operation_id: each for each in replay.machine.pending.get(MACHINE, {}).values()}
        if (change := _apply_change(replay, entry)) and change.ending:
            if change.name in self._applied:
                raise self.broken(f"entry {entry.index} applies {change} again")
            if change.name not in pending or pending[change.name].payload != change.ending.encode():
                raise self.broken(f"entry {entry.index} applies {change}, which is no pending follow-up")
            self._applied.add(change.name)
        for name, each in pending.items():
            wanted = CommandState.SUCCEEDED if name in self._applied else CommandState.CANCELLED
            if each.state in TERMINAL and each.state is not wanted:
                raise self.broken(f"{name!r} is {each.state}, and was applied {int(name in self._applied)} times")

    def finished(self) -> None:
        if self._replay and (pending := self._replay.machine.pending.get(MACHINE)):
            raise self.broken(f"these follow-ups never finished: {list(pending.values())}")


class TrueCancellation(_OfEnqueuing):
    """No command both ends as cancelled and takes effect, even if a backup had its cancellation still in the queue.

    A command whose cancellation was enqueued before the command got its index takes effect only if it is redriven.
    """

    name = "true cancellation"
    spans_incarnations = True

    def __init__(self, ledger: Ledger) -> None:
        super().__init__(ledger)
        self._cancelled: set[str] = set()
        self._withdrawn: set[tuple[int, int]] = set()
        """The incarnation and the index of each command that was cancelled before it got that index."""
        self._effects: dict[str, ResourceCall] = {}
        self._rolled_back: set[str] = set()

    def _begin(self, replay: Replay) -> None:
        commands = replay.machine.commands.values()
        self._cancelled = {each.operation_id for each in commands if each.state is CommandState.CANCELLED}

    def _apply(self, replay: Replay, entry: Entry) -> None:
        pending = [each for table in replay.machine.pending.values() for each in table.values()]
        replay.applier.apply([entry])
        made = replay.machine.by_index.get(entry.index)
        if made and any(each.cancels and each.id == made.operation_id for each in _queue(replay.machine)):
            self._withdrawn.add((self.ledger.incarnation, entry.index))
        for each in pending:
            if each.state is CommandState.CANCELLED:
                self._cancelled.add(each.operation_id)
                self._check(each.operation_id)

    def resource_restored(self, resource: OutsideResource) -> None:
        self._rolled_back.add(resource.name)

    def called(self, call: ResourceCall, resource: OutsideResource) -> None:
        for attempt in effects_of(call):
            if (call.token.incarnation, attempt.index) in self._withdrawn:
                raise self.broken(f"{attempt.operation_id!r} was cancelled in time, and took effect in {text(call)}")
            self._effects[attempt.operation_id] = call
            self._check(attempt.operation_id)

    def _check(self, name: str) -> None:
        call = self._effects.get(name) if name in self._cancelled else None
        if call and call.resource not in self._rolled_back and name not in self.ledger.unknowable:
            raise self.broken(f"{name!r} has ended as cancelled, and took effect in {text(call)}")


def _apply_change(replay: Replay, entry: Entry) -> Change | None:
    """Apply an entry. Returns its change if the application has kept it, so not for a repeat or after a rollback."""
    replay.applier.apply([entry])
    last = replay.commands[-1:] if entry.kind == EntryKind.EMBEDDED else []
    return next((change_in(command) for index, command in last if index == entry.index), None)


def _was_cancelled(replay: Replay, name: str, before: Enqueued) -> bool:
    return any(
        step.cancels and step.id == name and (index, number) < (before.index, before.number)
        for index, command in replay.commands
        if (change := change_in(command))
        for number, step in enumerate(change.steps)
    )


def _is_same_ending(one: Change, other: Change) -> bool:
    if not (one.ending and other.ending):
        return False
    first, second = json.loads(one.ending), json.loads(other.ending)
    return all(first[field] == second[field] for field in ("command_id", "state"))


def _queue(machine: OutboxState) -> list[Enqueued]:
    return [each for each in machine.index_queue.values() if isinstance(each, Enqueued)]


def _step_of(each: Enqueued) -> Step:
    if each.cancels:
        return Step(each.id, cancels=True)
    delay_ms = each.not_before_ns and (each.not_before_ns - each.time_ns) // MILLISECOND
    return Step(each.id, each.resource, each.effect, each.lane, json.loads(each.payload)["amount"], delay_ms)


def _content(command: Enqueued | CommandRecord) -> tuple[str, str, str, bytes]:
    return command.resource, command.effect, command.lane, command.payload


def _is_carried_out(
    taken: Enqueued, known: CommandRecord | None, made: CommandRecord | None, state: CommandState, *, is_forgotten: bool
) -> bool:
    """``known`` is the command that already had the id, and ``made`` is the new one, which has to be in ``state``."""
    if taken.cancels:
        return made is None and (known is None or known.state in TERMINAL or known.cancel_ns > 0)
    is_late = known and known.cancel_ns and not taken.id.startswith(("ending-", "timer-"))
    if known and _content(known) == _content(taken) and not is_late:
        return made is None
    if made is None or (_content(made), made.not_before_ns) != (_content(taken), taken.not_before_ns):
        return False
    if known or is_forgotten:
        return made.state is CommandState.DEAD and made.operation_id != taken.id
    return (made.operation_id, made.state, made.lane_position) == (taken.id, state, made.index)
